"""The tables of versus-etcd: both side by side, and where the CPU time goes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from statistics import median
from typing import Final

from etcray_bench.report.intervals import contrast, estimate
from etcray_bench.report.lines import in_order
from etcray_bench.report.measures import THROUGHPUT, at_least, values
from etcray_bench.report.wording import change_cells
from etcray_bench.results.records import PAUSE, Run, Sample
from etcray_bench.tables import FAILED, Table

FAILOVER: Final = "failover"
ROLES: Final = ("gateway", "leader", "followers", "history", "ray")
PERCENTILES: Final = ("p50", "p99")


def tables_of(run: Run) -> list[Table]:
    is_repeated = any(len(point.samples) > 1 for point in run.points)
    title = "Side by side" + (", geometric means of the repetitions (lowest-highest)" if is_repeated else "")
    speed = (
        "load",
        "system",
        "etcd /s",
        "etcray /s",
        "ratio (95 % CI)" if is_repeated else "ratio",
        "p50 ms etcd / etcray",
        "p99 ms",
        "",
    )
    cost = ("load", "system", *ROLES, "generator", "requests per entry")
    tables = [
        Table(title, speed, speed_rows(run), 2),
        Table("CPU per request in us; per log entry in ms in brackets", cost, cost_rows(run), 2),
    ]
    return [table for table in tables if table.rows]


def speed_rows(run: Run) -> list[tuple[str, ...]]:
    """A row for each load and transport of etcray. Nothing that was measured is left out."""
    points = {
        (str(point.variables["load"]), str(point.variables["system"])): point for point in in_order(run)
    }
    rows: list[tuple[str, ...]] = []
    for (load, system), point in points.items():
        if system == "etcd":
            continue
        etcd = points.get((load, "etcd"))
        sides = (etcd.samples if etcd else (), point.samples)
        error = point.error or (etcd.error if etcd else "")
        failed = f"{FAILED}: {error}" if error else ""
        if load == FAILOVER:
            rows.append((f"{load} (pause, ms)", system, *_compared(sides, PAUSE), "", "", failed))
        else:
            latencies = [
                " / ".join(_latency(samples, percentile) for samples in sides) for percentile in PERCENTILES
            ]
            rows.append((load, system, *_compared(sides, THROUGHPUT), *latencies, failed))
    return rows


def _compared(sides: Sequence[Sequence[Sample]], name: str) -> tuple[str, str, str]:
    """The cells for etcd, for etcray, and for their ratio. `sides` has etcd's samples, then etcray's."""
    theirs, ours = (values(samples, name) for samples in sides)
    ratio = ""
    if ours and theirs:
        difference = contrast(theirs, ours)
        ratio, bounds = change_cells(difference)
        ratio += f" ({bounds})" if difference.change.interval else ""
        ratio += "" if difference.is_clear else f", {difference.verdict}"
    return at_least(sides[0], name) or _spread(theirs), at_least(sides[1], name) or _spread(ours), ratio


def _spread(measured: Sequence[float]) -> str:
    if len(measured) < 2:
        return f"{measured[0]:,.0f}" if measured else ""
    return f"{estimate(measured).value:,.0f} ({min(measured):,.0f}-{max(measured):,.0f})"


def _latency(samples: Sequence[Sample], percentile: str) -> str:
    measured = values(samples, f"latency_ms_{percentile}")
    return f"{estimate(measured).value:.2f}" if measured else ""


def cost_rows(run: Run) -> list[tuple[str, ...]]:
    """Where the CPU time goes: in us per request, and of members also in ms per log entry (in brackets). A
    log entry is a batch in etcray and a request in etcd."""
    rows: list[tuple[str, ...]] = []
    for point in in_order(run):
        loads = [sample for sample in point.samples if sample.requests and sample.roles]
        if not loads or point.variables["load"] == FAILOVER:
            continue
        generator = median(sample.generator_cpu_seconds / sample.requests for sample in loads) * 1e6
        writes = all(sample.log_entries > 10 * sample.seconds for sample in loads)
        entries = f"{median(load.requests / load.log_entries for load in loads):.1f}" if writes else ""
        costs = [_cost(loads, role, per_entry=writes and role in ("leader", "followers")) for role in ROLES]
        names = (str(point.variables["load"]), str(point.variables["system"]))
        rows.append((*names, *costs, f"{generator:.0f}", entries))
    return rows


def _cost(samples: Iterable[Sample], role: str, *, per_entry: bool) -> str:
    loads = [sample for sample in samples if role in sample.roles]
    if not loads:
        return ""
    text = f"{median(sample.roles[role].cpu_seconds / sample.requests for sample in loads) * 1e6:.0f}"
    if per_entry:
        text += f" [{median(load.roles[role].cpu_seconds / load.log_entries for load in loads) * 1e3:.2f}]"
    return text
