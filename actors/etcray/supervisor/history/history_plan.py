# etcray: pure
"""Decisions about the copies of the history: which one is active, where one is added, which one is surplus.

Copies live on nodes that have a member, so they keep no other node from being scaled away.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from etcray.protocol.spec import NodePin
from etcray_storage.revisions.extents import Extent, has_all_of


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedCopy:
    """One copy, as the supervisor sees it. Lists of them are oldest first."""

    name: str
    place: NodePin | None
    extent: Extent
    has_process: bool = True
    """The copy has opened, and its process is not known to have ended."""
    is_running: bool = True
    """The copy's process answers."""
    is_usable: bool = True
    """The copy runs, is built, and is not far behind, so it can answer queries."""
    is_steady: bool = True
    """The copy has been running for a few seconds."""
    is_current: bool = True
    """Whether the copy is usable and steady, and has caught up."""
    is_draining: bool = False
    is_alone: bool = False
    """Whether the copy's node has had no member for a while."""
    is_lost: bool = False
    """Whether the copy's directory has been missing, or has failed to open, for longer than
    `--replace-after`."""


class CopyRole(NamedTuple):
    """The fields of a `HistoryReport` that the supervisor decides."""

    role: str = "standby"
    is_usable: bool = False


def ranked(copies: Sequence[ObservedCopy]) -> list[ObservedCopy]:
    """The copies that have a process, best first."""
    usable = [copy for copy in copies if copy.is_usable]

    def rank(copy: ObservedCopy) -> tuple[bool, bool, int, bool]:
        lacks = sum(not has_all_of(copy.extent, other.extent) for other in usable)
        return not copy.is_running, not copy.is_usable, lacks, copy.is_draining or copy.is_alone

    return sorted((copy for copy in copies if copy.has_process), key=rank)


def choose_active(copies: Sequence[ObservedCopy], active: str) -> str:
    """The name of the copy that should be active; empty if no copy has a process. Among equally good copies
    the oldest wins, so that backups return to their first machine. A usable active copy hands over only to a
    copy that has caught up."""
    is_usable = any(copy.name == active and copy.is_usable for copy in copies)
    able = [copy for copy in ranked(copies) if not is_usable or copy.is_current or copy.name == active]
    return able[0].name if able else ""


def place_to_add(copies: Sequence[ObservedCopy], homes: Sequence[NodePin], wanted: int) -> NodePin | None:
    """The machine for another copy, if one is needed. A drained node may return, so its copy is replaced at
    once only if it is the last."""
    if not any(copy.is_usable for copy in copies) and not all(copy.is_lost for copy in copies):
        return None
    is_safe = any(copy.is_usable and not copy.is_draining for copy in copies)
    staying = {
        copy.place
        for copy in copies
        if not copy.is_lost and not copy.is_alone and (is_safe or not copy.is_draining)
    }
    taken = {copy.place for copy in copies}
    return next((home for home in homes if home not in taken), None) if len(staying) < wanted else None


def surplus(copies: Sequence[ObservedCopy], active: str, wanted: int) -> str:
    """The name of a running copy that can be removed, because enough other copies on separate nodes have all
    of its revisions. Empty if there is none."""
    kept: dict[NodePin | None, ObservedCopy] = {}
    for copy in ranked(copies):
        if copy.is_current and not copy.is_draining and not copy.is_alone and len(kept) < wanted:
            kept.setdefault(copy.place, copy)
    for copy in reversed(copies) if len(kept) == wanted else ():
        is_needed = copy.name == active or copy in kept.values()
        if (
            copy.is_steady
            and not is_needed
            and all(has_all_of(one.extent, copy.extent) for one in kept.values())
        ):
            return copy.name
    return ""
