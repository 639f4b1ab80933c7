"""Every type of DuckDB's, from the sandbox to each form of an answer."""

from __future__ import annotations

import ast
import csv
import datetime
import io
import json
import random
import subprocess
import sys
import uuid
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import polars
import pyarrow as pa
import pytest
from pyarrow import parquet

from etcray.cli.history import tables
from etcray.cli.history.sql import summary
from etcray.client.sql import SqlResult
from etcray.protocol.history import QueryReply
from etcray.sql.json_answers import json_answer
from etcray.sql.values import text_of, unique_names
from etcray_storage.history.store import HistoryStore
from tests.history.model import ask, open_store

pytestmark = pytest.mark.slow

UTC = datetime.UTC
PAST_THE_END = datetime.datetime.max
HUGE = 2**128 - 1


def zone(hours: float) -> datetime.timezone:
    return datetime.timezone(datetime.timedelta(hours=hours))


VALUES: dict[str, tuple[Any, Any]] = {
    "true": (True, True),
    "'-1'::TINYINT": (-1, -1),
    "1::UTINYINT": (1, 1),
    "1::SMALLINT": (1, 1),
    "1::USMALLINT": (1, 1),
    "1::INTEGER": (1, 1),
    "1::UINTEGER": (1, 1),
    "1::BIGINT": (1, 1),
    f"{2**64 - 1}::UBIGINT": (2**64 - 1, str(2**64 - 1)),
    f"{2**127 - 1}::HUGEINT": (2**127 - 1, str(2**127 - 1)),
    f"{HUGE}::UHUGEINT": (HUGE, str(HUGE)),
    f"{10**50}::BIGNUM": (str(10**50), str(10**50)),
    "1.5::FLOAT": (1.5, 1.5),
    "'-inf'::DOUBLE": (float("-inf"), "-inf"),
    "'0.1'::DECIMAL(38,3)": (Decimal("0.1"), "0.100"),
    "'a'::VARCHAR": ("a", "a"),
    "'\\xFF'::BLOB": (b"\xff", "/w=="),
    "'101'::BIT": ("101", "101"),
    "'a'::ENUM('a', 'b')": ("a", "a"),
    f"'{uuid.UUID(int=1)}'::UUID": (str(uuid.UUID(int=1)), str(uuid.UUID(int=1))),
    "'POINT (1 2)'::GEOMETRY": (
        bytes.fromhex("0101000000000000000000f03f0000000000000040"),
        "AQEAAAAAAAAAAADwPwAAAAAAAABA",
    ),
    "get_type(1)": ("INTEGER", "INTEGER"),
    "NULL": (None, None),
    "'2026-01-02'::DATE": (datetime.date(2026, 1, 2), "2026-01-02"),
    "'20000-01-02'::DATE": ("20000-01-02", "20000-01-02"),
    "'0044-03-15 (BC)'::DATE": ("0044-03-15 (BC)", "0044-03-15 (BC)"),
    "'-infinity'::DATE": (datetime.date.min, "-infinity"),
    "'12:30:00.5'::TIME": (datetime.time(12, 30, 0, 500_000), "12:30:00.500000"),
    "'24:00'::TIME": ("24:00:00", "24:00:00"),
    "'12:30:00.000000001'::TIME_NS": (datetime.time(12, 30), "12:30:00.000000001"),
    "'12:30:00+02'::TIMETZ": (datetime.time(12, 30, tzinfo=zone(2)), "12:30:00+02"),
    "'24:00:00-05:30'::TIMETZ": ("24:00:00-05:30", "24:00:00-05:30"),
    "'2026-01-02 03:04'::TIMESTAMP": (datetime.datetime(2026, 1, 2, 3, 4), "2026-01-02T03:04:00"),
    "'infinity'::TIMESTAMP": (PAST_THE_END, "infinity"),
    "'0044-03-15 (BC) 10:00'::TIMESTAMP": ("0044-03-15 (BC) 10:00:00", "0044-03-15 (BC) 10:00:00"),
    "'20000-01-02'::TIMESTAMP_S": ("20000-01-02 00:00:00", "20000-01-02 00:00:00"),
    "'infinity'::TIMESTAMP_MS": (PAST_THE_END, "infinity"),
    "'1969-12-31 23:59:59.999'::TIMESTAMP_NS": (
        datetime.datetime(1969, 12, 31, 23, 59, 59, 999_000),
        "1969-12-31T23:59:59.999000",
    ),
    "'infinity'::TIMESTAMP_NS": (PAST_THE_END, "infinity"),
    "'2026-01-02 03:04+01'::TIMESTAMPTZ": (
        datetime.datetime(2026, 1, 2, 2, 4, tzinfo=UTC),
        "2026-01-02T02:04:00Z",
    ),
    "to_timestamp(1700000000000)": ("55840-11-08 22:13:20+00", "55840-11-08 22:13:20+00"),
    "'infinity'::TIMESTAMPTZ": (PAST_THE_END.replace(tzinfo=UTC), "infinity"),
    "'2026-01-02'::TIMESTAMPTZ_NS": (datetime.datetime(2026, 1, 2, tzinfo=UTC), "2026-01-02T00:00:00Z"),
    "INTERVAL '14 months -3 days 90 minutes'": (
        datetime.timedelta(days=14 * 30 - 3, minutes=90),
        "1 year 2 months -3 days 01:30:00",
    ),
    "to_days(2147483647)": ("2147483647 days", "2147483647 days"),
    "[DATE '2026-01-02', 'infinity', NULL]": (
        [datetime.date(2026, 1, 2), datetime.date.max, None],
        ["2026-01-02", "infinity", None],
    ),
    "['12:30:00+02'::TIMETZ]::TIMETZ[1]": ([datetime.time(12, 30, tzinfo=zone(2))], ["12:30:00+02"]),
    "{'a b': INTERVAL '2 days', 'c': 'nan'::DOUBLE}": (
        {"a b": datetime.timedelta(days=2), "c": pytest.approx(float("nan"), nan_ok=True)},
        {"a b": "2 days", "c": "nan"},
    ),
    "row('1'::BIT, 2)": ({"element1": "1", "element2": 2}, {"element1": "1", "element2": 2}),
    f"MAP {{'\\xFF'::BLOB: {HUGE}::UHUGEINT}}": ([(b"\xff", HUGE)], [["/w==", str(HUGE)]]),
    "union_value(day := '20000-01-02'::DATE)": ("20000-01-02", "20000-01-02"),
    "{'a': [1, 0.1], 'day': '2 days'::INTERVAL}::VARIANT": (
        {"a": [1, 0.1], "day": "2 days"},
        {"a": [1, 0.1], "day": "2 days"},
    ),
}
"""By the SQL that makes them: what `fetchall` gives, and what JSON over HTTP has."""


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HistoryStore]:
    store = open_store(tmp_path_factory.mktemp("history"))
    yield store
    store.close()


