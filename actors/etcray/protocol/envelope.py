"""What members send each other: Raft messages in an envelope that says from whom to whom.

Whether anybody listens to it is the matter of `fence`.

The envelope also says how its sender is: up to where it has applied, the state hash there, and how much
room its disk has. Heartbeats go in envelopes, so the leader hears this of everybody all the time.
"""

from __future__ import annotations

from typing import Final

import msgspec

from etcray.raft.messages import Message
from etcray_storage import versions
from etcray_storage.types import ClusterId, Incarnation, Index, MemberId, SnapshotMeta

NO_HASH: Final = 0
"""A state hash that is not known: never compared."""


class Envelope(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Messages of one call, and of its return value."""

    cluster: ClusterId
    sender: MemberId
    sender_incarnation: Incarnation
    recipient: MemberId
    messages: list[Message]
    applied: Index = Index(0)
    """The sender has applied everything up to here,"""
    state_hash: int = NO_HASH
    """and this is its state hash after that."""
    free_bytes: int = 0
    """What may still be written to its disk."""
    removed: bool = False
    """In a return value: the caller was removed from the cluster, for ever."""
    version: int = versions.FIRST
    """The newest cluster version that the sender supports."""


class SnapshotChunk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One piece of a snapshot file on its way to a lagging member."""

    cluster: ClusterId
    sender: MemberId
    sender_incarnation: Incarnation
    recipient: MemberId
    meta: SnapshotMeta
    sha256: str
    """Of the whole file: names the snapshot, and is checked once the last piece is there."""
    size_bytes: int
    """Of the whole file."""
    offset: int
    data: bytes


class SnapshotChunkReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Where the recipient wants the sender to go on; `size_bytes` once it has verified everything."""

    next_offset: int


class StreamChunk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One piece of one part of a snapshot stream (`etcray_storage.mvcc.snapshots.snapshot_stream`)."""

    cluster: ClusterId
    sender: MemberId
    sender_incarnation: Incarnation
    recipient: MemberId
    stream: int
    """Counts the streams of the sender's incarnation."""
    number: int
    """Counts the chunks of the stream, from 0."""
    part_kind: int
    ends_part: bool
    checksum: int
    """CRC-32 of the data of the stream's chunks, up to and including this one."""
    data: memoryview


class StreamChunkReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    is_taken: bool
    """If not, the stream is over."""
    complete: SnapshotMeta | None = None
    """After the last chunk: what the recipient is ready to install."""


encode = msgspec.msgpack.Encoder().encode
decode_envelope = msgspec.msgpack.Decoder(Envelope).decode
decode_snapshot_chunk = msgspec.msgpack.Decoder(SnapshotChunk).decode
decode_snapshot_chunk_reply = msgspec.msgpack.Decoder(SnapshotChunkReply).decode
decode_stream_chunk = msgspec.msgpack.Decoder(StreamChunk).decode
decode_stream_chunk_reply = msgspec.msgpack.Decoder(StreamChunkReply).decode
