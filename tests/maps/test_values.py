"""The two rules for values: a call gets what Ray would give it, and a committed result reads back.

Ray's serializer is the reference here, without a cluster. `test_map` compares with real tasks.
"""

from __future__ import annotations

import collections
import contextlib
import json
import pickle
import threading
import time

import numpy
import pandas
import pytest
import ray
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.client import CodecError
from etcray.client.objects import codecs
from etcray.maps import MapChangedError, MapError, arguments, causes, driver, results
from etcray.maps.inputs import Inputs
from tests.client.objects.inline import InlinePool, InlinePrograms
from tests.maps import values
from tests.maps.values import SOURCES, VALUES, described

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
        jobs.delete_map("j")
        if is_stream:
            for item, _ in jobs.imap(function, source(parts), **options):
                values.spoil(item)
        else:
            jobs.map(function, source(parts), **options)
        assert [result for _, result in jobs.map_results("j")] == expected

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
    return codecs.decode(results.encode(value, codec, None, {}), codec, b"key")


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


def test_a_row_of_a_tensor_is_stored_without_its_batch():
    torch = pytest.importorskip("torch")
    batch = torch.arange(256 * 384.0).reshape(256, 384)
    for view in (batch[7], batch[:, 3], (batch.clone().requires_grad_() * 2)[1], batch.bfloat16()[2]):
        assert len(results.encode({"row": view}, "pickle", None, {})) < 2 * 384 * 4
        read = read_back({"row": view}, "pickle")["row"]
        assert (read.equal(view), read.dtype, read.requires_grad) == (True, view.dtype, view.requires_grad)
        assert read_back(view, "json") == view.tolist()
    assert read_back(batch[:2].to_sparse(), "pickle").to_dense().equal(batch[:2])


@pytest.mark.parametrize(
    ("function", "text"),
    [
        (lambda items: (["cat", "dog"], [0.9, 0.8]), r"not tuple.*list\(zip"),
        (lambda items: values.Point([1, 2], [3, 4]), "not Point"),
        (lambda items: pandas.DataFrame({"a": items, "b": items}), "not DataFrame"),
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
