# etcray: pure
"""Transactions: compare, check, execute.

1. All compares are evaluated, also those of the nested transactions on the chosen path, against the
   state before the transaction. The result is a `Path`.
2. Every operation on the path is checked against that state. If one fails its check, or the path exceeds
   the `budget`, that error is the answer, and nothing has changed.
3. The operations run in order. Reads see the writes before them. Nothing can fail any more.

A transaction may name the same keys thousands of times. Then its compares share one pass over them
(`overlaps`), and so do its ranges at earlier revisions (`old_ranges`). That changes no result.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.machine.budget import Budget
from etcray_storage.machine.key_set import KeySet
from etcray_storage.machine.lease_compares import verdict_on_leases
from etcray_storage.machine.leases import Leases
from etcray_storage.machine.operations import check_put_applies, execute_delete_range, execute_put
from etcray_storage.machine.overlaps import Condition, violated
from etcray_storage.machine.plain import overlap_much
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.key_index import KeyRecord
from etcray_storage.mvcc.memory.old_ranges import survey
from etcray_storage.mvcc.memory.range import execute_range
from etcray_storage.mvcc.memory.references import in_pieces
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from etcray_storage.protocol import wire
from etcray_storage.protocol.limits import MIB

COMPARED_BYTES = 4 * MIB
"""A compare of the values of a range reads this much at once."""

_UNKNOWN_TARGET = -1

_Verdicts = dict[tuple[int, Condition], bool]
"""Whether a compare holds, by its target and its condition."""


@dataclass(slots=True)
class Path:
    """Which branch of a transaction runs, and the same for the transactions nested in that branch."""

    succeeded: bool
    ops: Sequence[RequestOp]
    nested: list[Path] = field(default_factory=list)
    """There is one path for each nested transaction among `ops`, in order."""


class _Operations(NamedTuple):
    """All operations on a path, including nested ones."""

    ranges: list[RangeRequest]
    puts: list[PutRequest]
    deletes: list[DeleteRangeRequest]


def execute_txn(store: Store, leases: Leases, budget: Budget, request: TxnRequest) -> bytes:
    """The body of the TxnResponse. The request has passed `validate.check_txn`, and the store's
    change is open if the request can write.

    Raises KEY_NOT_FOUND, LEASE_NOT_FOUND, FUTURE_REV, COMPACTED, or as `Budget.charge`, before anything
    changed.
    """
    path = _choose(store, request, _evaluate_overlapping(store, request))
    operations = _Operations([], [], [])
    _check(store, leases, path, operations)
    _survey_overlapping(store, operations.ranges)
    try:
        budget.charge(*operations)
        return _execute(store, path)
    finally:
        store.index.surveyed.clear()


def chosen_writes(store: Store, request: TxnRequest) -> dict[bytes, int | None]:
    """The size of each value that the transaction would put now, and None for each single key that it would
    delete. The request has passed `validate.check_txn`."""
    writes: dict[bytes, int | None] = {}
    paths = [_choose(store, request, _evaluate_overlapping(store, request))]
    for path in paths:
        paths += path.nested
        for op in path.ops:
            if op.HasField("request_put"):
                put = op.request_put
                kept = store.index.pair(put.key) if put.ignore_value else b""
                writes[put.key] = pairs.value_size(kept) if kept else len(put.value)
            elif op.HasField("request_delete_range") and not op.request_delete_range.range_end:
                writes[op.request_delete_range.key] = None
    return writes


def _survey_overlapping(store: Store, requests: list[RangeRequest]) -> None:
    old = [request for request in requests if request.range_end and request.revision > 0]
    ranges = [(request.key, request.range_end) for request in old]
    if overlap_much(ranges):
        store.index.surveyed = survey(store.index, old, KeySet(ranges).ranges())


def _choose(store: Store, request: TxnRequest, known: _Verdicts) -> Path:
    succeeded = all(_holds(store, compare, known) for compare in request.compare)
    path = Path(succeeded, request.success if succeeded else request.failure)
    for op in path.ops:
        if op.HasField("request_txn"):
            path.nested.append(_choose(store, op.request_txn, known))
    return path


def _evaluate_overlapping(store: Store, request: TxnRequest) -> _Verdicts:
    """The verdicts of all costly compares that have keys, if they overlap much."""
    compares: list[Compare] = []
    _list_costly_compares(request, compares)
    if not overlap_much([(compare.key, compare.range_end) for compare in compares]):
        return {}
    by_target: dict[int, set[Condition]] = {}
    for compare in compares:
        if store.index.count(compare.key, compare.range_end or compare.key + b"\0"):
            target, condition = _taken_apart(compare)
            by_target.setdefault(target, set()).add(condition)
    verdicts: _Verdicts = {}
    for target, conditions in sorted(by_target.items()):
        failed = violated(conditions, _actuals(store, target, conditions))
        verdicts.update({(target, condition): condition not in failed for condition in conditions})
    return verdicts


def _list_costly_compares(request: TxnRequest, found: list[Compare]) -> None:
    """Those of ranges and of values, in all branches."""
    found += [compare for compare in request.compare if compare.range_end or compare.target == Compare.VALUE]
    for ops in (request.success, request.failure):
        for op in ops:
            if op.HasField("request_txn"):
                _list_costly_compares(op.request_txn, found)


def _taken_apart(compare: Compare) -> tuple[int, Condition]:
    target = compare.target if Compare.VERSION <= compare.target <= Compare.LEASE else _UNKNOWN_TARGET
    return target, Condition(compare.key, compare.range_end, compare.result, _expected(compare))


def _actuals(store: Store, target: int, conditions: set[Condition]) -> Iterator[tuple[bytes, int | bytes]]:
    """Each key in the conditions' ranges once, in order."""
    union = KeySet([(condition.key, condition.range_end) for condition in conditions]).ranges()
    records = [record for key, range_end in union for record in store.index.records(key, range_end)]
    for record in _with_values(store, records) if target == Compare.VALUE else records:
        yield record.key, _actual(target, record)


