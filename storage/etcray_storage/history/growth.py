# etcray: pure
"""Predicts the growth of the history from the sizes and times of its parts.

Only growth that has lasted counts: the least of the last four hours, or of the last four days, which also
finds a daily job. A burst that is shorter than two such periods leaves one of the four empty.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from etcray_storage.history.manifest import Part
from etcray_storage.history.retention import Retention

HOUR_MS: Final = 3_600_000
DAY_MS: Final = 24 * HOUR_MS
WEEK_MS: Final = 7 * DAY_MS
PERIODS: Final = 4


def growth_in_a_week(parts: Sequence[Part], retention: Retention, now_ms: int) -> int:
    """The bytes that the parts will gain if the writes go on, but no more than the retention allows."""
    written = [part for part in parts if not part.base]
    per_ms = max(_lasting_rate(written, period_ms, now_ms) for period_ms in (HOUR_MS, DAY_MS))
    if not per_ms:
        return 0
    size = sum(part.bytes for part in written)
    growths = [per_ms * WEEK_MS]
    if retention.bytes is not None:
        growths.append(retention.bytes - sum(part.bytes for part in parts))
    if retention.age_seconds is not None:
        growths.append(per_ms * retention.age_seconds * 1000 - size)
    if retention.revisions is not None:
        revisions = sum(part.last_revision - part.first_revision + 1 for part in written)
        growths.append(size * retention.revisions / max(revisions, 1) - size)
    return max(0, int(min(growths)))


def _lasting_rate(parts: Sequence[Part], period_ms: int, now_ms: int) -> float:
    """In bytes per millisecond."""
    sizes = [0] * PERIODS
    for part in parts:
        if 0 <= (period := (now_ms - part.time_ms_max) // period_ms) < PERIODS:
            sizes[period] += part.bytes
    return min(sizes) / period_ms
