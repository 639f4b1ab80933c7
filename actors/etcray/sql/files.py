"""Results as files: JSON, CSV, Parquet and Arrow. The command line writes them, `POST /sql` sends them."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import partial
from typing import IO, Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from etcray.sql import columns
from etcray.sql.frames import parquet_table
from etcray.sql.values import exact_values, json_value, text_of, unique_names

_FORMULA: Final = re.compile(r"'*[=+\-@\t\r]")
_NUMBER: Final = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?")
_CSV_SPECIAL: Final = (b'"', b",", b"\r", b"\n")
_to_json: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def rows_of(table: pa.Table) -> Iterator[tuple[Any, ...]]:
    """Yield the table's rows, converted by `exact_values`."""
    for batch in columns.batches(table):
        chunked = (pa.chunked_array([array]) for array in batch.columns)
        yield from zip(*map(exact_values, chunked, table.schema), strict=True)


def write_json(table: pa.Table, file: IO[bytes]) -> None:
    """Write each row as a JSON object on its own line."""
    names = unique_names(table.column_names)
    keys = [f"{',' if place else '{'}{_to_json(name)}:".encode() for place, name in enumerate(names)]
    for batch in columns.batches(table):
        parts: list[pa.Array | bytes] = []
        for key, array, field in zip(keys, batch.columns, table.schema, strict=True):
            cells = columns.converted(array, field, _json_column, partial(_json_values, field))
            parts += [key, columns.filled(cells, b"null")]
        file.write(columns.content(columns.joined(*parts, b"}\n")))


def _json_values(field: pa.Field, array: pa.Array) -> list[bytes]:
    return [_to_json(json_value(value)).encode() for value in exact_values(pa.chunked_array([array]), field)]


def _json_column(array: pa.Array) -> pa.Array | None:
    if pa.types.is_boolean(array.type):
        return columns.as_text(array)
    if (cells := columns.numbers(array)) is None:
        return columns.json_strings(array, utc=b"+00:00")
    return columns.joined(b'"', cells, b'"') if pa.types.is_decimal(array.type) else cells


def write_csv(table: pa.Table, file: IO[bytes]) -> None:
    """Write the names and the rows. A row with one empty cell is `""`, because readers skip blank lines."""
    file.write((b",".join(map(_csv_quoted, table.column_names)) or b'""') + b"\n")
    for batch in columns.batches(table):
        cells = [
            columns.filled(columns.converted(array, field, _csv_column, partial(_csv_values, field)), b"")
            for array, field in zip(batch.columns, table.schema, strict=True)
        ]
        rows = columns.joined(*cells, separator=b",")
        ends = columns.booleans(pc.equal(rows, columns.constant(b"")), b'""\n', b"\n")
        file.write(columns.content(columns.joined(rows, ends)))


def _csv_values(field: pa.Field, array: pa.Array) -> list[bytes]:
    return list(map(_csv_quoted, exact_values(pa.chunked_array([array]), field)))


def _csv_quoted(value: Any) -> bytes:
    text = csv_cell(value)
    if '"' in text or "," in text or "\r" in text or "\n" in text:
        return b'"%b"' % text.encode().replace(b'"', b'""')
    return text.encode()


def _csv_column(array: pa.Array) -> pa.Array | None:
    kind = array.type
    if pa.types.is_string(kind) or pa.types.is_binary(kind):
        return _csv_texts(array)
    if pa.types.is_boolean(kind):
        return columns.booleans(array, b"True", b"False")
    if pa.types.is_date32(kind):
        return columns.times(array)
    if columns.is_moment(kind):
        cells = columns.times(array)
        cells = pc.if_else(pc.ends_with(cells, b"000"), pc.binary_slice(cells, 0, -3), cells)
        return columns.joined(cells, b"+00:00") if kind.tz else cells
    return columns.numbers(array)


def _csv_texts(array: pa.Array) -> pa.Array | None:
    try:
        cells = columns.as_text(array)
    except pa.ArrowInvalid:  # a blob is not UTF-8
        return None
    cells = columns.only(cells, pc.invert(pc.match_substring_regex(cells, f"^{_FORMULA.pattern}")))
    content = columns.content(cells)
    if not any(special in content for special in _CSV_SPECIAL):
        return cells
    quote = columns.booleans(pc.match_substring_regex(cells, b"[%b]" % b"".join(_CSV_SPECIAL)), b'"', b"")
    return columns.joined(quote, pc.replace_substring(cells, b'"', b'""'), quote)


def csv_cell(value: Any) -> str:
    """Prefix a ' to text that a spreadsheet would run as a formula. Text that already has such a prefix gets
    another, so removing one always restores the original."""
    text = "" if value is None else text_of(value)
    if not _FORMULA.match(text) or isinstance(value, int | float | Decimal) or _NUMBER.fullmatch(text):
        return text
    return f"'{text}"


def write_parquet(table: pa.Table, file: IO[bytes]) -> None:
    from pyarrow import parquet

    parquet.write_table(parquet_table(table), file, compression="zstd")


def write_arrow(table: pa.Table, file: IO[bytes]) -> None:
    with pa.ipc.new_stream(file, table.schema) as stream:
        stream.write_table(table)


WRITERS: Final[dict[str, Callable[[pa.Table, IO[bytes]], None]]] = {
    "json": write_json,
    "csv": write_csv,
    "parquet": write_parquet,
    "arrow": write_arrow,
}
