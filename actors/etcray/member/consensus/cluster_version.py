# etcray: pure
"""The leader's knowledge of which cluster version all members support."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from etcray.raft.config import beyond_heartbeats
from etcray_storage.protocol import versions
from etcray_storage.protocol.types import MemberId

REPORT_SECONDS: Final = 2.0
"""How long a member's reported version stays valid: a silent member may have been downgraded."""


class PeerVersions:
    """The newest cluster version that each peer supports, by its last envelope."""

    def __init__(self, election_seconds: float = 0.0) -> None:
        self._valid_seconds = beyond_heartbeats(REPORT_SECONDS, election_seconds)
        self._reports: dict[MemberId, tuple[float, int]] = {}

    def record(self, member: MemberId, version: int, now: float) -> None:
        self._reports[member] = now, version

    def forget(self, member: MemberId) -> None:
        self._reports.pop(member, None)

    def supported(self, peers: Iterable[MemberId], now: float) -> int:
        """The highest version that this member and all these peers, including learners, support."""
        reports = [self._reports.get(peer, (-math.inf, 0)) for peer in peers]
        known = [version if now <= at + self._valid_seconds else versions.FIRST for at, version in reports]
        return min([versions.NEWEST, *known])
