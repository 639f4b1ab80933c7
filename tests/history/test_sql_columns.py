"""Converting whole columns gives the same bytes as converting each value, in every format."""

from __future__ import annotations

import csv
import datetime
import io
import json
import math
import random
import struct
import subprocess
import sys
import zoneinfo
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any

import msgspec
import pyarrow as pa
import pytest

from etcray.addons.postgres import results
from etcray.addons.postgres.copying import CopyFormat, CopyWriter
from etcray.addons.postgres.messages import RowWriter, data_row
from etcray.protocol.history import QueryReply
from etcray.sql import columns
from etcray.sql.files import WRITERS, csv_cell
from etcray.sql.json_answers import json_answer, plain
from etcray.sql.values import exact_values, json_value, unique_names
from etcray_storage.history.store import HistoryStore
from etcray_storage.query.result_types import LOCAL_TIMES, SQL_TYPE, TIME_ZONE, WARNING
from tests.history.model import ask, open_store
from tests.history.test_sql_values import VALUES

pytestmark = pytest.mark.slow

ROWS = 1_500
DAY = 86_400 * 10**6
FIRST_DAY, LAST_DAY = -719_162, 2_932_896
CHANGES = [1_774_746_000, 1_792_890_000, -2_422_054_408, 1_775_314_800, 63_593_070]
"""The seconds at which one of `ZONES` changes its offset."""
ZONES = [
    datetime.UTC,
    datetime.timezone(-datetime.timedelta(hours=5, minutes=30)),
    *map(zoneinfo.ZoneInfo, ("Europe/Berlin", "Australia/Lord_Howe", "Africa/Monrovia")),
]
PIECES = [*map(chr, range(33)), *"\"\\,'=+-@.1e\x7f\x85é\u2028😀٣", "abc", "NULL", "\\."]

Generator = Callable[[random.Random], Any]


def integer(low: int, high: int) -> Generator:
    edges = [low, high, 0, *(sign * 2**53 + step for sign in (1, -1) for step in (-1, 0, 1))]
    inside = [edge for edge in edges if low <= edge <= high]
    return lambda r: r.choice([r.choice(inside), r.randint(low, high) >> r.randrange(high.bit_length())])


def decimal(digits: int, scale: int) -> Generator:
    return lambda r: Decimal(f"{integer(1 - 10**digits, 10**digits - 1)(r)}E-{scale}")


def floating(r: random.Random) -> float:
    edge = r.choice([0.0, math.inf, math.nan, 10.0 ** r.randint(-8, 22), 2.0 ** r.randint(-20, 60)])
    values = [edge, math.nextafter(edge, 0), r.random() * 10 ** r.randint(-6, 17), round(r.random() * 99, 2)]
    values += [r.getrandbits(r.randint(1, 53)) / 2 ** r.randint(0, 40), *struct.unpack("d", r.randbytes(8))]
    return r.choice([1, -1]) * r.choice(values)


def text(r: random.Random) -> str:
    return "".join(r.choices(PIECES, k=r.randrange(5)))


def day(r: random.Random) -> int:
    edge = r.choice([FIRST_DAY, LAST_DAY, 0]) + r.randint(-1, 1)
    return r.choice([edge, r.randint(FIRST_DAY, LAST_DAY), r.randint(-(10**7), 10**7)])


def moment(r: random.Random) -> int:
    start = r.choice([day(r) * DAY, r.choice(CHANGES) * 10**6])
    step = 10 ** r.randrange(9)
    usual = start + r.randint(-DAY, DAY) // r.choice([1, 24]) // step * step
    return r.choice([usual] * 9 + [start, start - 1, 2**63 - 1, 1 - 2**63])


