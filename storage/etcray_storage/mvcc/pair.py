# etcray: pure, compiled
"""Accessors for a stored pair, which is a serialized `mvccpb.KeyValue`.

For a key that was written once, memory holds only this pair, so its fields are decoded on demand. They are as
`wire.key_value` writes them: key, create revision, mod revision and version, in this order, then value and
lease if they are not empty.

A *reference* is a pair whose value is on disk. It has the value's size in place of the value, under a tag
that `mvccpb.KeyValue` does not use. Its key and mod revision name the row that holds the value. Any other
pair is *whole*; one with an empty value always is.
"""

from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64

from etcray_storage.protocol import wire

_VALUE_TAG: Final = 0x2A
_LEASE_TAG: Final = 0x30
_SIZE_TAG: Final = 0x38
_INT64_MIN: Final = -(1 << 63)
_NEGATIVE_BYTES: Final = 11
"""A negative number takes a tag and a varint of ten bytes. No other number takes as many."""


def key(pair: bytes) -> bytes:
    start = end_of_number(pair, 1)
    return pair[start : start + number_at(pair, 1)]


def create_revision(pair: bytes) -> i64:
    """The revision in which the key was last created."""
    return number_at(pair, _numbers_begin(pair) + 1)


def mod_revision(pair: bytes) -> i64:
    return number_at(pair, end_of_number(pair, _numbers_begin(pair) + 1) + 1)


def version(pair: bytes) -> i64:
    """How often the key was written since it was created."""
    return number_at(pair, _version_begins(pair))


def value(pair: bytes) -> bytes:
    """The value of a whole pair."""
    assert not is_reference(pair), f"the value of {key(pair)!r} was not read"
    start, end = _value_place(pair)
    return pair[start:end]


def held_bytes(pair: bytes) -> i64:
    """The size of the value, negated if the pair is a reference."""
    at = _value_field(pair)
    if at == len(pair) or pair[at] == _LEASE_TAG:
        return 0
    return number_at(pair, at + 1) if pair[at] == _VALUE_TAG else -number_at(pair, at + 1)


def is_reference(pair: bytes) -> bool:
    """Whether the value is missing."""
    at = _value_field(pair)
    return at < len(pair) and pair[at] == _SIZE_TAG


def value_size(pair: bytes) -> i64:
    """The size of the value, wherever it is."""
    held = held_bytes(pair)
    return held if held >= 0 else -held


def size(pair: bytes) -> i64:
    """The length of the pair when it is whole; 0 for an empty one."""
    held = held_bytes(pair) if pair else 0
    return len(pair) - held if held < 0 else len(pair)


def reference(pair: bytes) -> bytes:
    """The reference to this pair; the pair itself if it holds no value."""
    at = _value_field(pair)
    if at == len(pair) or pair[at] != _VALUE_TAG:
        return pair
    start, end = _value_place(pair)
    return pair[:at] + b"\x38" + pair[at + 1 : start] + pair[end:]


def write_reference(
    writer: BytesWriter, name: bytes, create: i64, main: i64, changes: i64, value_bytes: i64, attached: i64
) -> bytes:
    """The reference to the pair that `wire.write_key_value` makes with a value of this size."""
    writer.truncate(0)
    wire.write_number(writer, 0x0A, len(name))
    writer.write(name)
    wire.write_number(writer, 0x10, create)
    wire.write_number(writer, 0x18, main)
    wire.write_number(writer, 0x20, changes)
    if value_bytes:
        wire.write_number(writer, _SIZE_TAG, value_bytes)
    if attached:
        wire.write_number(writer, _LEASE_TAG, attached)
    return writer.getvalue()


def without_value(pair: bytes, keep_lease: bool) -> bytes:
    """Return the pair as a keys-only range shows it."""
    numbers = pair[: _value_field(pair)]
    return numbers + pair[_value_place(pair)[1] :] if keep_lease else numbers


def lease(pair: bytes) -> i64:
    """The lease that it is attached to, or 0."""
    _, end = _value_place(pair)
    if end == len(pair):
        return 0
    assert pair[end] == _LEASE_TAG, f"{pair!r} is no pair of the store"
    if len(pair) - end < _NEGATIVE_BYTES:
        return number_at(pair, end + 1)
    attached: i64 = _INT64_MIN
    for place in range(9):  # the tenth byte is the sign
        byte: i64 = pair[end + 1 + place]
        attached += (byte & 0x7F) << 7 * place
    return attached


def _value_place(pair: bytes) -> tuple[i64, i64]:
    """The start and end of the value; an empty span before the lease if the value is empty or missing."""
    at = _value_field(pair)
    if at == len(pair) or pair[at] == _LEASE_TAG:
        return at, at
    start = end_of_number(pair, at + 1)
    return start, start if pair[at] == _SIZE_TAG else start + number_at(pair, at + 1)


def _value_field(pair: bytes) -> i64:
    return end_of_number(pair, _version_begins(pair))


def number_at(data: bytes, position: i64) -> i64:
    """The non-negative varint at this position."""
    byte: i64 = data[position]
    n = byte & 0x7F
    shift: i64 = 7
    while byte >= 128:
        position += 1
        byte = data[position]
        n |= (byte & 0x7F) << shift
        shift += 7
    return n


def _numbers_begin(pair: bytes) -> i64:
    """The offset after the key."""
    return end_of_number(pair, 1) + number_at(pair, 1)


def _version_begins(pair: bytes) -> i64:
    at = end_of_number(pair, _numbers_begin(pair) + 1)
    return end_of_number(pair, at + 1) + 1


def end_of_number(data: bytes, position: i64) -> i64:
    """The end of the varint at this position."""
    while data[position] >= 128:
        position += 1
    return position + 1
