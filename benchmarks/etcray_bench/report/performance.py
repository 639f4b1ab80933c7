"""The table of the experiment `performance`: a row for each load on each cluster."""

from __future__ import annotations

from etcray_bench.catalog.performance import PERFORMANCE, ROWS
from etcray_bench.report.intervals import contrast, estimate
from etcray_bench.report.lines import values_of
from etcray_bench.report.measures import at_least, values
from etcray_bench.report.wording import change_cells, interval, number
from etcray_bench.results.records import Point, Run
from etcray_bench.systems.spec import ETCD
from etcray_bench.tables import FAILED, Table


def is_of(run: Run) -> bool:
    return run.experiment == PERFORMANCE.name and not run.plan.question


def table(run: Run) -> Table:
    """Every point that was tried is in the table. Further variables, from --set, get rows of their own."""
    clusters = values_of(run, "cluster")
    rows: dict[tuple[str, str], dict[object, Point]] = {}
    for row in values_of(run, "row"):
        for point in (point for point in run.points if point.variables["row"] == row):
            more = "".join(f", {k}={v}" for k, v in point.variables.items() if k not in ("row", "cluster"))
            rows.setdefault((str(row), more), {})[point.variables["cluster"]] = point
    cells = [
        [
            ROWS[row].title + more,
            _heading(str(one), run),
            *_cells(points[one], points.get(ETCD), ROWS[row].measure),
        ]
        for (row, more), points in rows.items()
        for one in clusters
        if one in points
    ]
    headings = ["load", "cluster", "mean", "95 % CI", "ratio to etcd", "its 95 % CI", "failed"]
    return Table("Geometric means of the rounds", headings, cells, 2).without_empty_columns()


def _heading(cluster: str, run: Run) -> str:
    transport, _, gateways = cluster.partition("-")
    if cluster == ETCD:
        return f"etcd {run.environment.versions.get(ETCD, '')}".strip()
    return f"{transport}, {gateways} gateway{'s' if gateways != '1' else ''}"


def _cells(point: Point, etcd: Point | None, measure: str) -> tuple[str, ...]:
    if point.error:
        return FAILED, "", "", "", ""
    failures = sum(sample.failures for sample in point.samples)
    if bound := at_least(point.samples, measure):
        return bound, "", "", "", f"{failures:,}"
    ours = values(point.samples, measure)
    theirs = () if etcd is None or etcd is point or etcd.error else values(etcd.samples, measure)
    found = estimate(ours)
    ratio = change_cells(contrast(theirs, ours)) if theirs else ("", "")
    return number(found.value), interval(found), *ratio, f"{failures:,}"
