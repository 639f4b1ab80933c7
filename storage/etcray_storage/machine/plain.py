# etcray: pure, compiled
"""Reads plain transactions and ranges without protobuf objects, for the fast path `plain_apply`.

A plain transaction is what Kubernetes, STMs, locks and queues send: compares, reads of the newest revision,
puts of a given value, deletes of single keys, and such transactions nested. `read_txn` and `read_range`
return None for anything else, including invalid requests. Those go to protobuf, `validate` and `txn`, which
give the same results for plain requests too. So do compares that overlap much, which `txn` evaluates at once.

As in protobuf, fields may come in any order, and the last of several counts. Unlike protobuf, this accepts a
length that is padded beyond five bytes. Members of all versions must agree on such requests, and those up to
3668e8d9 leave a transaction with ranges, options or nesting to protobuf. So protobuf must accept those, too.
"""

from __future__ import annotations

from typing import Final, final

from google.protobuf.message import DecodeError
from mypy_extensions import i64

from etcray_storage.proto.rpc_pb2 import TxnRequest

RANGE: Final = 1
PUT: Final = 2
DELETE_RANGE: Final = 3
TXN: Final = 4
"""Fields of a RequestOp, and of a ResponseOp."""

VERSION: Final = 0
CREATE: Final = 1
MOD: Final = 2
VALUE: Final = 3
LEASE: Final = 4
"""The targets of a compare. The expected value's field number is the target plus `_EXPECTED`."""
_EXPECTED: Final = 4

EQUAL: Final = 0
GREATER: Final = 1
LESS: Final = 2
NOT_EQUAL: Final = 3

_SORT_ORDER_MAX: Final = 2
_SORT_TARGET_MAX: Final = 4

DEPTH_MAX: Final = 24
"""Protobuf decides on transactions that are nested more deeply, because it has a limit of its own."""

NESTING_MAX: Final = 49
"""The levels of transactions below the outermost one. Protobuf decodes 100 levels of messages, and each
transaction or operation takes two."""

OVERLAPS_MAX: Final = 16
"""A transaction's ranges are gone through one by one only if that visits no key more often."""

_NUMBER: Final = 0
_BYTES: Final = 2
"""The lower three bits of a tag; the field's number is above them."""
_MORE_FOLLOW: Final = 128
_INT64_MIN: Final = -(1 << 63)


@final
class PlainCompare:
    __slots__ = ("expected", "expected_value", "key", "range_end", "result", "target")

    def __init__(
        self, key: bytes, range_end: bytes, target: i64, result: i64, expected: i64, expected_value: bytes
    ) -> None:
        self.key = key
        self.range_end = range_end
        self.target = target
        self.result = result
        self.expected = expected
        self.expected_value = expected_value
        """This replaces `expected` if the target is the value."""


@final
class PlainOperation:
    __slots__ = (
        "has_options",
        "is_serializable",
        "key",
        "kind",
        "lease",
        "nested",
        "prev_kv",
        "range_request",
        "value",
    )

    def __init__(self, kind: i64, key: bytes, value: bytes, lease: i64, is_serializable: bool) -> None:
        self.kind = kind
        self.key = key
        self.value = value
        self.lease = lease
        self.is_serializable = is_serializable
        self.has_options = False
        self.prev_kv = False
        self.range_request = b""
        """The serialized RangeRequest, which is valid, of a read that has an end or options."""
        self.nested: PlainTxn | None = None


@final
class PlainTxn:
    """A transaction that is valid except possibly for its length. Only a missing lease or the budget can make
    it fail."""

    __slots__ = ("compares", "failure", "has_options", "succeeded", "success")

    def __init__(self) -> None:
        self.compares: list[PlainCompare] = []
        self.success: list[PlainOperation] = []
        self.failure: list[PlainOperation] = []
        self.has_options = False
        """Whether it has a range, an option or a nested transaction, even an empty one."""
        self.succeeded = False
        """`plain_apply` sets this when it evaluates the compares."""

    def width(self) -> int:
        """The lowest `ops_max` with which it passes `validate.check_txn`."""
        inner = 0
        for operation in self.success + self.failure:
            if operation.nested is not None:
                inner = max(inner, operation.nested.width())
        branch = max(len(self.success), len(self.failure))
        return max(len(self.compares), branch) + inner

    def has_put(self) -> bool:
        """The result equals that of `validate.has_put`."""
        return any(
            operation.kind == PUT or (operation.nested is not None and operation.nested.has_put())
            for operation in self.success + self.failure
        )

    def is_read_only(self) -> bool:
        """The result equals that of `validate.is_read_only_txn`."""
        return all(operation.kind == RANGE for operation in self.success + self.failure)

    def is_serializable(self) -> bool:
        """The result equals that of `validate.is_serializable_txn`."""
        return all(operation.is_serializable for operation in self.success + self.failure)


