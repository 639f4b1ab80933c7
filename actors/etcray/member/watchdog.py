"""The thread that takes a stalled member out of service.

Heartbeats show only that the Raft timer runs. So every loop, queue and call of a member reports its steps
(`work`), and `stalls` decides whether one of them has stopped. While the member is stalled:

- It hands its leadership to a voter that is well. If its log is the cause, `raft.own_disk` decides instead,
  because that knows whether the other disks do better.
- It refuses the calls that any other member can serve, unless it still leads.
- Its status names the cause and takes no lock. The supervisor restarts it if that lasts.

It goes on voting and acknowledging as far as it can, so a wrong verdict costs a hand-over and no quorum.

A leader cannot see calls that never arrive. Gateways whose batches wait poll all members, so the followers
tell it of such polls. If it receives nothing from any gateway meanwhile, that is a stall too.

A leader that makes progress, but gets little CPU, keeps leading. Its status says how late its timer runs.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from etcray.member.consensus.driver import Driver
from etcray.member.stalls import StallDetector
from etcray.member.work import Activity, Work
from etcray.protocol.envelope import Envelope
from etcray.raft.ready import Role
from etcray.support import timers
from etcray_storage.protocol.types import MemberId

SOUGHT_SECONDS: Final = 0.3
"""A follower reports a gateway's search for the leader for this long after each poll."""
DELAYS_KEPT: Final = 31


class StalledError(RuntimeError):
    """The caller has to ask another member."""


class Watchdog:
    """Any thread may use it. Only `close` can block for long."""

    def __init__(
        self,
        driver: Driver,
        works: Callable[[], Iterable[Work]],
        has_requests: Callable[[], object],
        election_seconds: float,
        on_stall: Callable[[Activity], None],
    ) -> None:
        self._driver = driver
        self._works = works
        self._has_requests = has_requests
        self._election_seconds = election_seconds
        self._on_stall = on_stall
        self._detector = StallDetector(election_seconds)
        self.stall: Activity | None = None
        self._stalled_at = 0.0
        self.calls: set[Work] = set()
        """The calls in progress. Single operations on a set are atomic."""
        self._receiving = Work(Activity.RECEIVE, self._is_call_missing)
        self._called_at = -inf
        self._polled_at = self._sought_at = -inf
        """`_polled_at` is when a gateway last polled this member in search of the leader. `_sought_at` is
        when a peer last reported such a poll."""
        self._fit_peers: set[MemberId] = set()
        self._timer_delays = deque([0.0] * DELAYS_KEPT, maxlen=DELAYS_KEPT)
        self._timer_due_at = inf
        self._closed = timers.Event()
        self._thread = threading.Thread(target=self._run, name="watchdog", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        self._closed.set()
        if self._thread.is_alive():
            self._thread.join()

    @property
    def stalled_seconds(self) -> float:
        return 0.0 if self.stall is None else time.monotonic() - self._stalled_at

    @property
    def is_withdrawn(self) -> bool:
        """Whether callers should use another member. One whose timer is stuck cannot tell if it still
        leads."""
        stall = self.stall
        return stall is not None and (
            stall is Activity.RAFT or self._driver.soft_state.role is not Role.LEADER
        )

    @property
    def cpu_delay_seconds(self) -> float:
        """How late the Raft timer usually runs. This is the upper quartile, because even a starved process is
        on time for the short pauses within one of its turns."""
        return sorted(self._timer_delays.copy())[-DELAYS_KEPT // 4]

    def called(self) -> None:
        self._called_at = time.monotonic()
        self._receiving.end()

    def leader_sought(self) -> None:
        self._polled_at = time.monotonic()

    @property
    def is_leader_sought(self) -> bool:
        return time.monotonic() < self._polled_at + SOUGHT_SECONDS

    def record(self, envelope: Envelope) -> None:
        now = time.monotonic()
        # Ignore a report soon after a gateway's call: the search that it is about may have found this member.
        if envelope.is_leader_sought and now > self._called_at + SOUGHT_SECONDS:
            self._sought_at = now
        if envelope.is_unfit:
            self._fit_peers.discard(envelope.sender)
        else:
            self._fit_peers.add(envelope.sender)

    def timer_ran(self, pause_seconds: float) -> None:
        """Only the Raft timer calls this, before it pauses."""
        now = time.monotonic()
        self._timer_delays.append(max(0.0, now - self._timer_due_at))
        self._timer_due_at = now + pause_seconds

    def _is_call_missing(self) -> bool:
        is_sought = time.monotonic() < self._sought_at + self._election_seconds / 2
        return is_sought and self._driver.soft_state.role is Role.LEADER and not self._has_requests()

    def _run(self) -> None:
        interval = self._detector.interval_seconds
        try:
            due_at = time.monotonic() + interval
            while not self._closed.wait(interval):
                self._check(max(0.0, time.monotonic() - due_at))
                due_at = time.monotonic() + interval
        except BaseException as error:
            self._driver.fail(error)
            raise

    def _check(self, late_seconds: float) -> None:
        before = self.stall
        if before is None:
            self._stalled_at = time.monotonic()
        works = [*self._works(), *self.calls.copy(), self._receiving]
        self.stall = stall = self._detector.sample(works, late_seconds)
        self._driver.is_log_stalled = stall is Activity.LOG
        if stall is None:
            return
        if stall is not Activity.LOG:
            self._driver.give_way(f"{stall.value} has stalled", self._fit_peers.copy())
        if before is None:
            self._on_stall(stall)
