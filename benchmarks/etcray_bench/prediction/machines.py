"""Simulated time, and processes that share the cores of their machines."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Final

from etcray_bench.systems.throttling import PERIOD_SECONDS

Action = Callable[[], None]

_NOTHING: Final = 1e-12
"""Remaining seconds below this are rounding error."""


@dataclass(eq=False, slots=True)
class Machine:
    cores: int
    running: int = 0
    """Threads that want a core now."""
    processes: int = 0


class _Thread:
    __slots__ = ("is_running", "jobs", "left", "process")

    def __init__(self, process: Process) -> None:
        self.process = process
        self.jobs: deque[tuple[float, Action]] = deque()
        self.left = 0.0
        """CPU seconds of the first job."""
        self.is_running = False


class Process:
    """A process with one thread for requests, because of the GIL, and one for background work."""

    def __init__(self, clock: Clock, role: str, machine: Machine, quota: float = 0.0) -> None:
        self.role = role
        self.machine = machine
        self.quota = quota
        self.work: defaultdict[str, float] = defaultdict(float)
        """CPU seconds that it was given to do, by the role whose cost they are."""
        self.budget = inf
        """What is left of its quota in this period."""
        self.main, self.background = _Thread(self), _Thread(self)
        self._clock = clock
        machine.processes += 1
        if quota:
            self.budget = quota * PERIOD_SECONDS
            clock.after(clock.phase() * PERIOD_SECONDS, self._refill)

    @property
    def is_crowded(self) -> bool:
        """Whether other processes want every core of its machine."""
        return self.machine.running - self.main.is_running - self.background.is_running >= self.machine.cores

    def run(self, seconds: float, then: Action) -> None:
        """Queue a job on the main thread."""
        self.work[self.role] += seconds
        self._add(self.main, seconds, then)

    def run_beside(self, seconds: float, role: str = "") -> None:
        if seconds:
            self.work[role or self.role] += seconds
            if not self.quota and self.machine.cores >= 2 * self.machine.processes:
                return  # it has a core of its own, so it delays nothing
            if self.background.jobs:
                self.background.left += seconds
            else:
                self._add(self.background, seconds, lambda: None)

    def _add(self, thread: _Thread, seconds: float, then: Action) -> None:
        if not thread.jobs:
            thread.left = seconds
        thread.jobs.append((seconds, then))
        self._clock.schedule(thread)

    def _refill(self) -> None:
        self.budget = self.quota * PERIOD_SECONDS
        self._clock.schedule(self.main)
        self._clock.schedule(self.background)
        self._clock.after(PERIOD_SECONDS, self._refill)


class Clock:
    """The threads that run on a machine get equal shares of its cores, and at most one core each."""

    def __init__(self, now: float) -> None:
        self.now = now
        self._timers: list[tuple[float, int, Action]] = []
        self._numbers = count()
        self._phases = count(1)
        self._running: list[_Thread] = []

    def phase(self) -> float:
        """The next phase from 0 to 1, spread evenly: the periods of different cgroups are not aligned."""
        return next(self._phases) * 0.618 % 1

    def at(self, moment: float, action: Action) -> None:
        heappush(self._timers, (max(moment, self.now), next(self._numbers), action))

    def after(self, seconds: float, action: Action) -> None:
        self.at(self.now + seconds, action)

    def schedule(self, thread: _Thread) -> None:
        """Start or stop the thread, depending on whether it has work and CPU quota."""
        wanted = bool(thread.jobs) and thread.process.budget > _NOTHING
        if wanted != thread.is_running:
            thread.is_running = wanted
            thread.process.machine.running += 1 if wanted else -1
            (self._running.append if wanted else self._running.remove)(thread)

    def step(self) -> None:
        """Go to the next moment at which something happens, and do that. There must be a timer."""
        seconds = max(0.0, self._timers[0][0] - self.now)
        first: _Thread | None = None
        shares = []
        for thread in self._running:
            process = thread.process
            share = min(1.0, process.machine.cores / process.machine.running)
            shares.append(share)
            allowed = process.budget / (process.main.is_running + process.background.is_running)
            if (needed := min(thread.left, allowed) / share) <= seconds:
                seconds, first = max(0.0, needed), thread
        self.now += seconds
        for thread, share in zip(self._running, shares, strict=True):
            thread.left -= seconds * share
            thread.process.budget -= seconds * share
        if first is None:
            heappop(self._timers)[2]()
            return
        if first.left <= _NOTHING:
            _, then = first.jobs.popleft()
            first.left = first.jobs[0][0] if first.jobs else 0.0
            then()
        self.schedule(first.process.main)
        self.schedule(first.process.background)
