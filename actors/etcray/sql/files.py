"""Results as files: JSON, CSV, Parquet and Arrow. The command line writes them, `POST /sql` sends them."""

from __future__ import annotations

import csv
import json
import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import IO, Any, Final

import pyarrow as pa

from etcray.sql.frames import parquet_table
from etcray.sql.values import exact_values, json_value, text_of, unique_names

ROWS_AT_ONCE: Final = 10_000
"""Rows that are converted to Python objects at a time."""

_FORMULA: Final = re.compile(r"'*[=+\-@\t\r]")
_NUMBER: Final = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?")


def rows_of(table: pa.Table) -> Iterator[tuple[Any, ...]]:
    """Yield the table's rows, converted by `exact_values`."""
    for start in range(0, table.num_rows, ROWS_AT_ONCE):
        columns = table.slice(start, ROWS_AT_ONCE).columns
        yield from zip(*map(exact_values, columns, table.schema), strict=True)


def write_json(table: pa.Table, file: IO[bytes]) -> None:
    """Write each row as a JSON object on its own line."""
    names = unique_names(table.column_names)
    for row in rows_of(table):
        content = dict(zip(names, map(json_value, row), strict=True))
        file.write(json.dumps(content, ensure_ascii=False, separators=(",", ":")).encode() + b"\n")


class _Lines:
    """A file for `csv` that ends rows with a newline alone. `csv` itself is given CRLF, because only then
    does it quote a carriage return."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file

    def write(self, row: str) -> None:
        self._file.write(row.removesuffix("\r\n").encode() + b"\n")


def write_csv(table: pa.Table, file: IO[bytes]) -> None:
    writer = csv.writer(_Lines(file), lineterminator="\r\n")
    writer.writerow(map(csv_cell, table.column_names))
    writer.writerows(map(csv_cell, row) for row in rows_of(table))


def csv_cell(value: Any) -> str:
    """Prefix a ' to text that a spreadsheet would run as a formula. Text that already has such a prefix gets
    another, so removing one always restores the original."""
    text = "" if value is None else text_of(value)
    is_number = isinstance(value, int | float | Decimal) or _NUMBER.fullmatch(text)
    return f"'{text}" if _FORMULA.match(text) and not is_number else text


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
