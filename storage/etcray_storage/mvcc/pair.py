# etcray: pure, compiled
"""What a stored pair says: the numbers and the value, cut out of the serialized `mvccpb.KeyValue`.

Memory holds nothing beside the pair for a key that was written once, so whoever wants to know its version
reads it here. The fields are as `wire.key_value` writes them: key, create revision, mod revision and version
are always there, in this order, then value and lease if they are not empty.
"""

from __future__ import annotations

from typing import Final

from mypy_extensions import i64

from etcray_storage.proto.kv_pb2 import KeyValue

_VALUE_TAG: Final = 0x2A
_LEASE_TAG: Final = 0x30
_NEGATIVE_BYTES: Final = 11
"""Of a field with a number below zero; all others are shorter."""


def key(pair: bytes) -> bytes:
    """The key."""
    start = _end_of_number(pair, 1)
    return pair[start : start + number_at(pair, 1)]


def create_revision(pair: bytes) -> i64:
    """In which revision the key's present life began."""
    return number_at(pair, _numbers_begin(pair) + 1)


def mod_revision(pair: bytes) -> i64:
    """In which revision this pair was written."""
    return number_at(pair, _end_of_number(pair, _numbers_begin(pair) + 1) + 1)


def version(pair: bytes) -> i64:
    """How often the key was written in its present life."""
    return number_at(pair, _version_begins(pair))


def value(pair: bytes) -> bytes:
    """The value."""
    start, end = _value_place(pair)
    return pair[start:end]


def lease(pair: bytes) -> i64:
    """The lease that it is attached to, or 0."""
    _, end = _value_place(pair)
    if end == len(pair):
        return 0
    assert pair[end] == _LEASE_TAG, f"{pair!r} is no pair of the store"
    if len(pair) - end < _NEGATIVE_BYTES:
        return number_at(pair, end + 1)
    attached: i64 = KeyValue.FromString(pair).lease
    return attached


def _value_place(pair: bytes) -> tuple[i64, i64]:
    """Where the value begins and ends; nowhere, in front of the lease, if it is empty."""
    at = _end_of_number(pair, _version_begins(pair))
    if at == len(pair) or pair[at] != _VALUE_TAG:
        return at, at
    start = _end_of_number(pair, at + 1)
    return start, start + number_at(pair, at + 1)


def number_at(data: bytes, position: i64) -> i64:
    """The number that begins there; not for negative ones."""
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
    """Behind the key."""
    return _end_of_number(pair, 1) + number_at(pair, 1)


def _version_begins(pair: bytes) -> i64:
    at = _end_of_number(pair, _numbers_begin(pair) + 1)
    return _end_of_number(pair, at + 1) + 1


def _end_of_number(data: bytes, position: i64) -> i64:
    while data[position] >= 128:
        position += 1
    return position + 1
