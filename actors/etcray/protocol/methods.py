# etcray: pure
"""The kinds of messages that a member takes, on every transport. `member.member.Serving` has their handlers,
and `member` their requests and replies."""

from __future__ import annotations

from enum import IntEnum


class Kind(IntEnum):
    """What a call, or a frame of the transport `direct`, is. Numbers are never reused."""

    CHALLENGE = 1
    PROOF = 2
    WELCOME = 3
    """The three of the handshake, in this order; see `handshake`."""
    ANSWER = 8
    """What a call returned."""
    FAILED = 9
    """A call raised; the payload says what, for people."""
    MESSAGES = 16
    """An Envelope of a peer. Not a call: nothing comes back, unless its sender was removed."""
    SNAPSHOT_CHUNK = 17
    PROPOSE = 18
    READ = 19
    KEEP_ALIVE = 20
    WATCH = 21
    HISTORY = 22
    STATUS = 23
    TRANSFER_LEADERSHIP = 24
    HASH_KV = 25
    DEFRAGMENT = 26
    HISTORY_ROWS = 27
    BACKUP = 28
    LOG_ENTRIES = 29
    PIECE = 30
    """The calls of a member, as `member.api` has them."""
    STREAM_CHUNK = 31
    """Of a snapshot stream; SNAPSHOT_CHUNK is of a snapshot file."""
