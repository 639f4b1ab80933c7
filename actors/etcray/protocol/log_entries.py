"""The request and the reply of the member method behind `raft_log()` and `raft_commands()`."""

from __future__ import annotations

import msgspec

from etcray_storage.log.table import Piece


class LogEntriesRequest(msgspec.Struct, frozen=True):
    first_index: int
    last_index: int
    with_payload: bool
    revision: int = 0
    """A member that has not applied this revision returns no piece."""
    with_outcomes: bool = False


class AppliedEntry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    term: int
    leader: str
    """The name of the term's leader; empty if the member never followed it."""
    outcomes: bytes
    """The encoded `Outcomes`."""


class LogEntriesReply(msgspec.Struct, frozen=True):
    piece: Piece | None
    applied: dict[int, AppliedEntry] = {}
    """What the member knows of the piece's entries, by index. A member of release 0.3 sends nothing."""


decode_reply = msgspec.msgpack.Decoder(LogEntriesReply).decode