def answer(store: HistoryStore, sql: str, **fields: Any) -> SqlResult:
    found = ask(store, sql, **fields)
    assert not found.error_code, found.error_message
    return SqlResult(found.revision, False, 0.0, found.arrow)


def written(result: SqlResult, output_format: str, directory: Path) -> bytes:
    path = directory / f"answer.{output_format}"
    tables.write(result.arrow(), output_format, str(path))
    return path.read_bytes()


def strict(text: str) -> Any:
    """JSON as its standard has it."""

    def refuse(word: str) -> None:
        raise AssertionError(f"{word} is no JSON")

    return json.loads(text, parse_constant=refuse)


def over_http(result: SqlResult) -> Any:
    stream = io.BytesIO()
    with pa.ipc.new_stream(stream, result.arrow().schema) as writer:
        writer.write_table(result.arrow())
    return strict(json_answer(QueryReply(arrow=stream.getvalue())).decode())


def test_there_is_a_value_of_every_type() -> None:
    with duckdb.connect() as connection:
        known = connection.execute("SELECT logical_type FROM duckdb_types()").fetchall()
        tried = {connection.sql(f"SELECT {sql}").types[0].id.upper() for sql in VALUES}
    assert {name for (name,) in known} - tried == set()


@pytest.mark.parametrize("sql", VALUES)
def test_each_value_comes_right_in_each_form_and_spoils_no_other(
    store: HistoryStore, sql: str, tmp_path: Path
) -> None:
    value, in_json = VALUES[sql]
    result = answer(store, f"SELECT {sql} AS v, 7 AS n")
    assert result.fetchall() == [(value, 7)]
    assert over_http(result)["rows"] == [[in_json, 7]]
    assert strict(written(result, "json", tmp_path).decode())["n"] == 7
    assert list(csv.reader(io.StringIO(written(result, "csv", tmp_path).decode())))[1][1] == "7"
    written(result, "parquet", tmp_path)
    assert parquet.read_table(tmp_path / "answer.parquet").column("n").to_pylist() == [7]
    frame = result.df()
    assert list(frame["n"]) == [7]
    assert "7" in repr(frame)
    assert result.pl().rows()[0][1] == 7
    assert "7" in tables.render(result.arrow(), 0)
    assert "7" in repr(result)


