"""Snapshots: how a member that lags behind the leader's log comes back.

The leader's tables *are* the snapshot: exporting them gives one file, which holds everything up to
the tables' applied index. It travels in pieces, is verified as a whole, and replaces the recipient's
tables in one rename; then its log starts anew behind it (Raft paper, section 7).

    leader's maintainer          recipient's Ray threads           recipient's maintainer
    export a file
    chunk, chunk, chunk  ----->  append to a partial file
    last chunk           ----->  verify size and sha256
    InstallSnapshot      ----->  core: is it newer than mine?  -->  install, load, reset the log
                         <-----------  AppendResponse: I have everything up to its index  <---'

The request reaches the core only once the file is there and verified, so the core never waits for a
file that does not come. If a leader falls silent in the middle, the partial file stays until a chunk
of another snapshot replaces it.

A large snapshot takes minutes, and writes go on meanwhile. The leader keeps its log from the snapshot's index
on until the recipient has caught up; otherwise it would need the next snapshot as soon as it had this one.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from etcray.member.owner import Owner
from etcray.member.recovery import machine_of
from etcray.protocol.envelope import (
    SnapshotChunk,
    SnapshotChunkReply,
    decode_snapshot_chunk,
    decode_snapshot_chunk_reply,
    encode,
)
from etcray.protocol.methods import Kind
from etcray.raft.messages import InstallSnapshotRequest, Message
from etcray.raft.ready import SnapshotWanted
from etcray.transport.link import MemberUnreachableError
from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.limits import MAINTENANCE_RETRY_SECONDS, SNAPSHOT_CHUNK_BYTES
from etcray_storage.mvcc.install import prepare_install
from etcray_storage.mvcc.snapshot import SnapshotFile, SnapshotReceiver
from etcray_storage.mvcc.tables import Tables
from etcray_storage.types import Index, MemberId, SnapshotMeta

CHUNK_SECONDS: Final = 30.0
"""Timeout for one chunk. The call with the last one returns after the whole snapshot is verified."""

CATCH_UP_SILENCE_SECONDS: Final = 10.0
"""The log is no longer kept for the recipient of a snapshot that has not answered for this long."""

REFUSED = -1
"""As a chunk's reply: the recipient does not listen to this sender, the file came out damaged, or there
is no room for it."""


class SnapshotSender:
    """Sends the newest state to peers whose entries are no longer in the log."""

    def __init__(self, member: Owner) -> None:
        self._member = member
        self._lock = threading.Lock()
        self._sending: set[MemberId] = set()
        """Peers that a job is queued or running for: consensus asks again while it waits."""
        self._catching_up: dict[MemberId, Index] = {}
        """The recipients that may still need the log, each after this index at the earliest."""

    def compactable(self, through: Index, now: float) -> Index:
        """Up to where the log may be compacted instead of `through`, for the recipients of snapshots."""
        if not self._catching_up:
            return through
        peers = {peer.member: peer for peer in self._member.replica.driver.status().peers}
        kept, since = through, now - CATCH_UP_SILENCE_SECONDS
        with self._lock:
            for recipient, index in list(self._catching_up.items()):
                peer = peers.get(recipient)
                if peer is None or peer.heard_at < since or peer.match_index >= max(through, index):
                    del self._catching_up[recipient]
                else:
                    kept = min(kept, max(index, peer.match_index))
        return kept

    def want(self, wanted: SnapshotWanted) -> None:
        """Called under the driver's mutex; the work is the maintainer's."""
        with self._lock:
            if wanted.member in self._sending:
                return
            if self._member.maintainer.submit(lambda: self._run(wanted)):
                self._sending.add(wanted.member)

    def _run(self, wanted: SnapshotWanted) -> None:
        member = self._member
        index, ok = member.tables.applied_index, False
        with self._lock:
            self._catching_up[wanted.member] = index
        try:
            file = member.tables.export_snapshot(member.directory.path / "outgoing")
            try:
                index, ok = file.meta.index, self._send(wanted, file)
            finally:
                file.path.unlink(missing_ok=True)
        except StorageFullError:
            pass  # consensus asks again; there may be room then
        finally:
            with self._lock:
                self._sending.discard(wanted.member)
                if not ok:
                    self._catching_up.pop(wanted.member, None)
        peer = member.replica.peers.peer(wanted.member)
        if peer is not None:
            peer.snapshots_sent += ok
            peer.snapshots_failed += not ok
        member.replica.driver.snapshot_sent(wanted.member, index, ok)

    def _send(self, wanted: SnapshotWanted, file: SnapshotFile) -> bool:
        try:
            complete = self._send_chunks(wanted.member, file)
        except MemberUnreachableError:
            return False
        if complete:
            request = InstallSnapshotRequest(
                sender=self._member.replica.fence.member,
                recipient=wanted.member,
                term=wanted.term,
                meta=file.meta,
            )
            self._member.replica.peers.send(request)
        return complete

    def _send_chunks(self, recipient: MemberId, file: SnapshotFile) -> bool:
        fence = self._member.replica.fence
        offset = 0
        with file.path.open("rb") as source:
            while offset < file.size_bytes:
                source.seek(offset)
                chunk = SnapshotChunk(
                    fence.cluster,
                    fence.member,
                    fence.incarnation,
                    recipient,
                    file.meta,
                    file.sha256,
                    file.size_bytes,
                    offset,
                    source.read(SNAPSHOT_CHUNK_BYTES),
                )
                answer = self._member.links.call(recipient, Kind.SNAPSHOT_CHUNK, encode(chunk), CHUNK_SECONDS)
                reply = decode_snapshot_chunk_reply(answer)
                if reply.next_offset == offset or not 0 <= reply.next_offset <= file.size_bytes:
                    return False
                offset = reply.next_offset
        return True


class SnapshotInstaller:
    """Receives a snapshot, and takes it over when the core says so."""

    def __init__(self, member: Owner) -> None:
        self._member = member
        self._receiver = SnapshotReceiver(member.directory.path / "incoming")
        self._lock = threading.Lock()
        self._verified: dict[SnapshotMeta, tuple[Path, str]] = {}
        """What may be installed: the file and its SHA-256. At most one."""
        self._offers = 0
        """Calls in which the core is being asked to install it. No chunk of another one may take its place
        meanwhile, nor while it is accepted: the core cannot take its yes back."""
        self._accepted: SnapshotMeta | None = None
        """Set while the offer lasts in which the core accepted it, until it is installed."""

    def receive(self, payload: bytes) -> bytes:
        """Take one chunk; the reply says where to go on. It waits for the disk."""
        chunk = decode_snapshot_chunk(payload)
        if not self._member.replica.fence.admits(chunk):
            return encode(SnapshotChunkReply(REFUSED))
        with self._lock:
            return encode(SnapshotChunkReply(self._take(chunk)))

    def _take(self, chunk: SnapshotChunk) -> int:
        if self._offers or self._accepted is not None:
            return REFUSED
        try:
            offset = self._receiver.accept(chunk.sha256, chunk.size_bytes, chunk.offset, chunk.data)
            if offset == chunk.size_bytes:
                path = self._receiver.finish(chunk.sha256, chunk.size_bytes)
                self._verified = {chunk.meta: (path, chunk.sha256)}
        except StorageCorruptError:
            return REFUSED
        except StorageFullError:
            self._member.disk_is_full()
            return REFUSED
        return offset

    @contextmanager
    def hold_back_unready(self, messages: list[Message]) -> Iterator[list[Message]]:
        """Leave out install requests whose file is not here and verified. The core has to be given the
        rest before this ends."""
        with self._lock:
            self._offers += 1
            offered = [
                message
                for message in messages
                if not isinstance(message, InstallSnapshotRequest) or message.meta in self._verified
            ]
        try:
            yield offered
        finally:
            with self._lock:
                self._offers -= 1

    def want(self, meta: SnapshotMeta) -> None:
        """The core has accepted the snapshot. Called under the driver's mutex."""
        self._accepted = meta
        submitted = self._member.maintainer.submit(lambda: self._install(meta))
        assert submitted, "the maintainer has no room for an accepted snapshot"

    def _install(self, meta: SnapshotMeta) -> None:
        """The core cannot take its yes back, so a disk without room is waited for."""
        while not self._try_install(meta):
            if not self._member.maintainer.pause(MAINTENANCE_RETRY_SECONDS):
                return
        self._member.replica.driver.reset_log(meta)

    def _try_install(self, meta: SnapshotMeta) -> bool:
        """Replace tables, state machine and log. In this order, because a start recognises tables
        that are ahead of their log, and finishes the reset then."""
        member = self._member
        with self._lock:
            path, sha256 = self._verified[meta]
            directory = member.directory.path / "tables"
            try:
                prepared = prepare_install(directory, path, sha256, member.cluster.upkeep.quota_bytes)
            except StorageFullError:
                return False
            with member.flushing, member.applier.state:
                member.tables.close()
                member.tables = Tables.open_installed(directory, prepared)
                member.replica.adopt(machine_of(member.tables, member.cluster))
            self._verified = {}
            self._accepted = None
            self._receiver.discard()
        return True
