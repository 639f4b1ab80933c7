"""The published table: etcray with each transport and several numbers of gateways, beside etcd."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Settings, Variable
from etcray_bench.experiments.schedule import Fault, kill, pause
from etcray_bench.experiments.trial import Trial
from etcray_bench.results.records import Value
from etcray_bench.systems.spec import ETCD, TRANSPORTS

CLUSTERS: Final = (ETCD, *(f"{transport}-{gateways}" for transport in TRANSPORTS for gateways in (1, 3, 16)))
FAULT_SECONDS_MIN: Final = 3.0


class Row(NamedTuple):
    title: str
    options: Mapping[str, Value]
    fault: Fault | None = None

    @property
    def measure(self) -> str:
        return "requests_per_second" if self.fault is None else "pause_ms"


def _small(title: str, workload: str, clients: int) -> Row:
    who = f"{clients} client{'s' if clients > 1 else ''}"
    return Row(f"{title}/s, {who}", {"workload": workload, "clients": clients})


def _large(size: str, value_bytes: int) -> Row:
    """Large values have a cluster of their own, whose background work disturbs no other row."""
    cluster: dict[str, Value] = {"purpose": "large values", "quota_backend_bytes": "8G"}
    return Row(
        f"Puts/s of {size}, 32 clients", {"clients": 32, "keys": 100, "value_bytes": value_bytes, **cluster}
    )


_WRITERS: Final[Mapping[str, Value]] = {"clients": 16, "request_seconds_max": 1.0}
"""Enough writers for one at each gateway."""

ROWS: Final = {
    **{f"put-{clients}": _small("Puts", "put", clients) for clients in (1, 8, 64, 256)},
    **{f"get-{clients}": _small("Linearizable gets", "range", clients) for clients in (1, 64)},
    "put-2kB": _large("2 kB", 2_000),
    "put-10kB": _large("10 kB", 10_000),
    "put-100kB": _large("100 kB", 100_000),
    "put-1MB": _large("1 MB", 1_000_000),
    "watch": Row("Events/s, 16 watchers, 64 writers", {"workload": "watch", "watchers": 16, "keys": 1_000}),
    "renewals": _small("Lease renewals", "lease-keep-alive", 64),
    "killed-leader": Row("Write pause in ms, killed leader", _WRITERS, kill("leader", at=1.0)),
    "silent-leader": Row("Write pause in ms, silent leader", _WRITERS, pause("leader", at=1.0)),
}


def _options(point: PointValues) -> dict[str, Value]:
    if point["row"] not in ROWS:
        raise LaboratoryError(f"there is no row {point['row']!r}; there are {', '.join(ROWS)}")
    options = dict(ROWS[str(point["row"])].options)
    if point["cluster"] == ETCD:
        return options | {"system": ETCD}
    if (found := re.fullmatch(r"(\w+)-(\d+)", str(point["cluster"]))) is None:
        raise LaboratoryError(
            f"a cluster is etcd or TRANSPORT-GATEWAYS, such as ray-3, not {point['cluster']!r}"
        )
    return options | {"transport": found[1], "gateways": int(found[2])}


def _of_fault(trial: Trial) -> dict[str, float]:
    return {"failed_puts": trial.sample.failures} if ROWS[trial.point["row"]].fault else {}


class _Performance(Experiment):
    variables = (
        Variable("row", tuple(ROWS), quick=("put-64", "killed-leader")),
        Variable("cluster", CLUSTERS, quick=(ETCD, "ray-3"), others=True),
    )

    def faults_at(self, point: PointValues) -> list[Fault]:
        row = ROWS.get(str(point["row"]))
        return [row.fault] if row and row.fault else []

    def settings_at(self, point: PointValues, settings: Settings) -> Settings:
        found = super().settings_at(point, settings)
        return (
            replace(found, seconds=max(found.seconds, FAULT_SECONDS_MIN)) if self.faults_at(point) else found
        )


PERFORMANCE = _Performance(
    "performance",
    "How fast are the usual deployments of etcray, beside etcd?",
    options=_options,
    measures=_of_fault,
    repetitions=5,
    plots=[
        Plot("ratios", x="row", lines=("cluster",)),
        Plot("bars", x="row", lines=("cluster",), y="pause_ms", y_label="write pause, ms"),
    ],
    caption="Each round starts every cluster anew. Only one runs at a time, because an idle one would take "
    "CPU from the others. A silent leader is stopped with SIGSTOP.",
)