@pytest.mark.parametrize("kind", ["DATE", "TIMESTAMP", "TIMESTAMPTZ", "TIMESTAMP_S", "TIMESTAMP_NS"])
def test_the_neighbours_of_a_far_value_are_what_they_are(store: HistoryStore, kind: str) -> None:
    near = f"'2026-01-02'::{kind}"
    alone = answer(store, f"SELECT {near} AS v").fetchall()[0][0]
    result = answer(store, f"SELECT unnest([{near}, 'infinity', NULL, {near}]) AS v")
    assert [row[0] for row in result.fetchall()] == [alone, result.fetchall()[1][0], None, alone]
    assert list(result.df()["v"].iloc[[0, 3]]) == [alone, alone]
    assert [text and text[:10] for text in result.pl()["v"]] == ["2026-01-02", "infinity", None, "2026-01-02"]


def test_bytes_are_written_as_by_duckdb() -> None:
    value = bytes(range(256))
    with duckdb.connect() as connection:
        (written,) = connection.execute("SELECT ?::BLOB::VARCHAR", [value]).fetchall()
    assert written == (text_of(value),)


def test_durations_are_written_and_counted_as_by_duckdb(store: HistoryStore) -> None:
    rng = random.Random(1)
    numbers = [
        (rng.randrange(-99_999, 99_999), rng.randrange(-9, 9), rng.randrange(-(10**15), 10**15))
        for _ in range(300)
    ]
    numbers += [(1, 1, 0), (-1, -1, 0), (12, 0, 1), (-13, 0, -1_500_000), (0, 0, 0)]
    sql = f"""SELECT v, v::VARCHAR FROM (SELECT to_months(m) + to_days(d) + to_microseconds(u) AS v
        FROM (VALUES {", ".join(map(str, numbers))}) t(m, d, u))"""
    result = answer(store, sql)
    with duckdb.connect() as connection:
        assert result.fetchall() == connection.execute(sql).fetchall()
    assert [text for text, _ in over_http(result)["rows"]] == [text for _, text in result.fetchall()]


def test_times_of_any_year_are_written_as_by_duckdb(store: HistoryStore) -> None:
    rng = random.Random(2)
    moments = ", ".join(f"({rng.randrange(-(2**57), 2**62)})" for _ in range(300))
    sql = f"""SELECT v, v::VARCHAR, v::DATE, v::DATE::VARCHAR
        FROM (SELECT make_timestamp(u) AS v FROM (VALUES {moments}) t(u))"""
    result = answer(store, sql)
    with duckdb.connect() as connection:
        assert result.fetchall() == connection.execute(sql).fetchall()
    for moment, text, day, day_text in over_http(result)["rows"]:
        assert (moment.replace("T", " ").rstrip("0"), day) == (text.rstrip("0"), day_text)


def test_nanoseconds_are_written(store: HistoryStore, tmp_path: Path) -> None:
    result = answer(store, "SELECT '1969-12-31 23:59:59.999999999+00'::TIMESTAMPTZ_NS AS v")
    assert result.fetchall()[0][0].isoformat() == "1969-12-31T23:59:59.999999999+00:00"
    assert over_http(result)["rows"] == [["1969-12-31T23:59:59.999999999Z"]]
    assert written(result, "csv", tmp_path) == b"v\n1969-12-31 23:59:59.999999999+00:00\n"


