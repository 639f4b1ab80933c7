"""Measures the time from the start command to the first acknowledged put, and Ray's share of it."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from etcray.client import Client, EtcrayError
from etcray.runtime.ray_settings import prepare_offline_home
from etcray_bench.etcd import EtcdCluster, free_ports
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.experiments.variables import cluster_conditions
from etcray_bench.results.records import Sample
from etcray_bench.results.store import now
from etcray_bench.systems.spec import ETCD, ETCRAY, SystemSpec
from etcray_bench.systems.system import SystemFailedError, write_keys

START_SECONDS_MAX: Final = 120.0
STOP_SECONDS_MAX: Final = 60.0

UP: Final = (sys.executable, "-m", "etcray.cli", "up")

BARE_RAY: Final = "bare Ray"
BARE_RAY_PROGRAM: Final = """
import os, pathlib, sys
os.environ["RAY_worker_niceness"] = "0"
import ray
ray.init(include_dashboard=False, log_to_driver=False, num_cpus=2, object_store_memory=200 * 2**20)

class Empty:
    def ready(self):
        return True

actors = [ray.remote(Empty).options(num_cpus=0).remote() for _ in range(6)]
assert all(ray.get([actor.ready.remote() for actor in actors]))
pathlib.Path(sys.argv[1]).touch()
input()
"""
"""Starts Ray with six empty actors, as many as three members, a gateway, the supervisor and the history."""


class Start(Experiment):
    name = "start"
    question = (
        "How long does `etcray up` take until the first acknowledged put, and how much of that is Ray's "
        "start-up?"
    )
    variables = (
        Variable("keys", (0, 1_000_000), quick=(0,)),
        Variable("system", (ETCRAY, ETCD, BARE_RAY), in_turns=True),
    )
    plots = (Plot("bars", x="system", y="ready_seconds", y_label="seconds until it is ready"),)
    repetitions = 5
    measures_alone = True
    caption = (
        "etcd: three processes, started at once. Bare Ray: a Python program that calls ray.init() and "
        "starts six empty actors. Ray is not running beforehand."
    )

    def __init__(self) -> None:
        self._filled: dict[tuple[str, int], EtcdCluster | Foreground] = {}
        """Stores that already have their keys, and are restarted for each repetition."""

    def makes_sense(self, point: PointValues) -> bool:
        return point["system"] != BARE_RAY or not point["keys"]

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        system, keys = str(point["system"]), int(point["keys"])
        started_at, spec = now(), SystemSpec(system=system, preload_keys=keys)
        startable = self._filled.get((system, keys)) or startable_of(spec, settings, BARE_RAY_PROGRAM)
        if keys and (system, keys) not in self._filled:
            tell(f"writing {keys:,} keys")
            seconds_to_start(startable, keys)
            self._filled[system, keys] = startable
        tell(f"starting {system}")
        seconds = seconds_to_start(startable)
        return Sample(
            system="ray" if system == BARE_RAY else system,
            started_at=started_at,
            seconds=seconds,
            figures={"ready_seconds": seconds},
            conditions={} if system == BARE_RAY else cluster_conditions(spec),
        )


class Foreground:
    """A program in its own session, as started from a shell. It can be restarted after `stop`. A
    program without endpoints signals readiness by creating the file `ready` in its directory."""

    def __init__(self, directory: Path, arguments: Sequence[str], endpoints: Sequence[str] = ()) -> None:
        self.endpoints = endpoints
        self.ready = directory / "ready"
        self._arguments = arguments
        self._log = directory / "errors.log"
        self._run_directory = directory / "run"
        self._ray_directory = ""
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def process_ids(self) -> list[int]:
        return [] if self._process is None else [self._process.pid]

    def launch(self) -> None:
        self._ray_directory = tempfile.mkdtemp(prefix="etcray-lab-", dir="/tmp")  # short, for Ray's sockets
        environment = {
            "ETCRAY_RUN_DIR": str(self._run_directory),
            "ETCRAY_RAY_DIR": self._ray_directory,
            "RAY_TMPDIR": self._ray_directory,
            **prepare_offline_home(Path(self._ray_directory, "home")),
        }
        with self._log.open("w") as errors:
            self._process = subprocess.Popen(
                self._arguments,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=errors,
                env={**os.environ, **environment},
                start_new_session=True,
            )

    def command(self, *arguments: str) -> str:
        """The output of an `etcray` command on this cluster. Raises SystemFailedError."""
        done = subprocess.run(
            [sys.executable, "-m", "etcray.cli", *arguments],
            capture_output=True,
            text=True,
            check=False,
            env={**os.environ, "ETCRAY_RUN_DIR": str(self._run_directory)},
        )
        if done.returncode:
            raise SystemFailedError(f"etcray {' '.join(arguments)}: {done.stderr.strip()[-500:]}")
        return done.stdout

    def last_error(self) -> str:
        """The last line of its error output; empty while it runs."""
        if self._process is None or self._process.poll() is None:
            return ""
        return (self._log.read_text().strip().splitlines() or ["no output"])[-1]

    def stop(self, *, orderly: bool) -> None:
        """Send SIGTERM, and kill its process group if it does not end in time."""
        process, self._process = self._process, None
        if process is None:
            return
        assert process.stdin is not None
        process.stdin.close()
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        shutil.rmtree(self._ray_directory, ignore_errors=True)


def startable_of(spec: SystemSpec, settings: Settings, bare_ray: str) -> EtcdCluster | Foreground:
    """A system that is not started yet, in a new directory. `bare_ray` is the program for that system."""
    directory = Path(tempfile.mkdtemp(prefix="start-", dir=settings.directory))
    if spec.system == ETCD:
        return EtcdCluster(directory, members=spec.members, binary=settings.etcd)
    if spec.system == BARE_RAY:
        return Foreground(directory, [sys.executable, "-c", bare_ray, str(directory / "ready")])
    endpoint = f"127.0.0.1:{free_ports(spec.gateways)[0]}"
    flags = {"nodes": spec.members, "gateways": spec.gateways, "transport": spec.transport}
    flags |= {"data-dir": directory / "data", "listen": endpoint}
    return Foreground(directory, [*UP, *(f"--{name}={value}" for name, value in flags.items())], [endpoint])


def await_history(startable: EtcdCluster | Foreground) -> None:
    """An etcray answers puts before its history has opened. A query would wait too, but would start a worker.
    Raises SystemFailedError."""
    deadline = time.monotonic() + START_SECONDS_MAX
    while isinstance(startable, Foreground) and startable.endpoints:
        with suppress(SystemFailedError):  # the exit code of a cluster that is not ready
            if json.loads(startable.command("status", "--json"))["history"]["is_following"]:
                return
        if time.monotonic() > deadline:
            raise SystemFailedError(f"the history has not opened after {START_SECONDS_MAX:.0f} s")


def is_ready(startable: EtcdCluster | Foreground) -> bool:
    """Whether a put is acknowledged."""
    if isinstance(startable, Foreground) and not startable.endpoints:
        return startable.ready.exists()
    # A new client each time: one that was refused waits before it tries again.
    try:
        with Client(list(startable.endpoints), timeout=1.0) as client:
            client.put("first", "put")
    except EtcrayError:
        return False
    return True


def launch_until_ready(startable: EtcdCluster | Foreground, seconds_max: float = START_SECONDS_MAX) -> float:
    """Returns the seconds that it took. Raises SystemFailedError; the caller stops it in any case."""
    begun = time.perf_counter()
    startable.launch()
    while not is_ready(startable):
        reason = startable.last_error() if isinstance(startable, Foreground) else ""
        if reason or time.perf_counter() > begun + seconds_max:
            raise SystemFailedError(f"it did not become ready: {reason or 'timed out'}")
        time.sleep(max(0.01, (time.perf_counter() - begun) / 500))
    return time.perf_counter() - begun


def seconds_to_start(startable: EtcdCluster | Foreground, keys: int = 0) -> float:
    """Time the start, write `keys` keys, and stop the system. Raises SystemFailedError."""
    try:
        seconds = launch_until_ready(startable)
        if keys:
            write_keys(startable.endpoints, keys)
        return seconds
    finally:
        startable.stop(orderly=True)
