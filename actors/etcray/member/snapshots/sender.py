"""Sends a snapshot to a member that needs entries which the leader's log has dropped (Raft paper, section 7).

The leader's tables *are* the snapshot: they hold everything up to their applied index. Their rows are
streamed, and the recipient builds new tables from them (`installer`). These replace its own in one rename,
and then its log is reset.

    leader's maintainer          recipient's Ray threads           recipient's maintainer
    chunk, chunk, chunk  ----->  check, insert into new tables
    last chunk           ----->  check the counts, sync
    InstallSnapshot      ----->  core: is it newer than mine?  -->  rename, load, reset the log
                   <-----------  AppendResponse: I have everything up to its index  <---'

A large snapshot takes minutes, and writes continue meanwhile. The leader keeps its log from the snapshot's
index on until the recipient has caught up; otherwise it would immediately need another snapshot.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator
from contextlib import closing
from itertools import chain, islice
from typing import Final

from zlib_ng import zlib_ng as zlib

from etcray.member.consensus.driver import Driver
from etcray.member.consensus.fence import Fence
from etcray.member.consensus.peers import Peers
from etcray.member.maintenance.flusher import Maintainer
from etcray.member.storage import MemberStorage
from etcray.protocol.envelope import (
    StreamChunk,
    decode_stream_chunk_reply,
    encode,
)
from etcray.protocol.methods import Kind
from etcray.raft.messages import InstallSnapshotRequest
from etcray.raft.ready import SnapshotWanted
from etcray.transport.link import MemberUnreachableError
from etcray_storage.errors import StorageFullError
from etcray_storage.mvcc.tables.pieces import read_ahead
from etcray_storage.mvcc.tables.snapshots.snapshot_stream import Part, parts_of
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.types import Index, MemberId, SnapshotMeta

STREAM_CHUNK_BYTES: Final = 2 * MIB
"""Through Ray, chunks of 1 MiB cost 50 % more per byte, and larger ones cost no less."""

CHUNK_SECONDS: Final = 30.0
"""Timeout for one chunk. The call with the last one returns after the whole snapshot is verified."""

CATCH_UP_SILENCE_SECONDS: Final = 10.0
"""The log is no longer kept for the recipient of a snapshot that has not answered for this long."""


class SnapshotSender:
    """Sends the newest state to peers whose entries are no longer in the log."""

    def __init__(
        self, storage: MemberStorage, fence: Fence, driver: Driver, peers: Peers, maintainer: Maintainer
    ) -> None:
        self._storage = storage
        self._driver = driver
        self._fence = fence
        self._peers = peers
        self._maintainer = maintainer
        self._lock = threading.Lock()
        self._sending: set[MemberId] = set()
        """Peers with a queued or running job. The core may repeat its request meanwhile."""
        self._catching_up: dict[MemberId, Index] = {}
        """For each recipient that may still need the log, the index after which it needs it."""
        self._streams = 0

    def compactable(self, through: Index, now: float) -> Index:
        """Lower `through` so that the log keeps the entries that snapshot recipients need."""
        if not self._catching_up:
            return through
        peers = {peer.member: peer for peer in self._driver.status().peers}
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
        """Queue a snapshot for the maintainer to send. Called under the driver's mutex."""
        with self._lock:
            if wanted.member in self._sending:
                return
            if self._maintainer.submit(lambda: self._run(wanted)):
                self._sending.add(wanted.member)

    def _run(self, wanted: SnapshotWanted) -> None:
        recipient = wanted.member
        index, sent = self._storage.tables.applied_index, None
        with self._lock:
            self._catching_up[recipient] = index
        try:
            sent = self._send_stream(recipient)
            if sent is not None:
                index, sender = sent.index, self._fence.member
                self._peers.send(
                    InstallSnapshotRequest(sender=sender, recipient=recipient, term=wanted.term, meta=sent)
                )
        except (MemberUnreachableError, StorageFullError):
            pass  # the core requests it again
        finally:
            with self._lock:
                self._sending.discard(recipient)
                if sent is None:
                    self._catching_up.pop(recipient, None)
        ok = sent is not None
        peer = self._peers.peer(recipient)
        if peer is not None:
            peer.snapshots_sent += ok
            peer.snapshots_failed += not ok
        self._driver.snapshot_sent(recipient, index, ok)

    def _send_stream(self, recipient: MemberId) -> SnapshotMeta | None:
        """Returns the snapshot that the recipient has built; None if it refused."""
        with (
            closing(parts_of(self._storage.tables, self._storage.quota_bytes)) as parts,
            closing(read_ahead(parts)) as later,
        ):
            # Nothing is read ahead for a recipient that refuses the first part.
            for chunk in self._chunks(recipient, chain(islice(parts, 1), later)):
                answer = self._peers.call(recipient, Kind.STREAM_CHUNK, encode(chunk), CHUNK_SECONDS)
                reply = decode_stream_chunk_reply(answer)
                if not reply.is_taken or reply.complete is not None:
                    return reply.complete
        return None

    def _chunks(self, recipient: MemberId, parts: Iterable[Part]) -> Iterator[StreamChunk]:
        fence = self._fence
        self._streams += 1
        heading = fence.cluster, fence.member, fence.incarnation, recipient, self._streams
        number = checksum = 0
        for kind, whole in parts:
            for begin in range(0, len(whole), STREAM_CHUNK_BYTES):
                data = whole[begin : begin + STREAM_CHUNK_BYTES]
                checksum = zlib.crc32(data, checksum)
                yield StreamChunk(*heading, number, kind, begin + len(data) == len(whole), checksum, data)
                number += 1
