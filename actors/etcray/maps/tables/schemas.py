# etcray: pure
"""The types of results in files, and the rule by which a job's schema widens. Part of format 5 of jobs.

Each result has its own `Type`, which says exactly how it reads back. The schema is the `common` type of all
results, and decides the columns. In a run it only widens, and a wider one holds every value of a narrower.
Any two types have a common one, because JSON text holds all values but pickles.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache, reduce
from itertools import repeat
from typing import Any, Final, NamedTuple

COLUMNS_MAX: Final = 1_024
"""The most columns of a schema, with nested ones. Beyond that, its widest structs become maps."""
OPTIONAL_KEYS_MAX: Final = 16
"""If the dictionaries of one nested field or list have more keys than this that their largest lacks, the keys
are data, and make a map."""
DIGITS_MAX: Final = 38
TYPES_CACHED_MAX: Final = 256

ENCODED: Final = ("json", "pickle")
"""The widest kinds. In a schema, only a field or the whole result has one, never an element of a list."""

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
    """Which wider types the values fit: the flags above, or a decimal's digits before the point. For a
    struct, it is the number of fields that its largest dictionary lacks."""
    origin: tuple[str, str] | None = None
    """The class that the value had, unless it was Python's own, and its dtype."""
    empty_shape: tuple[int, ...] | None = None
    """The shape of an array without elements, which nested lists do not keep."""
    elements: tuple[Type, ...] = ()
    """In a result's own list or map, the type of each element, if `items` would not read them back."""
    is_missing: bool = False
    """The value is NaN, or stands for the elements of an empty array. It fits a column of any type."""

    @property
    def fields(self) -> dict[str, Type]:
        return dict(zip(self.names, self.items, strict=True))

    def with_types(self, elements: Iterable[Any]) -> Iterator[tuple[Type, Any]]:
        """Pair the elements of a list, or the keys of a map, with the types of their values."""
        return zip(self.elements or repeat(self.items[0]), elements, strict=False)


NULL: Final = Type("null")
JSON: Final = Type("json")
PICKLE: Final = Type("pickle")


def stored_as(kind: Type) -> tuple[object, ...]:
    """Equal for types whose columns are the same."""
    return kind.kind, kind.unit, kind.names, tuple(map(stored_as, kind.items))


def _columns(kind: Type) -> int:
    return sum(map(_columns, kind.items)) or 1


def _most_fields(kind: Type) -> int:
    return max([len(kind.names), *map(_most_fields, kind.items)])


def _levels(kind: Type) -> int:
    return 1 + _levels(kind.items[0]) if kind.kind == "list" else 0


def has_pickle(kind: Type) -> bool:
    return kind.kind == "pickle" or any(map(has_pickle, kind.items))


def json_fields(kind: Type, path: str = "") -> set[str]:
    """The dotted names of the fields that are JSON text. The whole result has the empty name."""
    if kind.kind == "json":
        return {path}
    paths = [f"{path}.{name}" if path else name for name in kind.names] or [path] * len(kind.items)
    return set[str]().union(*map(json_fields, kind.items, paths))


def _with_items(kind: Type, items: tuple[Type, ...]) -> Type:
    """A list or map of encoded values is encoded as a whole."""
    if kind.kind in ("list", "map") and items[0].kind in ENCODED:
        return items[0]
    return kind._replace(items=items, elements=())


def as_column(kind: Type) -> Type:
    """The narrowest column for a value of this type."""
    return _with_items(kind, tuple(map(as_column, kind.items))) if kind.items else kind


def _as_map(items: Iterable[Type]) -> Type:
    return _with_items(Type("map"), (of_elements(items),))


def _with_maps(kind: Type, fields: int) -> Type:
    """Replace the structs that have so many fields."""
    items = tuple(_with_maps(one, fields) for one in kind.items)
    return _as_map(items) if len(kind.names) == fields else _with_items(kind, items)


@lru_cache(TYPES_CACHED_MAX)
def can_be_columns(names: tuple[str, ...]) -> bool:
    """SQL ignores the case of names."""
    return (
        len({name.casefold() for name in names if name and name.isprintable()}) == len(names) <= COLUMNS_MAX
    )


def _with_maps_for_data(kind: Type) -> Type:
    """Replace the nested structs whose keys are data. The keys of a whole result stay columns."""
    items = []
    for one in kind.items:
        is_data = one.kind == "struct" and one.extent > OPTIONAL_KEYS_MAX
        items.append(_with_maps_for_data(_as_map(one.items) if is_data else one))
    return _with_items(kind, tuple(items)) if items else kind