GENERATED: list[tuple[str, pa.DataType, Generator]] = [
    ("BOOLEAN", pa.bool_(), lambda r: r.random() < 0.5),
    ("TINYINT", pa.int8(), integer(-128, 127)),
    ("UTINYINT", pa.uint8(), integer(0, 255)),
    ("SMALLINT", pa.int16(), integer(-(2**15), 2**15 - 1)),
    ("USMALLINT", pa.uint16(), integer(0, 2**16 - 1)),
    ("INTEGER", pa.int32(), integer(-(2**31), 2**31 - 1)),
    ("UINTEGER", pa.uint32(), integer(0, 2**32 - 1)),
    ("BIGINT", pa.int64(), integer(-(2**63), 2**63 - 1)),
    ("UBIGINT", pa.uint64(), integer(0, 2**64 - 1)),
    ("HUGEINT", pa.decimal128(38, 0), decimal(38, 0)),
    ("DECIMAL(9,2)", pa.decimal128(9, 2), decimal(9, 2)),
    ("DECIMAL(38,20)", pa.decimal128(38, 20), decimal(38, 20)),
    ("DOUBLE", pa.float64(), floating),
    ("FLOAT", pa.float32(), floating),
    ("VARCHAR", pa.string(), text),
    ("VARCHAR", pa.string(), lambda r: r.choice(["", "plain"])),
    ("VARCHAR", pa.string(), lambda r: ""),
    ("JSON", pa.string(), lambda r: r.choice([json.dumps([text(r)]), "[nan,]", text(r)])),
    ("ENUM('a')", pa.dictionary(pa.int32(), pa.string()), text),
    ("BLOB", pa.binary(), lambda r: text(r).encode()),
    ("BLOB", pa.binary(), lambda r: r.randbytes(r.randrange(5))),
    ("BLOB", pa.binary(), lambda r: r.choice([b"\xc3", b"\xa9"])),
    ("BLOB", pa.binary(), lambda r: r.choice([b"a", b"\xed\xa0\x80"])),
    ("DATE", pa.date32(), lambda r: r.choice([day(r)] * 9 + [2**31 - 1, 1 - 2**31])),
    ("TIMESTAMP", pa.timestamp("us"), moment),
    ("TIMESTAMP WITH TIME ZONE", pa.timestamp("us", "UTC"), moment),
    ("VARCHAR[]", pa.list_(pa.string()), lambda r: [text(r) for _ in range(r.randrange(3))]),
]


def stream_of(table: pa.Table) -> bytes:
    metadata = {WARNING: b"", TIME_ZONE: b"UTC", LOCAL_TIMES: b"{}"}
    return written("arrow", table.replace_schema_metadata(metadata))


def written(name: str, table: pa.Table) -> bytes:
    file = io.BytesIO()
    WRITERS[name](table, file)
    return file.getvalue()


def csv_line(row: Any) -> bytes:
    line = io.StringIO()
    csv.writer(line, lineterminator="\r\n").writerow(map(csv_cell, row))
    return line.getvalue().removesuffix("\r\n").encode() + b"\n"


def postgres(arrow: bytes, zone: datetime.tzinfo, is_binary: bool, write: RowWriter) -> list[bytes]:
    rows, pieces = results.ArrowRows(arrow, zone), []
    while rows.remaining:
        pieces.append(rows.encode(701, rows.columns, [is_binary] * len(rows.columns), write))
    return pieces


def check(table: pa.Table) -> None:
    rows = list(zip(*map(exact_values, table.columns, table.schema), strict=True))
    assert written("csv", table) == b"".join(map(csv_line, [table.column_names, *rows]))

    objects = [dict(zip(unique_names(table.column_names), map(json_value, row), strict=True)) for row in rows]
    lines = [json.dumps(one, ensure_ascii=False, separators=(",", ":")).encode() for one in objects]
    assert written("json", table).split(b"\n") == [*lines, b""]

    arrow = stream_of(table)
    answer = msgspec.json.decode(json_answer(QueryReply(arrow=arrow)), type=dict[str, msgspec.Raw])
    assert bytes(answer["rows"]) == msgspec.json.encode(plain(rows))

    copy_row = CopyWriter(CopyFormat("csv", False, b",", b"", b'"', b'"')).row
    ways = [(zone, False, data_row) for zone in ZONES]
    for way in [*ways, (datetime.UTC, True, data_row), (datetime.UTC, False, copy_row)]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(results, "KERNEL_ROWS_MIN", math.inf)
            expected = postgres(arrow, *way)
        assert postgres(arrow, *way) == expected, way


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(columns, "BATCH_ROWS", 493)
    monkeypatch.setattr(columns, "BATCH_BYTES", 5_000)


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HistoryStore]:
    opened = open_store(tmp_path_factory.mktemp("columns"))
    yield opened
    opened.close()


