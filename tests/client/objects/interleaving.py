"""Runs many protocols against a real server, one step at a time in a seeded order, on a virtual clock.

Requests are refused, lose their answers, or arrive long after their sender has gone on. A waiter wakes only
for an event that it asked for or at its timeout, so a missed wake-up shows as elapsed time.
"""

from __future__ import annotations

import random
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from etcray.client import Client, EtcrayError, KeyValue, NotAnsweredError, UnavailableError, WatchEvent
from etcray.client.core import caching, calls
from etcray.client.core.leases import OwnedLease
from etcray.client.core.steps import Context, Keep, Pause, Wait
from etcray_storage.errors import Code
from etcray_storage.protocol.own_keys import RECEIPTS

STEPS_MAX = 20_000


@dataclass(eq=False)
class Process:
    protocol: Any
    step: Any
    wake_at: float = 0.0
    leases: list[OwnedLease] = field(default_factory=list)
    events_read: int = 0
    relevant: list[WatchEvent] = field(default_factory=list)


def retrying(protocol):
    """Resends refused and repeatable requests, as the client does for protocols that do not retry."""
    with suppress(StopIteration):
        step = next(protocol)
        while True:
            try:
                result = yield step
            except EtcrayError as error:
                if isinstance(error, NotAnsweredError) or not isinstance(error, UnavailableError):
                    step = protocol.throw(error)
            else:
                step = protocol.send(result)


class World:
    def __init__(self, client: Client, seed: int, faults: float = 0.3) -> None:
        self.client = client
        self.random = random.Random(seed)
        self.now = 0.0
        self.processes: list[Process] = []
        self.events: list[WatchEvent] = []
        self.state: dict[bytes, KeyValue] = {}
        self.invariant = lambda: None
        self.requests = self.wakeups = self.lost_answers = 0
        self._faults = faults
        self._late: list[calls.PreparedCall] = []
        self._leases: list[OwnedLease] = []

    def context(self, skew: float = 0.0) -> Context:
        rng = random.Random(self.random.random())
        return Context(5.0, lambda: self.now, lambda: int((1.7e9 + self.now + skew) * 1e9), rng)

    def start(self, protocol) -> Process:
        self.processes.append(process := Process(protocol, Pause(0.0)))
        return process

    def kill(self, process: Process) -> None:
        """Its leases expire a little later."""
        self.processes.remove(process)
        for lease in process.leases:
            lease.is_abandoned = True

    def expire(self, lease: OwnedLease) -> None:
        """Without telling its owner."""
        self._apply_quietly(calls.revoke_lease(lease.id))

    def run(self, each_step=lambda: None) -> None:
        for _ in range(STEPS_MAX):
            if not self.processes:
                while self._late:
                    self._apply_quietly(self._late.pop())
                return
            self.now += 0.001
            ready = [process for process in self.processes if self._is_ready(process)]
            if self._late and self.random.random() < 0.05:
                self._apply_quietly(self._late.pop(self.random.randrange(len(self._late))))
            elif (lease := self._abandoned()) and (not ready or self.random.random() < 0.1):
                self._leases.remove(lease)
                self.expire(lease)
            elif ready:
                self._advance(self.random.choice(ready))
                each_step()
            else:
                self.now = min(map(self._wake_at, self.processes))
        raise AssertionError(f"not finished after {STEPS_MAX} steps")

    def _abandoned(self) -> OwnedLease | None:
        return next((lease for lease in self._leases if lease.is_abandoned), None)

    def _is_ready(self, process: Process) -> bool:
        step = process.step
        is_woken = isinstance(step, Wait) and (self._seen(process) or (step.alarm and step.alarm.has_rung))
        return bool(is_woken) or self.now >= self._wake_at(process)

    def _wake_at(self, process: Process) -> float:
        if isinstance(process.step, Wait):
            return min(process.wake_at, self.now + process.step.seconds_left())
        return process.wake_at

    def _seen(self, process: Process) -> list[WatchEvent]:
        wait = process.step
        for event in self.events[process.events_read :]:
            is_watched = wait.key <= event.key < (wait.range_end or wait.key + b"\0")
            is_watched = is_watched and (event.is_delete or not wait.deletes_only)
            if event.revision > wait.after_revision and is_watched and wait.is_relevant(event):
                process.relevant.append(event)
        process.events_read = len(self.events)
        return process.relevant

    def _advance(self, process: Process) -> None:
        try:
            try:
                result = self._perform(process)
            except EtcrayError as error:
                process.step = process.protocol.throw(error)
            else:
                process.step = process.protocol.send(result)
        except StopIteration:
            self.processes.remove(process)
        process.events_read, process.relevant = 0, []
        process.wake_at = self.now + getattr(process.step, "seconds", 0.0)

    def _perform(self, process: Process) -> Any:
        step = process.step
        if isinstance(step, Pause):
            return None
        if isinstance(step, Wait):
            self.wakeups += 1
            return self._seen(process)
        if isinstance(step, Keep):
            lease = OwnedLease(step.granted.id, step.granted.ttl, float("inf"))
            lease.lost = threading.Event()
            self._leases.append(lease)
            process.leases.append(lease)
            return lease
        self.requests += 1
        if self.random.random() >= self._faults:
            return self._apply(step)
        fate = self.random.choice(("refused", "unanswered", "late"))
        if fate == "unanswered":
            self._apply_quietly(step)
            self.lost_answers += 1
        elif fate == "late":
            self._late.append(step)
        kind = NotAnsweredError if step.writes and fate != "refused" else UnavailableError
        raise kind(Code.UNAVAILABLE, "injected")

    def _apply_quietly(self, call: calls.PreparedCall) -> None:
        with suppress(EtcrayError):
            self._apply(call)

    def _apply(self, call: calls.PreparedCall) -> Any:
        result = self.client._call(call)
        if call.writes or call.method.endswith("Revoke") or caching.written_ranges(call):
            found = self.client.get_prefix("")
            state = {pair.key: pair for pair in found if RECEIPTS not in pair.key}
            self.events += (
                WatchEvent(False, p, None) for key, p in state.items() if self.state.get(key) != p
            )
            gone = (KeyValue(key, b"", 0, found.revision, 0, 0) for key in self.state if key not in state)
            self.events += (WatchEvent(True, pair, None) for pair in gone)
            self.state = state
            self.invariant()
        return result
