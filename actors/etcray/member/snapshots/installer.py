"""Receives and installs a snapshot on a lagging member; `sender` describes the whole exchange.

The install request reaches the core only after the snapshot is received and verified, so the core never waits
for one that does not arrive. One snapshot is received at a time: a new one replaces an unfinished one.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from zlib_ng import zlib_ng as zlib

from etcray.member.consensus.driver import Driver
from etcray.member.consensus.fence import Fence
from etcray.member.maintenance.flusher import Maintainer
from etcray.member.storage import MemberStorage
from etcray.protocol.envelope import (
    StreamChunk,
    StreamChunkReply,
    decode_stream_chunk,
)
from etcray.raft.messages import InstallSnapshotRequest, Message
from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.mvcc.tables.snapshots.snapshot_stream import Part, PartKind, StreamReceiver
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.types import SnapshotMeta

ABANDONED_SECONDS: Final = 300.0
"""A received snapshot is discarded if neither a chunk nor the install request follows within this time."""

PART_BYTES_MAX: Final = 2_048 * MIB
"""A part is a group of rows, or one large row. This is the size limit of an Arrow column."""

_NOT_TAKEN: Final = StreamChunkReply(False)


class _Stream:
    """The progress of an incoming stream."""

    def __init__(self, first: StreamChunk) -> None:
        self._name = first.sender, first.sender_incarnation, first.stream
        self._count = 0
        self._checksum = 0
        self._part: list[memoryview] = []

    def is_next(self, chunk: StreamChunk) -> bool:
        name = chunk.sender, chunk.sender_incarnation, chunk.stream
        return name == self._name and chunk.number == self._count

    def add(self, chunk: StreamChunk) -> Part | None:
        """Add the next chunk. Returns the part that it completes, if any. Raises StorageCorruptError."""
        self._count += 1
        self._checksum = zlib.crc32(chunk.data, self._checksum)
        if (
            self._checksum != chunk.checksum
            or chunk.part_kind not in tuple(PartKind)
            or sum(map(len, self._part)) + len(chunk.data) > PART_BYTES_MAX
        ):
            raise StorageCorruptError(f"chunk {chunk.number} of a snapshot was damaged in transit")
        self._part.append(chunk.data)
        if not chunk.ends_part:
            return None
        whole, self._part = b"".join(self._part), []
        return Part(PartKind(chunk.part_kind), memoryview(whole))


class SnapshotInstaller:
    """Receives a snapshot on the transport's threads, and installs it on the maintainer's."""

    def __init__(
        self,
        storage: MemberStorage,
        fence: Fence,
        driver: Driver,
        maintainer: Maintainer,
        on_refused: Callable[[str], None],
    ) -> None:
        """`on_refused` is told why a stream could not be stored."""
        self._storage = storage
        self._fence = fence
        self._driver = driver
        self._maintainer = maintainer
        self._on_refused = on_refused
        self._streams = StreamReceiver(storage.directory.path / "tables")
        self._stream: _Stream | None = None
        self._lock = threading.Lock()
        self._verified: dict[SnapshotMeta, Path] = {}
        """The verified snapshot, if any, with the path of its tables."""
        self._offers = 0
        """The number of calls that are offering the snapshot to the core. No other snapshot may replace it
        meanwhile, nor once it is accepted: the core cannot revoke its acceptance."""
        self._accepted: SnapshotMeta | None = None
        """Set from the core's acceptance, during an offer, until the snapshot is installed."""
        self._abandoned_at = time.monotonic() + ABANDONED_SECONDS
        self._is_closed = False

    @property
    def _may_replace(self) -> bool:
        return not self._offers and self._accepted is None and not self._is_closed

    def _discard(self) -> None:
        self._verified, self._stream, self._abandoned_at = {}, None, float("inf")
        self._streams.discard()

    def poll(self) -> None:
        """Discard a snapshot that its sender has abandoned. Call often."""
        if time.monotonic() >= self._abandoned_at and self._lock.acquire(blocking=False):
            try:
                if self._may_replace and time.monotonic() >= self._abandoned_at:
                    self._discard()
            finally:
                self._lock.release()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            self._streams.discard()

    # --- receiving, which waits for the disk ---------------------------------------------------

    def receive_stream(self, payload: bytes) -> StreamChunkReply:
        chunk = decode_stream_chunk(payload)
        if not self._fence.admits(chunk):
            return _NOT_TAKEN
        with self._lock:
            try:
                return self._add_chunk(chunk) if self._may_replace else _NOT_TAKEN
            except (StorageCorruptError, StorageFullError) as error:  # the tables in use are not affected
                self._on_refused(str(error))
                self._discard()
                return _NOT_TAKEN

    def _add_chunk(self, chunk: StreamChunk) -> StreamChunkReply:
        if chunk.number == 0:
            self._storage.directory.check_owned()
            self._discard()
            self._stream = _Stream(chunk)
        if self._stream is None or not self._stream.is_next(chunk):
            return _NOT_TAKEN
        part = self._stream.add(chunk)
        built = None if part is None else self._streams.add(part)
        self._abandoned_at = time.monotonic() + ABANDONED_SECONDS
        if built is None:
            return StreamChunkReply(True)
        self._verified, self._stream = {built.meta: built.path}, None
        return StreamChunkReply(True, built.meta)

    # --- installing -----------------------------------------------------------------------------

    @contextmanager
    def hold_back_unready(self, messages: list[Message]) -> Iterator[list[Message]]:
        """Filter out install requests whose snapshot is not verified. The caller must pass the remaining
        messages to the core inside the block."""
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
        submitted = self._maintainer.submit(lambda: self._install(meta))
        assert submitted, "the maintainer has no room for an accepted snapshot"

    def _install(self, meta: SnapshotMeta) -> None:
        """Replace the tables and the state machine. The log is reset afterwards, because recovery recognizes
        tables that are ahead of the log, and finishes the reset."""
        with self._lock:
            self._storage.install(self._verified[meta])
            self._accepted = None
            self._discard()
        self._driver.reset_log(meta)
