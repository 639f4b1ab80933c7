"""The member method behind `raft_log()`: pieces of this member's log, for the history. No SQL runs here."""

from __future__ import annotations

import msgspec

from etcray.protocol.log_entries import LogEntriesReply, LogEntriesRequest
from etcray_storage.log import Log
from etcray_storage.log.table import read_piece

_decode_request = msgspec.msgpack.Decoder(LogEntriesRequest).decode


def log_entries(log: Log, applied_revision: int, encoded_request: bytes) -> LogEntriesReply:
    request = _decode_request(encoded_request)
    if applied_revision < request.revision:
        return LogEntriesReply(None)
    piece = read_piece(log, request.first_index, request.last_index, with_payload=request.with_payload)
    return LogEntriesReply(piece)
