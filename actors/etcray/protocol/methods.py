# etcray: pure
"""The kinds of messages that a member accepts, on every transport. `etcray.member.member.Member` has their
handlers, and `etcray.protocol.member` their requests and replies."""

from __future__ import annotations

from enum import IntEnum


class Kind(IntEnum):
    """The type of a call, or of a frame on `direct`. Numbers, such as 17, are not reused."""

    CHALLENGE = 1
    PROOF = 2
    WELCOME = 3
    """The three handshake frames, in order; see `handshake`."""
    ANSWER = 8
    """The reply to a call."""
    FAILED = 9
    """A call raised an exception; the payload is its text."""
    MESSAGES = 16
    """A peer's Envelope. It has no reply unless its sender was removed."""
    PROPOSE = 18
    READ = 19
    KEEP_ALIVE = 20
    WATCH = 21
    PAST_EVENTS = 22
    STATUS = 23
    TRANSFER_LEADERSHIP = 24
    HASH_KV = 25
    DEFRAGMENT = 26
    HISTORY_ROWS = 27
    BACKUP = 28
    LOG_ENTRIES = 29
    PIECE = 30
    """PROPOSE to PIECE are member calls; see `Member._route`."""
    QUERY = 32
    CANCEL_QUERY = 33
    NOTE_REQUESTS = 34
    HISTORY_PEER = 35
    HISTORY_SPACE = 36
    """QUERY to HISTORY_SPACE, STATUS and PIECE are the calls of the history; see `history.listener`."""
    STREAM_CHUNK = 31
    """A chunk of a snapshot stream."""
    RELAY = 40
    """A gateway's call to a member that merges it with others; see `etcray.member.relay`."""
    PROPOSE_MERGED = 41
    READ_INDEX = 42
    """A relay calls the leader with PROPOSE_MERGED and READ_INDEX."""
    CHECKED_READ = 43
    TERM = 44
    """A gateway's read at the leader, and its parallel question to a follower; see `api.CheckedRead`."""
    RAFT_EVENTS = 50
    """The history asks for a member's events; see `raft_events`."""
