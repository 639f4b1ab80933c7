"""The leader raises and clears alarms, through the log, based on the members' reports.

CORRUPT is raised for a member whose state differs from the others' (see `reports`), and stays until a user
disarms it. NOSPACE is raised for a member with little free disk space, and for the leader when the keys
exceed the quota. It is cleared when there is space again. The report says which of the two is the cause, and
a full disk goes first. Both steps use `SpaceReport`, so the state machine knows which alarms are automatic:
one that a user raised is never cleared here. If a user disarms one, it returns while the disk is still full,
as in etcd, but not between the two thresholds.

An alarm affects every client, so it lasts only while its member confirms it:

1. A member without space dies. Nothing is written to its disk, so its NOSPACE is cleared after
   `REPORT_VALID_SECONDS` of silence.
2. It restarts. Its first message reports its free space, and if the disk is still full the alarm returns.
3. If it is removed or replaced instead, all its alarms are cleared, however they were raised.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.internal_commands import InternalCommands
from etcray.member.maintenance.reports import PeerReports
from etcray.protocol.member import QUOTA_ENOUGH_PERCENT
from etcray.raft.config import beyond_heartbeats
from etcray_storage.proto.rpc_pb2 import CORRUPT, NOSPACE, AlarmRequest
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import CommandKind, SpaceReport, encode_member_command
from etcray_storage.protocol.limits import DISK_FREE_ENOUGH_BYTES, DISK_FREE_LOW_BYTES
from etcray_storage.protocol.types import MemberId

REPORT_VALID_SECONDS: Final = 5.0
"""How long a member's report of its free space stays valid."""


class AlarmMonitor:
    """Raises and clears alarms while this member leads. The flusher calls `do_round` in each round;
    other threads call it as soon as a state hash differs."""

    def __init__(
        self,
        applier: Applier,
        commands: InternalCommands,
        reports: PeerReports,
        member: MemberId,
        free_bytes: Callable[[], int],
        live_bytes: Callable[[], int],
        quota_bytes: int,
        clock: Callable[[], float],
        election_seconds: float,
    ) -> None:
        """`live_bytes` returns the space that counts towards the quota. It is not called if the
        quota is 0."""
        self._applier = applier
        self._commands = commands
        self._reports = reports
        self._member = member
        self._free_bytes = free_bytes
        self._live_bytes = live_bytes
        self.quota_bytes = quota_bytes
        self._clock = clock
        self._election_seconds = election_seconds
        self._leads_since = clock()

    def do_round(self) -> None:
        """Propose the commands that bring the active alarms in line with the reports."""
        if not self._commands.leads:
            self._leads_since = self._clock()
            return
        machine = self._applier.machine
        members = {member.id for member in machine.members}
        raised = {(kind, member) for member, kind in machine.alarms}
        for diverged in self._reports.diverged_members(self._member, members):
            if (CORRUPT, diverged) not in raised:
                self._raise_corrupt(diverged)
        for kind, member in raised:
            if machine.is_removed(member):
                self._clear(kind, member)
        for member in members:
            stated = SpaceReport(member, member in machine.low_on_space, member in machine.over_quota)
            is_by_hand = (NOSPACE, member) in raised and not stated.low
            if not is_by_hand and (wanted := self._space_of(stated, machine.cluster_version)) != stated:
                self._commands.propose(
                    (NOSPACE, member, wanted.low), CommandKind.SPACE, encode_member_command(wanted)
                )

    def _space_of(self, stated: SpaceReport, version: int) -> SpaceReport:
        """What should be stated. Nothing changes between the two thresholds, or without a report."""
        member = stated.member
        free = self._known_free_bytes(member)
        if free is None:
            return stated
        live, quota = 0, self.quota_bytes
        if quota and member == self._member:
            live = self._live_bytes()
        if free < (DISK_FREE_ENOUGH_BYTES if stated.low and not stated.is_quota else DISK_FREE_LOW_BYTES):
            return SpaceReport(member, low=True)
        low = live * 100 > quota * (QUOTA_ENOUGH_PERCENT if stated.low else 100)
        return SpaceReport(member, low, is_quota=low and version >= versions.QUEUE_SPACE)

    def _known_free_bytes(self, member: MemberId) -> float | None:
        """The member's free disk space; None until it has had time to report. A silent member counts as
        having space, since nothing writes to its disk."""
        if member == self._member:
            return self._free_bytes()
        since = self._clock() - beyond_heartbeats(REPORT_VALID_SECONDS, self._election_seconds)
        free = self._reports.free_bytes(member, since)
        return math.inf if free is None and self._leads_since < since else free

    def _raise_corrupt(self, member: MemberId) -> None:
        request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member, alarm=CORRUPT)
        self._commands.propose((CORRUPT, member, True), CommandKind.ALARM, request.SerializeToString())

    def _clear(self, kind: int, member: MemberId) -> None:
        request = AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=member)
        request.alarm = kind  # type: ignore[assignment]
        self._commands.propose((kind, member, False), CommandKind.ALARM, request.SerializeToString())
