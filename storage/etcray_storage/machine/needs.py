# etcray: pure, compiled
"""Which stored values a batch of commands may need, so that a member can read them before it applies it.

This is only a hint: it looks at both branches of a transaction, and skips what it cannot decode. Apply reads
whatever is still missing.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec
from google.protobuf.message import DecodeError

from etcray_storage.machine import plain
from etcray_storage.machine.key_set import KeySet
from etcray_storage.proto.counter_pb2 import AddRequest
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import Batch, CommandKind, decode_by_user

KeyRange = tuple[bytes, bytes]
"""A key and a range end, as in a request."""

_PUT: Final = int(CommandKind.PUT)


def needed_ranges(batch: Batch, for_responses: bool) -> list[KeyRange]:
    """The keys whose values decide what the commands do; `for_responses`, also those that they return."""
    found: list[KeyRange] = []
    kinds, requests = batch.kinds, batch.requests
    for place in range(min(len(kinds), len(requests))):
        if kinds[place] != _PUT or not wire.plain_put(requests[place]):
            try:
                _of_command(kinds[place], requests[place], for_responses, found)
            except (DecodeError, UnicodeDecodeError, msgspec.DecodeError):
                continue
    ranges = [one for one in found if one[1]]
    if plain.overlap_much(ranges):  # the member would go through the same keys again and again
        return [one for one in found if not one[1]] + KeySet(ranges).ranges()
    return found


def _of_command(kind: int, data: bytes, for_responses: bool, found: list[KeyRange]) -> None:
    if kind == CommandKind.AS_USER:
        by = decode_by_user(data)
        kind, data = by.kind, by.request
    if kind == CommandKind.TXN:
        txn = plain.read_txn(data)
        if txn is None:
            _of_txn(TxnRequest.FromString(data), for_responses, found)
        else:
            _of_plain_txn(txn, for_responses, found)
    elif kind == CommandKind.PUT:
        _of_put(PutRequest.FromString(data), for_responses, found)
    elif kind == CommandKind.ADMIT:
        found.append((AdmitRequest.FromString(data).key, b""))
    elif kind in (CommandKind.ADD, CommandKind.ADD_WITH_TTL):
        add = AddRequest.FromString(data)
        found += [(add.key, b""), (add.receipt_key, b"")]
    elif kind == CommandKind.DELETE_RANGE and for_responses:
        delete = DeleteRangeRequest.FromString(data)
        if delete.prev_kv:
            found.append((delete.key, delete.range_end))


def _of_put(put: PutRequest, for_responses: bool, found: list[KeyRange]) -> None:
    if put.ignore_value or (for_responses and put.prev_kv):
        found.append((put.key, b""))


def _of_range(read: RangeRequest, for_responses: bool, found: list[KeyRange]) -> None:
    returns_values = for_responses and not read.keys_only
    if not read.count_only and (returns_values or read.sort_target == RangeRequest.VALUE):
        found.append((read.key, read.range_end))


def _of_plain_txn(txn: plain.PlainTxn, for_responses: bool, found: list[KeyRange]) -> None:
    found += [(one.key, one.range_end) for one in txn.compares if one.target == plain.VALUE]
    for operation in txn.success + txn.failure:
        if operation.nested is not None:
            _of_plain_txn(operation.nested, for_responses, found)
        elif operation.range_request:
            _of_range(RangeRequest.FromString(operation.range_request), for_responses, found)
        elif for_responses and (operation.kind == plain.RANGE or operation.prev_kv):
            found.append((operation.key, b""))


def _of_txn(txn: TxnRequest, for_responses: bool, found: list[KeyRange]) -> None:
    found += [(one.key, one.range_end) for one in txn.compare if one.target == Compare.VALUE]
    _of_operations(txn.success, for_responses, found)
    _of_operations(txn.failure, for_responses, found)


def _of_operations(operations: Iterable[RequestOp], for_responses: bool, found: list[KeyRange]) -> None:
    for operation in operations:
        if operation.HasField("request_put"):
            _of_put(operation.request_put, for_responses, found)
        elif operation.HasField("request_txn"):
            _of_txn(operation.request_txn, for_responses, found)
        elif operation.HasField("request_range"):
            _of_range(operation.request_range, for_responses, found)
        elif for_responses and operation.request_delete_range.prev_kv:
            found.append((operation.request_delete_range.key, operation.request_delete_range.range_end))