def read_txn(data: bytes) -> PlainTxn | None:
    """A serialized TxnRequest, if it is plain."""
    txn = _read_txn(data, 0, len(data), 0)
    if txn is None:
        return None
    if txn.has_options:
        try:
            TxnRequest.FromString(data)  # this costs little: objects are made only when fields are read
        except DecodeError:
            return None
        compared: list[tuple[bytes, bytes]] = []
        _list_costly_compares(txn, compared)
        if overlap_much(compared):
            return None
    return txn if _changes_no_key_twice(txn.success) and _changes_no_key_twice(txn.failure) else None


def overlap_much(ranges: list[tuple[bytes, bytes]]) -> bool:
    """Whether a key can be in more than `OVERLAPS_MAX` of these ranges. An empty end means the single key."""
    if len(ranges) <= OVERLAPS_MAX:
        return False
    edges: list[tuple[bytes, int]] = []
    for key, range_end in ranges:
        if range_end == b"\0":
            edges.append((key, 1))
        elif not range_end or key < range_end:
            edges += ((key, 1), (range_end or key + b"\0", -1))
    depth = 0
    for _, step in sorted(edges):
        depth += step
        if depth > OVERLAPS_MAX:
            return True
    return False


def _list_costly_compares(txn: PlainTxn, found: list[tuple[bytes, bytes]]) -> None:
    for compare in txn.compares:
        if compare.range_end or compare.target == VALUE:
            found.append((compare.key, compare.range_end))
    for operation in txn.success + txn.failure:
        if operation.nested is not None:
            _list_costly_compares(operation.nested, found)


def is_nested_too_deeply(data: bytes) -> bool:
    """Whether a serialized TxnRequest, which need not be valid, exceeds `NESTING_MAX`."""
    return _has_levels(data, 0, len(data), 2 * (NESTING_MAX + 1))


def _has_levels(data: bytes, position: i64, end: i64, levels: i64) -> bool:
    """The message is a TxnRequest if `levels` is even, and a RequestOp if it is odd."""
    if levels == 0:
        return True
    while position < end:
        tag, start, position = _field(data, position, end)
        leads_down = tag == TXN << 3 | _BYTES if levels & 1 else tag in (2 << 3 | _BYTES, 3 << 3 | _BYTES)
        if leads_down and _has_levels(data, start, position, levels - 1):
            return True
    return False


def read_range(data: bytes) -> PlainOperation | None:
    """A serialized RangeRequest, if it reads one key without options."""
    operation = _read_operation(RANGE << 3 | _BYTES, data, 0, len(data))
    return None if operation is None or operation.range_request else operation


def _read_txn(data: bytes, position: i64, end: i64, depth: i64) -> PlainTxn | None:
    txn = PlainTxn()
    while position < end:
        tag, start, position = _field(data, position, end)
        if tag == 1 << 3 | _BYTES:
            compare = _read_compare(txn, data, start, position)
            if compare is None:
                return None
            txn.compares.append(compare)
        elif tag == 2 << 3 | _BYTES or tag == 3 << 3 | _BYTES:
            tag_of_kind, inner, inner_end = _field(data, start, position)
            if inner_end != position:
                return None
            if tag_of_kind == TXN << 3 | _BYTES:
                operation = _read_nested(data, inner, inner_end, depth + 1)
            else:
                operation = _read_operation(tag_of_kind, data, inner, inner_end)
            if operation is None:
                return None
            if operation.has_options or operation.nested is not None:
                txn.has_options = True
            (txn.success if tag == 2 << 3 | _BYTES else txn.failure).append(operation)
        else:
            return None
    return txn