def _holds(store: Store, compare: Compare, known: _Verdicts) -> bool:
    """The compare must hold for every key of its range. Without a key, all numbers count as 0 and a value
    compare fails."""
    if known and (verdict := known.get(_taken_apart(compare))) is not None:
        return verdict
    if compare.range_end and compare.target == Compare.LEASE:
        verdict = verdict_on_leases(
            store.index, compare.key, compare.range_end, compare.result, compare.lease
        )
        if verdict is not None:
            return verdict
    if compare.range_end:
        records = store.index.records(compare.key, compare.range_end)
    else:
        record = store.index.get(compare.key)
        records = [] if record is None else [record]
    if not records:
        return compare.target != Compare.VALUE and _compare_record(compare, _MISSING)
    compared = _with_values(store, records) if compare.target == Compare.VALUE else records
    return all(_compare_record(compare, record) for record in compared)


def _with_values(store: Store, records: list[KeyRecord]) -> Iterator[KeyRecord]:
    """Values are read a few at a time, since a range may hold more than memory does."""
    for some in in_pieces([record.key_value for record in records], COMPARED_BYTES):
        for pair in store.whole(some):
            yield KeyRecord(pairs.key(pair), pair)


_MISSING = KeyRecord(b"", wire.key_value(b"", 0, 0, 0, b"", 0))


def _actual(target: int, record: KeyRecord) -> int | bytes:
    match target:
        case Compare.VERSION:
            return record.version
        case Compare.CREATE:
            return record.create_revision
        case Compare.MOD:
            return record.mod_revision
        case Compare.LEASE:
            return record.lease
        case Compare.VALUE:
            return record.value()
    return 0


def _expected(compare: Compare) -> int | bytes:
    """A target_union that does not fit the target counts as zero or empty."""
    match compare.target:
        case Compare.VERSION:
            return compare.version
        case Compare.CREATE:
            return compare.create_revision
        case Compare.MOD:
            return compare.mod_revision
        case Compare.LEASE:
            return compare.lease
        case Compare.VALUE:
            return compare.value
    return 0


def _compare_record(compare: Compare, record: KeyRecord) -> bool:
    """An unknown target is equal to anything; an unknown result always holds."""
    actual, expected = _actual(compare.target, record), _expected(compare)
    match compare.result:
        case Compare.EQUAL:
            return actual == expected
        case Compare.NOT_EQUAL:
            return actual != expected
        case Compare.GREATER:
            return actual > expected  # type: ignore[operator]  # both are int or both bytes
        case Compare.LESS:
            return actual < expected  # type: ignore[operator]
    return True


def _check(store: Store, leases: Leases, path: Path, checked: _Operations) -> None:
    nested = iter(path.nested)
    for op in path.ops:
        match op.WhichOneof("request"):
            case "request_range":
                _check_range_applies(store, op.request_range)
                checked.ranges.append(op.request_range)
            case "request_put":
                check_put_applies(store, leases, op.request_put)
                checked.puts.append(op.request_put)
            case "request_delete_range":
                checked.deletes.append(op.request_delete_range)
            case "request_txn":
                _check(store, leases, next(nested), checked)


def _check_range_applies(store: Store, request: RangeRequest) -> None:
    """Raises FUTURE_REV or COMPACTED. Outside a transaction a negative revision means the newest one. Inside,
    it is first compared with the compact revision, which is -1 if the store was never compacted."""
    if request.revision == 0:
        return
    if request.revision > store.revision:
        raise error_by_number(errors.FUTURE_REV.number)
    if request.revision < store.compact_revision:
        raise error_by_number(errors.COMPACTED.number)


def _execute(store: Store, path: Path) -> bytes:
    """Inner responses have headers with nothing but the revision that the operation saw or made;
    the header of an inner transaction is there, but empty."""
    responses: list[bytes] = []
    nested = iter(path.nested)
    for op in path.ops:
        match op.WhichOneof("request"):
            case "request_range":
                number, body = 1, execute_range(store, op.request_range)
                header = wire.revision_header(store.visible_revision)
            case "request_put":
                number, body = 2, execute_put(store, op.request_put)
                header = wire.revision_header(store.visible_revision)
            case "request_delete_range":
                number, body = 3, execute_delete_range(store, op.request_delete_range)
                header = wire.revision_header(store.visible_revision)
            case _:
                number, body = 4, _execute(store, next(nested))
                header = wire.EMPTY_HEADER
        responses.append(wire.bytes_field(number, header + body))
    return wire.txn_response(path.succeeded, responses)
