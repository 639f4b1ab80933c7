# etcray: pure
"""Measures what the leader reports to gateways as its `LeaderLoad`. The caller passes the time."""

from __future__ import annotations

from collections import deque
from typing import Final

from etcray.protocol.member import LeaderLoad
from etcray.raft.progress import ProgressState
from etcray.raft.ready import Role, Status
from etcray_storage.protocol.types import Index

LAG_SECONDS_MAX: Final = 0.3
"""A follower can be a relay while it has all entries older than this."""
SAMPLES_MAX: Final = 64


class LoadMeter:
    """One thread calls `update`. Any thread may count calls, and an increment may be lost."""

    def __init__(self, election_seconds: float) -> None:
        self._election_seconds = election_seconds
        self.calls = 0
        self.load: LeaderLoad | None = None
        """None unless this member leads. Replaced as a whole."""
        self._samples: deque[tuple[float, int, Index]] = deque(maxlen=SAMPLES_MAX)
        """The time, the count of calls and the last index at recent updates, oldest first."""

    def update(self, now: float, status: Status) -> None:
        samples = self._samples
        if status.role is not Role.LEADER:
            self.load = None
            samples.clear()
            return
        while len(samples) > 1 and samples[1][0] <= now - LAG_SECONDS_MAX:
            samples.popleft()
        if samples and now > samples[-1][0]:
            then, calls, _ = samples[-1]
            relays = tuple(
                peer.member
                for peer in status.peers
                if peer.state is ProgressState.REPLICATE
                and peer.match_index >= samples[0][2]
                and peer.heard_at >= now - self._election_seconds
            )
            self.load = LeaderLoad((self.calls - calls) / (now - then), relays)
        samples.append((now, self.calls, status.last_index))
