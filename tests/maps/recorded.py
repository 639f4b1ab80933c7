"""The results of the jobs in the fixtures. They must not change."""

import collections
import datetime as dt
import decimal

import numpy

OF_SEVERAL_TYPES = [
    {"id": 0, "score": 0, "label": None, "vector": numpy.ones(2, "f4"), "box": {"x": 1}},
    {"id": 1, "score": 0.5, "label": "cat", "vector": numpy.ones(2, "f4"), "box": {"x": 2, "y": [1, "a"]}},
    {"id": 2, "label": 7, "at": dt.datetime(2020, 1, 2, tzinfo=dt.UTC), "flags": numpy.array([True])},
    None,
]
"""Release 33fda989 stored them in `maps_format_3_layouts.json`, with a file for each layout."""

OF_EVERY_TYPE = [
    {
        "n": -1,
        "score": 1,
        "hash": 2**64 - 1,
        "text": "ü",
        "image": {"bytes": b"\x89", "path": None},
        "ok": True,
    },
    {"score": 0.5, "vector": numpy.arange(2, dtype="f4"), "half": numpy.float16(2), "empty": {}},
    {"day": dt.date(2020, 1, 2), "time": dt.time(3, 4), "at": dt.datetime(2020, 1, 2, tzinfo=dt.UTC)},
    {"local": numpy.datetime64(1, "ns"), "took": dt.timedelta(1), "price": decimal.Decimal("1.50")},
    {"words": collections.Counter("aba"), "none": numpy.zeros((0, 4), "u1"), "spans": [{"end": 1}, None]},
    None,
]
"""In `maps_format_4.json`."""

OF_NO_COMMON_TYPE = [
    *({"any": one} for one in ("text", 2**70, *OF_EVERY_TYPE)),
    {"title": float("nan"), "boxes": numpy.array([]), "spans": [{"end": 1}, {"end": 0.5, "pair": ["a", 1]}]},
    {"title": "a", "boxes": numpy.ones((1, 4)), "top": [{f"t{n}": -0.5} for n in range(20)]},
]
"""In `maps_format_5.json`."""
