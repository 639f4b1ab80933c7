"""Serves the calls of gateways and of other copies, on the cluster's transport."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.history.service import HistoryService
from etcray.protocol import history as api
from etcray.protocol.methods import Kind
from etcray.protocol.spec import ClusterSpec, Transport, derive_member_id
from etcray.support.waiters import Steps
from etcray.transport.calls import CallServer
from etcray.transport.direct.frames import FrameError
from etcray.transport.direct.handshake import credentials_of
from etcray.transport.direct.server import StreamServer
from etcray.transport.direct.sockets import socket_path
from etcray.transport.history_calls import RESULT_PIECE_BYTES, HistoryAddress, decode_piece_request
from etcray.transport.large_replies import LargeReplies
from etcray.transport.link import Address
from etcray_storage.errors import ListenError
from etcray_storage.protocol.types import MemberId


class HistoryCalls:
    """The `link.Service` of a copy. It takes no part in consensus, so it refuses Raft messages."""

    def __init__(self, service: HistoryService, copy_id: MemberId) -> None:
        self._service = service
        self._results = LargeReplies(piece_bytes=RESULT_PIECE_BYTES)
        self.member = copy_id
        self.waiting_calls: dict[int, Callable[[bytes], Steps[Any]]] = {}
        self.calls: dict[int, Callable[[bytes], object]] = {
            Kind.QUERY: self._query,
            Kind.PIECE: lambda request: self._results.rest(*decode_piece_request(request)),
            Kind.CANCEL_QUERY: lambda query_id: api.encode(service.cancel(query_id.decode())),
            Kind.NOTE_REQUESTS: self._note_requests,
            Kind.HISTORY_PEER: service.answer_peer,
            Kind.HISTORY_SPACE: lambda _: api.encode(service.space()),
            Kind.STATUS: lambda _: self.status(),
        }

    def status(self) -> bytes:
        """Return the status, and drop unfetched results. The supervisor's regular polls drive that
        clean-up."""
        self._results.expire()
        return api.encode(self._service.status())

    def _query(self, request: bytes) -> bytes:
        reply = api.encode(self._service.query(api.decode_query_request(request)))
        return msgspec.msgpack.encode(self._results.offer(reply))

    def _note_requests(self, note: bytes) -> bytes:
        self._service.note_requests(api.decode_requests_note(note))
        return b""

    def receive(self, envelopes: Sequence[bytes | memoryview], reply_to: MemberId) -> tuple[bytes, bool]:
        raise FrameError("the history takes no Raft messages")

    def fail(self, error: BaseException) -> None:
        self._service.fail(error)


class HistoryListener:
    """Opens sockets only when a caller asks for the address. Thread-safe."""

    def __init__(self, cluster: ClusterSpec, service: HistoryService, host: str) -> None:
        """`host` is the address of this Ray node."""
        assert cluster.history is not None, f"cluster {cluster.name} has no history"
        self._cluster = cluster
        self._service = service
        self._host = host
        self._directory = cluster.history.directory
        copy_id = derive_member_id(cluster.name, cluster.token, f"/{Path(self._directory).name}")
        self.calls: Final = HistoryCalls(service, copy_id)
        self.ray_calls: Final = CallServer(self.calls)
        self._sockets: StreamServer | None = None
        self._lock = threading.Lock()
        self._has_warned = False

    def address(self, ray_address: Address, *, is_remote: bool) -> HistoryAddress:
        """Where a caller on this node, or on another, reaches this copy.

        If `--transport-ports` has no port left, a cluster without TLS uses Ray calls and logs that. With TLS
        that would expose values, so this raises ListenError."""
        copy_id = self.calls.member
        if self._cluster.transport is Transport.RAY:
            return HistoryAddress(copy_id, ray_address)
        with self._lock:
            if self._sockets is None:
                path = socket_path(copy_id, self._directory)
                self._sockets = StreamServer(self.calls, credentials_of(self._cluster), path)
            try:
                if is_remote:
                    self._sockets.listen_on_tcp(self._host, self._free_ports())
            except ListenError as error:
                problem = f"the history on {self._host} has no port: add one to --transport-ports ({error})"
                is_private = self._cluster.client_tls is not None
                if not self._has_warned:
                    self._has_warned = True
                    self._service.warn(problem if is_private else f"{problem}. It uses Ray calls instead")
                if is_private:
                    raise ListenError(problem) from error
                return HistoryAddress(copy_id, ray_address)
            return HistoryAddress(copy_id, self._sockets.address)

    def _free_ports(self) -> tuple[int, int] | None:
        """Leaves the first ports of the range to this node's members, which may be restarting."""
        if self._cluster.transport_ports is None:
            return None
        first, last = self._cluster.transport_ports
        members = sum(one.pin is not None and one.pin.address == self._host for one in self._cluster.members)
        if first + members > last:
            raise ListenError(f"the members there need ports {first}-{last}")
        return first + members, last

    def close(self) -> None:
        self.ray_calls.close()
        with self._lock:
            if self._sockets is not None:
                self._sockets.close()
