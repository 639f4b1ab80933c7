"""Values in both directions and both formats. The texts are those that PostgreSQL 15 writes."""

from __future__ import annotations

import datetime as dt
import math
import uuid
from decimal import Decimal

import psycopg
import pytest
from psycopg.types.json import Json, Jsonb

from etcray_storage.addons.postgres.types import parse_array

TEXTS = [
    ("true", "bool", "t"),
    ("(-5)::SMALLINT", "int2", "-5"),
    ("'\\x00ff'::BYTEA", "bytea", "\\x00ff"),
    ("0.1::REAL", "float4", "0.1"),
    ("3::FLOAT8", "float8", "3"),
    ("'-inf'::FLOAT8", "float8", "-Infinity"),
    ("'nan'::REAL", "float4", "NaN"),
    ("(-0.050)::DECIMAL(9,3)", "numeric", "-0.050"),
    ("'0044-03-15 BC'::DATE", "date", "0044-03-15 BC"),
    ("'infinity'::DATE", "date", "infinity"),
    ("'24:00'::TIME", "time", "24:00:00"),
    ("'12026-03-02 01:02:03.50'::TIMESTAMP", "timestamp", "12026-03-02 01:02:03.5"),
    ("'2026-07-01 12:00:00+00'::TIMESTAMPTZ", "timestamptz", "2026-07-01 09:30:00-02:30"),
    ("'-infinity'::TIMESTAMPTZ", "timestamptz", "-infinity"),
    ("'-14 months 1 day 90 minutes'::INTERVAL", "interval", "-1 years -2 mons +1 day 01:30:00"),
    ("'0 seconds'::INTERVAL", "interval", "00:00:00"),
    ("ARRAY['a b', '', 'NULL', NULL, 'q\"\\']", "text", '{"a b","","NULL",NULL,"q\\"\\\\"}'),
]
OF_DUCKDB = [
    ("255::UTINYINT", 255),
    ("18446744073709551615::UBIGINT", 2**64 - 1),
    ("-(10::HUGEINT ** 2)::HUGEINT * 10000000000000000000", -(10**21)),
    ("'340282366920938463463374607431768211455'::UHUGEINT", 2**128 - 1),
    ("TIMESTAMP_NS '2026-03-02 00:00:00.000001999'", dt.datetime(2026, 3, 2, 0, 0, 0, 1)),
    ("TIMESTAMP_S '1960-03-02 00:00:01'", dt.datetime(1960, 3, 2, 0, 0, 1)),
    ("{'a': [1], 'b': 'x'::BLOB}", {"a": [1], "b": "eA=="}),
    ("[[1], []]", [[1], []]),
    ("[1, 2]::INTEGER[2]", [1, 2]),
    ("map {'a': 1}", [["a", 1]]),
    ("'a'::ENUM('a', 'b')", "a"),
    ("['a'::ENUM('a')]", ["a"]),
    ("{'a': 1}::VARIANT", {"a": 1}),
    ("'101'::BITSTRING", "101"),
    ("NULL", None),
    ("[]", []),
]
VALUES = [
    True, 7, 2**40, -(2**70), 0.1, math.inf, "it's ü", b"\0\\\xff", None,
    Decimal("-12345.678900"), Decimal("0.00005"), Decimal("10000"), Decimal("0"),
    uuid.UUID(int=7), dt.date(1, 2, 3), dt.time(23, 59, 1, 5), dt.datetime(1999, 3, 2, 12, 0, 0, 5),
    dt.datetime(2026, 3, 2, 12, tzinfo=dt.timezone(dt.timedelta(hours=5, minutes=30))),
    dt.timedelta(days=-3, seconds=5, microseconds=7),
    [1, None], [b"a", b'"'], [dt.date(2026, 3, 2)], [0.5],
]  # fmt: skip


def test_values_have_postgresqls_types_and_texts(connection):
    connection.execute("SET TIME ZONE 'America/St_Johns'")
    cursor = connection.execute(f"SELECT {', '.join(sql for sql, *_ in TEXTS)}".replace("15 BC", "15 (BC)"))
    found = [
        (connection.adapters.types[column.type_code].name, cursor.pgresult.get_value(0, place).decode())
        for place, column in enumerate(cursor.description)
    ]
    assert found == [(name, text) for _, name, text in TEXTS]


@pytest.mark.parametrize("binary", [False, True])
def test_types_that_postgresql_lacks_arrive_as_the_nearest(connection, binary):
    row = connection.execute(f"SELECT {', '.join(sql for sql, _ in OF_DUCKDB)}", binary=binary).fetchone()
    assert list(row) == [value for _, value in OF_DUCKDB]


@pytest.mark.parametrize("binary", [False, True])
@pytest.mark.parametrize("placeholder", ["%t", "%b"])
def test_parameters_come_back_as_they_were_sent(connection, placeholder, binary):
    values = [*VALUES, Json({"a": 1}), Jsonb([2]), [[1], [2]]]
    row = connection.execute(
        f"SELECT {', '.join([placeholder] * len(values))}", values, binary=binary
    ).fetchone()
    assert list(row) == [*VALUES, {"a": 1}, [2], [[1], [2]]]


@pytest.mark.parametrize("factory", [psycopg.Cursor, psycopg.ClientCursor])
def test_lists_bytes_and_times_select_rows_when_bound_by_either_side(connection, factory):
    cursor = factory(connection)
    sql = "SELECT mod_revision, committed_at FROM history WHERE key_text = ANY(%s) AND value = %s"
    ((revision, when),) = cursor.execute(sql, [["/b", 'x,"y'], b"\xff\0"]).fetchall()
    assert revision == 3
    assert cursor.execute("SELECT count(*) FROM kv_as_of(%s)", [when]).fetchall() == [(2,)]
    assert cursor.execute("SELECT count(*) FROM kv WHERE key_text = ANY(%s)", [[]]).fetchall() == [(0,)]


def test_a_time_without_a_zone_is_in_the_sessions_zone(port):
    sql = "SELECT epoch('1970-01-02'::TIMESTAMPTZ), '1970-01-02 00:00:00+00'::TIMESTAMPTZ"
    for zone, hours, text in (("Asia/Tokyo", 15, "02 09:00:00+09"), ("GMT+05:00", 29, "01 19:00:00-05")):
        with port.connect(options=f"-c TimeZone={zone}") as connection:
            result = connection.execute(sql).pgresult
            assert (int(result.get_value(0, 0)), result.get_value(0, 1)) == (
                hours * 3600,
                f"1970-01-{text}".encode(),
            )


@pytest.mark.parametrize("text", ["", "a", "{", "{a}}", "{a}{b}", '{"a}', "{a}b", "{" * 7 + "}" * 7])
def test_a_malformed_array_is_refused(text):
    with pytest.raises(ValueError, match="malformed"):
        parse_array(text)
