"""A job's files are one table: `map` and other readers find in them what the function returned."""

from __future__ import annotations

import collections
import copy
import datetime as dt
import decimal
import random
import shutil
from contextlib import suppress
from functools import reduce
from itertools import accumulate

import duckdb
import numpy
import pandas
import pyarrow
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from pyarrow import parquet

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
    jobs.delete_map("j", storage=storage)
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


@pytest.mark.filterwarnings("ignore:.*(as JSON text|cannot all be columns):RuntimeWarning")
@pytest.mark.parametrize("codec", ["json", "pickle"])
def test_a_pruned_table_has_the_types_of_one_that_never_had_those_rows(
    jobs, tmp_path, monkeypatch, is_long, codec
):
    monkeypatch.setattr(writer, "FILE_BYTES", 1)
    options = {
        "version": 1,
        "key": int,
        "storage": tmp_path,
        "codec": codec,
        "prune": True,
        "progress": False,
    }

    @settings(max_examples=150 if is_long else 8, deadline=None)
    @given(tables.JOBS.filter(len), tables.JOBS)
    @example([{"answer": "yes"}] * 3, [{"answer": 42}])
    @example([{"n": 1, "box": {"x": 1}}], [{"n": 0.5, "box": {"y": 1}, "error": "none"}])
    def check(kept, pruned):
        results = kept + pruned
        jobs.map(results.__getitem__, range(len(results)), name="j", **options)
        found = {}
        for name in ("j", "fresh"):
            jobs.map(results.__getitem__, range(len(kept)), name=name, **options)
            columns = {parquet.read_schema(path) for path in jobs.map_files(name)}
            found[name] = columns, [described(one) for one in jobs.map_results(name, codec=codec)]
            jobs.delete_map(name)
        assert found["j"] == found["fresh"]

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
    with pytest.warns(RuntimeWarning, match="as JSON text"):
        computed(jobs, tmp_path, [1, ("cat", 0.5)])
    rows = ray.data.read_parquet(str(tmp_path / "j")).take_all()
    assert {row["result"] for row in rows} == {"1", '["cat",0.5]'}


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
@given(st.lists(TYPED | VALUES, min_size=2, max_size=4), st.sampled_from(["json", "pickle"]))
def test_a_wider_schema_takes_in_every_narrower_one(results, codec):
    """Otherwise a run would rewrite its files for ever."""
    types, schema = [], schemas.NULL
    for result in results:
        with suppress(values.MisfitError):
            kind = schemas.as_column(values.Converter(codec, {}).result(result)[0])
            types, schema = [*types, schema, kind], schemas.widened(schema, kind)
    assert all(schemas.widened(schema, one) == schema for one in types)
    assert reduce(schemas.widened, [*types, schema], schemas.NULL) == schema


def test_records_with_optional_keys_are_one_table(jobs, tmp_path):
    def extract(n):
        return {"id": n, **{key: 1 for bit, key in enumerate("abcde") if n >> bit & 1}}

    assert jobs.map(extract, range(64), name="j", storage=tmp_path) == list(map(extract, range(64)))
    assert in_sql(jobs, what="count(id), sum(e)") == [(64, 32)]


@pytest.mark.parametrize("seed", range(3))
def test_keys_that_vary_between_results_are_not_padded(jobs, tmp_path, seed):
    draw = random.Random(seed)

    def some(count, of):
        return {f"k{n}": draw.random() for n in draw.sample(range(of), count)}

    results = [
        {"top": [some(2, 200) for _ in range(draw.randint(0, 3))], "best": some(3, 200), "named": some(4, 20)}
        | some(1, 30)
        for _ in range(60)
    ]
    assert computed(jobs, tmp_path, results) == results
    assert [one for _, one in jobs.map_results("j")] == results
    rows = in_sql(jobs, what="item_index, top, best, typeof(named)[:6], k7")
    assert sorted(rows) == [
        (n, one["top"], one["best"], "STRUCT", one.get("k7")) for n, one in enumerate(results)
    ]


