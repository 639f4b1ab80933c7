"""The two rules for values: a call gets what Ray would give it, and a committed result reads back.

Ray's serializer is the reference here, without a cluster. `test_map` compares with real tasks.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import datetime
import decimal
import json
import pickle
import random
import threading
import time

import numpy
import pandas
import pyarrow
import pytest
import ray
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.client import CodecError
from etcray.client.objects import codecs
from etcray.maps import MapChangedError, MapError, encoding
from etcray.maps.folder import files
from etcray.maps.opening.inputs import Inputs
from etcray.maps.records import Definition
from etcray.maps.running import driver
from etcray.maps.tables import columns, schemas
from etcray.maps.workers import arguments, batches, causes
from tests.client.objects.inline import InlinePool, InlinePrograms
from tests.maps import tables, values
from tests.maps.describing import Box, described
from tests.maps.values import SOURCES, VALUES

pytestmark = pytest.mark.slow


@pytest.fixture
def jobs(local, monkeypatch):
    monkeypatch.setattr(driver, "Pool", InlinePool)
    return InlinePrograms(local.endpoints)


def through_ray(value):
    """The value as a task gets it, by the steps of `SerializationContext.serialize`."""
    objects, buffers = [], []
    packer = ray._raylet.MessagePackSerializer
    outline = packer.dumps(value, lambda one: objects.append(one) or len(objects) - 1)
    pickled = ray.cloudpickle.dumps(objects, protocol=5, buffer_callback=buffers.append)
    objects = pickle.loads(pickled, buffers=[bytes(one.raw()) for one in buffers])
    return packer.loads(outline, objects.__getitem__)


def test_each_call_gets_what_ray_would_give_it_when_its_item_is_read(jobs):
    @settings(max_examples=25, deadline=None)
    @given(st.lists(VALUES, min_size=1, max_size=4), SOURCES, st.sampled_from([None, 3]), st.booleans())
    def check(parts, source, batch_size, is_stream):
        expected = [described(through_ray(item)) for item in source(parts)]
        function = values.describe_and_spoil_all if batch_size else values.describe_and_spoil
        options = {"name": "j", "version": 1, "batch_size": batch_size, "progress": False}
        if is_stream:
            for item, _ in jobs.imap(function, source(parts), **options):
                values.spoil(item)
        else:
            jobs.map(function, source(parts), **options)
        assert [result for _, result in jobs.map_results("j")] == expected
        jobs.delete_map("j")

    check()


def test_an_item_is_hashed_as_it_was_when_it_was_read(jobs):
    def refilled(numbers):
        array = numpy.zeros(1_000)
        for number in numbers:
            array[:] = number
            yield array

    assert jobs.map(max, refilled([1, 2, 3]), name="j") == [1, 2, 3]
    assert jobs.map(max, [numpy.full(1_000, n * 1.0) for n in (1, 2, 3)], name="j") == [1, 2, 3]
    with pytest.raises(MapChangedError, match="item 1 differs"):
        jobs.map(max, refilled([1, 5, 3]), name="j")


def test_a_stream_keeps_one_copy_of_an_array_that_its_items_share():
    table = numpy.ones(arguments.SHARED_BYTES_MIN)
    piece = Inputs(((table, n) for n in range(5)), lambda item: item[1], is_stream=True).read()
    assert len({id(argument.buffers[0]) for argument in piece.arguments}) == 1
    assert not numpy.shares_memory(*(arguments.unpack(argument)[0] for argument in piece.arguments[:2]))


def test_items_that_only_pickle_can_hold_are_sent():
    loop = ["\udcff"]
    loop.append(loop)
    for item in ("\udcff", loop, loop[1:]):
        assert described(arguments.unpack(arguments.Packer().pack(item))) == described(item)


def is_documented_conversion(value, read):
    """Whether `read` is `value` after nothing but the conversions that the manual lists for JSON."""
    kind = type(value)
    if kind in (Box, values.Level):
        return is_documented_conversion(vars(value) if kind is Box else value.value, read)
    if kind in (datetime.date, datetime.datetime):
        return type(read) is str and kind.fromisoformat(read) == value
    if kind is decimal.Decimal:
        return read == str(value)
    if kind is numpy.ndarray or isinstance(value, numpy.generic):
        return value.dtype.kind in "biufUO" and is_documented_conversion(value.tolist(), read)
    if kind in (list, tuple):
        return (
            type(read) is list and len(read) == len(value) and all(map(is_documented_conversion, value, read))
        )
    if kind in (dict, collections.Counter):
        keys = [key if isinstance(key, str) else json.dumps(key, default=int) for key in value]
        return list(read) == keys and all(map(is_documented_conversion, value.values(), read.values()))
    return kind is type(read) and repr(value) == repr(read)


def read_back(value, codec):
    return codecs.decode(encoding.encode(value, codec, {}), codec, b"key")


@settings(max_examples=200, deadline=None)
@given(VALUES)
def test_a_result_reads_back_or_is_refused_with_the_codec_that_works(value):
    try:
        assert is_documented_conversion(value, read_back(value, "json"))
    except CodecError as error:
        refusal = str(error)
        assert 'use codec="pickle"' in refusal
    # Ray's arrays are read-only, and it copies a list that occurs twice. So both sides go through it.
    assert described(through_ray(read_back(value, "pickle"))) == described(through_ray(value))


@settings(max_examples=50, deadline=None)
@given(
    st.recursive(
        values.SCALARS, lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner), max_leaves=5
    )
)
def test_json_refuses_none_of_its_own_values(value):
    assert repr(read_back(value, "json")) == repr(value)


def through_files(results, codec, per_task=2):
    """The results that are not refused, by position, after the steps of tasks, commits and a merge."""
    parts, schema = [], schemas.NULL
    for start in range(0, len(results), per_task):
        builder = columns.Builder(codec, {}, schema)
        for index, result in enumerate(results[start : start + per_task], start):
            try:
                builder.add(b"%010d" % index, bytes(8), result)
            except CodecError as error:
                if codec == "pickle" or 'use codec="pickle"' not in str(error):
                    raise
        if rows := builder.take():
            parts.append(as_parquet(rows))
            schema = rows.schema
    if not parts:
        return {}
    rows = as_parquet(columns.Builder(codec, {}, schema).joined(parts))
    found = [
        (int(one), result) for one, result in columns.results_of(rows, encoding.Decoder(None, "j", codec))
    ]
    assert len(found) == len(dict(found))
    return dict(found)


def as_parquet(rows):
    return files.decoded(files.encoded(rows, Definition(function="f", codec="json", format=5), None))


def is_same_data(value, read):
    """Whether `read` is `value` after nothing but the conversions that the manual lists for files."""
    if isinstance(value, Box | values.Point):
        value = vars(value) if isinstance(value, Box) else value._asdict()
    if isinstance(value, dict):
        named = {
            key if isinstance(key, str) else json.dumps(key, default=int): one for key, one in value.items()
        }
        return list(named) == list(read) and all(is_same_data(named.get(key), read[key]) for key in read)
    if isinstance(value, list | tuple) or getattr(value, "ndim", 0):
        return len(value) == len(read) and all(map(is_same_data, value, read))
    if value is None or read is None:
        return read is None and (value is None or pandas.isna(value))
    if isinstance(value, datetime.date | decimal.Decimal) and type(read) is str:  # beside a huge integer
        return is_documented_conversion(value, read)
    return value == read or (value != value and read != read)


def is_same(value, read):
    return described(through_ray(copy.deepcopy(value))) == described(through_ray(read))


@settings(max_examples=150, deadline=None)
@given(st.lists(VALUES | values.TYPED | values.records_of(VALUES | values.TYPED), min_size=1, max_size=5))
def test_a_result_in_a_file_reads_back_or_is_refused_with_the_codec_that_works(results):
    for index, read in through_files(results, "json").items():
        assert is_same(results[index], read) or is_same_data(results[index], read)
    pickled = through_files(results, "pickle")
    assert all(is_same(value, pickled[index]) for index, value in enumerate(results))


@settings(max_examples=150, deadline=None)
@given(values.COLUMNS, st.booleans(), st.integers(1, 4))
def test_values_of_one_type_are_not_converted(column, is_record, per_task):
    results = [{"a": one, "b.c": 1} for one in column] if is_record else column
    found = through_files(results, "json", per_task)
    assert [described(found[index]) for index in range(len(results))] == [
        described(copy.deepcopy(one)) for one in results
    ]


def test_what_the_store_returns_comes_back_equal_from_files(is_long):
    for seed in range(3_000 if is_long else 150):
        make = values.maker_of_results(random.Random(seed))
        results = [make() for _ in range(4)]
        found = list(through_files(results, "json", 1 + seed % 3).values())
        expected = json.dumps(read_back(results, "json"))
        assert json.dumps(found, default=lambda one: one.tolist()) == expected, seed


def test_a_result_keeps_its_own_type_beside_any_other(is_long):
    def text(results):  # a decimal column has no negative zero
        return [described(copy.deepcopy(one)).replace("'-0.", "'0.") for one in results]

    @settings(max_examples=3_000 if is_long else 150)
    @given(st.lists(tables.MIXED, min_size=1, max_size=4), st.integers(1, 3))
    def check(results, per_task):
        assert text(through_files(results, "json", per_task).values()) == text(results)

    check()


def test_a_result_is_stored_as_it_was_when_its_call_returned(jobs, tmp_path):
    array, numbers = numpy.zeros(2), [[0]]

    def refill(n):
        array[:] = numbers[0][0] = n
        return {"array": array, "list": numbers}

    found = jobs.map(refill, range(9), name="j", version=1, storage=tmp_path)
    assert [(one["array"][0], one["list"]) for one in found] == [(n, [[n]]) for n in range(9)]


def test_a_batch_in_each_of_ray_datas_formats_gives_the_same_records(jobs, tmp_path):
    noon, vectors = datetime.datetime(2020, 1, 2, 12, tzinfo=datetime.UTC), numpy.eye(2, 3, dtype="f4")
    table = {
        "n": numpy.arange(2, dtype="i2"),
        "label": ["a", None],
        "at": [noon, None],
        "vector": list(vectors),
    }
    expected = described([{name: column[row] for name, column in table.items()} for row in range(2)])
    expected = expected.replace("True", "W").replace("False", "W")
    tensors = pyarrow.FixedShapeTensorArray.from_numpy_ndarray(vectors)
    forms = [
        {**table, "vector": vectors},
        pyarrow.table(table),
        pyarrow.record_batch({**table, "vector": tensors}),
    ]
    for form in (*forms, pandas.DataFrame(table).astype({"label": "string"})):
        found = through_files(batches.results_of(form, 2), "json")
        assert described(list(found.values())).replace("True", "W") == expected
    found = jobs.map(lambda items: {"text": numpy.array(items)}, [*"abc"], name="j", batch_size=2)
    assert found == [{"text": one} for one in "abc"]


class PickyError(Exception):
    def __init__(self, status, *, url):
        super().__init__(f"{url}: {status}")
        self.status = status


@pytest.mark.parametrize("codec", ["json", "pickle"])
@pytest.mark.parametrize(
    ("value", "text"),
    [
        (ray.ObjectRef.nil(), "no codec stores a reference"),
        (PickyError(404, url="u"), "missing 1 required keyword"),
        (threading.Lock(), "cannot pickle"),
    ],
    ids=["reference", "does not load", "does not dump"],
)
def test_a_result_that_no_codec_reads_back_is_refused_without_naming_one(value, text, codec):
    with pytest.raises(CodecError, match=text) as refusal:
        read_back({"nested": [value]}, codec)
    assert "use codec" not in str(refusal.value)


@pytest.mark.long(part="ray-libraries")
def test_a_row_of_a_tensor_is_sent_and_stored_without_its_batch():
    torch = pytest.importorskip("torch")
    batch = torch.arange(256 * 384.0).reshape(256, 384)
    for view in (batch[7], batch[:, 3], (batch.clone().requires_grad_() * 2)[1], batch.bfloat16()[2]):
        assert len(encoding.encode({"row": view}, "pickle", {})) < 2 * 384 * 4
        read = read_back({"row": view}, "pickle")["row"]
        assert (read.equal(view), read.dtype, read.requires_grad) == (True, view.dtype, view.requires_grad)
        sent = arguments.unpack(arguments.Packer().pack({"row": view}))["row"]
        assert (sent.equal(view), sent.requires_grad) == (True, view.requires_grad)
        assert sent.untyped_storage().nbytes() == view.nbytes
        assert read_back(view, "json") == view.tolist()
        (row,) = through_files([{"row": view}], "json").values()
        assert (row["row"].equal(view), row["row"].dtype, row["row"].requires_grad) == (
            True,
            view.dtype,
            False,
        )
    assert read_back(batch[:2].to_sparse(), "pickle").to_dense().equal(batch[:2])
    assert through_files([batch[:2].to_sparse()], "pickle")[0].to_dense().equal(batch[:2])


@pytest.mark.parametrize(
    ("function", "text"),
    [
        (lambda items: (["cat", "dog"], [0.9, 0.8]), r'not tuple.*return {"label"'),
        (lambda items: [["cat"] * len(items), [0.9] * len(items)], "2 results for a batch of 1"),
        (lambda items: numpy.array([items, items]), "2 results for a batch of 1"),
        (lambda items: {str(one): [0.1, 0.2] for one in items}, "2 values of '2' for a batch of 1"),
        (lambda items: values.Point([1, 2], [3, 4]), "not Point"),
        (lambda items: pandas.DataFrame({"a": items}).sort_values("a"), "index is not the items' positions"),
        (lambda items: {"a": pandas.Series(items).sort_values()}, "index is not the items' positions"),
        (lambda items: pandas.DataFrame([items, items]), "distinct strings as names"),
        (lambda items: pandas.Series(items).sort_values(), "index is not the items' positions"),
        (lambda items: dict.fromkeys(items).keys(), "not dict_keys"),
        (lambda items: numpy.array(1), "not ndarray"),
        (bytearray, "not bytearray"),
    ],
)
def test_a_batch_that_may_not_be_in_the_order_of_its_items_commits_nothing(jobs, function, text):
    with pytest.raises(MapError, match=text):
        jobs.map(function, [2, 1], name="j", version=1, batch_size=2, codec="pickle")
    assert not list(jobs.map_results("j"))
    for rows in (list, numpy.array, pandas.Series):
        assert jobs.map(rows, [2, 1], name=rows.__name__, version=1, batch_size=2) == [2, 1]
    pairs = jobs.map(lambda items: [[n, -n] for n in items], [2, 1], name="pairs", version=1, batch_size=2)
    assert pairs == [[2, -2], [1, -1]]


@pytest.mark.timeout(60, method="thread")  # the call's limit takes SIGALRM
@pytest.mark.parametrize("reaction", [lambda: "fallback", lambda: 1 / 0], ids=["returns", "raises"])
def test_a_call_that_catches_its_timeout_commits_nothing(jobs, reaction):
    def stubborn(_):
        with contextlib.suppress(BaseException):
            time.sleep(30)
        return reaction()

    (error,) = jobs.map(stubborn, [1], name="j", version=1, timeout=0.01, on_error="collect")
    assert type(error.__cause__) is TimeoutError
    assert not list(jobs.map_results("j"))


def test_the_cause_of_a_map_error_is_the_exception_of_the_function(jobs):
    locked = ValueError("has a lock")
    locked.lock = threading.Lock()
    kept = [FileNotFoundError(2, "missing", "a.txt"), PickyError(404, url="u"), locked]
    errors = [*kept, KeyError(threading.Lock()), KeyError("x" * causes.CAUSE_BYTES_MAX)]

    def fail(number):
        raise errors[number]

    found = jobs.map(fail, range(5), name="j", version=1, on_error="collect")
    assert [repr(one.__cause__) for one in found] == [*map(repr, kept), "None", "None"]
    assert (found[0].__cause__.filename, found[1].__cause__.status) == ("a.txt", 404)
    assert "cannot be pickled" in found[3].__notes__[0]
    with pytest.raises(MapError) as raised:
        jobs.map(fail, range(5), name="j", version=1)
    assert type(raised.value.__cause__) is FileNotFoundError


def test_objects_take_the_numpy_values_that_map_takes(local):
    value, plain = {"loss": numpy.float32(0.5), "ids": numpy.arange(2)}, {"loss": 0.5, "ids": [0, 1]}
    local.dict("/d/")["a"] = value
    state = local.state("s")
    state.load()
    state.save(value)
    with local.queue("q") as queue:
        queue.put(value)
        assert local.dict("/d/")["a"] == state.peek() == queue.get().value == plain
    for other in (numpy.datetime64(1, "ns"), pandas.Series([1]), numpy.float32("nan")):
        with pytest.raises(CodecError, match='codec="pickle"'):
            state.save(other)
