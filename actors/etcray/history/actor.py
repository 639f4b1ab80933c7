"""One copy of the history as a Ray actor: a thin shell around `HistoryService`.

It is threaded, and each query holds a thread. The service is imported only in the actor's own process.
"""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
import ray
from ray.exceptions import RayError

from etcray.protocol import history as api
from etcray.protocol.erasing import decode_erase_request
from etcray.protocol.logged_settings import fixed_in
from etcray.protocol.methods import Kind
from etcray.protocol.spec import ClusterSpec, decode_spec
from etcray.runtime.ray_runtime import own_address, own_node, problem_of
from etcray.support.release import VERSION
from etcray.transport.history_calls import HistoryAddress
from etcray.transport.large_replies import Beginning, LargeReplies
from etcray.transport.link import Address, Link, Links, MemberUnreachableError
from etcray.transport.ray import RayAddress, joined
from etcray.transport.selection import transport_of
from etcray_storage.protocol.types import MemberId

if TYPE_CHECKING:
    from etcray.history.addon_interfaces import StartSource
    from etcray.history.service import HistoryService

ADDRESS_CALLS_MAX: Final = 4
"""Unanswered requests for the address of one copy. Ray would queue them without bound, but only a further
call reveals a dropped connection."""


def _source_of(cluster: ClusterSpec) -> StartSource | None:
    if not cluster.source.endpoints:
        return None
    from etcray.addons.source.thread import SourceThread  # imports the client

    return SourceThread


class _Peer:
    """A `peers.PeerCall` to one process of another copy. Thread-safe."""

    def __init__(self, cluster: ClusterSpec, handle: Any) -> None:
        self._cluster = cluster
        self.handle: Final = handle
        self._address = handle.address.remote(own_node())
        self._timeouts = 0
        self._link: Link | None = None
        self._lock = threading.Lock()

    def __call__(self, request: bytes, seconds: float) -> bytes:
        from etcray.history.replication.peers import PeerUnreachableError

        try:
            return (self._link or self._connect(seconds)).call(Kind.HISTORY_PEER, request, seconds)
        except MemberUnreachableError as error:
            raise PeerUnreachableError(str(error)) from error

    def _connect(self, seconds: float) -> Link:
        try:
            found: HistoryAddress = ray.get(self._address, timeout=seconds)
        except RayError as error:
            self._timeouts = self._timeouts + 1 if isinstance(error, TimeoutError) else 0
            if self._timeouts < ADDRESS_CALLS_MAX:
                self._address = self.handle.address.remote(own_node())
            raise MemberUnreachableError(problem_of(error)) from error
        with self._lock:
            self._link = self._link or found.transport(self._cluster).link(found.id, found.address)
            return self._link

    def close(self) -> None:
        if self._link is not None:
            self._link.close()


class HistoryActor:
    """The history's process. Created by the supervisor, which alone decides where and when."""

    version: Final = VERSION
    _description = "etcray: history"  # Ray calls `repr` to report an error of the constructor

    def __init__(self, spec: bytes) -> None:
        from etcray_storage.files.engine import configure_arrow

        os.umask(0o077)  # files are private to their owner
        configure_arrow()
        from etcray.history.listener import HistoryListener
        from etcray.history.service import HistoryService

        self._cluster = cluster = decode_spec(spec)
        self.fixed_settings = msgspec.msgpack.encode(fixed_in(cluster))
        self._service: HistoryService = HistoryService(cluster, _source_of(cluster))
        self._listener = HistoryListener(cluster, self._service, own_address())
        self._peers: dict[str, _Peer] = {}
        self._links = Links(transport_of(cluster).link)
        self._large_replies = LargeReplies()
        assert cluster.history is not None, f"cluster {cluster.name} has no history"
        self._description = f"etcray {cluster.name}: {Path(cluster.history.directory).name}"

    def __repr__(self) -> str:
        """Shown in Ray's dashboard."""
        return self._description

    def open(self) -> bytes:
        """Open the store. Raises OperatingError if the directory cannot be used."""
        self._service.open()
        return self.status()

    def set_streams(self, addresses: dict[int, Address], is_partial: bool = False) -> None:
        """See `Links.set_addresses`. Called again whenever a member was restarted."""
        self._links.set_addresses(addresses, is_partial=is_partial)
        self._service.set_links(self._links.by_member)

    def read_settings(self, version: int) -> None:
        """Return once this copy applies that version of the log's settings."""
        self._service.control.read_settings(version)

    def set_peers(self, peers: dict[str, Any], is_active: bool, is_one_starting: bool) -> None:
        """Set the handles of the other running copies, by name, and whether this copy is active."""
        before, self._peers = self._peers, {}
        for name, handle in peers.items():
            is_same = name in before and before[name].handle == handle
            self._peers[name] = before.pop(name) if is_same else _Peer(self._cluster, handle)
        self._service.set_peers(self._peers, is_active=is_active, is_one_starting=is_one_starting)
        for gone in before.values():
            gone.close()

    def address(self, caller_node: str) -> HistoryAddress:
        """Return where a caller on that Ray node reaches this copy. Raises ListenError."""
        by_ray = RayAddress(ray.get_runtime_context().current_actor, own_node())
        return self._listener.address(by_ray, is_remote=caller_node != own_node())

    def call(self, *pieces: bytes) -> bytes | Beginning:
        """Answer a call of the transport `ray`."""
        return self._large_replies.offer(self._listener.ray_calls.answer(*joined(pieces)))

    def probe(self, *pieces: bytes) -> bytes | Beginning:
        """Answer a status call of the transport `ray`."""
        return self.call(*pieces)

    def exchange(self, *pieces: bytes) -> bytes | Beginning:
        """Answer a ping of the transport `ray`."""
        return self.call(*pieces)

    def rest(self, number: int, offset: int) -> bytes:
        """Return a further piece of a large reply."""
        return self._large_replies.rest(number, offset)

    def sync(self) -> bytes:
        """Repeat the erasures and prunings of the other copies. Returns an encoded `api.SyncReply`."""
        return api.encode(self._service.sync())

    def discard(self) -> None:
        """Close this copy and remove its files."""
        self._service.discard()

    def member_died(self, member: int) -> None:
        """The supervisor saw a member's process end."""
        self._service.member_died(MemberId(member))

    def backup(self, directory: str, keep: int | None = None) -> bytes:
        """Back up into a directory of this machine. Returns an encoded `api.BackupReply`."""
        return api.encode(self._service.backup(directory, keep))

    def take_over_backups(self, directory: str, keep: int | None) -> bytes:
        """Back up like `backup`, for `etcray backup --take-over`."""
        return api.encode(self._service.backup(directory, keep, takes_over=True))

    def erase(self, request: bytes) -> bytes:
        """Take an encoded `EraseRequest`, and return an encoded `EraseReply`."""
        return api.encode(self._service.erase(decode_erase_request(request)))

    def prune(self, keep_bytes: int | None) -> bytes:
        """Drop the oldest revisions, or all with None. Returns an encoded `api.PruneReply`."""
        return api.encode(self._service.prune(keep_bytes))

    def space(self) -> bytes:
        """Estimate which prefixes take the space. Returns an encoded `api.SpaceReply`."""
        return api.encode(self._service.space())

    def status(self) -> bytes:
        """An encoded `api.HistoryStatus`. The supervisor polls this."""
        self._service.note_supervisor_call()
        self._large_replies.expire()
        return self._listener.calls.status()

    def stop(self) -> None:
        """Cancel running queries and close the store, for good. Idempotent."""
        self._service.finish_backups()
        self._service.close()
        self._listener.close()
