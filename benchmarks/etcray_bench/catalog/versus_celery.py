"""Background tasks with stored results, beside Celery on Redis."""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import psutil

from etcray_bench.catalog import versus_celery_tasks as tasks
from etcray_bench.catalog.versus_celery_tasks import BURST, POOLS, PREFORK, WORKERS
from etcray_bench.catalog.versus_redis import revoke_leases
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings
from etcray_bench.experiments.measuring import used_between
from etcray_bench.load.own import Function
from etcray_bench.processes import use_of
from etcray_bench.redis_server import DURABLE, find_redis, running_redis
from etcray_bench.results.records import RoleUse, Sample, Value
from etcray_bench.systems.spec import ETCRAY
from etcray_bench.systems.system import System

CELERY: Final = "celery"
START_SECONDS_MAX: Final = 60.0
"""For each worker to start, counted from when the one before it was ready."""
POLL_SECONDS: Final = 0.02


def _family(process_id: int) -> list[psutil.Process]:
    with suppress(psutil.NoSuchProcess):
        parent = psutil.Process(process_id)
        return [parent, *parent.children(recursive=True)]
    return []


def _kill(process: subprocess.Popen[bytes]) -> None:
    for one in _family(process.pid) if process.poll() is None else ():
        with suppress(psutil.NoSuchProcess):
            one.kill()
    process.wait()


@contextmanager
def _workers(runner: str, address: str, count: int) -> Iterator[list[int]]:
    """The ids of the workers' processes, once all are ready."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="workers-")))
        files = [directory / f"worker{number}" for number in range(1 if runner == PREFORK else count)]
        log, processes = directory / "log", []
        output = stack.enter_context(log.open("ab"))
        for file in files:
            command = [sys.executable, "-m", tasks.__name__, runner, address, str(file), str(count)]
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
            stack.callback(_kill, process)
            processes.append(process)

        def check(deadline: float) -> None:
            if time.monotonic() > deadline or any(one.poll() is not None for one in processes):
                printed = log.read_text(errors="replace").strip()[-500:]
                raise LaboratoryError(f"a worker of {runner} is not running: {printed}")

        for file in files:
            deadline = time.monotonic() + START_SECONDS_MAX
            while not file.exists():
                check(deadline)
                time.sleep(POLL_SECONDS)
        yield [one.pid for process in processes for one in _family(process.pid)]
        check(float("inf"))


class VersusCelery(Experiment):
    """A point of Celery has the same cluster as the others, which stays idle."""

    def function_at(self, point: PointValues) -> Function:
        return tasks.submit_to_etcray if point["runner"] == ETCRAY else tasks.submit_to_celery

    def makes_sense(self, point: PointValues) -> bool:
        return point["clients"] != 1 or point[BURST] == 1

    def check_installed(self, points: Sequence[PointValues]) -> None:
        if any(point[WORKERS] == 0 for point in points):
            raise LaboratoryError("workers must be at least 1")
        if any(point["runner"] != ETCRAY for point in points):
            find_redis()
            if find_spec(CELERY) is None:
                raise LaboratoryError("Celery is missing: pip install celery")

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        runner, workers = str(point["runner"]), int(str(point[WORKERS]))
        if settings.address:
            raise LaboratoryError("Redis and the workers run on this machine only: leave out --address")
        conditions: dict[str, Value] = {"worker_processes": workers, "value_bytes": 0, "workload": "tasks"}
        roles: dict[str, list[int]] = {}
        edges: list[Mapping[str, RoleUse]] = []
        with ExitStack() as stack:
            if runner == ETCRAY:
                system.clear()
                address = ",".join(system.endpoints)
            else:
                server = stack.enter_context(running_redis(settings.directory))
                address, roles["redis"] = server.url, [server.process_id]
                point = {**point, tasks.REDIS_URL: address}
                conditions |= {"system": CELERY, "members": 1, "appendfsync": DURABLE["appendfsync"]}
                conditions |= {CELERY: version(CELERY), "redis_py": version("redis")}
            roles["workers"] = stack.enter_context(_workers(runner, address, workers))

            def on_edge() -> None:
                edges.append({role: use_of(processes) for role, processes in roles.items()})

            sample = self.run_load(system, point, settings, tell, on_edge)
        if runner != ETCRAY:
            sample = replace(sample, system=CELERY, roles={})
        burst = int(str(point[BURST]))
        return replace(
            sample,
            requests=sample.requests * burst,
            requests_per_second=sample.requests_per_second * burst,
            roles={**sample.roles, **used_between(edges)},
            conditions={**sample.conditions, **conditions},
        )

    def clean_up(self, system: System, point: PointValues) -> None:
        if point["runner"] == ETCRAY:
            revoke_leases(system)
            super().clean_up(system, point)


VERSUS_CELERY = VersusCelery(
    "versus-celery",
    "How fast are background tasks with results, compared with Celery on Redis that syncs every write?",
    variables={"clients": [1, 32], BURST: [1, 16], WORKERS: 2, "members": [3, 1], "runner": [*POOLS, ETCRAY]},
    quick={"clients": 32, BURST: 1, "members": 3, "runner": [PREFORK, ETCRAY]},
    in_turns="runner",
    interleaved=False,
    options={"connections": 1, "warmup_seconds": 1.0},
    workload=tasks.submit_to_etcray,
    seconds=4.0,
    quick_seconds=1.0,
    plots=[
        Plot("bars", x="clients", lines=("runner", BURST)),
        Plot("bars", x="clients", lines=("runner", BURST), y="latency_ms_p50"),
    ],
    caption=(
        "Each client submits `burst` tasks with new ids, one by one, and then waits for their stored results "
        "and checks them. The rate counts tasks, and the latency is that of a burst; with one "
        "client, of a lone task. The clients share a process, or as many as `processes` says: threads for "
        "Celery, and asyncio tasks for etcray. Each of the `workers` is a process, and runs a plain function "
        "that doubles a number. Celery acknowledges late, and its broker and result backend are one Redis "
        "with `appendfsync always` and no replica. It is measured beside each number of etcray's `members`, "
        "with each of three pools: compare with the best."
    ),
)
