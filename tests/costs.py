"""A pytest plugin that appends each test file's CPU and wall seconds to the file in ETCRAY_TEST_COSTS.

As a program, it prints the largest files in such a record, and fails if ring 1 is over its budget. A ring's
start-up and collection count as the file `(collection)`.
"""

from __future__ import annotations

import ctypes
import os
import platform
import struct
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Generator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import pytest

VARIABLE: Final = "ETCRAY_TEST_COSTS"

RING1_CPU_SECONDS_MAX: Final = 800
"""Ring 1 takes about 400. The rest is for a machine that is slower, or shares its cores."""

LARGEST_FILES: Final = 12

_PERF_EVENT_OPEN: Final = {"x86_64": 298, "aarch64": 241}
"""The system call's number. Neither Python nor the C library has a function for it."""


def cpu_clock() -> Callable[[], float]:
    """Return a clock of the CPU seconds of this thread and of all its descendants.

    The kernel's task clock includes processes that nobody waits for, such as Ray's workers and detached
    clusters. Where the kernel refuses it, the clock misses those, and says so on stderr."""
    software, size, task_clock, inherit, user_only, close_on_exec = 1, 64, 1, 0x02, 0x60, 8
    # `user_only` needs no privilege, and the task clock counts the kernel's time all the same.
    attributes = struct.pack("IIQ24xQ16x", software, size, task_clock, inherit | user_only)
    with suppress(KeyError):
        number = _PERF_EVENT_OPEN[platform.machine() if sys.platform == "linux" else ""]
        if (counter := ctypes.CDLL(None).syscall(number, attributes, 0, -1, -1, close_on_exec)) >= 0:
            return lambda: int.from_bytes(os.read(counter, 8), sys.byteorder) / 1e9
    print("no perf_event_open: CPU seconds leave out processes that nobody waits for", file=sys.stderr)
    return lambda: sum(os.times()[:4])


class Meter:
    """Runs where the tests run. It adds to each report the CPU seconds since the one before."""

    def __init__(self) -> None:
        self._clock = cpu_clock()
        self._last = self._clock() - time.process_time()  # with what was imported so far
        self._collection = 0.0

    def _lap(self) -> float:
        before, self._last = self._last, self._clock()
        return self._last - before

    def pytest_collection_finish(self) -> None:
        self._collection = self._lap()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, Any, Any]:
        report = yield
        report.cpu_seconds = self._lap()
        report.collection_seconds, self._collection = self._collection, 0.0
        return report


class Recorder:
    """Runs where the reports arrive, which under xdist is another process."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._costs: defaultdict[tuple[str, str], list[float]] = defaultdict(lambda: [0.0, 0.0])

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput[VARIABLE] = True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        ring = next((name for name in ("ring3", "ring1") if name in report.keywords), "ring2")
        cost = self._costs[ring, report.nodeid.partition("::")[0]]
        cost[0] += getattr(report, "cpu_seconds", 0.0)  # a crashed worker's report has none
        cost[1] += report.duration
        if seconds := getattr(report, "collection_seconds", 0.0):
            self._costs[ring, "(collection)"][0] += seconds

    def pytest_sessionfinish(self) -> None:
        lines = [
            f"{ring}\t{name}\t{cpu:.2f}\t{wall:.2f}\n" for (ring, name), (cpu, wall) in self._costs.items()
        ]
        with open(self._path, "a") as file:
            file.write("".join(lines))


def pytest_configure(config: pytest.Config) -> None:
    # Removed, because a pytest within a test is part of that test's cost.
    if path := os.environ.pop(VARIABLE, ""):
        config.pluginmanager.register(Recorder(path))
    if path or VARIABLE in getattr(config, "workerinput", ()):
        config.pluginmanager.register(Meter())


def main(record: Path) -> int:
    rings: dict[str, dict[str, tuple[float, float]]] = defaultdict(dict)
    for line in record.read_text().splitlines():
        ring, name, cpu, wall = line.split("\t")
        before = rings[ring].get(name, (0.0, 0.0))
        rings[ring][name] = (before[0] + float(cpu), before[1] + float(wall))
    totals = {
        ring: [sum(column) for column in zip(*files.values(), strict=True)] for ring, files in rings.items()
    }
    print("  CPU s  wall s")
    for ring, files in sorted(rings.items()):
        largest = sorted(files.items(), key=lambda file: -file[1][0])[:LARGEST_FILES]
        for name, (cpu, wall) in ((f"all of {ring}", totals[ring]), *largest):
            print(f"{cpu:7.0f} {wall:7.0f}  {name}")
    if (used := totals.get("ring1", [0.0])[0]) > RING1_CPU_SECONDS_MAX:
        print(f"ring 1 took {used:.0f} CPU seconds, over its {RING1_CPU_SECONDS_MAX}: mark tests `slow`")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
