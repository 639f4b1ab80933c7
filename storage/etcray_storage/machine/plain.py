# etcray: pure, compiled
"""The fast path for plain transactions and ranges, without protobuf objects.

A plain transaction is what Kubernetes and STMs send: compares of single keys, then puts, deletes and reads of
single keys, without options. `read_txn` and `read_range` return None for anything else, including invalid
requests. Those go to protobuf, `validate` and `txn`, which give the same results for plain requests too.

As in protobuf, fields may come in any order, and the last of several counts.
"""

from __future__ import annotations

from typing import Final, final

from librt.strings import BytesWriter
from mypy_extensions import i64

from etcray_storage import errors, wire
from etcray_storage.errors import error_by_number
from etcray_storage.machine.leases import Leases
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.store import Store

RANGE: Final = 1
PUT: Final = 2
DELETE_RANGE: Final = 3
"""Fields of a RequestOp, and of a ResponseOp."""

_VERSION: Final = 0
_CREATE: Final = 1
_MOD: Final = 2
_VALUE: Final = 3
_LEASE: Final = 4
"""The targets of a compare. The expected value's field number is the target plus `_EXPECTED`."""
_EXPECTED: Final = 4

_EQUAL: Final = 0
_GREATER: Final = 1
_LESS: Final = 2
_NOT_EQUAL: Final = 3

_NUMBER: Final = 0
_BYTES: Final = 2
"""The lower three bits of a tag; the field's number is above them."""
_MORE_FOLLOW: Final = 128
_INT64_MIN: Final = -(1 << 63)


@final
class PlainCompare:
    __slots__ = ("expected", "expected_value", "key", "result", "target")

    def __init__(self, key: bytes, target: i64, result: i64, expected: i64, expected_value: bytes) -> None:
        self.key = key
        self.target = target
        self.result = result
        self.expected = expected
        self.expected_value = expected_value
        """This replaces `expected` if the target is the value."""


@final
class PlainOperation:
    __slots__ = ("is_serializable", "key", "kind", "lease", "value")

    def __init__(self, kind: i64, key: bytes, value: bytes, lease: i64, is_serializable: bool) -> None:
        self.kind = kind
        self.key = key
        self.value = value
        self.lease = lease
        self.is_serializable = is_serializable


@final
class PlainTxn:
    """A transaction that is valid except possibly for its length. Only a missing lease can make it fail."""

    __slots__ = ("compares", "failure", "success")

    def __init__(self) -> None:
        self.compares: list[PlainCompare] = []
        self.success: list[PlainOperation] = []
        self.failure: list[PlainOperation] = []

    def width(self) -> int:
        """The length of its longest list."""
        branch = max(len(self.success), len(self.failure))
        return max(len(self.compares), branch)

    def has_put(self) -> bool:
        """The result equals that of `validate.has_put`."""
        return any(operation.kind == PUT for operation in self.success + self.failure)

    def is_read_only(self) -> bool:
        """The result equals that of `validate.is_read_only_txn`."""
        return all(operation.kind == RANGE for operation in self.success + self.failure)

    def is_serializable(self) -> bool:
        """The result equals that of `validate.is_serializable_txn`."""
        return all(operation.is_serializable for operation in self.success + self.failure)


def read_txn(data: bytes) -> PlainTxn | None:
    """A serialized TxnRequest, if it is plain."""
    txn = PlainTxn()
    position: i64 = 0
    end: i64 = len(data)
    while position < end:
        tag, start, position = _field(data, position, end)
        if tag == 1 << 3 | _BYTES:
            compare = _read_compare(data, start, position)
            if compare is None:
                return None
            txn.compares.append(compare)
        elif tag == 2 << 3 | _BYTES or tag == 3 << 3 | _BYTES:
            tag_of_kind, inner, inner_end = _field(data, start, position)
            if inner_end != position:
                return None
            operation = _read_operation(tag_of_kind, data, inner, inner_end)
            if operation is None:
                return None
            (txn.success if tag == 2 << 3 | _BYTES else txn.failure).append(operation)
        else:
            return None
    return txn if _changes_no_key_twice(txn.success) and _changes_no_key_twice(txn.failure) else None


def read_range(data: bytes) -> PlainOperation | None:
    """A serialized RangeRequest, if it is plain."""
    return _read_operation(RANGE << 3 | _BYTES, data, 0, len(data))


def _read_compare(data: bytes, position: i64, end: i64) -> PlainCompare | None:
    key = expected_value = b""
    target: i64 = 0
    result: i64 = 0
    expected: i64 = 0
    expects: i64 = 0
    while position < end:
        tag, start, position = _field(data, position, end)
        field = tag >> 3
        if tag == 1 << 3 | _NUMBER:
            result = start
        elif tag == 2 << 3 | _NUMBER:
            target = start
        elif tag == 3 << 3 | _BYTES:
            key = data[start:position]
        elif tag == _EXPECTED + _VALUE << 3 | _BYTES:
            expects = field
            expected_value = data[start:position]
        elif tag & 7 == _NUMBER and _EXPECTED <= field <= _EXPECTED + _LEASE and field != _EXPECTED + _VALUE:
            expects = field
            expected = start
        else:
            return None
    if not key or not expects or expects != target + _EXPECTED or not _EQUAL <= result <= _NOT_EQUAL:
        return None
    return PlainCompare(key, target, result, expected, expected_value)


