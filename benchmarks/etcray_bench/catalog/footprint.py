"""What etcray costs before any load: an idle cluster, and the time from a fresh clone."""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from etcray.support.processes import descendants
from etcray_bench.catalog.start import BARE_RAY, Foreground, await_history, launch_until_ready, startable_of
from etcray_bench.errors import LaboratoryError
from etcray_bench.etcd import EtcdCluster, free_ports
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.experiments.variables import cluster_conditions
from etcray_bench.processes import cpu_seconds, proportional_bytes
from etcray_bench.results.records import Sample
from etcray_bench.results.store import now
from etcray_bench.systems.spec import ETCD, ETCRAY, SystemSpec

WARM_UP_SHARE: Final = 2 / 3
"""The warm-up before a measurement lasts this share of the measured time."""
INSTALL_SECONDS_MAX: Final = 3_600.0
MIB: Final = 2**20

EMPTY_ACTORS: Final = """
import pathlib, sys
from etcray.runtime import ray_connection, ray_runtime

class Empty:
    def ready(self):
        return True

ray_connection.start_own()
actors = [ray_runtime.actor_on(ray_runtime.own_node(), Empty) for _ in range(6)]
assert len(ray_runtime.wait_for([one.ready.remote() for one in actors], 120)) == 6
pathlib.Path(sys.argv[1]).touch()
input()
"""


class Idle(Experiment):
    name = "idle"
    question = "How much CPU and memory does a cluster without clients take, and how much of that is Ray's?"
    variables = (
        Variable("system", (ETCRAY, ETCD, BARE_RAY), quick=(ETCRAY,)),
        Variable("members", (3,)),
        Variable("gateways", (1,)),
        Variable("transport", ("ray",), others=True),
    )
    plots = (Plot("bars", x="system", y="cores"), Plot("bars", x="system", y="memory_mib"))
    lower_is_better = ("cores",)
    seconds = 30.0
    measures_alone = True
    caption = (
        "All processes of `etcray up`. Bare Ray: the Ray that it would start, with six empty actors. Memory "
        "is the proportional set size, which divides shared pages among their processes."
    )

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        system, started_at = str(point["system"]), now()
        members, gateways = int(point["members"]), int(point["gateways"])
        spec = SystemSpec(
            system=system, members=members, gateways=gateways, transport=str(point["transport"])
        )
        store = startable_of(spec, settings, EMPTY_ACTORS)
        try:
            launch_until_ready(store)
            await_history(store)
            tell("idle")
            figures = footprint_of(store, settings.seconds)
        finally:
            store.stop(orderly=True)
        conditions = {} if system == BARE_RAY else cluster_conditions(spec)
        return Sample(
            system=system,
            started_at=started_at,
            seconds=settings.seconds,
            figures=figures,
            conditions=conditions,
        )


def footprint_of(
    store: EtcdCluster | Foreground, seconds: float, wait: Callable[[float], None] = time.sleep
) -> dict[str, float]:
    """The CPU and memory of all its processes, while `wait` passes the time."""

    def processes() -> list[int]:
        return [one for root in store.process_ids for one in (root, *descendants(root))]

    wait(WARM_UP_SHARE * seconds)
    before, begun = {one: cpu_seconds(one) for one in processes()}, time.monotonic()
    wait(seconds)
    after = processes()
    return {
        "cores": sum(cpu_seconds(one) - before.get(one, 0.0) for one in after) / (time.monotonic() - begun),
        "memory_mib": sum(map(proportional_bytes, after)) / MIB,
        "processes": len(after),
    }


class FirstMinutes(Experiment):
    name = "first-minutes"
    question = "How long do the README's commands take in a fresh clone of the current directory?"
    variables = (Variable("until", ("put", "tests"), quick=("put",)),)
    plots = (Plot("bars", x="until", y="total_seconds"),)
    repetitions = 1
    measures_alone = True
    caption = "Until the first put is answered, or the tests have passed. pip's download cache is used."

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        if not (Path(".git").exists() and Path("actors/etcray").is_dir()):
            raise LaboratoryError("run this in the top directory of a git checkout of etcray")
        program, started_at = "etcray up" if point["until"] == "put" else "pytest", now()
        line = rf"^(python3 -m venv .*&&) (.*{program}.*)$"
        ((install, last),) = re.findall(line, Path("README.md").read_text(), re.MULTILINE)
        tell(f"{install} {last}")
        with tempfile.TemporaryDirectory(prefix="first-", dir=settings.directory) as folder:
            clone = Path(folder, "clone").absolute()
            subprocess.run(["git", "clone", "-q", ".", clone], check=True)
            command, begun = (
                ["bash", "-c", f'cd "$0" && {install} exec {last} "$@"', str(clone)],
                time.monotonic(),
            )
            if point["until"] == "put":
                endpoint = f"127.0.0.1:{free_ports(1)[0]}"
                up = Foreground(clone.parent, [*command, "--listen", endpoint], [endpoint])
                try:
                    seconds = launch_until_ready(up, INSTALL_SECONDS_MAX)
                finally:
                    up.stop(orderly=True)
            else:
                subprocess.run(command, stdout=sys.stderr, check=True, timeout=INSTALL_SECONDS_MAX)
                seconds = time.monotonic() - begun
            size = sum(path.lstat().st_blocks * 512 for path in (clone / ".venv").rglob("*"))
        figures = {"total_seconds": seconds, "environment_mib": size / MIB}
        return Sample(system=ETCRAY, started_at=started_at, seconds=seconds, figures=figures)
