"""Generated items, sources and results, and a description of a value that tells any two apart."""

from __future__ import annotations

import collections
import datetime
import decimal
import enum
import functools

import numpy
import pandas
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays

from tests.maps.describing import Box, described

Point = collections.namedtuple("Point", "x y")


class Level(enum.IntEnum):
    LOW = 1


DTYPES = st.sampled_from(
    ["?", "u1", ">i4", "i8", "f2", "f4", "f8", "c8", "U2", "S2", "M8[ns]", "m8[ns]", "i2,i2"]
)
ARRAYS = arrays.arrays(DTYPES, arrays.array_shapes(min_dims=0, max_dims=2, min_side=0, max_side=3))
NUMBERS = st.lists(st.integers(0, 9), min_size=1, max_size=3)
SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=3)
KEYS = st.sampled_from(["a", "1", 1, 2.5, None, "null", (1, 2), b"k", numpy.int8(3)])
LEAVES = st.one_of(
    SCALARS,
    ARRAYS,
    ARRAYS.map(numpy.transpose),
    DTYPES.map(numpy.dtype).flatmap(arrays.from_dtype),
    st.sampled_from(
        [Level.LOW, decimal.Decimal("0.1"), datetime.date(2020, 1, 2), 1j, b"\xff", range(2), 2**70]
    ),
    st.one_of(
        NUMBERS.map(make)
        for make in (
            *(set, bytearray, collections.Counter, collections.deque, pandas.Series, pandas.Index),
            lambda numbers: numpy.ma.masked_less(numbers, 5),
            lambda numbers: numpy.array([*numbers, Level.LOW], dtype=object),
            lambda numbers: pandas.DataFrame({"n": numbers}),
        )
    ),
)
VALUES = st.recursive(
    LEAVES,
    lambda inner: st.one_of(
        st.lists(inner, max_size=3),
        st.lists(inner, max_size=3).map(tuple),
        st.dictionaries(KEYS, inner, max_size=3),
        inner.map(lambda one: [one, one]),
        inner.map(Box),
        st.builds(Point, inner, inner),
    ),
    max_leaves=5,
)


def _arrays(dtype, dimensions):
    shapes = arrays.array_shapes(min_dims=dimensions, max_dims=dimensions, min_side=0, max_side=3)
    return arrays.arrays(dtype, shapes)


_NUMBER_DTYPES = ("?", "i1", "u2", "i4", "i8", "u8", "f2", "f4", "f8")
_PLAIN = (
    st.booleans(),
    st.integers(-(2**63), 2**63 - 1),
    st.floats(),
    st.text(max_size=3),
    st.binary(max_size=3),
)
TYPES = st.one_of(
    st.sampled_from([*_PLAIN, st.dates(), st.datetimes().map(lambda one: one.replace(fold=0))]),
    st.just(st.datetimes().map(lambda one: one.replace(tzinfo=datetime.UTC, fold=0))),
    st.sampled_from(_PLAIN).map(lambda plain: st.lists(st.none() | plain, max_size=3)),
    st.sampled_from(_PLAIN).map(lambda plain: st.lists(st.none() | st.lists(plain, max_size=2), max_size=2)),
    st.sampled_from(_NUMBER_DTYPES).map(numpy.dtype).map(arrays.from_dtype),
    st.builds(_arrays, st.sampled_from(_NUMBER_DTYPES), st.integers(0, 3)),
    st.just(st.lists(st.fixed_dictionaries({"entity": st.text(max_size=2)}), max_size=2)),
)
"""Strategies, each for the values of one column of a file."""
TYPED = TYPES.flatmap(lambda values: values)
COLUMNS = TYPES.flatmap(lambda values: st.lists(st.none() | values, min_size=1, max_size=6))


JSON_LEAVES = [
    *(None, True, 0, -1, 2**63, 2**70, 0.5, float("nan"), float("inf"), "", "ü", [], {}, [0.5, 1.5]),
    *(numpy.float32("nan"), numpy.int8(3), numpy.str_("a"), collections.Counter("ab")),
    *(numpy.ones(shape, dtype) for dtype in ("?", "i4", "f8") for shape in (0, 2, (0, 2), (2, 0), (1, 2))),
    functools.reduce(lambda inner, _: [inner], range(17), 1),
]
KEY_SETS = ["a", "ab", "aA", ["item_index", "a"], ["", 1, None], [f"t{n}" for n in range(40)]]


def maker_of_results(rng, depth=3):
    """Returns a function that makes the results of one job, as the store takes them. They mostly have one
    shape, so that their differences are deep inside."""
    kind = rng.choice(["leaf", "list", "list", "tuple", "dict", "dict", "either"]) if depth else "leaf"
    if kind == "leaf":
        return functools.partial(rng.choice, rng.sample(JSON_LEAVES, rng.randint(1, 3)))
    one, other, keys = (
        maker_of_results(rng, depth - 1),
        maker_of_results(rng, depth - 1),
        rng.choice(KEY_SETS),
    )
    return {
        "list": lambda: [one() for _ in range(rng.choice([0, 1, 2, 3, 14]))],
        "tuple": lambda: (one(), other()),
        "dict": lambda: {
            key: (one if key == "a" else other)() for key in rng.choices(keys, k=rng.randint(0, 4))
        },
        "either": lambda: rng.choice([one, other])(),
    }[kind]


def records_of(values):
    names = st.sampled_from(["a", "A", "b.c", "", "item_index", "result", "\udcff"])
    return st.dictionaries(names, values, max_size=3)


def spoil(value):
    """Change every list and dictionary in the value."""
    if isinstance(value, Box):
        spoil(value.content)
    elif isinstance(value, list | tuple | dict):
        for one in list(value.values() if isinstance(value, dict) else value):
            spoil(one)
        if isinstance(value, list):
            value.append("spoilt")
        elif isinstance(value, dict):
            value[f"spoilt {len(value)}"] = 1


def describe_and_spoil(item):
    text = described(item)
    spoil(item)
    return text


def describe_and_spoil_all(items):
    return [describe_and_spoil(item) for item in items]


def sharing(parts):
    shared = ["system", parts[0]]
    return [(shared, part) for part in parts]


def refilling(parts):
    buffer, array = [], numpy.zeros(1_000)
    for number, part in enumerate(parts):
        buffer[:], array[:] = [part], number
        yield {"buffer": buffer, "array": array}


def growing(parts):
    history = []
    for part in parts:
        history.append(part)
        yield history


SOURCES = st.sampled_from([list, iter, sharing, refilling, growing, lambda parts: [parts] * 3])
"""Each makes the items of a job from a list of values."""
