# etcray: pure
"""The limits of retention, and the decisions that follow from them. `dropping` carries them out.

Each limit advances in steps of a tenth of itself. That is its tolerance, and it bounds how often files are
written again. The steps are at fixed times and revisions, so all copies take the same ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final

import msgspec

from etcray_storage.history.rows import Gap
from etcray_storage.revisions.timeline import CLOCK_SKEW_MS, DAY_MS, Stretch

STEPS: Final = 10
AGE_STEP_MS_MAX: Final = DAY_MS
SMALL_SHARE: Final = 1 / 64
"""Neighbours that together have at most this share of a full part are merged whatever their ratio."""

Span = tuple[int, int]
"""The first and the last millisecond of a period."""


class Retention(msgspec.Struct, frozen=True):
    """Retention limits; None means no limit. A revision is dropped when it exceeds any of them."""

    age_seconds: int | None = None
    """Younger revisions are kept."""
    revisions: int | None = None
    """The number of newest revisions to keep."""
    bytes: int | None = None
    """The total size of the files. Current values are kept regardless."""
    prefixes: tuple[tuple[str, int | None], ...] = ()
    """The age that replaces `age_seconds` for the keys under each prefix; the longest prefix counts. With
    None, no limit applies to these keys."""


def expiry_ms(dated: Sequence[Stretch], age_ms: int, now_ms: int, uptime: Sequence[Span]) -> int:
    """Return the time before which revisions are dropped. The clock did not jump within a span of `uptime`.

    Outside these spans, a clock that jumps ahead looks like a pause in the writes, and would make all earlier
    revisions expire too soon. So the retention is extended by the longest such pause that ended within the
    last `age_ms`."""
    limit_ms = now_ms - age_ms
    pauses = [
        end_ms - begin_ms
        for before, after in pairwise([*dated, Stretch(0, 0, now_ms, now_ms)])
        if after.first_ms > limit_ms
        for begin_ms, end_ms in _outside(before.last_ms, after.first_ms, uptime)
        if end_ms > limit_ms
    ]
    limit_ms -= max((pause for pause in pauses if pause > CLOCK_SKEW_MS), default=0)
    return limit_ms - limit_ms % max(1, min(age_ms // STEPS, AGE_STEP_MS_MAX))


def _outside(begin_ms: int, end_ms: int, spans: Iterable[Span]) -> Iterator[Span]:
    """The pieces of a period that none of these ordered spans covers."""
    for first_ms, last_ms in spans:
        if first_ms < end_ms and last_ms >= begin_ms:
            yield begin_ms, first_ms
            begin_ms = last_ms
    yield begin_ms, end_ms


def horizon_by_count(revisions: int, position: int) -> int:
    horizon = max(0, position - revisions)
    return horizon - horizon % max(1, revisions // STEPS)


def bytes_to_drop(limit: int, size: int, droppable: float) -> float:
    """How much of the `droppable` bytes has to go. If what must stay fills the limit, a step waits until it
    can gain a tenth of the size."""
    if size <= limit or droppable < size / STEPS:
        return 0
    return min(droppable, size - limit + limit / STEPS)


def run_to_merge(shares: Sequence[float]) -> slice | None:
    """The first neighbours to merge among parts with these shares of a full part's size.

    A part joins the next one unless it is more than twice as large. So small parts take a logarithmic number
    of files, and their rows are written a logarithmic number of times."""
    runs: list[tuple[int, int, float]] = []
    for place, share in enumerate(shares):
        start = place
        while runs and (total := runs[-1][2] + share) <= 1:
            if runs[-1][2] > 2 * share and total > SMALL_SHARE:
                break
            start, share = runs.pop()[0], total
        runs.append((start, place + 1, share))
    return next((slice(start, end) for start, end, _ in runs if end - start > 1), None)


def gaps_after_cut(gaps: Sequence[Gap], cut: int) -> tuple[Gap, ...]:
    """The gaps after dropping everything before `cut`. The state at `cut` stays known unless it is in a
    gap."""
    lost = max([cut - 1, *(gap.last for gap in gaps if gap.first <= cut)])
    return (Gap(1, lost), *(gap for gap in gaps if gap.first > cut))
