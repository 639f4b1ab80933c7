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
    """One piece of a snapshot on its way to a lagging member."""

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


encode = msgspec.msgpack.Encoder().encode
decode_envelope = msgspec.msgpack.Decoder(Envelope).decode
decode_snapshot_chunk = msgspec.msgpack.Decoder(SnapshotChunk).decode
decode_snapshot_chunk_reply = msgspec.msgpack.Decoder(SnapshotChunkReply).decode
