# etcray: pure
"""Lets a class change its fields, although stored values hold pickles of it."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from dataclasses import MISSING, fields
from typing import Any, TypeVar

import msgspec

T = TypeVar("T")


def loads_older_pickles(*inserted: str, reordered: Sequence[str] = ()) -> Callable[[type[T]], type[T]]:
    """For a frozen dataclass with slots, whose pickle lists its values in order: fields that an older pickle
    lacks get their defaults. A new field must come last. `inserted` names those that one release put
    elsewhere, and `reordered` all fields of a release that had fewer than any other, in its order."""

    def set_state(self: Any, values: list[Any]) -> None:
        names = [field.name for field in fields(self)]
        if len(values) == len(reordered):
            names = list(reordered)
        elif len(values) <= len(names) - len(inserted):
            names = [name for name in names if name not in inserted]
        stored = dict(zip(names, values, strict=False))
        for field in fields(self):
            default = field.default if field.default_factory is MISSING else field.default_factory()
            if (value := stored.get(field.name, default)) is MISSING:
                raise TypeError(f"the pickle of a {type(self).__name__} lacks its {field.name}")
            object.__setattr__(self, field.name, value)

    def decorate(kind: type[T]) -> type[T]:
        kind.__setstate__ = set_state  # type: ignore[attr-defined]
        return kind

    return decorate


def was_named_tuple(kind: type[T]) -> type[T]:
    """For a dataclass that was a NamedTuple, and whose fields all have defaults. The pickle of a NamedTuple
    passes its values to `__new__`, and never calls `__init__`."""

    def new(cls: type[T], *values: Any, **_: Any) -> T:
        made = object.__new__(cls)
        if values:
            kind.__init__(made, *values)
        return made

    kind.__signature__ = inspect.signature(kind)  # type: ignore[attr-defined]
    kind.__new__ = staticmethod(new)  # type: ignore[assignment]
    return kind


class UpdatesKeywords(msgspec.StructMeta):
    """For a keyword-only Struct, whose pickle calls the class with its fields. The class's `_update` first
    changes the keywords of an earlier release in place. Decoding a message does not pass here."""

    def __call__(cls: Any, *values: Any, **keywords: Any) -> Any:
        cls._update(keywords)
        return super().__call__(*values, **keywords)
