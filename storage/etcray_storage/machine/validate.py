# etcray: pure
"""The checks of a request that do not need the store.

Gateways call these before a request enters the log, so that a bad one costs no consensus. Apply calls
them again, because a log entry must never be able to stop the members that apply it, whatever a
gateway let through.

The checks and their order are etcd's, because clients see which error comes first. One rule is
stricter: a key may change only once in a transaction, so that (key, main revision) names a row. etcd
means the same, but two shapes slip through its check: a put beside a delete with an open end, and a
put in a nested transaction that stands before a sibling which deletes the key. Here both are
DUPLICATE_KEY.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from typing import NoReturn

from etcray_storage import errors
from etcray_storage.errors import EtcdError, error_by_number
from etcray_storage.mvcc.memory.key_index import UNBOUNDED
from etcray_storage.proto.rpc_pb2 import (
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)

_SORT_ORDER_MAX = max(RangeRequest.SortOrder.values())
_SORT_TARGET_MAX = max(RangeRequest.SortTarget.values())

_Change = tuple[bytes, bytes | None]
"""The key and the range end of a delete, or the key of a put and None."""


def _refuse(error: EtcdError) -> NoReturn:
    raise error_by_number(error.number)


def check_range(request: RangeRequest) -> None:
    """Raises EMPTY_KEY, INVALID_SORT_OPTION."""
    if not request.key:
        _refuse(errors.EMPTY_KEY)
    if not 0 <= request.sort_order <= _SORT_ORDER_MAX or not 0 <= request.sort_target <= _SORT_TARGET_MAX:
        _refuse(errors.INVALID_SORT_OPTION)


def check_put(request: PutRequest) -> None:
    """Raises EMPTY_KEY, VALUE_PROVIDED, LEASE_PROVIDED."""
    if not request.key:
        _refuse(errors.EMPTY_KEY)
    if request.ignore_value and request.value:
        _refuse(errors.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        _refuse(errors.LEASE_PROVIDED)


def check_delete_range(request: DeleteRangeRequest) -> None:
    """Raises EMPTY_KEY."""
    if not request.key:
        _refuse(errors.EMPTY_KEY)


def check_txn(request: TxnRequest, ops_max: int) -> None:
    """Raises TOO_MANY_OPS, EMPTY_KEY, KEY_NOT_FOUND (for an operation without a request), the errors of the
    operations' own checks, and DUPLICATE_KEY. The limit for a nested transaction is its parent's limit
    (`ops_max` at the top) minus the length of the parent's longest list."""
    _check_txn_ops(request, ops_max)
    if _may_change_a_key_twice(request):
        _refuse(errors.DUPLICATE_KEY)


def _check_txn_ops(request: TxnRequest, ops_max: int) -> None:
    widest = max(len(request.compare), len(request.success), len(request.failure))
    if widest > ops_max:
        _refuse(errors.TOO_MANY_OPS)
    for compare in request.compare:
        if not compare.key:
            _refuse(errors.EMPTY_KEY)
    for ops in (request.success, request.failure):
        for op in ops:
            _check_op(op, ops_max - widest)


def _check_op(op: RequestOp, ops_max: int) -> None:
    match op.WhichOneof("request"):
        case "request_range":
            check_range(op.request_range)
        case "request_put":
            check_put(op.request_put)
        case "request_delete_range":
            check_delete_range(op.request_delete_range)
        case "request_txn":
            _check_txn_ops(op.request_txn, ops_max)
        case None:
            _refuse(errors.KEY_NOT_FOUND)


def _list_changes(request: TxnRequest, changes: list[_Change]) -> list[int]:
    """Append all puts and deletes to `changes`, each success branch before its failure branch. Returns their
    places there in a second order, which has each failure branch first."""
    success: list[int] = []
    failure: list[int] = []
    for ops, places in ((request.success, success), (request.failure, failure)):
        for op in ops:
            match op.WhichOneof("request"):
                case "request_put":
                    places.append(len(changes))
                    changes.append((op.request_put.key, None))
                case "request_delete_range":
                    places.append(len(changes))
                    changes.append((op.request_delete_range.key, op.request_delete_range.range_end))
                case "request_txn":
                    places += _list_changes(op.request_txn, changes)
    return failure + success


def _may_change_a_key_twice(request: TxnRequest) -> bool:
    """Whether a put can run together with another put or a delete of its key. Takes O(n log n) steps.

    Two changes exclude each other if they are in opposite branches of one transaction, which is when the two
    orders of `_list_changes` disagree about them. So this goes through the changes in the second order, and
    looks for an earlier one of the same key that also has a lower place in the first."""
    changes: list[_Change] = []
    second_order = _list_changes(request, changes)
    keys = sorted({key for key, range_end in changes if range_end is None})
    if len(keys) in (0, len(changes)):  # only deletes, or only puts of different keys
        return False
    # Two segment trees of lowest places: leaf len(keys) + i is keys[i], and node n has the parent n // 2.
    # A put marks all nodes above its key, and a delete the few nodes that make up its range.
    put, deleted = [len(changes)] * (2 * len(keys)), [len(changes)] * (2 * len(keys))
    for place in second_order:
        key, range_end = changes[place]
        if range_end is None:
            node = len(keys) + bisect_left(keys, key)
            if put[node] < place:
                return True
            while node:
                if deleted[node] < place:
                    return True
                if place < put[node]:
                    put[node] = place
                node >>= 1
        else:
            for node in _nodes_of_range(keys, key, range_end):
                if put[node] < place:
                    return True
                deleted[node] = min(deleted[node], place)
    return False


def _nodes_of_range(keys: list[bytes], key: bytes, range_end: bytes) -> Iterator[int]:
    """The nodes of a segment tree over `keys` whose leaves are exactly those in the range."""
    low = len(keys) + bisect_left(keys, key)
    high = len(keys) + (len(keys) if range_end == UNBOUNDED else bisect_left(keys, range_end or key + b"\0"))
    while low < high:
        if low & 1:
            yield low
        if high & 1:
            yield high - 1
        low, high = (low + 1) >> 1, high >> 1


def is_read_only_txn(request: TxnRequest) -> bool:
    """Whether both branches hold nothing but ranges: such a transaction need not enter the log. A
    nested transaction counts as a write, even if it only reads. An empty one is read-only."""
    return all(op.HasField("request_range") for ops in (request.success, request.failure) for op in ops)


def is_serializable_txn(request: TxnRequest) -> bool:
    """Whether every operation is a serializable range: then any member may answer from what it has."""
    return all(
        op.HasField("request_range") and op.request_range.serializable
        for ops in (request.success, request.failure)
        for op in ops
    )


def has_put(request: TxnRequest) -> bool:
    """Whether a branch, also a nested one, holds a put: such a transaction needs space."""
    for ops in (request.success, request.failure):
        for op in ops:
            if op.HasField("request_put") or (op.HasField("request_txn") and has_put(op.request_txn)):
                return True
    return False
