# etcray: pure
"""Warnings for a result that may lack changes. A query for a state needs no warning, because a state in a gap
is refused."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from etcray_storage.history.rows import Gap, merged
from etcray_storage.lineage import NO_TIME_MS
from etcray_storage.query.messages import Run
from etcray_storage.query.references import Reference
from etcray_storage.query.schema import GapTime

GAPS_TOLD_MAX: Final = 5


class Asked(NamedTuple):
    """A use of a table of changes, with its times evaluated."""

    reference: Reference
    earliest_ms: int = -NO_TIME_MS
    latest_ms: int = NO_TIME_MS


def warnings(run: Run, asked: Sequence[Asked], gap_times: Sequence[GapTime]) -> list[str]:
    """The warnings about gaps and unknown times that the query reaches. The gap that retention made is
    reported only if the query has bounds that reach into it."""
    expected = [gap for gap in run.gaps if gap.first == 1 and run.forgets]
    imports = [one for one in run.imports if not any(one.last <= gap.last for gap in expected)]
    gaps = merged(
        gap
        for gap in (*run.gaps, *imports)
        for one in asked
        if (one.reference.has_bounds or gap not in expected) and _reaches(one, gap, gap_times)
    )
    found = [
        span.text
        for span in run.timeline.restores
        for one in asked
        if one.reference.has_times and one.earliest_ms < span.before_ms and span.after_ms < one.latest_ms
    ]
    if gaps:
        told = ", ".join(f"{gap.first} to {gap.last}" for gap in gaps[:GAPS_TOLD_MAX])
        more = f" and {len(gaps) - GAPS_TOLD_MAX} more gaps" if len(gaps) > GAPS_TOLD_MAX else ""
        found.insert(0, f"the history lacks revisions {told}{more}: see the table gaps")
    return found


def of_wrong_clocks(run: Run, asked: Sequence[Asked]) -> list[str]:
    """The warnings for a query that selects, orders or groups changes by their times."""
    return [
        f"the times of some changes are not known: {suspect.reason}"
        for suspect in run.timeline.suspects
        if any(
            one.reference.first <= suspect.last
            and suspect.first <= one.reference.last
            and one.earliest_ms < span.before_ms
            and span.after_ms < one.latest_ms
            for one in asked
            for span in suspect.unknown_times
        )
    ][-GAPS_TOLD_MAX:]


def _reaches(asked: Asked, gap: Gap, gap_times: Sequence[GapTime]) -> bool:
    """Whether the query's bounds reach into the gap. The revision just after a gap counts too: its state is
    known, but not all changes that led to it."""
    if asked.reference.last < gap.first or gap.last + 1 < asked.reference.first:
        return False
    return all(
        first_ms <= asked.latest_ms and asked.earliest_ms <= end_ms
        for whole, first_ms, end_ms in gap_times
        if whole.first <= gap.first <= whole.last
    )
