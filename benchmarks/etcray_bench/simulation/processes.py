"""Members in virtual time. Timers fire and syncs end when they are due; a step itself takes no time."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable
from itertools import count
from math import inf
from typing import Any, Final

from etcray.member.consensus.driver import TIMER_STEP_SECONDS
from etcray_bench.simulation.cluster import Cluster, Member

STEPS_AT_ONCE_MAX: Final = 1_000_000
"""So many steps without any time passing are an endless loop."""

Action = Callable[..., object]


class Agenda:
    """What is due when. Actions of the same time run in the order in which they were added."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._due: list[tuple[float, int, Action, tuple[Any, ...]]] = []
        self._order = count()

    @property
    def now(self) -> float:
        return self._cluster.now

    def at(self, time: float, action: Action, *arguments: Any) -> None:
        if time < inf:
            heapq.heappush(self._due, (time, next(self._order), action, arguments))

    def run_until(self, end: float) -> None:
        cluster, due, at_once = self._cluster, self._due, 0
        while due and due[0][0] <= end:
            time, _, action, arguments = heapq.heappop(due)
            at_once = at_once + 1 if time <= cluster.now else 0
            assert at_once < STEPS_AT_ONCE_MAX, "Progress: the members never come to rest"
            cluster.now = max(cluster.now, time)
            action(*arguments)
        cluster.now = end


class Process:
    """A member from one start until it is killed. As a real log writer does, it makes all waiting records
    durable with one sync."""

    def __init__(self, member: Member, agenda: Agenda, sync_seconds: float, flush: Action) -> None:
        """`flush` is called after each step, to send its messages."""
        self.member = member
        self.is_alive = True
        self.syncs = 0
        self.sync_seconds = sync_seconds
        self._agenda = agenda
        self._flush = flush
        self._held: list[tuple[Action, tuple[Any, ...]]] | None = None
        """While it is paused, the steps that have become due."""
        self._timer_at = inf
        self._ticked_at = -inf
        self._is_syncing = False
        self._written = 0
        self._awaiting: deque[tuple[int, Action]] = deque()
        """Actions, each with the value of `_written` that it waits for."""

    @property
    def is_running(self) -> bool:
        return self.is_alive and self._held is None

    def at(self, time: float, action: Action, *arguments: Any) -> None:
        self._agenda.at(time, self.step, action, *arguments)

    def step(self, action: Action, *arguments: Any) -> None:
        """Run an action that calls the core, and then its effects."""
        if not self.is_alive:
            return
        if self._held is not None:
            self._held.append((action, arguments))
            return
        action(*arguments)
        member, now = self.member, self._agenda.now
        if member.writes and not self._is_syncing:
            self._is_syncing = True
            self.at(now + self.sync_seconds, self._synced, len(member.writes))
        self._flush()
        deadline = max(member.raft.next_deadline(), self._ticked_at + TIMER_STEP_SECONDS)
        if deadline < self._timer_at:
            self._timer_at = deadline
            self._agenda.at(deadline, self._wake, deadline)

    def after_sync(self, action: Action) -> None:
        """Run an action once the records that wait now are durable."""
        if self.member.writes:
            self._awaiting.append((self._written + len(self.member.writes), action))
        else:
            action()

    def pause(self) -> None:
        self._held = []

    def resume(self) -> None:
        held, self._held = self._held or [], None
        for action, arguments in held:
            self.step(action, *arguments)

    def _wake(self, deadline: float) -> None:
        if deadline == self._timer_at:
            self.step(self._tick)

    def _tick(self) -> None:
        self._timer_at, now = inf, self._agenda.now
        if now >= self.member.raft.next_deadline():
            self._ticked_at = now
            self.member.raft.tick(now)
            self.member.perform()

    def _synced(self, records: int) -> None:
        self._is_syncing = False
        self.syncs += 1
        self._written += records
        self.member.sync(self._agenda.now, records)
        while self._awaiting and self._awaiting[0][0] <= self._written:
            self._awaiting.popleft()[1]()
