"""Compares values exactly. Unlike `values`, it needs no pandas."""

import dataclasses

import numpy


@dataclasses.dataclass
class Box:
    content: object


def described(value, seen=None):
    """Text with the types and the content of a value, which of its lists are one object, and which of its
    arrays can be written."""
    seen = {} if seen is None else seen
    name = type(value).__name__
    if isinstance(value, list | dict):
        if id(value) in seen:
            return f"same as {seen[id(value)]}"
        seen[id(value)] = len(seen)
    if isinstance(value, dict):
        return f"{name}{[(repr(key), described(one, seen)) for key, one in value.items()]}"
    if isinstance(value, list | tuple | Box):
        return f"{name}{[described(one, seen) for one in ([value.content] if name == 'Box' else value)]}"
    if isinstance(value, numpy.ndarray):
        return f"{name} {value.dtype} {value.shape} {value.tolist()} {value.flags.writeable}"
    return f"{name} {sorted(value) if isinstance(value, set) else value!r}"
