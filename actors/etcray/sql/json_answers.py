"""Answers of queries as JSON. Called in a thread: an answer may have a million rows.

What JSON has no form for: BLOB is base64, a time is ISO 8601 in UTC, integers and decimals that a double does
not hold exactly are strings, infinity and NaN are strings. A duration, and a time that needs more than four
digits for its year, is as DuckDB writes it. The type of each column says what it was.
"""

from __future__ import annotations

import base64
import datetime
import decimal
import math
from functools import partial
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from etcray.protocol.history import QueryReply
from etcray.sql import columns
from etcray.sql.values import exact_values, sql_type
from etcray_storage.query.result_types import LOCAL_TIMES, TIME_ZONE, WARNING

WIDE_ROW_BYTES: Final = 1_024
"""Wider rows of long text are encoded in one call, because joining their cells would copy them often."""
INTEGER_EXACT_MAX: Final = 2**53
"""Beyond it JSON parsers that only know doubles would change a number."""

_encode = msgspec.json.Encoder().encode


def json_answer(reply: QueryReply) -> bytes:
    """The body of a JSON answer."""
    table = pa.ipc.open_stream(reply.arrow).read_all()
    metadata = table.schema.metadata
    return _encode(
        {
            "revision": reply.revision,
            "stale": reply.stale,
            "warning": metadata[WARNING].decode(),
            "time_zone": metadata[TIME_ZONE].decode(),
            "local_times": msgspec.Raw(metadata[LOCAL_TIMES]),
            "columns": [{"name": field.name, "type": sql_type(field)} for field in table.schema],
            "rows": [msgspec.Raw(_rows(batch)) for batch in columns.batches(table)],
            "row_count": table.num_rows,
            "elapsed_ms": round(reply.elapsed_ms, 3),
        }
    )


def _rows(batch: pa.RecordBatch) -> bytes:
    """The rows as JSON arrays, with commas between them."""
    if batch.nbytes > WIDE_ROW_BYTES * batch.num_rows and any(map(columns.is_long_text, batch.columns)):
        values = [
            _plain_values(field, array) for array, field in zip(batch.columns, batch.schema, strict=True)
        ]
        return _encode(list(zip(*values, strict=True)))[1:-1]
    cells = [
        columns.filled(columns.converted(array, field, _column, partial(_values, field)), b"null")
        for array, field in zip(batch.columns, batch.schema, strict=True)
    ]
    return columns.content(columns.joined(b",[", columns.joined(*cells, separator=b","), b"]"))[1:]


def _values(field: pa.Field, array: pa.Array) -> list[bytes]:
    return list(map(_encode, _plain_values(field, array)))


def _plain_values(field: pa.Field, array: pa.Array) -> list[Any]:
    return list(map(plain, exact_values(pa.chunked_array([array]), field)))


def _column(array: pa.Array) -> pa.Array | None:
    kind = array.type
    if pa.types.is_boolean(kind):
        return columns.as_text(array)
    if pa.types.is_floating(kind):
        return columns.numbers(array)
    if pa.types.is_integer(kind) or (pa.types.is_decimal(kind) and kind.scale == 0):
        size = pc.abs(array.cast(pa.float64(), safe=False))
        is_exact = pc.less(size, columns.constant(float(INTEGER_EXACT_MAX)))
        cells = columns.as_text(columns.only(array, is_exact))
        return cells if pa.types.is_integer(kind) else columns.joined(cells, b".0")
    return columns.json_strings(array, utc=b"Z")


def plain(value: Any) -> Any:
    """The value as a JSON type."""
    match value:
        case None | bool() | str():
            return value
        case int():
            return value if abs(value) <= INTEGER_EXACT_MAX else str(value)
        case float():
            return value if math.isfinite(value) else str(value)
        case bytes():
            return base64.b64encode(value).decode()
        case datetime.datetime():
            if value.utcoffset():
                value = value.astimezone(datetime.UTC)
            return value.isoformat().replace("+00:00", "Z")
        case decimal.Decimal():
            number = float(value)
            return number if decimal.Decimal(number) == value else str(value)
        case list() | tuple():
            return [plain(item) for item in value]
        case dict():
            return {str(key): plain(item) for key, item in value.items()}
        case _:
            return str(value)
