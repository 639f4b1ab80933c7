"""The table of the experiment `performance`: a row for each load, and a column for each cluster."""

from __future__ import annotations

from etcray_bench.catalog.performance import PERFORMANCE, ROWS
from etcray_bench.report.intervals import contrast, estimate
from etcray_bench.report.lines import values_of
from etcray_bench.report.measures import values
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
            *(_cell(points.get(one), points.get(ETCD), ROWS[row].measure) for one in clusters),
        ]
        for (row, more), points in rows.items()
    ]
    headings = [_heading(str(one), run) for one in clusters]
    ratios = ", and x the ratio to etcd" if ETCD in clusters else ""
    return Table(f"Geometric means{ratios}, with 95 % intervals", ["", *headings], cells, 1)


def _heading(cluster: str, run: Run) -> str:
    transport, _, gateways = cluster.partition("-")
    if cluster == ETCD:
        return f"etcd {run.environment.versions.get(ETCD, '')}".strip()
    return f"{transport}, {gateways} gateway{'s' * (gateways != '1')}"


def _cell(point: Point | None, etcd: Point | None, measure: str) -> str:
    if point is None or point.error:
        return "" if point is None else FAILED
    ours = values(point.samples, measure)
    theirs = () if etcd is None or etcd is point or etcd.error else values(etcd.samples, measure)
    found = estimate(ours)
    text, about = number(found.value), interval(found)
    if theirs:
        change = contrast(theirs, ours)
        value, about = change_cells(change)
        text += f": {'x' if change.is_ratio else ''}{value}"
    failures = sum(sample.failures for sample in point.samples)
    return text + (f" ({about})" if found.interval else "") + (f", {failures:,} failed" if failures else "")
