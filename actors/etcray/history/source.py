"""Runs the follower of `etcray up --follow` in the active copy of the history.

The follower writes to the members, and the history then reads its changes from them like any others.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from etcray.client import Client, KeyValue
from etcray.client.results import key_value
from etcray.history.active_role import NO_LEASE, ActiveRole
from etcray.history.cluster_reads import ClusterReads, NoAnswerError
from etcray.history.links import MemberLinks
from etcray.mirror.follower import CopyUnavailableError, Follower
from etcray.mirror.store import ALL, next_page_limit
from etcray.protocol.history import SourceStatus
from etcray.protocol.member import Outcome, decode_propose_reply
from etcray.protocol.methods import Kind
from etcray.protocol.spec import SourceSpec
from etcray.support.event_log import Note
from etcray.transport.link import MemberUnreachableError
from etcray_storage.commands import (
    INTERNAL_SESSION,
    Batch,
    CommandKind,
    SourceChanges,
    SourceState,
    encode_batch,
)
from etcray_storage.errors import EtcdError, error_by_number
from etcray_storage.proto.rpc_pb2 import RangeRequest, RangeResponse
from etcray_storage.types import NOBODY

CALL_SECONDS: Final = 10.0


class MemberCopy:
    """A `mirror.follower.Copy` in this cluster's members."""

    def __init__(
        self, links: MemberLinks, reads: ClusterReads, role: ActiveRole, is_cancelled: Callable[[], bool]
    ) -> None:
        self._role = role
        self._links = links
        self._reads = reads
        self._is_cancelled = is_cancelled
        self._leader = NOBODY

    def apply(self, command: SourceChanges) -> SourceState:
        """Tries each member once. A command that is applied twice changes nothing the second time."""
        if not self._role.wait_until_entitled(time.monotonic() + CALL_SECONDS, self._is_cancelled):
            raise CopyUnavailableError(NO_LEASE)
        kinds, request = bytes([CommandKind.SOURCE_CHANGES]), msgspec.msgpack.encode(command)
        batch = encode_batch(Batch(INTERNAL_SESSION, secrets.randbits(62), 0, kinds, [request]))
        for member in sorted(self._links.members, key=lambda one: one != self._leader):
            if self._is_cancelled():
                break
            try:
                reply = decode_propose_reply(self._links.call(member, Kind.PROPOSE, batch, CALL_SECONDS))
            except MemberUnreachableError:
                continue
            if reply.outcome is Outcome.ANSWERED and reply.answer is not None:
                self._leader = member
                if number := reply.answer.errors[0]:
                    reason = error_by_number(number).message
                    raise CopyUnavailableError(f"the copy cannot be written: {reason}")
                return msgspec.msgpack.decode(reply.answer.bodies[0], type=SourceState)
        raise CopyUnavailableError("the copy has no leader")

    def get(self, key: bytes) -> KeyValue | None:
        return next(map(key_value, self._range(RangeRequest(key=key)).kvs), None)

    def pairs(self) -> Iterator[KeyValue]:
        request = RangeRequest(key=ALL, range_end=ALL, limit=1)
        while True:
            response = self._range(request)
            page = list(map(key_value, response.kvs))
            yield from page
            if not response.more:
                return
            request.key, request.limit = page[-1].key + b"\0", next_page_limit(request.limit, page)

    def _range(self, request: RangeRequest) -> RangeResponse:
        try:
            return self._reads.range(request, time.monotonic() + CALL_SECONDS, self._is_cancelled)
        except (NoAnswerError, EtcdError) as error:
            raise CopyUnavailableError(f"the copy cannot be read: {error}") from error


def connect(source: SourceSpec) -> Client:
    """Raises OSError or ValueError for a file that cannot be used."""
    password = Path(source.password_file).read_text().rstrip("\r\n") if source.password_file else None
    return Client(
        source.endpoints,
        timeout=CALL_SECONDS,
        ca=source.cacert or None,
        cert=source.cert or None,
        key=source.key or None,
        user=source.user or None,
        password=password,
    )


class SourceThread:
    """Follows from its creation until `stop`."""

    def __init__(
        self,
        source: SourceSpec,
        links: MemberLinks,
        reads: ClusterReads,
        role: ActiveRole,
        on_failure: Callable[[BaseException], None],
        note: Note,
    ) -> None:
        self._note = note
        self._stopping = threading.Event()
        self._on_failure = on_failure
        copy = MemberCopy(links, reads, role, self._stopping.is_set)
        self._follower = Follower(source.endpoints, partial(connect, source), copy, self._report)
        threading.Thread(target=self._run, name="source", daemon=True).start()

    def status(self) -> SourceStatus:
        return self._follower.status()

    def stop(self) -> None:
        """Does not wait for a call to the source: the thread uses none of the history's files."""
        self._stopping.set()
        self._follower.stop()

    def _report(self, status: SourceStatus) -> None:
        reason = {"reason": status.problem} if status.problem else {}
        self._note(f"source_{status.state}", revision=status.revision, **reason)

    def _run(self) -> None:
        try:
            self._follower.run()
        except BaseException as error:
            self._on_failure(error)
            raise
