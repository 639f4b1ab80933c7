# etcray: pure
"""Decides which parts retention drops: whole parts, oldest first, and never the newest.

A base replaces the dropped parts. It has one row for each key that existed at their last revision, so that
revision and all later ones can still be queried.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import msgspec

from etcray_storage.history.manifest import Part
from etcray_storage.history.rows import Gap
from etcray_storage.lineage import ALL_REVISIONS
from etcray_storage.revisions.timeline import CLOCK_SKEW_MS, Stretch, timeline_of


class Retention(msgspec.Struct, frozen=True):
    """Retention limits; None means no limit. A part is dropped when it exceeds any of them."""

    age_seconds: int | None = None
    """Younger rows are kept."""
    revisions: int | None = None
    """The number of newest revisions to keep."""
    bytes: int | None = None
    """The total size of the parts. The newest part and its base are kept regardless."""


def expired_through(stretches: Sequence[Stretch], age_ms: int, now_ms: int, steady_ms: int) -> int:
    """Return the revision up to which all are older than `age_ms`. The clock has not jumped for `steady_ms`.

    A clock that jumps ahead looks like a pause in the writes, and would make all earlier revisions expire too
    soon. So the retention is extended by the longest pause that ended within the last `age_ms`."""
    dated = list(map(timeline_of(stretches, now_ms).dated, stretches))
    limit_ms = now_ms - age_ms
    pauses = [
        after.first_ms - before.last_ms
        for before, after in pairwise([*dated, Stretch(0, 0, now_ms - steady_ms, now_ms)])
        if after.first_ms > limit_ms
    ]
    limit_ms -= max((pause for pause in pauses if pause > CLOCK_SKEW_MS), default=0)
    return next((one.first - 1 for one in dated if one.last_ms >= limit_ms), ALL_REVISIONS)


def parts_to_drop(parts: Sequence[Part], retention: Retention, position: int, expired: int) -> int:
    """How many of the oldest parts can be dropped; revisions up to `expired` are too old. A base alone is
    never dropped."""
    droppable = 0
    remaining = sum(part.bytes for part in parts)
    for count, part in enumerate(parts[:-1], start=1):
        too_old = part.last_revision <= expired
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
