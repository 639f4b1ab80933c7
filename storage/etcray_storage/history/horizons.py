# etcray: pure
"""How far back the history of each key reaches, when retention differs by prefix.

A key's *horizon* is the oldest revision at which its state is known. Of its rows up to there, only the newest
is left. `Horizons` gives each key that of its longest listed prefix, and 0 if none is listed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple, TypeAlias

import pyarrow as pa
import pyarrow.compute as compute


class Horizon(NamedTuple):
    prefix: bytes
    revision: int


Horizons: TypeAlias = tuple[Horizon, ...]
"""They are ordered by prefix, so a prefix comes before the longer ones that begin with it."""

Interval: TypeAlias = tuple[bytes, bytes]
"""A range of keys. The end is exclusive, and empty if no key is beyond the range."""


def end_of(prefix: bytes) -> bytes:
    """The end of the `Interval` of the keys with this prefix."""
    trimmed = prefix.rstrip(b"\xff")
    return trimmed and trimmed[:-1] + bytes((trimmed[-1] + 1,))


def everywhere(revision: int) -> Horizons:
    return (Horizon(b"", revision),)


def horizon_of(horizons: Sequence[Horizon], key: bytes) -> int:
    return next((one.revision for one in reversed(horizons) if key.startswith(one.prefix)), 0)


def horizons_of(horizons: Horizons, keys: pa.ChunkedArray) -> pa.ChunkedArray:
    """`horizon_of` for a column."""
    found = pa.chunked_array([pa.repeat(0, len(keys))])
    for prefix, revision in horizons:
        found = compute.if_else(compute.starts_with(keys, prefix), revision, found)
    return found


def earliest(horizons: Horizons) -> int:
    return min([horizon_of(horizons, b""), *(one.revision for one in horizons)])


def latest(horizons: Horizons) -> int:
    """The revision from which on the states of all keys are known."""
    return max((one.revision for one in horizons), default=0)


def combined(pick: Callable[[Iterable[int]], int], *several: Horizons) -> Horizons:
    """For each key, the horizon that `pick` chooses among its horizons. No needless prefix is listed."""
    found: list[Horizon] = []
    for prefix in sorted({one.prefix for horizons in several for one in horizons}):
        revision = pick(horizon_of(horizons, prefix) for horizons in several)
        if revision != horizon_of(found, prefix):
            found.append(Horizon(prefix, revision))
    return tuple(found)


def cut_at(horizons: Horizons, revision: int) -> Horizons:
    return combined(min, horizons, everywhere(revision))


def within(horizons: Horizons, intervals: Iterable[Interval]) -> Iterator[Horizon]:
    """The horizons that apply to some key in these intervals, possibly repeated."""
    bounds = {bound for one in horizons for bound in (one.prefix, end_of(one.prefix))}
    for start, end in intervals:
        for key in (start, *(one for one in bounds if start < one and (not end or one < end))):
            yield from [one for one in horizons if key.startswith(one.prefix)][-1:]


def named(some: Iterable[Horizon], horizons: Horizons) -> str:
    """The keys that have `some` of the horizons, for a message. A prefix with a retention of its own is not
    listed while it has the horizon of other keys, so the message speaks only of prefixes."""
    chosen = {one.prefix for one in some}
    if b"" not in chosen:
        return f"the keys under {_listed(chosen)}"
    if not (others := {one.prefix for one in horizons} - chosen):
        return "all keys"
    inner = {one for one in chosen if one.startswith(tuple(others))}
    return f"the keys outside {_listed(others)}" + (f", and those under {_listed(inner)}" if inner else "")


def _listed(prefixes: Iterable[bytes]) -> str:
    return ", ".join(repr(one.decode(errors="backslashreplace")) for one in sorted(prefixes))
