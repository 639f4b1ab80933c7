# etcray: pure
"""Lets a class with slots gain fields, although stored values hold pickles of it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import MISSING, fields
from typing import Any, TypeVar

T = TypeVar("T")


def loads_older_pickles(*inserted: str) -> Callable[[type[T]], type[T]]:
    """For a frozen dataclass with slots, whose pickle lists its values in order: fields that an older pickle
    lacks get their defaults. A new field must come last. `inserted` names those that one release put
    elsewhere."""

    def set_state(self: Any, values: list[Any]) -> None:
        names = [field.name for field in fields(self)]
        if len(values) <= len(names) - len(inserted):
            names = [name for name in names if name not in inserted]
        stored = dict(zip(names, values, strict=False))
        for field in fields(self):
            if (value := stored.get(field.name, field.default)) is MISSING:
                raise TypeError(f"the pickle of a {type(self).__name__} lacks its {field.name}")
            object.__setattr__(self, field.name, value)

    def decorate(kind: type[T]) -> type[T]:
        kind.__setstate__ = set_state  # type: ignore[attr-defined]
        return kind

    return decorate
