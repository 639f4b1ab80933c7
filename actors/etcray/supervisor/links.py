"""Finds broken links between members that both answer the supervisor, on any transport."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from etcray.protocol.member import MemberStatus
from etcray.raft.config import beyond_heartbeats
from etcray.supervisor.records import MemberRecord
from etcray_storage.protocol.types import MemberId

SILENT_SECONDS: Final = 3.0
"""A member that leaves a poll unanswered for this long may be down, which says nothing about its links. A
link has failed if the leader has received nothing on it for this long, or its last call failed."""
BROKEN_SECONDS: Final = 5.0
"""A link is reported once it has failed for this long. A member that is down is silent before that."""


class Links:
    """Used only by the control loop."""

    def __init__(self, election_seconds: float) -> None:
        self._silent_seconds = beyond_heartbeats(SILENT_SECONDS, election_seconds)
        self.broken: dict[str, list[str]] = {}
        """For each member, the members that it cannot reach."""
        self._failing_since: dict[tuple[str, str], float] = {}

    def turn(self, members: Sequence[MemberRecord], now: float) -> None:
        running = [one for one in members if one.is_serving and one.silent_seconds(now) < SILENT_SECONDS]
        names = {one.spec.id: one.name for one in running}
        self._failing_since = {
            link: self._failing_since.get(link, now)
            for one in running
            if one.status is not None
            for link in [
                (one.name, names[peer])
                for peer in _unreached(one.status, self._silent_seconds)
                if peer in names
            ]
        }
        self.broken = {}
        for (member, peer), since in sorted(self._failing_since.items()):
            if now - since >= BROKEN_SECONDS:
                self.broken.setdefault(member, []).append(peer)


def _unreached(status: MemberStatus, silent_seconds: float) -> Iterator[MemberId]:
    yield from (peer.member for peer in status.peers if peer.heard_seconds_ago >= silent_seconds)
    if status.counts is not None:
        yield from (peer.member for peer in status.counts.peers if not peer.is_connected)
