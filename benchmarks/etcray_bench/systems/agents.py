"""The laboratory's own actors and tasks on the nodes of a joined Ray. The actors are not detached, so Ray
ends them with the host process."""

from __future__ import annotations

import os
import shutil
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from etcray_bench.load import LoadError, Part
from etcray_bench.load.access import using
from etcray_bench.processes import use_of
from etcray_bench.results.environment import cpu_model
from etcray_bench.results.records import RoleUse
from etcray_bench.systems.hosted import unpacked
from etcray_bench.systems.machines import Reading, read_machine

START_SECONDS_MAX: Final = 180.0
"""The time for all generators to connect."""
TEMPORARY: Final = ("experiment-", "etcray-experiment-")
"""The prefixes of the temporary directories of a cluster, and of a run."""


class Observer:
    """Reads and signals the processes of its node."""

    def __init__(self) -> None:
        self._ray = [os.getpid(), os.getppid()]
        """The IDs of this process, the raylet, and the GCS if it runs on this node."""
        self._ray += [one.pid for one in psutil.process_iter(["name"]) if one.info["name"] == "gcs_server"]

    def describe(self) -> str:
        cores, memory = len(os.sched_getaffinity(0)), psutil.virtual_memory().total / 2**30
        return f"{cores} cores, {cpu_model()}, {memory:.1f} GiB, Linux {os.uname().release}"

    def use_of(self, processes: Sequence[int]) -> RoleUse:
        return use_of(processes)

    def read(self, workers: Sequence[int], others: Sequence[int]) -> Reading:
        return read_machine([*workers, *others, *self._ray], len(workers))

    def run(self, call: Callable[[], object]) -> object:
        return call()

    def signal(self, process_id: int, which: int) -> None:
        send_signal(process_id, which)


class Generator:
    """Runs one part of a load at a time, in a thread: `connect`, `begin`, `collect`."""

    def __init__(self) -> None:
        self._thread = threading.Thread()
        self._begin = threading.Event()
        self._outcome: Part | LoadError | None = None

    def connect(self, job: str, part: int, parts: int, access: Mapping[str, str]) -> int:
        """Returns this process's id once the part is ready to begin, or has failed."""
        connected, begin = threading.Event(), threading.Event()

        def await_start() -> None:
            connected.set()
            if not begin.wait(START_SECONDS_MAX):
                raise LoadError("the other load generators did not start")

        def run() -> None:
            try:
                with using(access):
                    self._outcome = unpacked(job)(part, parts, await_start=await_start)
            except LoadError as error:
                self._outcome = type(error)(f"on {os.uname().nodename}: {error}")
            except Exception as error:
                self._outcome = LoadError(f"on {os.uname().nodename}: {type(error).__name__}: {error}")
            connected.set()

        self._begin, self._thread = begin, threading.Thread(target=run, name="load", daemon=True)
        self._thread.start()
        connected.wait()
        return os.getpid()

    def begin(self) -> None:
        self._begin.set()

    def collect(self) -> Part | LoadError | None:
        self._thread.join()
        return self._outcome


def send_signal(process_id: int, which: int) -> None:
    """Signal a process, unless it is gone: the supervisor may have replaced a paused one."""
    with suppress(ProcessLookupError):
        os.kill(process_id, which)


def remove_data(data_dir: str, name: str) -> None:
    """A Ray task: remove a stopped cluster's data, and the temporary directories that this leaves empty."""
    data = Path(data_dir)
    shutil.rmtree(data / name, ignore_errors=True)
    with suppress(OSError):
        data.rmdir()
        for parent in data.parents:
            if not parent.name.startswith(TEMPORARY):
                break
            parent.rmdir()
