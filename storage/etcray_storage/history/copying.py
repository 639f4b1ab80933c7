# etcray: pure
"""Decides which revisions and erasures one copy of the history takes from another."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from etcray_storage.extents import EVERYTHING, Extent
from etcray_storage.history.erasures import Erasure
from etcray_storage.history.manifest import Part
from etcray_storage.history.rows import Compaction, Gap

COMPARED_ERASURES_MAX: Final = 1_000
"""Copies compare this many of their newest erasures, and all ended redactions."""


class Offer(msgspec.Struct, frozen=True):
    """The files that make up an extent."""

    extent: Extent
    parts: tuple[Part, ...]
    compactions: tuple[Compaction, ...]
    erasures: tuple[Erasure, ...]


def extent_of(position: int, parts: Sequence[Part], gaps: Sequence[Gap]) -> Extent:
    """The extent of a history with these parts and gaps. The first gap counts as made by retention if it
    starts at revision 1 and the parts begin with a base, or begin after the cut because no key existed
    there."""
    is_dropped = bool(gaps and parts) and gaps[0].first == 1
    is_dropped = is_dropped and (parts[0].base or parts[0].first_revision > gaps[0].last + 1)
    return Extent(position, tuple(gaps), gaps[0].last if is_dropped else 0)


# --- erasures ---------------------------------------------------------------------------------


def to_compare(erasures: Sequence[Erasure]) -> tuple[Erasure, ...]:
    """The erasures that copies compare. Redactions that are in force are left out, because every copy gets
    them from the cluster's settings."""
    ended = [one for one in erasures if one.kind == "redact" and not one.is_in_force]
    return (*ended, *[one for one in erasures if one.kind == "erase"][-COMPARED_ERASURES_MAX:])


def knows(erasures: Sequence[Erasure], wanted: Erasure) -> bool:
    """Whether `erasures` include `wanted`. Redactions are matched by key and not by id, because each copy
    records a redaction under its own id, and ends it at its own position."""
    if wanted.kind == "erase":
        return any(one.id == wanted.id for one in erasures)
    return any(
        one.kind == "redact" and one.key == wanted.key and one.before >= wanted.before for one in erasures
    )


def with_missed(own: Sequence[Erasure], others: Sequence[Erasure]) -> tuple[Erasure, ...]:
    """This copy's erasures, plus the ones in `others` that it has missed, which are marked as due."""
    merged = {one.id: one for one in own}
    redactions = [one for one in own if one.kind == "redact"]
    for other in others:
        if other.id in merged if other.kind == "erase" else knows(redactions, other):
            continue
        same = [one for one in redactions if other.kind == "redact" and one.key == other.key]
        missed = msgspec.structs.replace(same[-1], before=other.before) if same else other
        number = missed.id
        while not same and number in merged:
            number += 1
        merged[number] = msgspec.structs.replace(missed, id=number, state="repeat")
        redactions = [one for one in merged.values() if one.kind == "redact"] if same else redactions
    return tuple(one for _, one in sorted(merged.items()))


def after_transfer(own: Sequence[Erasure], offered: Sequence[Erasure], after: int) -> tuple[Erasure, ...]:
    """The erasures after a transfer. One counts as done only if it was done both in the offered files and in
    the files that this copy keeps."""
    done = [one for one in offered if one.state == "done"]
    done_ids = {one.id for one in done}

    def settled(one: Erasure) -> Erasure:
        is_done_there = one.id in done_ids if one.kind == "erase" else knows(done, one)
        if is_done_there and after == EVERYTHING:
            return msgspec.structs.replace(one, state="done")
        return one if is_done_there or one.state != "done" else msgspec.structs.replace(one, state="repeat")

    return tuple(map(settled, with_missed(own, [one for one in offered if not one.is_in_force])))
