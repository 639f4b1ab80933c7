# etcray: pure
"""Which Python values JSON can hold, and the conversions on the way."""

from __future__ import annotations

import json
from collections import Counter, OrderedDict, defaultdict
from typing import Any, Final

DEPTH_MAX: Final = 200
"""Far enough below Python's recursion limit that any reader can decode the value."""

_SCALARS: Final = frozenset({type(None), bool, int, float, str})
_DICTIONARIES: Final = frozenset({dict, Counter, OrderedDict, defaultdict})


def exact(value: Any, depth: int = 0) -> Any:
    """The value as JSON will read it back. Raises TypeError or ValueError if that would lose more than this:
    a tuple or an array becomes a list, a NumPy scalar a Python one, a key a string, and a dictionary of
    `collections` a plain one."""
    kind = type(value)
    if kind in _SCALARS:
        return value
    if depth >= DEPTH_MAX:
        raise ValueError(f"it contains itself, or has more than {DEPTH_MAX} levels")
    if kind in (list, tuple):
        if _SCALARS.issuperset(map(type, value)):
            return list(value)
        return [exact(one, depth + 1) for one in value]
    if kind in _DICTIONARIES:
        converted = {_key(key): exact(one, depth + 1) for key, one in value.items()}
        if len(converted) < len(value):
            raise ValueError("two keys of a dictionary are the same as strings")
        return converted
    return exact(from_array(value), depth + 1)


def _key(key: Any) -> str:
    plain = exact(key)
    if type(plain) not in _SCALARS:
        raise TypeError(f"a key of type {type(key).__name__} is not JSON serializable")
    return plain if isinstance(plain, str) else json.dumps(plain)


def from_array(value: Any) -> Any:
    """The elements of a NumPy scalar, an array or a tensor. Raises TypeError for anything else that has
    `tolist`: that would drop the labels of a Series, the mask of an array, or the unit of a time."""
    kind = type(value)
    if any(base.__module__ == "numpy" and base.__name__ in ("ndarray", "generic") for base in kind.__mro__):
        dtype = value.dtype
        is_plain = kind.__module__ == "numpy" and kind.__name__ != "matrix"
        if is_plain and (dtype.kind in "biuUTO" or (dtype.kind == "f" and dtype.itemsize <= 8)):
            return value.tolist()
        raise TypeError(f"Object of type {kind.__name__} with dtype {dtype} is not JSON serializable")
    if hasattr(kind, "__dlpack__") and hasattr(kind, "tolist"):
        return value.tolist()
    raise TypeError(f"Object of type {kind.__name__} is not JSON serializable")
