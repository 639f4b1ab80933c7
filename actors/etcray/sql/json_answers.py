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
from typing import Any, Final

import msgspec
import pyarrow as pa

from etcray.protocol.history import QueryReply
from etcray.sql.values import exact_values, sql_type
from etcray_storage.query.result_types import LOCAL_TIMES, TIME_ZONE, WARNING

INTEGER_EXACT_MAX: Final = 2**53
"""Beyond it JSON parsers that only know doubles would change a number."""

_encode = msgspec.json.Encoder().encode


def json_answer(reply: QueryReply) -> bytes:
    """The body of a JSON answer."""
    table = pa.ipc.open_stream(reply.arrow).read_all()
    columns = [_column(table.column(place), field) for place, field in enumerate(table.schema)]
    metadata = table.schema.metadata
    return _encode(
        {
            "revision": reply.revision,
            "stale": reply.stale,
            "warning": metadata[WARNING].decode(),
            "time_zone": metadata[TIME_ZONE].decode(),
            "local_times": msgspec.Raw(metadata[LOCAL_TIMES]),
            "columns": [{"name": field.name, "type": sql_type(field)} for field in table.schema],
            "rows": list(zip(*columns, strict=True)),
            "row_count": table.num_rows,
            "elapsed_ms": round(reply.elapsed_ms, 3),
        }
    )


def _column(column: pa.ChunkedArray, field: pa.Field) -> list[Any]:
    values = exact_values(column, field)
    if pa.types.is_boolean(field.type) or pa.types.is_int32(field.type):
        return values
    return [plain(value) for value in values]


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