def _read_compare(txn: PlainTxn, data: bytes, position: i64, end: i64) -> PlainCompare | None:
    key = range_end = expected_value = b""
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
        elif tag == 64 << 3 | _BYTES:
            range_end = data[start:position]
            txn.has_options = True
        elif tag == _EXPECTED + VALUE << 3 | _BYTES:
            expects = field
            expected_value = data[start:position]
        elif tag & 7 == _NUMBER and _EXPECTED <= field <= _EXPECTED + LEASE and field != _EXPECTED + VALUE:
            expects = field
            expected = start
        else:
            return None
    if not key or not expects or expects != target + _EXPECTED or not EQUAL <= result <= NOT_EQUAL:
        return None
    return PlainCompare(key, range_end, target, result, expected, expected_value)


def _read_operation(tag_of_kind: i64, data: bytes, position: i64, end: i64) -> PlainOperation | None:
    if tag_of_kind & 7 != _BYTES or not RANGE <= tag_of_kind >> 3 <= DELETE_RANGE:
        return None
    kind = tag_of_kind >> 3
    operation = PlainOperation(kind, b"", b"", 0, False)
    begin = position
    while position < end:
        tag, start, position = _field(data, position, end)
        if tag == 1 << 3 | _BYTES:
            operation.key = data[start:position]
        elif kind == PUT and tag == 2 << 3 | _BYTES:
            operation.value = data[start:position]
        elif kind == PUT and tag == 3 << 3 | _NUMBER:
            operation.lease = start
        elif kind == PUT and tag == 4 << 3 | _NUMBER:
            operation.prev_kv = start != 0
            operation.has_options = True
        elif kind == RANGE and tag == 7 << 3 | _NUMBER:
            operation.is_serializable = start != 0
        elif kind == RANGE and _is_range_option(tag, start):
            operation.has_options = True
        else:
            return None
    if kind == RANGE and operation.has_options:
        operation.range_request = data[begin:end]
    return operation if operation.key else None


def _is_range_option(tag: i64, number: i64) -> bool:
    """Whether this is a valid end, limit, sort option or filter. A revision could make the read fail."""
    if tag == 5 << 3 | _NUMBER:
        return 0 <= number <= _SORT_ORDER_MAX
    if tag == 6 << 3 | _NUMBER:
        return 0 <= number <= _SORT_TARGET_MAX
    if tag & 7 == _NUMBER:
        return tag >> 3 == 3 or 8 <= tag >> 3 <= 13
    return tag == 2 << 3 | _BYTES


def _read_nested(data: bytes, position: i64, end: i64, depth: i64) -> PlainOperation | None:
    if depth > DEPTH_MAX:
        return None
    operation = PlainOperation(TXN, b"", b"", 0, False)
    operation.nested = _read_txn(data, position, end, depth)
    return None if operation.nested is None else operation


def _field(data: bytes, position: i64, end: i64) -> tuple[i64, i64, i64]:
    """Decode one field: its tag, its integer value or the start of its bytes, and its end. The tag is 0 if
    there is no complete integer or bytes field."""
    if position + 1 >= end:
        return 0, 0, end
    tag: i64 = data[position]
    number: i64 = data[position + 1]
    if tag >= _MORE_FOLLOW:
        if not 0 < number < _MORE_FOLLOW:
            return 0, 0, end
        tag = tag - _MORE_FOLLOW | number << 7
        number, position = _number(data, position + 2, end)
    elif number >= _MORE_FOLLOW:
        number, position = _number(data, position + 1, end)
    else:
        position += 2
    if position == 0:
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
    if not operations or (len(operations) == 1 and operations[0].nested is None):
        return True
    return _changed_keys(operations) is not None


def _changed_keys(operations: list[PlainOperation]) -> set[bytes] | None:
    """The keys that may change. None if one of them could change twice."""
    changed: list[bytes] = []
    for operation in operations:
        nested = operation.nested
        if nested is not None:
            success, failure = _changed_keys(nested.success), _changed_keys(nested.failure)
            if success is None or failure is None:
                return None
            changed.extend(success | failure)  # only one branch runs
        elif operation.kind != RANGE:
            changed.append(operation.key)
    distinct = set(changed)
    return distinct if len(distinct) == len(changed) else None
