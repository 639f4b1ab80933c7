# etcray: pure
"""Comparing which revisions the copies of the history have. The supervisor does too, so this needs no Arrow.

A gap that retention or pruning made is intended. Any other gap is a loss, which another copy may repair.
"""

from __future__ import annotations

from typing import Final

import msgspec

EVERYTHING: Final = 1
"""The position of an empty history: a transfer of the rows after it replaces all that a copy has."""


class Extent(msgspec.Struct, frozen=True):
    """Which revisions a copy has."""

    position: int
    gaps: tuple[tuple[int, int], ...] = ()
    """The first and the last revision of each, in order."""
    dropped_through: int = 0
    """The end of the first gap, if retention or pruning made it."""
    latest_horizon: int = 0
    """Before this revision, retention has dropped rows of some prefixes only; 0 if it has not."""


def has_all_of(one: Extent, other: Extent) -> bool:
    """Whether `other` could fill none of the gaps of `one`.

    Revisions that retention or pruning dropped from either copy do not count. Nor do those after
    `one.position`, so the result can be true although `one` lags behind."""
    floor = max(one.dropped_through, other.dropped_through)
    lost = [(max(first, floor + 1), min(last, other.position)) for first, last in one.gaps]
    return all(
        first > last or any(start <= first and last <= end for start, end in other.gaps)
        for first, last in lost
    )


def has_more_than(one: Extent, other: Extent) -> bool:
    return has_all_of(one, other) and not has_all_of(other, one)


def continues(own: Extent, other: Extent) -> int | None:
    """The revision after which the other copy's rows can be appended, or None if they cannot."""
    if other.position <= own.position:
        return None
    if own.position == EVERYTHING or other.dropped_through >= own.position:
        return EVERYTHING
    if other.latest_horizon > own.position:  # it may have dropped the deletions of this copy's keys
        return EVERYTHING
    gaps = [gap for gap in other.gaps if gap != (1, own.position)]  # a first state has no deletions
    if any(first <= own.position <= last for first, last in gaps):
        return None  # the deletions at the end of that gap are relative to another state
    return own.position


def repairs(own: Extent, other: Extent) -> bool:
    """Whether the other copy has everything that this one has, and revisions that it has lost."""
    return other.position >= own.position and has_more_than(other, own)
