"""Many keys in the store: does it serve as fast as an empty one, and how much memory do they take?"""

from __future__ import annotations

from typing import Any, Final

from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Settings, Teller, Variable
from etcray_bench.processes import resident_bytes
from etcray_bench.results.records import Sample
from etcray_bench.results.store import now
from etcray_bench.systems.spec import SystemSpec
from etcray_bench.systems.system import System, SystemFailedError

MIB: Final = 2**20


class Keys(Experiment):
    name = "keys"
    question = "How fast are puts and ranges with 10,000 to 1,000,000 keys in the store?"
    variables = (
        Variable("keys", (10_000, 100_000, 1_000_000), quick=(1_000, 10_000), in_turns=True),
        Variable("workload", ("put", "range"), quick=("put",)),
        Variable("clients", (256,), quick=(64,)),
    )
    plots = (
        Plot("scaling", x="keys", lines=("workload", "clients"), ideal="flat"),
        Plot("scaling", x="keys", lines=("workload", "clients"), y="latency_ms_p99"),
    )
    caption = "The load uses a few additional keys; values have 256 bytes."

    def spec(self, point: PointValues) -> SystemSpec:
        return SystemSpec(preload_keys=int(point["keys"]))

    def load(self, point: PointValues) -> dict[str, Any]:
        return {"workload": str(point["workload"]), "clients": int(point["clients"])}


class Memory(Experiment):
    name = "memory"
    question = "How much memory does a member need for the keys that it holds?"
    variables = (
        Variable("keys", (0, 10_000, 100_000, 1_000_000), quick=(0, 10_000)),
        Variable("system", ("etcray", "etcd"), in_turns=True),
    )
    plots = (
        Plot(
            "scaling",
            x="keys",
            lines=("system",),
            y="member_resident_mib",
            y_label="MiB resident in the largest member",
        ),
    )
    repetitions = 1
    caption = "Measured right after the keys were written, so it includes write buffers."

    def spec(self, point: PointValues) -> SystemSpec:
        return SystemSpec(system=str(point["system"]), preload_keys=int(point["keys"]))

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Teller) -> Sample:
        sizes = [resident_bytes(process) for process in system.member_processes()]
        if not sizes or not min(sizes):
            raise SystemFailedError("a member's memory cannot be read: its process runs on another machine")
        return Sample(
            system=system.name,
            started_at=now(),
            seconds=0.0,
            roles=system.usage(),
            figures={
                "member_resident_mib": max(sizes) / MIB,
                "member_resident_mib_least": min(sizes) / MIB,
            },
        )
