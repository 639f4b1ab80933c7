# etcray: pure
"""Predicts the growth of the history from the sizes and times of its parts.

Only growth that has lasted counts: the least of the last four hours, or of the last four days, which also
finds a daily job. A burst that is shorter than two such periods leaves one of the four empty.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from etcray_storage.history.manifest import Part
from etcray_storage.history.retention import STEPS, Retention

HOUR_MS: Final = 3_600_000
DAY_MS: Final = 24 * HOUR_MS
WEEK_MS: Final = 7 * DAY_MS
PERIODS: Final = 4


def growth_in_a_week(parts: Sequence[Part], retention: Retention, now_ms: int) -> int:
    """The bytes that the parts will gain if the writes go on, but no more than the retention allows."""
    written = [part for part in parts if not part.base]
    per_ms = _lasting_rate(written, now_ms)
    if not per_ms:
        return 0
    size, total = sum(part.bytes for part in written), sum(part.bytes for part in parts)
    ages = [retention.age_seconds, *(age for _, age in retention.prefixes)]
    growths = [per_ms * WEEK_MS, _growth_by_age(written, ages, now_ms)]
    is_all_limited = None not in ages[1:]
    if retention.bytes is not None and (is_all_limited or total <= retention.bytes * (1 + 2 / STEPS)):
        growths.append(retention.bytes - total)
    if retention.revisions is not None and is_all_limited:
        revisions = sum(part.last_revision - part.first_revision + 1 for part in written)
        growths.append(size * retention.revisions / max(revisions, 1) - size)
    return max(0, int(min(growths)))


def _growth_by_age(parts: Sequence[Part], ages: Sequence[int | None], now_ms: int) -> float:
    """The ages divide the history into bands. Each fills at the rate of its youngest parts, which have only
    the rows that the shorter ages have left. An age above a week counts once a part has shown its effect."""

    def thinned_ms(age_ms: float) -> int:
        return now_ms - int(age_ms * (1 + 1 / STEPS))

    *short, longest = sorted({math.inf if age is None else age * 1000 for age in ages})
    oldest_ms = min(part.time_ms_max for part in parts)
    bounds = [0, *(age for age in short if age <= WEEK_MS or oldest_ms <= thinned_ms(age)), longest]
    growth, held = 0.0, 0
    for begin, end in reversed(list(pairwise(bounds))):
        older = sum(part.bytes for part in parts if not begin or part.time_ms_max <= thinned_ms(begin))
        if rate := _lasting_rate(parts, thinned_ms(begin)):
            growth += max(0, min(rate * WEEK_MS, rate * (end - begin) - (older - held)))
        held = older
    return growth


def _lasting_rate(parts: Sequence[Part], now_ms: int) -> float:
    return max(_rate_over(parts, period_ms, now_ms) for period_ms in (HOUR_MS, DAY_MS))


def _rate_over(parts: Sequence[Part], period_ms: int, now_ms: int) -> float:
    """In bytes per millisecond."""
    sizes = [0] * PERIODS
    for part in parts:
        if 0 <= (period := (now_ms - part.time_ms_max) // period_ms) < PERIODS:
            sizes[period] += part.bytes
    return min(sizes) / period_ms
