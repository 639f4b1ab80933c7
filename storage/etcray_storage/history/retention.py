# etcray: pure
"""Decides which parts retention drops: whole parts, oldest first, and never the newest.

A base replaces the dropped parts. It has one row for each key that existed at their last revision, so that
revision and all later ones can still be queried.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from etcray_storage.history.manifest import Part
from etcray_storage.history.rows import Gap


class Retention(msgspec.Struct, frozen=True):
    """Retention limits; None means no limit. A part is dropped when it exceeds any of them."""

    age_seconds: int | None = None
    """Younger rows are kept."""
    revisions: int | None = None
    """The number of newest revisions to keep."""
    bytes: int | None = None
    """The total size of the parts. The newest part and its base are kept regardless."""


def parts_to_drop(parts: Sequence[Part], retention: Retention, position: int, now_ms: int) -> int:
    """How many of the oldest parts can be dropped. A base alone is never dropped."""
    droppable = 0
    remaining = sum(part.bytes for part in parts)
    for count, part in enumerate(parts[:-1], start=1):
        too_old = (
            retention.age_seconds is not None and part.time_ms_max < now_ms - retention.age_seconds * 1000
        )
        too_far = retention.revisions is not None and position - part.last_revision >= retention.revisions
        too_large = retention.bytes is not None and remaining > retention.bytes
        if not (part.base or too_old or too_far or too_large):
            break
        remaining -= 0 if part.base else part.bytes
        if not part.base:
            droppable = count
    return droppable


def gaps_after_cut(gaps: Sequence[Gap], cut: int) -> tuple[Gap, ...]:
    """The gaps after dropping everything before `cut`. The state at `cut` stays known unless it is in a
    gap."""
    lost = max([cut - 1, *(gap.last for gap in gaps if gap.first <= cut)])
    return (Gap(1, lost), *(gap for gap in gaps if gap.first > cut))
