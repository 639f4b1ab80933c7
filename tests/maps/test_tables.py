"""A job's files are one table: `map` and other readers find in them what the function returned."""

from __future__ import annotations

import collections
import copy
import datetime as dt
import decimal
import shutil
from contextlib import suppress
from functools import reduce

import duckdb
import numpy
import pandas
import pyarrow
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyarrow import parquet

from etcray.maps import MapError
from etcray.maps.folder import writer
from etcray.maps.running import driver
from etcray.maps.tables import schemas, values
from tests.client.objects.inline import InlinePool
from tests.maps import tables
from tests.maps.describing import described
from tests.maps.tables import as_data, found_in
from tests.maps.test_files import in_sql, jobs
from tests.maps.values import TYPED, VALUES

__all__ = ["jobs"]

pytestmark = pytest.mark.slow


def computed(jobs, storage, results, **options):
    """In two runs, of which the first knows only half of the results."""
    jobs.delete_map("j")
    options |= {"name": "j", "version": 1, "storage": storage, "progress": False, "on_change": "keep"}
    jobs.map(results.__getitem__, range(len(results) // 2), **options)
    return jobs.map(results.__getitem__, range(len(results)), **options)


def test_duckdb_and_pandas_find_what_the_function_returned(jobs, tmp_path, monkeypatch, is_long):
    monkeypatch.setattr(writer, "FILE_BYTES", 1)

    @settings(max_examples=1_500 if is_long else 60, deadline=None)
    @given(tables.JOBS)
    def check(results):
        expected = list(map(as_data, results))
        assert list(map(as_data, computed(jobs, tmp_path, results))) == expected
        assert len({parquet.read_schema(path) for path in jobs.map_files("j")}) == 1
        frame = pandas.read_parquet(tmp_path / "j", dtype_backend="pyarrow")
        assert found_in(pyarrow.table(frame).to_pylist(), results) == expected
        assert len(pandas.read_parquet(tmp_path / "j")) == len(results)
        rows = duckdb.read_parquet(f"{tmp_path}/j/*.parquet").to_arrow_table().to_pylist()
        assert found_in(rows, results) == [as_data(one, lacks_durations=True) for one in results]

    check()


@pytest.mark.cluster
@pytest.mark.timeout(900)
@pytest.mark.long(part="ray-libraries")
@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::ResourceWarning")  # of Ray Data itself
def test_ray_data_finds_what_the_function_returned(own_ray, jobs, tmp_path, monkeypatch):
    import ray.data

    # Each read starts this many new processes for the files' footers; the default is eight.
    monkeypatch.setenv("RAY_DATA_PARQUET_FOOTER_NUM_ACTORS", "1")
    monkeypatch.setattr(writer, "FILE_BYTES", 1)

    @settings(max_examples=60, deadline=None)
    @given(tables.JOBS)
    def check(results):
        computed(jobs, tmp_path, results)
        batches = ray.data.read_parquet(str(tmp_path / "j")).iter_batches(batch_format="pyarrow")
        rows = [row for batch in batches for row in batch.to_pylist()]
        assert found_in(rows, results) == list(map(as_data, results))

    check()


def test_a_result_keeps_its_own_type_in_a_wider_column(jobs, tmp_path, is_long):
    @settings(max_examples=1_500 if is_long else 60, deadline=None)
    @given(tables.EXACT_JOBS)
    def check(results):
        expected = [described(copy.deepcopy(one)).replace("'-0.", "'0.") for one in results]
        assert [
            described(one).replace("'-0.", "'0.") for one in computed(jobs, tmp_path, results)
        ] == expected

    check()


@settings(max_examples=300, deadline=None)
@given(st.lists(TYPED | VALUES, min_size=2, max_size=4), st.sampled_from([None, "pickle"]))
def test_a_wider_schema_takes_in_every_narrower_one(results, codec):
    """Otherwise the driver would refuse a task's results for ever."""
    types, schema = [], schemas.NULL
    for result in results:
        with suppress(schemas.MisfitError):
            kind = values.Converter(None).result(result)[0]
            wider = schemas.widened(schema, kind, codec)
            types, schema = [*types, schema, kind], wider
    assert all(schemas.widened(schema, one, codec) == schema for one in types)
    assert (
        reduce(lambda one, other: schemas.widened(one, other, codec), [*types, schema], schemas.NULL)
        == schema
    )


def test_records_with_optional_keys_are_one_table(jobs, tmp_path):
    def extract(n):
        return {"id": n, **{key: 1 for bit, key in enumerate("abcde") if n >> bit & 1}}

    assert jobs.map(extract, range(64), name="j", storage=tmp_path) == list(map(extract, range(64)))
    assert in_sql(jobs, what="count(id), sum(e)") == [(64, 32)]


def test_keys_that_are_data_become_a_map(jobs, tmp_path, monkeypatch):
    monkeypatch.setattr(driver, "BATCH_ITEMS_MAX", 400)
    results = [{"n": n, "counts": {f"word {n}": n}} for n in range(schemas.COLUMNS_MAX + 9)]
    assert computed(jobs, tmp_path, results) == results
    assert in_sql(jobs, what="sum(counts['word 7']), max(cardinality(counts)), count(n)") == [
        (7, 1, len(results))
    ]
    with pytest.warns(RuntimeWarning, match="cannot all be columns, so they are in the map `result`"):
        assert computed(jobs, tmp_path, [{"a": 1}, {"A": 2}]) == [{"a": 1}, {"A": 2}]
    assert computed(jobs, tmp_path, [{"item_index": 7}]) == [{"item_index": 7}]
    assert in_sql(jobs, what="item_index, result.item_index") == [(0, 7)]


@pytest.mark.parametrize(
    ("first", "second", "text"),
    [
        ({"price": 1}, {"price": "n/a"}, "the field 'price' has both integers and str values"),
        ({"a": [{"b": True}]}, {"a": [{"b": 1}]}, "the field 'a.b' has both bool values and integers"),
        (1, {"a": 1}, "the result has both integers and dictionaries"),
        (-1, 2**63, "both negative integers and very large integers"),
        (0.5, numpy.int64(2**53 + 1), "both floats and very large integers"),
        (1, 2**64, "has an integer of more than 64 bits"),
        (dt.datetime(2020, 1, 1), dt.datetime(2020, 1, 1, tzinfo=dt.UTC), "and times with a zone"),
        (dt.datetime(1, 1, 1), pandas.Timestamp(1), "and times without a zone in nanoseconds"),
        (decimal.Decimal(10**30), decimal.Decimal("1e-30"), "decimals of the form (31, 0)"),
        ({"pair": None}, {"pair": ("cat", 0.5)}, "the field 'pair' has both str values and floats"),
        ({"tags": ["a"]}, {"tags": {"a"}}, "the field 'tags' has a set that no column can hold"),
        ({"a": 1}, {"A": "x"}, "the keys ['a', 'A'], which SQL cannot tell apart"),
        (collections.Counter("a"), {"a": "x"}, "both integers and str values"),
    ],
)
def test_a_value_that_fits_no_common_type_is_refused_and_the_advice_works(
    jobs, tmp_path, first, second, text
):
    options = {"name": "j", "version": 1, "storage": tmp_path, "progress": False}
    results = [first, second, first]
    found = jobs.map(results.__getitem__, range(3), on_error="collect", **options)
    assert found[::2] == [first, first]
    assert text in str(found[1])
    assert 'use codec="pickle", with on_change="keep"' in str(found[1])
    for _ in range(2):
        found = jobs.map(results.__getitem__, range(3), codec="pickle", on_change="keep", **options)
        assert repr(found) == repr(results)
    assert len(in_sql(jobs)) == 3


def test_of_two_tasks_with_different_types_only_the_items_at_fault_fail(jobs, tmp_path, monkeypatch):
    monkeypatch.setattr(InlinePool, "size", 2)
    monkeypatch.setattr(InlinePool, "has_room", lambda self, backlog: self.running < 2)
    results = [1, "a", 2, "b", None]
    found = jobs.map(results.__getitem__, range(5), name="j", storage=tmp_path, on_error="collect")
    assert [isinstance(one, MapError) for one in found] == [False, True, False, True, False]
    assert in_sql(jobs) == [(0, 1), (2, 2), (4, None)]


def test_the_classes_of_pickles_are_in_the_folder(jobs, local, tmp_path):
    import ray.cloudpickle

    class Local:
        number = 7

    ray.cloudpickle.dumps(Local)  # as if Ray had sent it
    jobs.map(lambda _: Local(), [1], name="j", version=1, codec="pickle", storage=tmp_path / "a")
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    jobs.delete_map("j")
    assert b"classes" in next(tmp_path.glob("b/j/*.parquet")).read_bytes()
    assert jobs.map(abs, [1], name="j", version=1, codec="pickle", storage=tmp_path / "b")[0].number == 7


@pytest.mark.parametrize(
    ("column", "stored"),
    [
        (numpy.array(["2026-01-01", "NaT"], "datetime64[us]"), "timestamp[us]"),
        (pandas.Series(pandas.to_timedelta([1, None], unit="s")), "duration[us]"),
        (pandas.Series(pandas.to_datetime([1767225600123456789, 1])), "timestamp[ns]"),
        (pandas.Series(pandas.to_datetime([1767225600123456789, 0], utc=True)), "timestamp[ns, tz=UTC]"),
        (pyarrow.array([decimal.Decimal("1.50"), None]), "decimal128(38, 2)"),
        (pyarrow.array([2**64 - 1, 0], "uint64"), "uint64"),
        (
            pyarrow.array([{"bytes": b"\x89", "path": None}, {"path": "a"}]),
            "struct<bytes: binary, path: string>",
        ),
        (pyarrow.array([{"a": 1}, {"b": 2}], pyarrow.map_("string", "int64")), "struct<a: int64, b: int64>"),
    ],
)
def test_the_columns_of_a_batch_keep_their_data(jobs, tmp_path, column, stored):
    found = jobs.map(lambda _: {"x": column}, [1, 2], name="j", version=1, batch_size=2, storage=tmp_path)
    given_ = column.to_pylist() if isinstance(column, pyarrow.Array) else list(column)
    table = parquet.read_table(tmp_path / "j")
    assert str(table["x"].type) == stored
    assert as_data([one["x"] for one in found]) == as_data(table["x"].to_pylist()) == as_data(given_)
