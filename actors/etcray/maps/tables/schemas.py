# etcray: pure
"""The types of results in files, and the rule by which a job's schema widens. Part of format 4 of jobs.

Each result has its own `Type`, which says exactly how it reads back. The schema is the `common` type of all
results, and decides the columns. A job's schema only widens, and a wider one holds every value of a narrower.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import lru_cache, partial, reduce
from typing import Final, NamedTuple

COLUMNS_MAX: Final = 1_024
"""The most columns of a schema, with nested ones. Beyond that, its widest structs become maps."""
DIGITS_MAX: Final = 38
TYPES_CACHED_MAX: Final = 256

ENCODED: Final = ("json", "pickle")
"""The kinds that hold any value, as that codec stores it. Only a whole result or its fields have them."""

NEGATIVE: Final = 1
NO_FLOAT: Final = 2
"""An integer beyond 2**53, which a float may not hold exactly."""
NO_NANOSECONDS: Final = 4
"""A time or a duration beyond the 292 years that 64 bits of nanoseconds hold."""


class Type(NamedTuple):
    """A value of any type can also be None."""

    kind: str
    """null, bool, number, decimal, str, bytes, date, time, timestamp, utc, duration, list, struct, map, or
    one of `ENCODED`."""
    unit: str = ""
    """A number's dtype, a decimal's places, or "us" or "ns"."""
    items: tuple[Type, ...] = ()
    """The types of a struct's fields; or the one of a list's elements, or of a map's values."""
    names: tuple[str, ...] = ()
    extent: int = 0
    """Which wider types the values fit: the flags above, or a decimal's digits before the point."""
    origin: tuple[str, str] | None = None
    """The class that the value had, unless it was Python's own, and its dtype."""
    empty_shape: tuple[int, ...] | None = None
    """The shape of an array without elements, which nested lists do not keep."""

    @property
    def fields(self) -> dict[str, Type]:
        return dict(zip(self.names, self.items, strict=True))


NULL: Final = Type("null")


class MisfitError(Exception):
    """A value has no type, or none in common with the other values of its column."""

    def __init__(self, problem: str, field: str = "") -> None:
        super().__init__(problem, field)

    def __str__(self) -> str:
        problem, field = self.args
        return f"the field {field!r} {problem}" if field else f"the result {problem}"

    def below(self, name: str) -> MisfitError:
        problem, field = self.args
        return MisfitError(problem, f"{name}.{field}" if field else name)


def stored_as(kind: Type) -> tuple[object, ...]:
    """Equal for types whose columns are the same."""
    return kind.kind, kind.unit, kind.names, tuple(map(stored_as, kind.items))


def _columns(kind: Type) -> int:
    return sum(map(_columns, kind.items)) or 1


def _most_fields(kind: Type) -> int:
    return max([len(kind.names), *map(_most_fields, kind.items)])


def _as_map(names: tuple[str, ...], items: tuple[Type, ...]) -> Type:
    try:
        return Type("map", "", (reduce(common, items),))
    except MisfitError:
        counts = Counter(map(str.casefold, names))
        odd = [name for name in names if counts[name.casefold()] > 1 or not name or not name.isprintable()]
        problem = f"the keys {odd!r:.80}, which SQL cannot tell apart or use" if odd else "too many keys"
        raise MisfitError(f"has {problem} as columns, and values of too many types for a map") from None


def _with_maps(kind: Type, fields: int) -> Type:
    """Replace the structs that have so many fields."""
    items = tuple(_with_maps(one, fields) for one in kind.items)
    return _as_map(kind.names, items) if len(kind.names) == fields else kind._replace(items=items)


@lru_cache(TYPES_CACHED_MAX)
def record(names: tuple[str, ...], items: tuple[Type, ...]) -> Type:
    """A struct, or a map if the names cannot be columns. SQL ignores their case. Raises MisfitError."""
    distinct = {name.casefold() for name in names if name and name.isprintable()}
    return (
        Type("struct", "", items, names)
        if len(distinct) == len(names) <= COLUMNS_MAX
        else _as_map(names, items)
    )


