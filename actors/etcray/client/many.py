# etcray: pure
"""Checks the argument of a call that takes many things.

Python can iterate over a string, a mapping and a table, but that yields characters, keys or columns. A call
that stored those would report success for something that nobody meant.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, TypeVar

T = TypeVar("T")

_ROWS_OF_TABLE: Final = (
    ("iloc", 'table.to_dict("records")'),
    ("to_dicts", "table.to_dicts()"),
    ("to_pylist", "table.to_pylist()"),
)
"""An attribute by which to know the tables of pandas, Polars and Arrow, and how each gives its rows."""


def listed(values: Iterable[T], what: str) -> list[T]:
    """`values` as a list, after `check`."""
    check(values, what)
    return list(values)


def check(values: object, what: str) -> None:
    """Raise TypeError unless iterating over `values` yields `what`, a plural such as "items". An iterator is
    not consumed."""
    if cure := _cure(values):
        raise TypeError(f"expected a list of {what}, not a {type(values).__name__}: {cure}")


def _cure(values: object) -> str | None:
    kind = type(values)
    if isinstance(values, str | bytes | bytearray | memoryview):
        return "for a single one, pass [value]"
    if isinstance(values, Mapping):
        return "pass its .keys(), .values() or .items(), or [value] for a single one"
    if hasattr(kind, "columns"):
        for attribute, rows in _ROWS_OF_TABLE:
            if hasattr(kind, attribute):
                column = "to_pylist" if attribute == "to_pylist" else "to_list"
                return f'pass {rows} for its rows, or table["name"].{column}() for one column'
    return None
