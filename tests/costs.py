"""A pytest plugin that appends each test's outcome, seconds and cluster starts to ETCRAY_TEST_COSTS.

As a program, it prints the files in such a record that took the most CPU, and counts the tests. Two runs had
the same tests if they print the same checksum.
"""

from __future__ import annotations

import ctypes
import hashlib
import os
import platform
import struct
import sys
from collections import Counter
from collections.abc import Callable, Generator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import pytest

from etcray.support.event_log import FAILURE_LOG, LAUNCHED

VARIABLE: Final = "ETCRAY_TEST_COSTS"

LARGEST_FILES: Final = 20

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
    """Runs where the tests run. It adds to each report the CPU seconds and starts since the one before."""

    def __init__(self) -> None:
        self._clock = cpu_clock()
        self._last = self._clock()
        self._log, self._log_offset = os.devnull, 0

    def _new_starts(self) -> int:
        with open(self._log, "rb") as log:
            log.seek(self._log_offset)
            new = log.read()
        self._log_offset += len(new)
        return new.count(f" launcher {LAUNCHED} ".encode())

    def _lap(self) -> float:
        before, self._last = self._last, self._clock()
        return self._last - before

    def pytest_collection_finish(self) -> None:
        self._lap()
        self._log = os.environ.get(FAILURE_LOG, os.devnull)
        self._new_starts()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, Any, Any]:
        report = yield
        report.cpu_seconds = self._lap()
        report.cluster_starts = self._new_starts()
        return report


class Recorder:
    """Runs where the reports arrive, which under xdist is another process."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._running: dict[str, list[pytest.TestReport]] = {}

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput[VARIABLE] = True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._running.setdefault(report.nodeid, []).append(report)

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        reports = self._running.pop(nodeid)
        outcome = next((report.outcome for report in reports if not report.passed), "passed")
        cpu, wall = sum(report.cpu_seconds for report in reports), sum(report.duration for report in reports)
        starts = sum(report.cluster_starts for report in reports)
        with open(self._path, "a") as file:
            file.write(f"{outcome}\t{cpu:.3f}\t{wall:.3f}\t{starts}\t{nodeid}\n")


def pytest_configure(config: pytest.Config) -> None:
    # Removed, because a pytest within a test is part of that test's cost.
    if path := os.environ.pop(VARIABLE, ""):
        config.pluginmanager.register(Recorder(path))
    if path or VARIABLE in getattr(config, "workerinput", ()):
        config.pluginmanager.register(Meter())


def main(record: Path) -> None:
    rows = [line.split("\t", 4) for line in record.read_text().splitlines()]
    cpu_seconds, wall_seconds, starts = Counter(), Counter(), Counter()
    for _, cpu, wall, started, test in rows:
        for name in ("all", test.partition("::")[0]):
            cpu_seconds[name] += float(cpu)
            wall_seconds[name] += float(wall)
            starts[name] += int(started)
    print("  CPU s  wall s  starts")
    for name, cpu in cpu_seconds.most_common(1 + LARGEST_FILES):
        print(f"{cpu:7.0f} {wall_seconds[name]:7.0f} {starts[name]:7}  {name}")
    outcomes = ", ".join(
        f"{count} {outcome}" for outcome, count in Counter(row[0] for row in rows).most_common()
    )
    checksum = hashlib.sha256("\n".join(sorted(row[4] for row in rows)).encode()).hexdigest()[:12]
    print(f"{len(rows)} tests: {outcomes}; checksum of their names {checksum}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
