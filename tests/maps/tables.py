"""Generated jobs whose results fit one table, and what a reader of Parquet should find for them."""

from __future__ import annotations

import collections
import dataclasses
import datetime as dt
import decimal
import enum
import math
import zoneinfo

import numpy
import pandas
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays

from tests.maps.describing import Box
from tests.maps.values import Point

Colour = enum.Enum("Colour", {"RED": "red", "BLUE": "blue"})

_TIMES = st.datetimes(dt.datetime(1971, 1, 1), dt.datetime(2200, 1, 1)).map(lambda one: one.replace(fold=0))
_SPANS = st.timedeltas(dt.timedelta(-9_999), dt.timedelta(9_999))
_ZONES = st.sampled_from([dt.timezone(dt.timedelta(hours=-7)), zoneinfo.ZoneInfo("Europe/Berlin")])
_FLOATS = st.floats(allow_nan=False)
_NUMPY = [numpy.dtype(name) for name in ("?", "i1", "u2", "i4", "i8", "u8", "f2", "f4", "f8")]


def _arrays(dtype, dimensions):
    shapes = arrays.array_shapes(min_dims=dimensions, max_dims=dimensions, min_side=0, max_side=2)
    return arrays.arrays(dtype, shapes, elements=arrays.from_dtype(dtype, allow_nan=False))


EXACT = [
    st.booleans(),
    st.integers(-(2**63), 2**63 - 1),
    st.integers(0, 2**64 - 1),
    st.integers(-9, 9) | _FLOATS | st.just(numpy.float32(0.5)),
    st.text(max_size=3),
    st.binary(max_size=3),
    st.decimals(-999, 999, places=2) | st.decimals(-9, 9, places=5) | st.integers(-9, 2**63),
    _TIMES.map(dt.datetime.date) | _TIMES.map(lambda one: numpy.datetime64(one, "D")),
    _TIMES.map(dt.datetime.time),
    _TIMES | _TIMES.map(numpy.datetime64) | _TIMES.map(lambda one: numpy.datetime64(one, "s")),
    _TIMES | st.integers(0, 2**62).map(pandas.Timestamp),
    _TIMES.map(lambda one: one.replace(tzinfo=dt.UTC))
    | _TIMES.map(lambda one: pandas.Timestamp(one, tz="UTC")),
    _SPANS | _SPANS.map(numpy.timedelta64) | _SPANS.map(pandas.Timedelta),
    st.lists(_TIMES, max_size=2).map(lambda some: numpy.array(some, "M8[us]")),
    st.fixed_dictionaries({"bytes": st.binary(max_size=3), "path": st.none() | st.text(max_size=3)}),
    st.lists(st.sampled_from(["a", "A", "", "b"]), max_size=3).map(collections.Counter),
    *(arrays.from_dtype(dtype, allow_nan=False) for dtype in _NUMPY),
    *(_arrays(dtype, dimensions) for dtype in _NUMPY[::2] for dimensions in (0, 1, 2)),
    _arrays(numpy.dtype("f4"), 1) | st.lists(_FLOATS, max_size=2),
]
"""Strategies, each for the values of one column, that `map` returns as they were."""
CONVERTED = [
    st.sampled_from(Colour),
    st.builds(Point, _FLOATS, st.text(max_size=2)),
    st.builds(Box, st.tuples(st.integers(0, 9), st.integers(0, 9))),
    st.builds(lambda time, zone: time.replace(tzinfo=zone), _TIMES, _ZONES) | st.just(pandas.NaT),
    st.builds(lambda time, zone: pandas.Timestamp(time, tz="UTC").tz_convert(zone), _TIMES, _ZONES),
    st.dictionaries(st.integers(0, 3), _FLOATS),
    st.lists(st.text("ab", max_size=2), min_size=1, max_size=2).map(numpy.array),
]


def _records(columns):
    """With optional keys."""
    fields = st.dictionaries(st.sampled_from(["a", "b.c", "result", "ü d"]), columns, min_size=1)
    return fields.map(
        lambda some: st.fixed_dictionaries({}, optional={k: st.none() | v for k, v in some.items()})
    )


def _lists(columns):
    return columns.map(lambda values: st.lists(st.none() | values, max_size=3))


def _jobs(columns):
    return columns.flatmap(lambda values: st.lists(st.none() | values, min_size=1, max_size=8))


EXACT_JOBS = _jobs(st.recursive(st.sampled_from(EXACT), _records, max_leaves=6))
JOBS = _jobs(
    st.recursive(
        st.sampled_from(EXACT + CONVERTED), lambda inner: _records(inner) | _lists(inner), max_leaves=6
    )
)
"""The results of a job."""
MIXED = st.recursive(
    st.one_of(st.none(), st.just(math.nan), *EXACT),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from("aAb"), inner),
    max_leaves=5,
)
"""Values that `map` returns as they were, and that need not fit one column."""


def as_data(value, *, lacks_durations=False):
    """A form in which equal data is equal, whatever class holds it. A missing key equals None."""

    def inner(one):
        return as_data(one, lacks_durations=lacks_durations)

    if value is None or value is pandas.NaT or value is pandas.NA:
        return None
    if isinstance(value, enum.Enum):
        return value.value
    if dataclasses.is_dataclass(value) or hasattr(value, "_asdict"):
        return inner(vars(value) if isinstance(value, Box) else value._asdict())
    if isinstance(value, dict):
        return {str(name): data for name, one in value.items() if (data := inner(one)) is not None} or None
    if isinstance(value, numpy.ndarray) and not value.ndim:
        return inner(value[()])
    if isinstance(value, list) and value and all(type(one) is tuple and type(one[0]) is str for one in value):
        return inner(dict(value))  # Arrow's form of a map
    if isinstance(value, list | tuple | numpy.ndarray):
        return [inner(one) for one in value] or None  # an empty map may be an empty list, too
    if isinstance(value, dt.timedelta | numpy.timedelta64):
        span = pandas.Timedelta(value)
        return inner(span) if span is pandas.NaT else span.value // 1_000 if lacks_durations else span
    if isinstance(value, dt.date | numpy.datetime64):
        time = pandas.Timestamp(value)
        return None if time is pandas.NaT else (time.value, time.tzinfo is not None)
    if isinstance(value, decimal.Decimal):
        return value
    plain = value.item() if isinstance(value, numpy.generic) else value
    return None if isinstance(plain, float) and math.isnan(plain) else plain


def found_in(rows, results):
    """The results in rows with an `item_index`, in its order."""
    ordered = sorted(rows, key=lambda row: row["item_index"])
    assert [row.pop("item_index") for row in ordered] == list(range(len(results)))
    records = [one for one in results if type(one) in (dict, Box, Point)]
    has_columns = any(one != {} for one in records) and not any(
        type(one) is collections.Counter for one in results
    )
    return [as_data(row if has_columns else row["result"]) for row in ordered]
