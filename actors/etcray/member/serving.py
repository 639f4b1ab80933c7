"""The table of member methods: what a member does with each kind of message, on any transport."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from etcray.member import api
from etcray.member.log_reads import LogEntriesReply, log_entries
from etcray.member.opened import OpenMember
from etcray.member.waiters import Steps
from etcray.transport.link import Kind
from etcray_storage.errors import OperatingError
from etcray_storage.types import MemberId

if TYPE_CHECKING:
    from etcray.member.member import Member


class Serving:
    """The `link.Service` of one opening of a member."""

    def __init__(self, member: Member, opened: OpenMember) -> None:
        self._member = member
        self._opened = opened
        self.member = member.spec.id
        self.calls: dict[int, Callable[[bytes], bytes]] = {
            Kind.SNAPSHOT_CHUNK: member.receive_snapshot_chunk,
            Kind.HISTORY: _encoded(member.history),
            Kind.STATUS: lambda _empty: api.encode(member.status()),
            Kind.TRANSFER_LEADERSHIP: _encoded(member.transfer_leadership),
            Kind.HASH_KV: _encoded(member.hash_kv),
            Kind.DEFRAGMENT: _encoded(member.defragment),
            Kind.BACKUP: _encoded(member.backup),
            Kind.HISTORY_ROWS: _encoded(member.history_rows),
            Kind.LOG_ENTRIES: _encoded(self._log_entries),
        }
        calls = opened.replica.calls
        self.waiting_calls: dict[int, Callable[[bytes], Steps[Any]]] = {
            Kind.PROPOSE: partial(calls.propose, settles=True),
            Kind.READ: member.read_later,
            Kind.KEEP_ALIVE: calls.keep_alive,
            Kind.WATCH: opened.watching.watch,
        }

    def _log_entries(self, request: bytes) -> LogEntriesReply:
        opened = self._opened
        try:
            return log_entries(opened.log, opened.applier.machine.revision, request)
        except OperatingError as error:
            opened.fail(error)
            raise

    def hear(self, envelope: bytes) -> bytes | None:
        return self._member.hear(envelope)

    def settle(self, write_seconds_max: float) -> None:
        self._member.settle(write_seconds_max)

    def hold(self, peer: MemberId) -> Callable[[], bytes]:
        return self._opened.links.hold(peer)

    def fail(self, error: BaseException) -> None:
        self._opened.fail(error)


def _encoded(call: Callable[[bytes], Any]) -> Callable[[bytes], bytes]:
    return lambda request: api.encode(call(request))