def _read_operation(tag_of_kind: i64, data: bytes, position: i64, end: i64) -> PlainOperation | None:
    if tag_of_kind & 7 != _BYTES or not RANGE <= tag_of_kind >> 3 <= DELETE_RANGE:
        return None
    kind = tag_of_kind >> 3
    key = value = b""
    lease: i64 = 0
    is_serializable = False
    while position < end:
        tag, start, position = _field(data, position, end)
        if tag == 1 << 3 | _BYTES:
            key = data[start:position]
        elif kind == PUT and tag == 2 << 3 | _BYTES:
            value = data[start:position]
        elif kind == PUT and tag == 3 << 3 | _NUMBER:
            lease = start
        elif kind == RANGE and tag == 7 << 3 | _NUMBER:
            is_serializable = start != 0
        else:
            return None
    return PlainOperation(kind, key, value, lease, is_serializable) if key else None


def _field(data: bytes, position: i64, end: i64) -> tuple[i64, i64, i64]:
    """Decode one field: its tag, its integer value or the start of its bytes, and its end. The tag is 0 if
    there is no complete integer or bytes field."""
    tag: i64 = data[position] if position < end else 0
    number, position = _number(data, position + 1, end)
    if position == 0 or tag >= _MORE_FOLLOW:
        return 0, 0, end
    if tag & 7 == _NUMBER:
        return tag, number, position
    if tag & 7 != _BYTES or not 0 <= number <= end - position:
        return 0, 0, end
    return tag, position, position + number


def _number(data: bytes, position: i64, end: i64) -> tuple[i64, i64]:
    """Decode a varint, and return it with its end; the end is 0 if it is malformed."""
    number: i64 = 0
    shift: i64 = 0
    while position < end:
        byte: i64 = data[position]
        position += 1
        if shift == 63:
            return (number + _INT64_MIN, position) if byte == 1 else (0, 0)
        number |= (byte & 127) << shift
        if byte < _MORE_FOLLOW:
            return number, position
        shift += 7
    return 0, 0


def _changes_no_key_twice(operations: list[PlainOperation]) -> bool:
    if len(operations) < 2:
        return True
    changed = [operation.key for operation in operations if operation.kind != RANGE]
    return len(changed) < 2 or len(set(changed)) == len(changed)


def execute_range(store: Store, key: bytes) -> bytes:
    """The body of the RangeResponse."""
    pair = store.index.pair(key)
    return wire.found_pair(store.one_for_response(pair)) if pair else b""


def execute_txn(store: Store, leases: Leases, txn: PlainTxn) -> bytes:
    """The body of the TxnResponse. The store's change is open if the transaction can write.

    Raises LEASE_NOT_FOUND before anything changed."""
    succeeded = all(_holds(store, store.index.pair(compare.key), compare) for compare in txn.compares)
    operations = txn.success if succeeded else txn.failure
    for operation in operations:
        if operation.lease and operation.lease not in leases:
            raise error_by_number(errors.LEASE_NOT_FOUND.number)
    response = BytesWriter()
    if succeeded:
        response.write(wire.SUCCEEDED)
    for operation in operations:
        if operation.kind == PUT:
            store.put(operation.key, operation.value, operation.lease)
            body = b""
        elif operation.kind == DELETE_RANGE:
            body = wire.delete_range_response(store.delete(operation.key, b""), [])
        else:
            body = execute_range(store, operation.key)
        wire.write_response_op(response, operation.kind, store.visible_revision, body)
    return response.getvalue()


def _holds(store: Store, pair: bytes, compare: PlainCompare) -> bool:
    """For a missing key, all numbers are 0 and every value compare fails."""
    target, result = compare.target, compare.result
    if target == _VALUE:
        if not pair:
            return False
        value, expected_value = store.value(pair), compare.expected_value
        is_equal, is_greater = value == expected_value, value > expected_value
    else:
        actual: i64 = 0
        if not pair:
            pass
        elif target == _MOD:
            actual = pairs.mod_revision(pair)
        elif target == _CREATE:
            actual = pairs.create_revision(pair)
        elif target == _VERSION:
            actual = pairs.version(pair)
        else:
            actual = pairs.lease(pair)
        is_equal, is_greater = actual == compare.expected, actual > compare.expected
    if result == _EQUAL:
        return is_equal
    if result == _NOT_EQUAL:
        return not is_equal
    return is_greater if result == _GREATER else not is_greater and not is_equal
