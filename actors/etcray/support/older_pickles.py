# etcray: pure
"""Lets a class change its fields, although stored values hold pickles of it."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import MISSING, fields
from typing import Any, TypeVar

import msgspec

T = TypeVar("T")


def loads_older_pickles(
    *inserted: str, reordered: Sequence[str] = (), removed: Mapping[str, str] | None = None
) -> Callable[[type[T]], type[T]]:
    """Let a frozen dataclass with slots load the pickles of earlier releases.

    Such a pickle lists the values in field order, without names. So a new field must come last, and an older
    pickle then leaves it at its default. The parameters cover the exceptions to this rule.

    `inserted` names the fields that one release added in the middle. They are skipped when a pickle is too
    short to include them.

    `reordered` lists all fields of a release that had another order. A pickle with exactly that many values
    is read in that order, so no other release may have the same number of fields.

    `removed` maps each field that is gone to the one that it followed. New pickles have None in its place, so
    that every other value keeps its position."""

    def layout(self: Any) -> list[str]:
        names = [field.name for field in fields(self)]
        for name, before in (removed or {}).items():
            names.insert(names.index(before) + 1, name)
        return names

    def get_state(self: Any) -> list[Any]:
        return [getattr(self, name, None) for name in layout(self)]

    def set_state(self: Any, values: list[Any]) -> None:
        names = layout(self)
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
        if removed:
            kind.__getstate__ = get_state  # type: ignore[method-assign]
        return kind

    return decorate


def was_named_tuple(kind: type[T]) -> type[T]:
    """Let a dataclass load the pickles from when it was a NamedTuple. All its fields must have defaults. Such
    a pickle passes its values to `__new__`, and never calls `__init__`."""

    def new(cls: type[T], *values: Any, **_: Any) -> T:
        made = object.__new__(cls)
        if values:
            kind.__init__(made, *values)
        return made

    kind.__signature__ = inspect.signature(kind)  # type: ignore[attr-defined]
    kind.__new__ = staticmethod(new)  # type: ignore[assignment]
    return kind


class UpdatesKeywords(msgspec.StructMeta):
    """A metaclass that lets a keyword-only Struct load the pickles of earlier releases. Such a pickle calls
    the class with its fields as keywords, which the class's `_update` first corrects in place. Decoding a
    message does not call the class, and is not affected."""

    def __call__(cls: Any, *values: Any, **keywords: Any) -> Any:
        cls._update(keywords)
        return super().__call__(*values, **keywords)
