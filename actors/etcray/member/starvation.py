# etcray: pure
"""Decides whether a leader should hand over because its machine gives it too little CPU.

A member is starved if its Raft timer runs late twice in quick succession, while its process uses little CPU.
The second condition tells it from a busy leader, whose threads wait for each other. The verdict has to be
quick, because calls queue up at a starved leader, and then delay its hand-over too.

A hand-over helps only if the machine is the cause, and not the load. So a starved leader keeps leading:

- unless most of its peers have been on time meanwhile;
- if a leader has handed over recently, for as long as the starvation lasts. With the same small CPU quota on
  all members, the leadership therefore moves only once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from etcray.raft.config import BACKOFF_ELECTION_TIMEOUTS
from etcray_storage.types import MemberId

LATE_SECONDS: Final = 0.03
LATE_SHARE: Final = 0.35
"""Two delays are in quick succession if the second takes this share of the time since the first."""
ON_TIME_SECONDS: Final = 0.02
"""A peer is on time if its longest recent delay is below this."""
DELAYS_KEPT: Final = 31
CLOCK_RATE_MAX: Final = 1.001
"""How much faster this member's clock may run than a peer's."""


class _Report(NamedTuple):
    made_at: float
    """An estimate on this member's clock. The arrival will not do: a report may have waited through a delay
    that its sender has suffered too."""
    peer_clock: float
    delay_seconds: float


class StarvationDetector:
    """One thread takes the samples. Any thread may call the other methods."""

    def __init__(self, election_seconds: float, cores_max: float, cpu_seconds: Callable[[], float]) -> None:
        """A process that uses `cores_max` or more is not starved. `cpu_seconds` reads its CPU time."""
        self._election_seconds = election_seconds
        self._cores_max = cores_max
        self._cpu_seconds = cpu_seconds
        self._delays = deque([0.0] * DELAYS_KEPT, maxlen=DELAYS_KEPT)
        self._longest_seconds = 0.0
        self._due_at = inf
        self._last_late = -inf, 0.0
        """The time of the last late sample, and the CPU time then."""
        self._reports: dict[MemberId, _Report] = {}
        self._late_since = self._starved_until = -inf
        """When the current series of delays began, and until when its verdict holds."""
        self._stays_until = -inf

    def usual_delay_seconds(self) -> float:
        """The upper quartile, because a starved timer is on time for the short pauses within one turn."""
        return sorted(self._delays.copy())[-DELAYS_KEPT // 4]

    def longest_delay_seconds(self, now: float) -> float:
        """This includes the delay of a sample that is still to come."""
        return max(self._longest_seconds, now - self._due_at)

    def record_report(self, now: float, peer: MemberId, peer_clock: float, delay_seconds: float) -> None:
        """Record a peer's `longest_delay_seconds`, with the reading of its own clock then."""
        made_at, last = now, self._reports.get(peer)
        if last is not None and peer_clock > last.peer_clock - self._election_seconds:  # else it has rebooted
            made_at = min(now, last.made_at + CLOCK_RATE_MAX * (peer_clock - last.peer_clock))
        self._reports[peer] = _Report(made_at, peer_clock, delay_seconds)

    def record_hand_over(self, now: float) -> None:
        self._stays_until = now + BACKOFF_ELECTION_TIMEOUTS * self._election_seconds

    def sample(self, now: float, pause_seconds: float) -> None:
        """Record that the timer runs, and should again within `pause_seconds`."""
        delay = max(0.0, now - self._due_at)
        self._delays.append(delay)
        self._longest_seconds, self._due_at = max(self._delays), now + pause_seconds
        if delay < LATE_SECONDS:
            return
        (before, cpu_before), cpu = self._last_late, self._cpu_seconds()
        self._last_late = now, cpu
        if delay < LATE_SHARE * (now - before) or cpu - cpu_before >= self._cores_max * (now - before):
            self._late_since, self._starved_until = now, -inf
        elif now < self._stays_until:
            self.record_hand_over(now)
        else:
            self._starved_until = now + min(delay / LATE_SHARE, self._election_seconds)

    def successors(self, now: float) -> set[MemberId]:
        """The peers to which this member should hand over if it leads; usually none."""
        if not self._stays_until <= now < self._starved_until:
            return set()
        reports = self._reports.copy()
        heard = [
            peer for peer, report in reports.items() if now < report.made_at + 2 * self._election_seconds
        ]
        on_time = {peer for peer in heard if reports[peer].delay_seconds < ON_TIME_SECONDS}
        is_current = any(reports[peer].made_at >= self._late_since for peer in on_time)
        return on_time if is_current and 2 * len(on_time) > len(heard) else set()
