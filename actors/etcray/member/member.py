"""`Member`: the methods that a member serves, on any transport and without Ray.

A `Member` exists before it is opened and after it is closed. In between, an `OpenMember` holds its files and
threads.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.member.consensus.peer_links import PeerLinks
from etcray.member.feeds.log_reads import log_entries
from etcray.member.opened import OpenMember
from etcray.protocol import member as api
from etcray.protocol.log_entries import LogEntriesReply
from etcray.protocol.member import (
    BackupPiece,
    DefragmentReply,
    HashKVReply,
    HistoryReply,
    HistoryRowsReply,
    MemberStatus,
    Outcome,
    ProposeReply,
    ReadReply,
    TransferReply,
    decode_backup_request,
    decode_hash_kv_request,
)
from etcray.protocol.methods import Kind
from etcray.protocol.spec import ClusterSpec
from etcray.support.waiters import Steps, run
from etcray.transport.calls import WRITE_SECONDS_MAX, CallServer
from etcray.transport.link import Address, Listener, MemberUnreachableError
from etcray.transport.selection import transport_of
from etcray_storage.errors import STORAGE_FAILURES, DataDirectoryError, EtcdError, StorageFullError
from etcray_storage.files.disk_space import free_bytes
from etcray_storage.mvcc.rows import TablesClosedError
from etcray_storage.progress import Job
from etcray_storage.types import NOBODY, Incarnation, Index, MemberId, Membership, Term

SWITCH_INTERVAL_SECONDS: Final = 0.0005
"""The GIL's switch interval. Python's default of 5 ms is longer than a whole round of consensus."""


class Member:
    """One Raft member, and the `link.Service` of its transport. Any thread may call it."""

    def __init__(
        self,
        cluster: ClusterSpec,
        name: str,
        ray_node: str = "",
        measure_free: Callable[[Path], int] = free_bytes,
    ) -> None:
        """`measure_free` returns the free bytes on a directory's disk."""
        self.cluster = cluster
        self.spec = next(member for member in cluster.members if member.name == name)
        self.member = self.spec.id
        self.calls: dict[int, Callable[[bytes], bytes]] = {}
        self.waiting_calls: dict[int, Callable[[bytes], Steps[Any]]] = {}
        self._ray_node = ray_node
        self._measure_free = measure_free
        self._opened: OpenMember | None = None
        self._job: Job | None = None
        """The progress of the last `open`."""
        self._server: Listener | None = None
        """Set while the member is open."""
        self._opening = threading.Lock()
        self._hashing = threading.Lock()
        self._defragmenting = threading.Lock()

    # --- lifecycle ----------------------------------------------------------------------------

    def open(self) -> None:
        """Recover from disk and be ready to be connected. Idempotent.

        Raises OperatingError if the directory cannot be used; nothing is left open then.
        """
        with self._opening:
            if self._opened is None:
                sys.setswitchinterval(SWITCH_INTERVAL_SECONDS)
                self._job = opening = Job()
                opening.begin("locks its data directory")
                links = PeerLinks(transport_of(self.cluster, self.spec), self._receive)
                opened = OpenMember(
                    self.cluster, self.spec, self._ray_node, self._measure_free, opening, links
                )
                self._opened = opened
                self._route(opened)
                self._server = links.carrier.listen(self)

    def _route(self, opened: OpenMember) -> None:
        """Fill the tables of member methods, for this opening."""
        self.calls = {
            Kind.STREAM_CHUNK: self.receive_stream_chunk,
            Kind.HISTORY: _encoded(self.history),
            Kind.STATUS: lambda _empty: api.encode(self.status()),
            Kind.TERM: lambda _empty: api.encode(self.term()),
            Kind.TRANSFER_LEADERSHIP: _encoded(self.transfer_leadership),
            Kind.HASH_KV: _encoded(self.hash_kv),
            Kind.DEFRAGMENT: _encoded(self.defragment),
            Kind.BACKUP: _encoded(self.backup),
            Kind.HISTORY_ROWS: _encoded(self.history_rows),
            Kind.LOG_ENTRIES: _encoded(self.log_entries),
            Kind.PIECE: _encoded(self.piece),
        }
        calls = opened.replica.calls
        self.waiting_calls = {
            Kind.PROPOSE: partial(self._later, partial(calls.propose, settles=True)),
            Kind.READ: self.read_later,
            Kind.CHECKED_READ: self.checked_read_later,
            Kind.KEEP_ALIVE: self.keep_alive_later,
            Kind.WATCH: self.watch_later,
            Kind.RELAY: self.relay_later,
            Kind.PROPOSE_MERGED: partial(self._later, calls.propose_merged),
            Kind.READ_INDEX: partial(self._later, calls.read_index),
        }
        self._last_opened = opened
        """Outlasts `close`, for the transport's calls that are still in flight then."""

    def fail(self, error: BaseException) -> None:
        self._last_opened.fail(error)

    def configure(self, newer: ClusterSpec) -> None:
        """Apply the quota and compaction settings of a newer spec."""
        opened = self._require_open()
        self.cluster = msgspec.structs.replace(self.cluster, upkeep=newer.upkeep)
        opened.configure(self.cluster)

    def connect(self, addresses: Mapping[int, Address]) -> None:
        """Set the addresses of the peers, including future members. Call again whenever one restarts."""
        opened = self._require_open()
        opened.links.set_addresses(addresses)
        opened.links.carrier.introduced(addresses)
        for member in addresses:
            opened.replica.peers.connect(MemberId(member))
        opened.driver.peers_found()

    def fence(self, incarnations: Mapping[int, int]) -> None:
        """Ignore messages from earlier incarnations of these members."""
        for member, incarnation in incarnations.items():
            self._require_open().replica.fence.expect(MemberId(member), Incarnation(incarnation))

    def member_died(self, member: MemberId) -> None:
        """A peer's process has ended; if it led, campaign without waiting for the timeout. This is only a
        hint: an election still needs a quorum."""
        opened = self._opened
        if opened is not None and member != self.spec.id:
            opened.driver.peer_unreachable(member, is_dead=True)

    def close(self) -> None:
        with self._opening:
            if self._opened is not None:
                opened = self._opened
                opened.hand_over()  # the successor's votes and appends still have to be answered
                if self._server is not None:
                    self._server.close()
                self._opened = None
                opened.close()

    def _require_open(self) -> OpenMember:
        opened = self._opened
        if opened is None:
            raise RuntimeError(f"member {self.spec.name} is not open")
        return opened

    @contextmanager
    def _in_use(self) -> Generator[OpenMember]:
        """The open member, for one call. Damaged storage, or a failed write to it, ends the process. Any
        other error fails only this call, and is logged."""
        opened = self._require_open()
        try:
            yield opened
        except (*STORAGE_FAILURES, DataDirectoryError) as e:
            opened.fail(e)
            raise
        except (msgspec.DecodeError, TablesClosedError):
            raise  # a malformed request, or the tables were replaced or closed meanwhile
        except Exception as e:
            if self._opened is opened:
                opened.request_failed(e)
            raise

    def _later(self, call: Callable[[bytes], Steps[Any]], request: bytes) -> Steps[Any]:
        """Run a waiting call with the error handling of `_in_use`."""
        with self._in_use():
            return (yield from call(request))

    def answer(self, kind: int, request: bytes) -> bytes:
        """Serve a call that arrived through Ray, on the calling thread. Raises MemberUnreachableError."""
        server = self._server
        if not isinstance(server, CallServer):
            raise MemberUnreachableError(f"member {self.spec.name} is not open for calls")
        return server.answer(kind, request)

    # --- calls of peers -----------------------------------------------------------------------

    def hear(self, envelope: bytes) -> bytes | None:
        """Handle a peer's envelope; see `Exchange.take` for the result. Responses go out on this member's own
        links. Call `settle` after the last envelope of a batch."""
        opened = self._opened
        return None if opened is None else opened.replica.exchange.take(envelope)

    def settle(self, write_seconds_max: float) -> None:
        opened = self._opened
        if opened is not None:
            opened.replica.settle(write_seconds_max)

    def hold(self, peer: MemberId) -> Callable[[], bytes]:
        return self._last_opened.links.hold(peer)

    def _receive(self, envelope: bytes) -> None:
        """Handle a peer's reply that arrived on this member's link."""
        self.hear(envelope)
        self.settle(WRITE_SECONDS_MAX)

    def receive_stream_chunk(self, payload: bytes) -> bytes:
        with self._in_use() as opened:
            return opened.installer.receive_stream(payload)

    # --- calls of gateways --------------------------------------------------------------------

    def propose(self, encoded_batch: bytes) -> ProposeReply:
        """Replicate a batch and return its answers once it is applied here; see `Calls.propose`."""
        return run(self._require_open().replica.calls.propose(encoded_batch))

    def read_later(self, encoded_request: bytes) -> Steps[ReadReply]:
        """Answer reads from the state machine, after a ReadIndex round if they ask for it."""
        with self._in_use() as opened:
            return (yield from opened.replica.calls.read(encoded_request))

    def checked_read_later(self, encoded_read: bytes) -> Steps[ReadReply]:
        """Answer reads whose gateway confirms the leadership; see `api.CheckedRead`."""
        with self._in_use() as opened:
            return (yield from opened.replica.calls.checked_read(encoded_read))

    def term(self) -> int:
        return self._require_open().driver.term()

    def watch_later(self, encoded_poll: bytes) -> Steps[api.WatchEvents]:
        """Wait for the next events; see `watching`."""
        with self._in_use() as opened:
            return (yield from opened.watching.watch(encoded_poll))

    def keep_alive_later(self, encoded_request: bytes) -> Steps[api.KeepAliveReply]:
        """Renew leases and auth tokens."""
        with self._in_use() as opened:
            return (yield from opened.replica.calls.keep_alive(encoded_request))

    def relay_later(self, encoded_request: bytes) -> Steps[ProposeReply | ReadReply | api.KeepAliveReply]:
        """Merge a gateway's call with those of others, and answer it; see `relay`."""
        with self._in_use() as opened:
            return (yield from opened.relay.serve(encoded_request))

    def piece(self, encoded_request: bytes) -> api.PieceReply:
        """Return a piece of a large answer; see `held_answers`."""
        with self._in_use() as opened:
            return opened.replica.calls.piece(encoded_request)

    def history(self, encoded_request: bytes) -> HistoryReply:
        """Read past events; see `history`."""
        with self._in_use() as opened:
            return opened.watching.history(encoded_request)

    def transfer_leadership(self, encoded_request: bytes) -> TransferReply:
        """Transfer the leadership to another voter. Returns once it leads, or the transfer has failed."""
        return run(self._require_open().replica.calls.transfer_leadership(encoded_request))

    def hash_kv(self, encoded_request: bytes) -> HashKVReply:
        """Hash this member's stored keys at a revision. Takes about a second for a million rows."""
        request = decode_hash_kv_request(encoded_request)
        with self._in_use() as opened:
            term, machine = opened.driver.soft_state.term, opened.applier.machine
            if not self._hashing.acquire(blocking=False):
                return HashKVReply(Outcome.BUSY, self.spec.id, term, 0, 0, 0, 0, 0)
            try:
                opened.storage.flush()
                found = opened.storage.tables.hash_kv(request.revision)
            except EtcdError as e:
                about = (machine.revision, machine.compact_revision, 0, 0, e.number)
                return HashKVReply(Outcome.ANSWERED, self.spec.id, term, *about)
            finally:
                self._hashing.release()
            if found is None:  # a snapshot is being installed
                return HashKVReply(Outcome.NOT_LEADER, self.spec.id, term, 0, 0, 0, 0, 0)
            about = (machine.revision, found.compact_revision, found.hash, found.revision, 0)
            return HashKVReply(Outcome.ANSWERED, self.spec.id, term, *about)

    def defragment(self, _request: bytes = b"") -> DefragmentReply:
        """Reclaim the space of compacted revisions and old log files. The member keeps serving meanwhile."""
        with self._in_use() as opened:
            outcome, lack_of_room = Outcome.BUSY, ""
            if self._defragmenting.acquire(blocking=False):
                try:
                    opened.storage.defragment()
                    outcome = Outcome.ANSWERED
                except StorageFullError as e:
                    lack_of_room = f"{self.spec.name}: {e}"
                finally:
                    self._defragmenting.release()
            term, revision = opened.driver.soft_state.term, opened.applier.machine.revision
            return DefragmentReply(outcome, self.spec.id, term, revision, lack_of_room)

    def backup(self, encoded_request: bytes) -> BackupPiece:
        """Return this member's state as an etcd snapshot file; see `backups`."""
        request = decode_backup_request(encoded_request)
        with self._in_use() as opened:
            return opened.backups.answer(request)

    def history_rows(self, encoded_request: bytes) -> HistoryRowsReply:
        """Return revisions to a copy of the history; see `row_feed`."""
        with self._in_use() as opened:
            return opened.row_feed.rows(encoded_request)

    def log_entries(self, encoded_request: bytes) -> LogEntriesReply:
        """See `log_reads`."""
        with self._in_use() as opened:
            return log_entries(opened.storage.log, opened.applier.machine.revision, encoded_request)

    def status(self) -> MemberStatus:
        """A copy of the member's state. Works before the member is open, too."""
        opened = self._opened
        if opened is None:
            return _closed_status(self)
        status = opened.status()
        stream = None if self._server is None else self._server.address
        return msgspec.structs.replace(status, stream=stream, working_on=tuple(opened.replica.calls.working))


def _closed_status(member: Member) -> MemberStatus:
    return MemberStatus(
        member=member.spec.id,
        name=member.spec.name,
        role="closed",
        term=Term(0),
        leader=NOBODY,
        last_index=Index(0),
        commit_index=Index(0),
        applied_index=Index(0),
        revision=0,
        compact_revision=-1,
        membership=Membership(),
        incarnation=0,
        process_id=os.getpid(),
        ray_node=member._ray_node,
        data_directory=member.spec.data_directory,
        size_bytes=0,
        size_in_use_bytes=0,
        ready=False,
        opening=member._job.progress if member._job is not None else None,
    )


def _encoded(call: Callable[[bytes], Any]) -> Callable[[bytes], bytes]:
    return lambda request: api.encode(call(request))
