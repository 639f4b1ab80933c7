"""Writes a member's `events.log`: slow operations, failures, alarms and membership changes.

Raft's events go to `leader_log`.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from etcray.support.event_log import FILE_NAME, TEXT_MAX, EventLog, own_output
from etcray_storage.machine.machine import StateMachine
from etcray_storage.machine.members import ListedMember
from etcray_storage.proto.rpc_pb2 import CORRUPT, NOSPACE
from etcray_storage.protocol.types import NOBODY, Index, MemberId

SLOW_WRITE_SECONDS: Final = 0.1
"""The threshold for logging a slow log write, including its sync. A good disk takes 1 to 10 ms."""

Name = Callable[[MemberId], str]

_ALARMS: Final[dict[int, str]] = {NOSPACE: "NOSPACE", CORRUPT: "CORRUPT"}


class EventNotes:
    """Only `write`, `failed` and `close` wait for the disk."""

    def __init__(
        self, directory: Path, member: str, machine: StateMachine, commit_at_start: Index, name: Name
    ) -> None:
        self._log = EventLog(directory / FILE_NAME, member)
        self._commit_at_start = commit_at_start
        self._name = name
        self._alarms = machine.alarms
        self._members = machine.members

    def opened(self, seconds: float) -> None:
        self._log.note("opened", process=os.getpid(), seconds=seconds, output=own_output())

    def slow_write(self, seconds: float) -> None:
        """The log writer's own threshold is lower, so this filters again."""
        if seconds > SLOW_WRITE_SECONDS:
            self._log.note("slow_write", seconds=seconds)

    def slow_apply(self, seconds: float, size: int) -> None:
        """See `Applier`."""
        self._log.note("slow_apply", seconds=seconds, bytes=size)

    def stalled(self, what: str) -> None:
        self._log.note("stalled", what=what)

    def compacted(self, revision: int, reason: str) -> None:
        self._log.note("compacted", revision=revision, reason=reason)

    def disk_is_full(self) -> None:
        self._log.note("disk_full")

    def snapshot_refused(self, reason: str) -> None:
        self._log.note("snapshot_refused", reason=reason)

    def request_failed(self, error: Exception, traceback: str) -> None:
        reason = f"{type(error).__name__}: {error}"
        self._log.note("request_failed", reason=reason, traceback=traceback[-TEXT_MAX:])

    def compare(self, machine: StateMachine) -> None:
        """Log the alarm and membership changes since the last call, except those replayed during start-up."""
        alarms, members = machine.alarms, machine.members
        if alarms is self._alarms and members is self._members:
            return
        if machine.applied_index > self._commit_at_start:
            self._compare_alarms(set(self._alarms), set(alarms))
            self._compare_members(self._members, members)
        self._alarms, self._members = alarms, members

    def write(self) -> None:
        self._log.write()

    def _compare_alarms(self, before: set[tuple[MemberId, int]], now: set[tuple[MemberId, int]]) -> None:
        for event, alarms in (("alarm", now - before), ("alarm_over", before - now)):
            for member, kind in sorted(alarms):
                of = "unknown" if member == NOBODY else self._name(member)
                self._log.note(event, alarm=_ALARMS.get(kind, str(kind)), member=of)

    def _compare_members(self, before: tuple[ListedMember, ...], now: tuple[ListedMember, ...]) -> None:
        old = {member.id: member for member in before}
        for member in now:
            known = old.pop(member.id, None)
            if known is None:
                self._note_member("learner_added" if member.is_learner else "member_added", member)
            if member.name != ("" if known is None else known.name):
                self._note_member("member_started", member)
            if known is not None and known.is_learner and not member.is_learner:
                self._note_member("member_promoted", member)
        for gone in old.values():
            self._note_member("member_removed", gone)

    def _note_member(self, event: str, member: ListedMember) -> None:
        self._log.note(event, member=member.name or f"{member.id:x}", id=f"{member.id:x}")

    def failed(self, error: BaseException, details: Path) -> None:
        """Log a fatal error and write the file, just before the process exits."""
        reason = f"{type(error).__name__}: {error}"
        self._log.note("failed", reason=reason, details=str(details), output=own_output())
        self._log.write()

    def close(self) -> None:
        self._log.note("closed")
        self._log.close()
