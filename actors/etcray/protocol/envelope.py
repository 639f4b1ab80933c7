"""The messages between members: Raft messages in an envelope, and snapshot chunks.

The receiver's `Fence` checks the sender and the recipient. An envelope also reports the sender's applied
index, state hash, free disk space and clocks. Heartbeats travel in envelopes, so the leader always has recent
values.
"""

from __future__ import annotations

from math import inf
from typing import Final

import msgspec

from etcray.raft.messages import Message
from etcray_storage.protocol import versions
from etcray_storage.protocol.types import ClusterId, Incarnation, Index, MemberId, SnapshotMeta

NO_HASH: Final = 0
"""An unknown state hash, which is never compared."""


class Reading(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A member's clocks, in milliseconds since 1970. See `member.cluster_time`."""

    wall_ms: int
    time_ms: int
    """The cluster's time, as far as the member knows."""
    decision: tuple[int, int]
    """The term and the number of the decision on which `time_ms` rests."""


class Envelope(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The Raft messages of one call, or of its reply."""

    cluster: ClusterId
    sender: MemberId
    sender_incarnation: Incarnation
    recipient: MemberId
    messages: list[Message]
    applied: Index = Index(0)
    """The sender's applied index."""
    state_hash: int = NO_HASH
    """The sender's state hash at `applied`."""
    free_bytes: int = 0
    """Free space on the sender's disk."""
    removed: bool = False
    """A reply sets this if the caller was permanently removed from the cluster."""
    version: int = versions.FIRST
    """The newest cluster version that the sender supports."""
    is_unfit: bool = False
    """The sender should not lead, because it has stalled."""
    is_leader_sought: bool = False
    """A gateway has just polled the sender because the leader does not answer it. See `member.watchdog`."""
    cpu_delay_seconds: float = inf
    sent_at: float = 0.0
    """These two are unused. 6536c051 sends and decodes them by position, so new fields come after them."""
    reading: Reading | None = None


class StreamChunk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One piece of one part of a snapshot stream (`etcray_storage.mvcc.tables.snapshots.snapshot_stream`)."""

    cluster: ClusterId
    sender: MemberId
    sender_incarnation: Incarnation
    recipient: MemberId
    stream: int
    """The stream's sequence number within the sender's incarnation."""
    number: int
    """The chunk's position in the stream, from 0."""
    part_kind: int
    ends_part: bool
    checksum: int
    """CRC-32 of the data of the stream's chunks, up to and including this one."""
    data: memoryview


class StreamChunkReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    is_taken: bool
    """Whether the recipient accepted the chunk. If not, the stream ends."""
    complete: SnapshotMeta | None = None
    """The snapshot that the recipient is ready to install; set after the last chunk."""


encode = msgspec.msgpack.Encoder().encode
decode_envelope = msgspec.msgpack.Decoder(Envelope).decode
decode_stream_chunk = msgspec.msgpack.Decoder(StreamChunk).decode
decode_stream_chunk_reply = msgspec.msgpack.Decoder(StreamChunkReply).decode