def test_a_schema_with_maps_for_data_takes_in_every_narrower_one(monkeypatch):
    monkeypatch.setattr(schemas, "OPTIONAL_KEYS_MAX", 1)
    draw = random.Random(0)

    def value(shape):
        if not shape:
            return draw.choice([1, 0.5, None])
        keys = draw.sample("abcde", draw.randint(0, 3))
        return (
            [value(shape[1:]) for _ in keys] if shape[0] is list else {key: value(shape[1:]) for key in keys}
        )

    for _ in range(500):
        shape = draw.choices([list, dict, dict], k=draw.randint(2, 4))
        types = [schemas.as_column(values.Converter("json", {}).result(value(shape))[0]) for _ in range(4)]
        steps = list(accumulate(types, schemas.widened, initial=schemas.NULL))
        assert all(schemas.widened(steps[-1], one) == steps[-1] for one in types + steps)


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
    ("first", "second", "texts"),
    [
        (1, "n/a", '1 "n/a"'),
        (1, {"a": b"x"}, '1 {"a":"eA=="}'),
        (-1, 2**63, f"-1 {2**63}"),
        (0.5, numpy.int64(2**53 + 1), f"0.5 {2**53 + 1}"),
        (1, 2**64, f"1 {2**64}"),
        (dt.date(2020, 1, 1), dt.datetime(2020, 1, 1, tzinfo=dt.UTC), '"2020-01-01" "2020-01-01T00:00:00Z"'),
        (dt.datetime(1, 1, 1), pandas.Timestamp(1), '"0001-01-01T00:00:00" "1970-01-01T00:00:00.000000001"'),
        (decimal.Decimal(10**30), decimal.Decimal("1e-9"), f'"{10**30}" "0.000000001"'),
        ([], ["cat", 0.5], '[] ["cat",0.5]'),
        ({"a": 1}, {"A": "x"}, '{"a":1} {"A":"x"}'),
        (collections.Counter("a"), numpy.eye(1, dtype="f4"), '{"a":1} [[1.0]]'),
    ],
)
def test_a_field_whose_values_fit_no_common_type_becomes_json(jobs, tmp_path, first, second, texts):
    results = [{"n": 1, "x": {"y": one, "z": 2}} for one in (first, second)]
    with pytest.warns(RuntimeWarning, match=r"the values of 'x(\.y)?' fit no single Parquet type"):
        assert repr(computed(jobs, tmp_path, results)) == repr(results)
    assert repr([one for _, one in jobs.map_results("j")]) == repr(results)
    field = "x->'y'" if second.__class__ is int and second >= 2**64 else "x.y"
    assert in_sql(jobs, what=f"sum(n), string_agg({field}, ' ' ORDER BY item_index)") == [(2, texts)]
    assert len(pandas.read_parquet(tmp_path / "j")) == 2


@pytest.mark.parametrize(
    ("results", "column"),
    [
        ([float("nan"), "a title"], "VARCHAR"),
        ([numpy.array([]), numpy.ones((2, 4))], "DOUBLE[][]"),
        ([[{"a": 1}, {"b": "x"}], [{"a": 0.5, "b": None}]], "STRUCT(a DOUBLE, b VARCHAR)[]"),
        ([[{f"token {n}": 0.5} for n in range(50)], []], "MAP(VARCHAR, DOUBLE)[]"),
    ],
)
def test_missing_values_and_varying_keys_keep_a_typed_column(jobs, tmp_path, results, column):
    for ordered in (results, results[::-1]):
        assert repr(computed(jobs, tmp_path, ordered)) == repr(ordered)
        assert repr([one for _, one in jobs.map_results("j")]) == repr(ordered)
        assert in_sql(jobs, what="typeof(result)") == [(column,)] * 2


def test_a_value_that_only_pickle_holds_is_refused_and_the_advice_works(jobs, tmp_path):
    options = {"name": "j", "version": 1, "storage": tmp_path, "progress": False}
    results = [{"tags": ["a"]}, {"tags": {"a"}}, {"tags": []}]
    found = jobs.map(results.__getitem__, range(3), on_error="collect", **options)
    assert found[::2] == results[::2]
    assert "the field 'tags' has a set that no column can hold" in str(found[1])
    assert 'use codec="pickle", with on_change="keep"' in str(found[1])
    for _ in range(2):
        assert jobs.map(results.__getitem__, range(3), codec="pickle", on_change="keep", **options) == results
    assert len(in_sql(jobs)) == 3


def test_two_tasks_with_different_types_share_a_column(jobs, tmp_path, monkeypatch):
    monkeypatch.setattr(InlinePool, "size", 2)
    monkeypatch.setattr(InlinePool, "has_room", lambda self, backlog: self.running < 2)
    results = [1, "a", 2, "b", None]
    with pytest.warns(RuntimeWarning, match="as JSON text"):
        assert jobs.map(results.__getitem__, range(5), name="j", storage=tmp_path) == results
    assert in_sql(jobs) == list(enumerate(["1", '"a"', "2", '"b"', None]))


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
