# etcray: pure
"""Decodes a log entry into the rows of `raft_commands()`.

Of a request, only its kind and its key are shown: never a value, a password or a setting. The key comes
from the entry, and the revision from the `Outcomes` of applying it, so no revision is ever inferred.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa
from google.protobuf.message import DecodeError

from etcray_storage.errors import error_by_number
from etcray_storage.machine.outcomes import Outcomes
from etcray_storage.proto.counter_pb2 import AddRequest
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.proto.rpc_pb2 import DeleteRangeRequest, PutRequest, TxnRequest
from etcray_storage.protocol.commands import (
    CommandKind,
    decode_batch,
    decode_by_user,
    decode_payload,
    decode_source_changes,
)
from etcray_storage.protocol.own_keys import is_receipt


class CommandRow(NamedTuple):
    position: int
    operation: str | None
    key: bytes | None
    range_end: bytes | None
    revision: int | None
    outcome: str | None
    error: str | None


COMMANDS_TYPE: Final = pa.list_(
    pa.struct(
        [
            ("position", pa.int32()),
            ("operation", pa.string()),
            ("key", pa.binary()),
            ("range_end", pa.binary()),
            ("revision", pa.int64()),
            ("outcome", pa.string()),
            ("error", pa.string()),
        ]
    )
)
"""A list of `CommandRow`."""

_OPERATIONS: Final = {int(kind): kind.name.lower() for kind in CommandKind} | {
    int(CommandKind.ADD): "counter_add",
    int(CommandKind.ADD_WITH_TTL): "counter_add",
    int(CommandKind.ADMIT): "limiter_admit",
}
_WRAPPERS: Final = frozenset((CommandKind.AS_USER, CommandKind.RECONFIGURE_AS_USER))
_Keys = tuple[bytes, bytes]
"""A key and a range end, which is empty for one key."""


def command_rows(data: bytes, outcomes: Outcomes | None) -> list[CommandRow]:
    """One row for each command, or for each of its revisions if it made several. `outcomes` is None if they
    are unknown. This never fails, because the log stores any bytes."""
    rows: list[CommandRow] = []
    before = outcomes.revision_before if outcomes is not None else 0
    for position, (place, number, kind, request) in enumerate(_commands(data)):
        made: Sequence[int] = ()
        outcome = error = None
        if outcomes is not None and place in outcomes.retries:
            outcome = "retry"
        elif outcomes is not None and number < len(outcomes.revisions[place]):
            after, refusal = outcomes.revisions[place][number], outcomes.errors[place][number]
            made, before = _revisions(kind, request, before, after), after
            outcome, error = ("refused", error_by_number(refusal).message) if refusal else ("applied", None)
        key, range_end = _only_keys(kind, request)
        for revision in made or (None,):
            rows.append(
                CommandRow(
                    position, _OPERATIONS.get(kind), key or None, range_end or None, revision, outcome, error
                )
            )
    return rows


def _commands(data: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    """The place of each command's batch, its place in the batch, its kind and its request."""
    try:
        batches = decode_payload(data).batches
    except (msgspec.DecodeError, RecursionError):
        return
    for place, encoded in enumerate(batches):
        try:
            batch = decode_batch(encoded)
        except (msgspec.DecodeError, RecursionError):
            continue
        for number, (kind, request) in enumerate(zip(batch.kinds, batch.requests, strict=False)):
            yield place, number, *_unwrapped(kind, request)


def _unwrapped(kind: int, request: bytes) -> tuple[int, bytes]:
    if kind not in _WRAPPERS:
        return kind, request
    try:
        by = decode_by_user(request)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return 0, b""
    return by.kind, by.request


def _revisions(kind: int, request: bytes, before: int, after: int) -> Sequence[int]:
    """The revisions that a command made. Only a copy of another cluster skips numbers."""
    if kind == CommandKind.SOURCE_CHANGES and after > before:
        return sorted(
            {one.revision for one in decode_source_changes(request).changes if one.revision <= after}
        )
    return range(before + 1, after + 1)


def _only_keys(kind: int, request: bytes) -> _Keys:
    """The key or range that the command asks to write; empty if there are none or several."""
    try:
        named = {keys for keys in _written(kind, request) if not is_receipt(keys[0])}
    except DecodeError:
        named = set()
    return named.pop() if len(named) == 1 else (b"", b"")


def _written(kind: int, request: bytes) -> Iterator[_Keys]:
    if kind == CommandKind.PUT:
        yield PutRequest.FromString(request).key, b""
    elif kind == CommandKind.DELETE_RANGE:
        deletion = DeleteRangeRequest.FromString(request)
        yield deletion.key, deletion.range_end
    elif kind == CommandKind.TXN:
        yield from _written_by_txn(TxnRequest.FromString(request))
    elif kind in (CommandKind.ADD, CommandKind.ADD_WITH_TTL):
        yield AddRequest.FromString(request).key, b""
    elif kind == CommandKind.ADMIT:
        yield AdmitRequest.FromString(request).key, b""


def _written_by_txn(txn: TxnRequest) -> Iterator[_Keys]:
    """Protobuf limits the depth of nested transactions."""
    for operation in (*txn.success, *txn.failure):
        if operation.HasField("request_put"):
            yield operation.request_put.key, b""
        elif operation.HasField("request_delete_range"):
            yield operation.request_delete_range.key, operation.request_delete_range.range_end
        elif operation.HasField("request_txn"):
            yield from _written_by_txn(operation.request_txn)