def test_nanoseconds_need_no_pandas() -> None:
    program = """import sys
class NoPandas:
    def find_spec(self, name, path=None, target=None):
        if name == "pandas": raise ImportError(name)
sys.meta_path.insert(0, NoPandas())
import pyarrow; from etcray.sql.values import python_values
column = pyarrow.chunked_array([pyarrow.array([-1, None, 5000], pyarrow.timestamp("ns", "UTC"))])
print([value and value.isoformat() for value in python_values(column, pyarrow.field("v", column.type))])"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert ast.literal_eval(done.stdout) == [
        "1969-12-31T23:59:59.999999999+00:00",
        None,
        "1970-01-01T00:00:00.000005+00:00",
    ]


def test_durations_are_durations_for_pandas_polars_and_parquet(store: HistoryStore, tmp_path: Path) -> None:
    result = answer(
        store, "SELECT INTERVAL '1 month 2 hours' AS v, [INTERVAL '3 days'] AS list UNION ALL SELECT NULL, []"
    )
    duration, days = datetime.timedelta(days=30, hours=2), datetime.timedelta(days=3)
    assert result.fetchall() == [(duration, [days]), (None, [])]
    assert result.df()["v"].dtype.kind == "m"
    assert result.df()["v"][0].to_pytimedelta() == duration
    assert result.pl().schema == {"v": polars.Duration("us"), "list": polars.List(polars.Duration("us"))}
    assert result.pl().rows() == result.fetchall()
    written(result, "parquet", tmp_path)
    stored = parquet.read_table(tmp_path / "answer.parquet")
    assert [stored.column(name).to_pylist() for name in ("v", "list")] == [[duration, None], [[days], []]]
    assert pa.types.is_interval(result.arrow().schema.field("v").type)


def test_two_columns_of_one_name_are_both_there(store: HistoryStore, tmp_path: Path) -> None:
    result = answer(store, "SELECT 1 AS a, 2 AS a, 3 AS a_1")
    assert result.columns == ["a", "a", "a_1"]
    assert json.loads(written(result, "json", tmp_path)) == {"a": 1, "a_2": 2, "a_1": 3}
    assert written(result, "csv", tmp_path) == b"a,a,a_1\n1,2,3\n"
    assert result.df().to_dict("records") == result.pl().to_dicts() == [{"a": 1, "a_2": 2, "a_1": 3}]
    written(result, "parquet", tmp_path)
    assert parquet.read_table(tmp_path / "answer.parquet").to_pylist() == [{"a": 1, "a_2": 2, "a_1": 3}]
    assert [column["name"] for column in over_http(result)["columns"]] == result.columns


def test_a_repeated_name_is_numbered_past_the_names_that_are_taken() -> None:
    assert unique_names(["a", "a", "a", "A"]) == ["a", "a_1", "a_2", "A"]
    assert unique_names(["a", "a", "a_1", "a_1"]) == ["a", "a_2", "a_1", "a_1_1"]


def test_a_result_names_the_types_as_sql_does(store: HistoryStore) -> None:
    result = answer(store, "SELECT value_json, [1::UHUGEINT], NULL, {'a': now()}, '1'::BIT FROM kv")
    types = [column["type"] for column in over_http(result)["columns"]]
    assert types == ["JSON", "UHUGEINT[]", "NULL", "STRUCT(a TIMESTAMP WITH TIME ZONE)", "BIT"]


# --- times without a zone -------------------------------------------------------------------------


def test_a_time_without_a_zone_is_the_askers(store: HistoryStore) -> None:
    sql = """SELECT '2026-12-20 12:00'::TIMESTAMPTZ, ?::TIMESTAMPTZ,
        TIMESTAMPTZ '2026-07-01 12:00' > TIMESTAMP '2026-07-01 12:00:00.5'"""
    found = ask(store, sql, "2026-07-01", time_zone="Europe/Berlin")
    result = SqlResult(found.revision, False, 0.0, found.arrow)
    assert result.fetchall() == [
        (
            datetime.datetime(2026, 12, 20, 11, tzinfo=UTC),
            datetime.datetime(2026, 6, 30, 22, tzinfo=UTC),
            False,
        )
    ]
    assert result.arrow().schema.field(0).type == pa.timestamp("us", "UTC")
    assert result.time_zone == "Europe/Berlin"
    assert result.local_times == {
        "2026-07-01": "2026-07-01 00:00:00+02",
        "2026-07-01 12:00": "2026-07-01 12:00:00+02",
        "2026-07-01 12:00:00.5": "2026-07-01 12:00:00.5+02",
        "2026-12-20 12:00": "2026-12-20 12:00:00+01",
    }
    assert over_http(result)["local_times"] == result.local_times
    assert "; in Europe/Berlin: 2026-07-01 00:00:00+02, " in summary(result)


def test_the_answer_says_which_of_two_hours_was_meant_and_what_became_of_a_missing_one(
    store: HistoryStore,
) -> None:
    sql = "SELECT '2026-10-25 02:30'::TIMESTAMPTZ, '2026-03-29 02:30'::TIMESTAMPTZ"
    result = answer(store, sql, time_zone="Europe/Berlin")
    assert list(result.local_times.values()) == ["2026-03-29 03:30:00+02", "2026-10-25 02:30:00+01"]
    assert [moment.hour for moment in result.fetchall()[0]] == [1, 1]


def test_times_with_a_zone_and_other_texts_are_not_explained(store: HistoryStore) -> None:
    result = answer(store, "SELECT '2026-12-20 12:00+01'::TIMESTAMPTZ, 'a-b', '2026-99-99', '1/2'")
    assert (result.time_zone, result.local_times) == ("UTC", {})


def test_an_unknown_zone_is_an_error_that_names_it(store: HistoryStore) -> None:
    found = ask(store, "SELECT 1", time_zone="Europe/Nowhere")
    assert (found.error_code, "'Europe/Nowhere'" in found.error_message) == ("invalid", True)
