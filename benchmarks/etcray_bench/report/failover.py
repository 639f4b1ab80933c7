"""The table of the failover matrix: a row for each role and fault, with etcray beside etcd."""

from __future__ import annotations

from itertools import product
from statistics import median
from typing import Final

from etcray_bench.catalog.sick import STATUS, Matrix
from etcray_bench.catalog.sick_rows import FAULTS, WHO, is_row, why_not
from etcray_bench.load.availability import KINDS
from etcray_bench.report.charts import built_in
from etcray_bench.report.lines import values_of
from etcray_bench.report.measures import at_least, values
from etcray_bench.results.records import Point, Run
from etcray_bench.systems.spec import ETCD, ETCRAY
from etcray_bench.tables import FAILED, Table

COLUMNS: Final = (*KINDS, "lost leases", "elections")
NOT_APPLICABLE: Final = "n/a"


def is_of(run: Run) -> bool:
    return isinstance(built_in(run), Matrix)


def table(run: Run) -> Table:
    """Further variables, from --set, get rows of their own."""
    systems = [one for one in (ETCRAY, ETCD) if one in values_of(run, "system")]
    points = _by_row(run)
    rows = []
    for who, fault, more in product(WHO, FAULTS, dict.fromkeys(key[-1] for key in points)):
        if is_row(who, fault) and who in values_of(run, "who") and fault in values_of(run, "fault"):
            reason = why_not(ETCRAY, who, fault)
            named = _status(points.get((ETCRAY, who, fault, more)))
            row = [who, fault + more, *((f"{NOT_APPLICABLE}: {reason}", "") if reason else named)]
            for system in systems:
                absent = NOT_APPLICABLE if why_not(system, who, fault) else ""
                row += _cells(points.get((system, who, fault, more)), absent)
            rows.append(row)
    figures = [f"etcd: {column}" if system == ETCD else column for system in systems for column in COLUMNS]
    title = "Longest pauses in seconds (median of the rounds); lost leases and elections (worst round)"
    return Table(title, ["who", "fault", "status names", "after", *figures], rows, 3).without_empty_columns()


def _by_row(run: Run) -> dict[tuple[str, ...], Point]:
    """The points by system, role, fault and the text of any further variables."""
    points: dict[tuple[str, ...], Point] = {}
    for point in run.points:
        rest = dict(point.variables)
        key = [str(rest.pop(name)) for name in ("system", "who", "fault")]
        points[*key, "".join(f", {name}={value}" for name, value in rest.items())] = point
    return points


def _status(point: Point | None) -> tuple[str, str]:
    """The conditions of all rounds, and the seconds until the last of them appeared."""
    if point is None or point.error:
        return "", ""
    rounds = [[event for event in sample.events if event.name == STATUS] for sample in point.samples]
    names = {event.detail for events in rounds for event in events}
    if not all(rounds):
        return ", ".join([*sorted(names), "nothing"]), ""
    seconds = max(event.at_seconds for events in rounds for event in events)
    return ", ".join(sorted(names)), f"{seconds:.0f}"


def _cells(point: Point | None, absent: str) -> list[str]:
    if point is None or point.error:
        return [absent if point is None else FAILED, *[""] * (len(COLUMNS) - 1)]
    pauses = [
        at_least(point.samples, name, 1e-3) or f"{median(values(point.samples, name)) / 1e3:.1f}"
        for name in (f"{kind}_pause_ms" for kind in KINDS)
    ]
    return [*pauses, *(f"{max(values(point.samples, name)):.0f}" for name in ("lost_leases", "elections"))]
