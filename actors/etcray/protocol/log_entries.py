"""The request and the reply of the member method behind `raft_log()`."""

from __future__ import annotations

import msgspec

from etcray_storage.log.table import Piece


class LogEntriesRequest(msgspec.Struct, frozen=True):
    first_index: int
    last_index: int
    with_payload: bool
    revision: int = 0
    """A member that has not applied this revision returns no piece."""


class LogEntriesReply(msgspec.Struct, frozen=True):
    piece: Piece | None


decode_reply = msgspec.msgpack.Decoder(LogEntriesReply).decode
