# etcray: pure
"""Decides which revisions one copy of the history takes from another."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from etcray_storage.history.erasures import Erasure
from etcray_storage.history.horizons import Horizons, latest
from etcray_storage.history.manifest import Part
from etcray_storage.history.rows import Compaction, Gap
from etcray_storage.revisions.extents import EVERYTHING, Extent


class Offer(msgspec.Struct, frozen=True):
    """The files that make up an extent."""

    extent: Extent
    parts: tuple[Part, ...]
    compactions: tuple[Compaction, ...]
    erasures: tuple[Erasure, ...]
    horizons: Horizons = ()


def extent_of(position: int, parts: Sequence[Part], gaps: Sequence[Gap], horizons: Horizons) -> Extent:
    """Return the extent of a history with these parts and gaps.

    A gap from revision 1 is either a loss or what retention dropped. Retention marks the first part as a
    base. An earlier release left no base if there were no keys, and the first part then starts later than the
    revision after the gap. In both cases the gap is reported as dropped."""
    is_dropped = bool(gaps and parts) and gaps[0].first == 1
    is_dropped = is_dropped and (parts[0].base or parts[0].first_revision > gaps[0].last + 1)
    return Extent(position, tuple(gaps), gaps[0].last if is_dropped else 0, latest(horizons))


def newest_erasure(erasures: Sequence[Erasure]) -> tuple[Erasure, ...]:
    """The result is empty if there is none. A copy that knows the newest also knows the earlier ones."""
    return tuple(one for one in erasures if one.kind == "erase")[-1:]


def after_transfer(own: Sequence[Erasure], offered: Sequence[Erasure], after: int) -> tuple[Erasure, ...]:
    """The erasures after a transfer. One counts as done only if it was done both in the offered files and in
    the files that this copy keeps. Those that only the other copy has arrive through the log."""
    done_before = {one.identity: one.before for one in offered if one.state == "done"}

    def updated(one: Erasure) -> Erasure:
        is_done_there = done_before.get(one.identity, 0) >= one.before
        if is_done_there and after == EVERYTHING:
            return msgspec.structs.replace(one, state="done")
        return one if is_done_there or one.state != "done" else msgspec.structs.replace(one, state="repeat")

    return tuple(map(updated, own))