def common(one: Type, other: Type) -> Type:
    """The narrowest type that holds the values of both. Raises MisfitError."""
    if one == other or other.kind == "null":
        return one
    if one.kind == "null":
        return other
    if one.kind == other.kind == "struct":
        return _common_fields(one, other, common)
    if {one.kind, other.kind} == {"decimal", "number"} and "f" not in one.unit + other.unit:
        decimal, integer = sorted((one, other))
        digits = len(str(2**64 if integer.extent & NO_FLOAT else 2**53))
        return common(decimal, Type("decimal", "0", extent=digits))
    unit = _common_unit(one, other)
    if unit is None:
        raise MisfitError(f"has both {_described(one)} and {_described(other)}")
    items = (reduce(common, one.items + other.items),) if one.items or other.items else ()
    extent = max(one.extent, other.extent) if one.kind == "decimal" else one.extent | other.extent
    kind = Type("map" if one.kind == "struct" else one.kind, unit, items, (), extent)
    shapes = {one.empty_shape, other.empty_shape} - {None}
    if one.origin != other.origin or len(shapes) > 1:
        return kind
    return kind._replace(origin=one.origin, empty_shape=shapes.pop() if shapes else None)


def _common_unit(one: Type, other: Type) -> str | None:
    units, flags = {one.unit, other.unit}, one.extent | other.extent
    if one.kind != other.kind:
        return "" if {one.kind, other.kind} == {"struct", "map"} else None
    if one.kind == "decimal":
        places = max(map(int, units))
        return str(places) if places + max(one.extent, other.extent) <= DIGITS_MAX else None
    if len(units) == 1:
        return one.unit
    if one.kind != "number":
        return None if flags & NO_NANOSECONDS else "ns"
    if any("f" in unit for unit in units):
        return None if flags & NO_FLOAT else "<f4" if units == {"<f2", "<f4"} else "<f8"
    return "<i8" if "<u8" not in units else None if flags & NEGATIVE else "<u8"


def _common_fields(one: Type, other: Type, combine: Callable[[Type, Type], Type]) -> Type:
    fields = one.fields
    for name, kind in other.fields.items():
        try:
            fields[name] = combine(fields.get(name, NULL), kind)
        except MisfitError as error:
            raise error.below(name) from None
    return record(tuple(fields), tuple(fields.values()))


def widened(schema: Type, other: Type, codec: str | None) -> Type:
    """Like `common`, for whole results. What has no common type is stored by the `codec`, if there is one."""

    def or_encoded(combine: Callable[[Type, Type], Type], one: Type, other: Type) -> Type:
        try:
            return combine(one, other)
        except MisfitError:
            for kind in reversed(ENCODED):
                if kind in (one.kind, other.kind, codec):
                    return Type(kind)
            raise

    def whole(one: Type, other: Type) -> Type:
        are_structs = one.kind == other.kind == "struct"
        both = _common_fields(one, other, partial(or_encoded, common)) if are_structs else common(one, other)
        while _columns(both) > COLUMNS_MAX:
            both = _with_maps(both, _most_fields(both))
        return both

    return schema if schema == other else or_encoded(whole, schema, other)


def _described(kind: Type) -> str:
    if kind.kind == "number":
        large = "very large " if kind.extent & NO_FLOAT else ""
        signed = "negative " if kind.extent & NEGATIVE else large
        return "floats" if "f" in kind.unit else f"{large or signed}integers"
    if kind.kind == "decimal":
        return f"decimals of the form ({kind.extent + int(kind.unit)}, {kind.unit})"
    names = {"struct": "dictionaries", "map": "dictionaries", "list": "lists", "utc": "times with a zone"}
    names["timestamp"] = "times without a zone"
    return names.get(kind.kind, f"{kind.kind} values") + (" in nanoseconds" if kind.unit == "ns" else "")