def generated(place: int, nulls: float, count: int = ROWS) -> tuple[pa.Field, pa.Array]:
    name, kind, generate = GENERATED[place]
    r = random.Random(f"{place} {nulls}")
    array = pa.array([None if r.random() < nulls else generate(r) for _ in range(count)], kind)
    return pa.field(text(r), kind, metadata={SQL_TYPE: name}), array


@pytest.mark.parametrize("nulls", [0, 0.2, 1])
@pytest.mark.parametrize("place", range(len(GENERATED)), ids=[name for name, _, _ in GENERATED])
def test_generated_values(place: int, nulls: float) -> None:
    field, array = generated(place, nulls)
    check(pa.table([array], schema=pa.schema([field])))


@pytest.mark.parametrize("count", [0, 1, 200])
def test_rows_of_many_columns(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(columns, "BATCH_BYTES", 30_000)
    fields, arrays = zip(*(generated(place, 0.1, count) for place in range(len(GENERATED))), strict=True)
    check(pa.table(list(arrays), schema=pa.schema(fields)))


@pytest.mark.parametrize("pieces", [100, 1_000])
def test_long_text_beside_other_columns(pieces: int) -> None:
    r = random.Random(pieces)
    long = pa.array(
        [None if r.random() < 0.1 else "".join(r.choices(PIECES, k=2 * pieces)) for _ in range(100)]
    )
    fields, arrays = zip(generated(0, 0.1, 100), generated(5, 0.1, 100), strict=True)
    check(pa.Table.from_arrays([*arrays, long], schema=pa.schema([*fields, pa.field("long", pa.string())])))


def test_floats_at_powers_of_two() -> None:
    """There the floats below are closer together than those above, and printers of shortest digits differ."""
    for name, kind in (("FLOAT", pa.float32()), ("DOUBLE", pa.float64())):
        schema = pa.schema([pa.field("x", kind, metadata={SQL_TYPE: name})])
        check(pa.table([[2.0**power for power in range(-60, 60)]], schema=schema))


@pytest.mark.parametrize("expression", VALUES)
def test_every_type_as_the_engine_sends_it(store: HistoryStore, expression: str) -> None:
    query = f"SELECT v FROM range(120) r(i) LEFT JOIN (SELECT {expression} AS v) ON i % 3 > 0 ORDER BY i"
    check(pa.ipc.open_stream(ask(store, query).arrow).read_all())


def test_common_types_do_not_import_pandas(store: HistoryStore) -> None:
    """The import would stall a gateway for longer than the conversion does."""
    query = "SELECT i, i / 7, i::TEXT, i::TEXT::BLOB, i > 3, now(), today() FROM range(100) r(i)"
    program = """
import datetime, sys
from etcray.addons.postgres import messages, results
from etcray.gateway.api import sql
from etcray.protocol.history import QueryReply
reply = QueryReply(arrow=sys.stdin.buffer.read())
sql._json_answer(reply), sql._file(reply, "csv"), sql._file(reply, "json")
rows = results.ArrowRows(reply.arrow, datetime.UTC)
rows.encode(100, rows.columns, [False] * len(rows.columns), messages.data_row)
assert "pandas" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], input=ask(store, query).arrow, check=True)
