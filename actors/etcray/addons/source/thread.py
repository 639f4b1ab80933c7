"""Runs the syncer of `etcray up --follow` in the active copy of the history.

The syncer writes to the members, and the history then reads its changes from them like any others.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from etcray.addons.source.store import ALL, next_page_limit
from etcray.addons.source.syncer import Syncer, TargetUnavailableError
from etcray.client import Client, KeyValue
from etcray.client.results import key_value
from etcray.client.values import prefix_end
from etcray.history.active_role import NO_LEASE, ActiveRole
from etcray.history.cluster_reads import ClusterReads
from etcray.history.links import NoAnswerError
from etcray.history.threads import Threads
from etcray.protocol.history import SourceStatus
from etcray.protocol.spec import ClusterSpec, SourceSpec
from etcray.support.event_log import Note
from etcray_storage.errors import EtcdError
from etcray_storage.proto.rpc_pb2 import RangeRequest, RangeResponse
from etcray_storage.protocol.commands import (
    CommandKind,
    SourceChanges,
    SourceState,
)

CALL_SECONDS: Final = 10.0


class MemberTarget:
    """A `syncer.Target` in this cluster's members."""

    def __init__(self, reads: ClusterReads, role: ActiveRole, is_cancelled: Callable[[], bool]) -> None:
        self._role = role
        self._reads = reads
        self._is_cancelled = is_cancelled

    def apply(self, command: SourceChanges) -> SourceState:
        """A command that is applied twice changes nothing the second time."""
        if not self._role.wait_until_entitled(time.monotonic() + CALL_SECONDS, self._is_cancelled):
            raise TargetUnavailableError(NO_LEASE)
        try:
            request = msgspec.msgpack.encode(command)
            body = self._reads.propose(CommandKind.SOURCE_CHANGES, request, self._is_cancelled)
        except NoAnswerError as error:
            raise TargetUnavailableError("the copy has no leader") from error
        except EtcdError as error:
            raise TargetUnavailableError(f"the copy cannot be written: {error.message}") from error
        return msgspec.msgpack.decode(body, type=SourceState)

    def get(self, key: bytes) -> KeyValue | None:
        return next(map(key_value, self._range(RangeRequest(key=key)).kvs), None)

    def pairs(self, prefix: bytes = b"") -> Iterator[KeyValue]:
        request = RangeRequest(key=prefix or ALL, range_end=prefix_end(prefix), limit=1)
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
            raise TargetUnavailableError(f"the copy cannot be read: {error}") from error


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
    """Runs the syncer in a thread, from its creation until `stop`."""

    def __init__(
        self,
        cluster: ClusterSpec,
        reads: ClusterReads,
        role: ActiveRole,
        on_failure: Callable[[BaseException], None],
        note: Note,
    ) -> None:
        self._note = note
        self._asks_for_certificates = bool(cluster.client_tls and cluster.client_tls.asks_for_certificates)
        self._threads = Threads(on_failure)
        target = MemberTarget(reads, role, self._threads.is_stopping)
        self._syncer = Syncer(cluster.source, partial(connect, cluster.source), target, self._report)
        self._threads.start("source", self._syncer.run)

    def status(self) -> SourceStatus:
        status = self._syncer.status()
        return msgspec.structs.replace(status, readable_secrets="") if self._asks_for_certificates else status

    def stop(self) -> None:
        """Stop without waiting for a call to the source: the thread uses none of the history's files."""
        self._threads.stop(self._syncer.stop, 0.0)

    def _report(self, status: SourceStatus) -> None:
        details = {"reason": status.problem, "catch_up": status.catch_up if status.state == "copying" else ""}
        given = {name: text for name, text in details.items() if text}
        self._note(f"source_{status.state}", revision=status.revision, **given)
