"""Python values as parameters, and values of one answer as parameters of the next."""

from __future__ import annotations

import datetime as dt
import math
import uuid
from decimal import Decimal

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

from etcray.client import Client
from tests.history.test_http_sql import ask, gateway, history, post  # noqa: F401

pytestmark = pytest.mark.slow

INDIA = dt.timezone(dt.timedelta(hours=5, minutes=30))
VALUES = [
    (
        dt.datetime(2026, 3, 2, 12, 0, 0, 5, INDIA),
        "TIMESTAMP WITH TIME ZONE",
        "2026-03-02 06:30:00.000005+00",
    ),
    (dt.datetime(2026, 3, 2, 12), "TIMESTAMP", "2026-03-02 12:00:00"),
    (dt.date(1, 1, 2), "DATE", "0001-01-02"),
    (dt.time(1, 2, 3), "TIME", "01:02:03"),
    (dt.time(1, 2, tzinfo=INDIA), "TIME WITH TIME ZONE", "01:02:00+05:30"),
    (dt.timedelta(days=400, microseconds=7), "INTERVAL", "400 days 00:00:00.000007"),
    (Decimal("-0.050"), "DECIMAL(3,3)", "-.050"),
    (Decimal("12E3"), "DECIMAL(5,0)", "12000"),
    (2**100, "HUGEINT", str(2**100)),
    (-math.inf, "DOUBLE", "-inf"),
    (uuid.UUID(int=1), "UUID", "00000000-0000-0000-0000-000000000001"),
    (bytearray(b"a\0"), "BLOB", "a\\x00"),
    (("a", None), "VARCHAR[]", "[a, NULL]"),
    ([[dt.date(2026, 1, 1)]], "DATE[][]", "[[2026-01-01]]"),
    ({"base64": b"a"}, "STRUCT(base64 BLOB)", "{'base64': a}"),
    (np.int64(7), "INTEGER", "7"),
    (np.uint64(2**64 - 1), "HUGEINT", str(2**64 - 1)),
    (np.float32(0.5), "DOUBLE", "0.5"),
    (np.bool_(True), "BOOLEAN", "true"),
    (np.str_("a"), "VARCHAR", "a"),
    (np.datetime64("2026-03-02T12:00:00.000000001"), "TIMESTAMP_NS", "2026-03-02 12:00:00.000000001"),
    (np.datetime64("2026-03-02"), "DATE", "2026-03-02"),
    (np.timedelta64(10**9, "ns"), "INTERVAL", "00:00:01"),
    (np.array(["2026-03-02"], "datetime64[ns]"), "TIMESTAMP[]", "['2026-03-02 00:00:00']"),
    (pd.Timestamp("2026-03-02 12:00:00.000000001+01"), "TIMESTAMP WITH TIME ZONE", "2026-03-02 11:00:00+00"),
    (pd.Timedelta(minutes=90), "INTERVAL", "01:30:00"),
    (pd.Series([1, None], dtype="Int64"), "INTEGER[]", "[1, NULL]"),
    (pl.Series(["a"]), "VARCHAR[]", "[a]"),
    (pa.scalar(1.5), "DOUBLE", "1.5"),
    *((missing, '"NULL"', None) for missing in (pd.NA, pd.NaT, np.datetime64("NaT", "ns"))),
]


def test_each_value_arrives_with_its_sql_type(gateway):  # noqa: F811
    columns = ", ".join(f"[typeof(${n}), ${n}::VARCHAR]" for n in range(1, len(VALUES) + 1))
    with Client(gateway.address) as client:
        (row,) = client.sql(f"SELECT {columns}", [value for value, *_ in VALUES], time_zone="UTC")
    assert list(row) == [[kind, text] for _, kind, text in VALUES]


def test_values_of_one_answer_are_parameters_of_the_next(gateway):  # noqa: F811
    with Client(gateway.address) as client:
        newest = client.sql("SELECT committed_at, mod_revision, key_text FROM kv ORDER BY mod_revision DESC")
        frame = newest.df()
        for when in (
            newest.fetchall()[0][0],
            frame.committed_at.max(),
            frame.committed_at.max().to_datetime64(),
        ):
            assert client.sql("SELECT count(*) FROM kv_as_of(?)", [when], time_zone="UTC").fetchall() == [
                (2,)
            ]
        sql = "SELECT count(*) FROM kv_at($revision) WHERE key_text IN $keys"
        for keys, count in ((frame.key_text, 2), ({"/a"}, 1), ([], 0)):
            assert client.sql(sql, {"revision": frame.mod_revision.max(), "keys": keys}).fetchall() == [
                (count,)
            ]


def test_http_takes_lists_typed_values_and_long_integers(gateway):  # noqa: F811
    parameters = [["a"], {"type": "date", "value": "2026-03-02"}, 10**30]
    assert ask(gateway, "SELECT ?, ? + 1, ?", parameters=parameters)["rows"] == [
        [["a"], "2026-03-03", str(10**30)]
    ]


@pytest.mark.parametrize(
    ("parameter", "words"),
    [
        ({"a": 1}, b"must be"),
        ({"base64": "!"}, b"base64"),
        ({"type": "ENUM('a')", "value": "a"}, b"cannot have the type"),
        ({"type": "DECIMAL(99,1)", "value": "1"}, b"DECIMAL"),
        ({"type": "DATE", "value": "soon"}, b"soon"),
        ([[[[[[[[[[[[[[[[[[1]]]]]]]]]]]]]]]]]], b"nested"),
    ],
)
def test_a_bad_parameter_is_explained(gateway, parameter, words):  # noqa: F811
    status, _, body = post(gateway, {"query": "SELECT ?", "parameters": [parameter]})
    assert status == 400
    assert words in body