def _most_keys(structs: Iterable[Type]) -> int:
    return max(len(one.names) - one.extent for one in structs)


def _record(fields: dict[str, Type], most_keys: int) -> Type:
    names, items = tuple(fields), tuple(fields.values())
    if not can_be_columns(names):
        return _as_map(items)
    return Type("struct", "", items, names, extent=len(names) - most_keys)


def of_elements(types: Iterable[Type]) -> Type:
    """Like `common`, for the columns of all elements of one list. Keys that are data make a map."""
    distinct = [one for one in dict.fromkeys(types) if one.kind != "null"]
    if len(distinct) < 2 or any(one.kind != "struct" for one in distinct):
        return reduce(common, distinct, NULL)
    fields: dict[str, list[Type]] = {}
    for one in distinct:
        for name, kind in one.fields.items():
            fields.setdefault(name, []).append(kind)
    if len(fields) > _most_keys(distinct) + OPTIONAL_KEYS_MAX:
        return _as_map(kind for one in distinct for kind in one.items)
    return _record({name: of_elements(kinds) for name, kinds in fields.items()}, _most_keys(distinct))


def common(one: Type, other: Type) -> Type:
    """The narrowest column that holds the values of two columns."""
    if one == other or other.kind == "null":
        return one
    if one.kind == "null":
        return other
    if one.kind == other.kind == "struct":
        fields = one.fields
        fields |= {name: common(fields.get(name, NULL), kind) for name, kind in other.fields.items()}
        return _record(fields, _most_keys((one, other)))
    if {one.kind, other.kind} == {"decimal", "number"} and "f" not in one.unit + other.unit:
        decimal, integer = sorted((one, other))
        digits = len(str(2**64 if integer.extent & NO_FLOAT else 2**53))
        return common(decimal, Type("decimal", "0", extent=digits))
    unit = _common_unit(one, other)
    return _of_unrelated(one, other) if unit is None else _of_related(one, other, unit)


def _of_unrelated(one: Type, other: Type) -> Type:
    if one.is_missing or other.is_missing:
        return one if other.is_missing else other
    return PICKLE if has_pickle(one) or has_pickle(other) else JSON


def _of_related(one: Type, other: Type, unit: str) -> Type:
    if one.kind in ("struct", "map"):
        kind = Type("map")
    else:
        extent = max(one.extent, other.extent) if one.kind == "decimal" else one.extent | other.extent
        kind = Type(one.kind, unit, extent=extent, is_missing=one.is_missing and other.is_missing)
    shapes = {one.empty_shape, other.empty_shape} - {None}
    if one.origin == other.origin and len(shapes) <= 1 and _levels(one) == _levels(other):
        kind = kind._replace(origin=one.origin, empty_shape=next(iter(shapes), None))
    items = one.items + other.items
    return _with_items(kind, (reduce(common, items),)) if items else kind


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


def narrowed(schema: Type, types: Iterable[Type]) -> Type:
    """The schema that results of these types need. It is `schema` itself unless its columns are too wide."""
    needed, columns = NULL, stored_as(schema)
    for kind in types:
        before, needed = needed, widened(needed, as_column(kind))
        if needed != before and stored_as(_in_order_of(schema, needed)) == columns:
            return schema
    # Whether keys make a map depends on the order of the results, so `needed` can also be wider.
    is_narrower = stored_as(needed) != columns == stored_as(widened(schema, needed))
    return _in_order_of(schema, needed) if is_narrower else schema


def _in_order_of(model: Type, kind: Type) -> Type:
    if model.kind != kind.kind or not kind.items:
        return kind
    if not kind.names:
        return kind._replace(items=(_in_order_of(model.items[0], kind.items[0]),))
    own, others = kind.fields, model.fields
    fields = {
        name: _in_order_of(one, own[name]) for name, one in (others | own | others).items() if name in own
    }
    return kind._replace(names=tuple(fields), items=tuple(fields.values()))


def widened(schema: Type, other: Type) -> Type:
    """Like `common`, within the limits on the optional keys and the columns of a job."""
    if schema == other:
        return schema
    both = _with_maps_for_data(common(schema, other))
    while _columns(both) > COLUMNS_MAX:
        both = _with_maps_for_data(_with_maps(both, _most_fields(both)))
    return both
