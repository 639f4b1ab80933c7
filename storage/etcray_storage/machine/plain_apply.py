# etcray: pure, compiled
"""Executes what `plain` has read, in the same steps as `txn`, and with the same results."""

from __future__ import annotations

from librt.strings import BytesWriter
from mypy_extensions import i64

from etcray_storage.machine import plain
from etcray_storage.machine.budget import Budget
from etcray_storage.machine.lease_compares import verdict_on_leases
from etcray_storage.machine.leases import Leases
from etcray_storage.machine.plain import PlainCompare, PlainOperation, PlainTxn
from etcray_storage.machine.txn import COMPARED_BYTES
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.range import execute_range
from etcray_storage.mvcc.memory.references import in_pieces
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.rpc_pb2 import PutRequest, RangeRequest
from etcray_storage.protocol import wire
from etcray_storage.support.gil import EVERY, yield_gil


def read_key(store: Store, key: bytes) -> bytes:
    """The body of the RangeResponse."""
    pair = store.index.pair(key)
    return wire.found_pair(store.one_for_response(pair)) if pair else b""


def execute_txn(store: Store, leases: Leases, budget: Budget, txn: PlainTxn) -> bytes:
    """The body of the TxnResponse. The store's change is open if the transaction can write.

    Raises LEASE_NOT_FOUND, or as `Budget.charge`, before anything changed."""
    operations: list[PlainOperation] = []
    _choose(store, txn, operations)
    for operation in operations:
        if operation.lease:
            operation.lease = leases.to_store(operation.lease)
    ranges = [RangeRequest.FromString(one.range_request) for one in operations if one.range_request]
    if ranges:
        budget.charge(ranges, [PutRequest(key=one.key) for one in operations if one.kind == plain.PUT], [])
        ranges.reverse()
    return _execute(store, txn, ranges)


def chosen_writes(store: Store, txn: PlainTxn) -> dict[bytes, int | None]:
    """The result equals that of `txn.chosen_writes`."""
    operations: list[PlainOperation] = []
    _choose(store, txn, operations)
    writes: dict[bytes, int | None] = {}
    for one in operations:
        if one.kind != plain.RANGE:
            writes[one.key] = len(one.value) if one.kind == plain.PUT else None
    return writes


def _choose(store: Store, txn: PlainTxn, chosen: list[PlainOperation]) -> None:
    """Evaluate the compares, and add the operations that will run to `chosen`."""
    txn.succeeded = all(_holds_for_all(store, compare) for compare in txn.compares)
    for operation in txn.success if txn.succeeded else txn.failure:
        if operation.nested is None:
            chosen.append(operation)
        else:
            _choose(store, operation.nested, chosen)


def _execute(store: Store, txn: PlainTxn, ranges: list[RangeRequest]) -> bytes:
    """`ranges` has the parsed `range_request` of each remaining operation that has one; the next is last."""
    response = BytesWriter()
    if txn.succeeded:
        response.write(wire.SUCCEEDED)
    for operation in txn.success if txn.succeeded else txn.failure:
        if operation.nested is not None:
            body = wire.EMPTY_HEADER + _execute(store, operation.nested, ranges)
            response.write(wire.bytes_field(3, wire.bytes_field(plain.TXN, body)))
            continue
        if operation.kind == plain.PUT:
            previous = store.index.pair(operation.key) if operation.prev_kv else b""
            body = wire.put_response(store.one_for_response(previous)) if previous else b""
            store.put(operation.key, operation.value, operation.lease)
        elif operation.kind == plain.DELETE_RANGE:
            body = wire.delete_range_response(store.delete(operation.key, b""), [])
        elif operation.range_request:
            body = execute_range(store, ranges.pop())
        else:
            body = read_key(store, operation.key)
        wire.write_response_op(response, operation.kind, store.visible_revision, body)
    return response.getvalue()


def _holds_for_all(store: Store, compare: PlainCompare) -> bool:
    """A range without keys is compared like a missing key."""
    if not compare.range_end:
        return _holds(store, store.index.pair(compare.key), compare)
    if compare.target == plain.LEASE:
        verdict = verdict_on_leases(
            store.index, compare.key, compare.range_end, compare.result, compare.expected
        )
        if verdict is not None:
            return verdict
    found = store.index.pairs(compare.key, compare.range_end)
    if not found:
        return _holds(store, b"", compare)
    if compare.target != plain.VALUE:
        return _holds_for_each(store, found, compare)
    pieces = in_pieces(found, COMPARED_BYTES)
    return all(_holds_for_each(store, store.whole(some), compare) for some in pieces)


def _holds_for_each(store: Store, found: list[bytes], compare: PlainCompare) -> bool:
    for number, pair in enumerate(found):
        if not _holds(store, pair, compare):
            return False
        if number % EVERY == EVERY - 1:
            yield_gil()
    return True


def _holds(store: Store, pair: bytes, compare: PlainCompare) -> bool:
    """For a missing key, all numbers are 0 and every value compare fails."""
    target, result = compare.target, compare.result
    if target == plain.VALUE:
        if not pair:
            return False
        value, expected_value = store.value(pair), compare.expected_value
        is_equal, is_greater = value == expected_value, value > expected_value
    else:
        actual: i64 = 0
        if not pair:
            pass
        elif target == plain.MOD:
            actual = pairs.mod_revision(pair)
        elif target == plain.CREATE:
            actual = pairs.create_revision(pair)
        elif target == plain.VERSION:
            actual = pairs.version(pair)
        else:
            actual = pairs.lease(pair)
        is_equal, is_greater = actual == compare.expected, actual > compare.expected
    if result == plain.EQUAL:
        return is_equal
    if result == plain.NOT_EQUAL:
        return not is_equal
    return is_greater if result == plain.GREATER else not is_greater and not is_equal
