"""The survey as an experiment: a point is one size of one row."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import Final

from etcray.support.processes import descendants
from etcray_bench.catalog.survey import calls, commands, routes
from etcray_bench.catalog.survey.rows import TIMEOUT_SECONDS, Row, Store
from etcray_bench.catalog.survey.timing import Meter, measure
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.results.records import Point, Sample, Value
from etcray_bench.results.store import now
from etcray_bench.systems.etcd_system import EtcdSystem
from etcray_bench.systems.etcray_system import EtcraySystem
from etcray_bench.systems.spec import ETCD, ETCRAY, SystemSpec
from etcray_bench.systems.system import System
from etcray_bench.tables import FAILED, Table

CALL: Final = "call"
COMMAND: Final = "command"
KINDS: Final = {CALL: calls.ROWS, COMMAND: commands.ROWS, "route": routes.ROWS}
ROWS: Final = {row.name: row for rows in KINDS.values() for row in rows}
SIZES: Final = ("small", "large")
SMALL_MAX: Final = 100
SMALL_TIMES: Final = 3
"""A small call or request is made so often in one measurement."""

Stores = Mapping[str, tuple[Store, Meter]]


def size_of(point: PointValues) -> int | None:
    sizes = ROWS[str(point["row"])].sizes
    if len(sizes) == 1:
        return sizes[0] if point["size"] == SIZES[sizes[0] > SMALL_MAX] else None
    return sizes[SIZES.index(point["size"])]


def peer_of(row: Row) -> Row:
    given = {name: getattr(row.peer, name) for name in ("steps", "check", "before")}
    own = {name: value for name, value in given.items() if value is not None}
    return replace(row, name=f"the peer of {row.name}", **own)


def figures_of(point: PointValues, stores: Stores) -> dict[str, float]:
    row, n = ROWS[str(point["row"])], size_of(point)
    assert n is not None
    times = SMALL_TIMES if point["size"] == SIZES[0] and point["kind"] != COMMAND and not row.phase else 1
    costs = {"": measure(row, n, times, *stores[ETCRAY])}
    if point["kind"] == CALL and not row.is_blocking_only:
        costs["async_"] = measure(row, n, times, *stores[ETCRAY], is_async=True)
    costs["peer_"] = measure(peer_of(row), n, times, *stores[ETCD if row.peer.on_etcd else ETCRAY])
    figures: dict[str, float] = {}
    for side, cost in costs.items():
        figures |= {f"{side}cpu_ms": 1e3 * cost.cpu_seconds, f"{side}wall_ms": 1e3 * cost.wall_seconds}
    return {**figures, "times_peer": figures["cpu_ms"] / figures["peer_cpu_ms"]}


def _stores_of(system: System, settings: Settings) -> Stores:
    """Starts an etcd, which stops with the system."""
    if not isinstance(system, EtcraySystem) or settings.address or settings.etcd is None:
        raise LaboratoryError("the survey needs a cluster of its own on this machine, and etcd")
    stack, tools = system.companions, settings.etcd.parent
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=settings.directory)))
    spec = SystemSpec(system=ETCD, members=system.spec.members)
    etcd = stack.enter_context(EtcdSystem(spec, directory / ETCD, settings.etcd))
    etcd.refresh_roles()
    ours, theirs = (
        stack.enter_context(one.client(TIMEOUT_SECONDS, one.endpoints[:1])) for one in (system, etcd)
    )
    ours.sql("SELECT 1").arrow()  # starts a query worker, and imports Arrow here
    of_etcd = {process for processes in etcd.processes().values() for process in processes}

    def processes(*, of_etcray: bool) -> set[int]:
        """Either store's include the servers that a row has started."""
        others = of_etcd if of_etcray else {system.process_id, *descendants(system.process_id)}
        return set(descendants(os.getpid())) - others

    store = Store(ours, directory, tools, system.environment, system.cluster_name)
    return {
        ETCRAY: (store, Meter(lambda: processes(of_etcray=True))),
        ETCD: (Store(theirs, directory, tools), Meter(lambda: processes(of_etcray=False))),
    }


class Survey(Experiment):
    name = "survey"
    question = "What does each call, command and route cost, compared with a peer or the plainest way?"
    variables = (
        Variable("kind", tuple(KINDS)),
        Variable("row", tuple(ROWS), quick=("Client.put", "etcray get", "/v3/kv/range")),
        Variable("size", SIZES, quick=SIZES[:1]),
    )
    workload = None
    needs_etcd = True
    repetitions = 1
    plots = (Plot("bars", x="row", lines=("size",), y="times_peer"),)
    caption = (
        "CPU time is that of the caller and of all the store's processes, less their idle use. A peer that "
        "does not name etcd or DuckDB is a plainer call to the same etcray."
    )
    _stores: tuple[System, Stores] | None = None

    def makes_sense(self, point: PointValues) -> bool:
        return ROWS[str(point["row"])] in KINDS[str(point["kind"])] and size_of(point) is not None

    def points(self, chosen: Mapping[str, Sequence[Value]], *, quick: bool) -> list[dict[str, Value]]:
        """Within a phase, the small inputs come first, while the store is small."""
        points = super().points(chosen, quick=quick)
        return sorted(points, key=lambda point: (ROWS[str(point["row"])].phase, SIZES.index(point["size"])))

    def repetitions_of(self, point: PointValues, settings: Settings) -> int:
        """Further rounds would be shuffled, so `measure` repeats the point itself."""
        return 1

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        if self._stores is None or self._stores[0] is not system:
            self._stores = system, _stores_of(system, settings)
        started_at, begun = now(), time.perf_counter()
        runs = [figures_of(point, self._stores[1]) for _ in range(settings.repetitions)]
        figures = {name: median(run[name] for run in runs) for name in runs[0]}
        return Sample(
            system=ETCRAY, started_at=started_at, seconds=time.perf_counter() - begun, figures=figures
        )

    def summary(self, points: Sequence[Point]) -> Table:
        """The highest ratios of CPU time come first."""
        names = (
            "cpu_ms",
            "async_cpu_ms",
            "peer_cpu_ms",
            "wall_ms",
            "async_wall_ms",
            "peer_wall_ms",
            "times_peer",
        )
        lines = []
        for point in sorted(
            points, key=lambda one: -one.samples[0].figures["times_peer"] if one.samples else 0
        ):
            row = ROWS[str(point.variables["row"])]
            figures = point.samples[0].figures if point.samples else {}
            cells = [f"{figures[name]:,.1f}" if name in figures else "" for name in names]
            lines.append(
                [row.name, row.peer.name, f"{size_of(point.variables):,}", *cells[:-1], cells[-1] or FAILED]
            )
        headings = ("row", "peer", "size", "CPU ms", "async", "peer", "wall ms", "async", "peer", "CPU ratio")
        return Table(self.question, headings, lines, words=2)
