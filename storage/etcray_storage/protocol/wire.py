# etcray: compiled
"""Hand-written protobuf encoding for the hottest messages.

A pair is stored as a serialized `mvccpb.KeyValue`, so a response is a concatenation, without message objects
or a second copy of a value. Protobuf allows serialized fields to be concatenated in any order. That is also
why a body travels without its header: the gateway prepends `response_header`.

As in proto3, a field with its default value is not written.

Frequent requests are also decoded by hand if they have no options: `plain_put`, `plain_get`, `plain_watch`,
`plain_lease`.
"""

from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64, u8

_UINT64_MASK: Final = (1 << 64) - 1
_SHORT_END: Final = 1 << 14
_LONG_END: Final = 1 << 28
_SHORT: Final = tuple(bytes((n,)) if n < 128 else bytes((n & 0x7F | 0x80, n >> 7)) for n in range(_SHORT_END))
_MORE: Final = tuple(bytes((n & 0x7F | 0x80, n >> 7 | 0x80)) for n in range(_SHORT_END))
"""Lookup tables for varints of up to 14 bits, and for the first 14 bits of longer ones. Computing them byte
by byte costs three times as much."""
_MORE_FOLLOW: Final = 128
"""A varint's continuation bit."""
_PLAIN_PUT_MIN: Final = 6
"""The shortest plain put: a one-byte key and a one-byte value, each with its tag and its size."""
_PLAIN_WATCH_MIN: Final = 5
"""The shortest plain watch: a one-byte key, in a field nested in another field."""
_PLAIN_LEASE_MAX: Final = 10
"""A tag, and the nine bytes of the largest number that is not negative."""

SUCCEEDED: Final = b"\x10\x01"
"""The start of a TxnResponse body whose compares succeeded."""

EMPTY_HEADER: Final = b"\x0a\x00"
"""An empty response header, as a nested transaction has."""


def varint(n: int) -> bytes:
    """A number as protobuf writes it. Negative ones become 64-bit two's complement: ten bytes."""
    if n < 0:
        n &= _UINT64_MASK
    if n < _SHORT_END:
        return _SHORT[n]
    if n < _LONG_END:
        return _MORE[n & 0x3FFF] + _SHORT[n >> 14]
    return _MORE[n & 0x3FFF] + _MORE[n >> 14 & 0x3FFF] + varint(n >> 28)


def varint_field(number: int, n: int) -> bytes:
    """A field of an integer, bool or enum type; nothing for 0."""
    if n == 0:
        return b""
    return varint(number << 3) + varint(n)


def bytes_field(number: int, content: bytes) -> bytes:
    """A field of bytes, a string or a serialized message. It is written even if it is empty."""
    return varint(number << 3 | 2) + varint(len(content)) + content


def repeated_bytes_field(number: int, contents: list[bytes]) -> bytes:
    """One field for each of `contents`, in order."""
    return b"".join(_repeated(number, contents))


def _repeated(number: int, contents: list[bytes]) -> list[bytes]:
    tag = varint(number << 3 | 2)
    parts: list[bytes] = []
    for content in contents:
        parts.append(tag)
        parts.append(varint(len(content)))
        parts.append(content)
    return parts


def response_header(cluster_id: int, member_id: int, revision: int, term: int) -> bytes:
    """Field 1 of every response, to be put in front of an answer's body."""
    return bytes_field(
        1,
        varint_field(1, cluster_id)
        + varint_field(2, member_id)
        + varint_field(3, revision)
        + varint_field(4, term),
    )


def header_around(start: bytes, revision: i64, end: bytes) -> bytes:
    """Build the same bytes as `response_header`, from the encoded fields before and after the revision."""
    writer = BytesWriter()
    write_number(writer, 0x0A, len(start) + (number_bytes(revision) if revision else 0) + len(end))
    writer.write(start)
    if revision:
        write_number(writer, 0x18, revision)
    writer.write(end)
    return writer.getvalue()


def revision_header(revision: int) -> bytes:
    """Field 1 of the response to an operation inside a transaction: only a revision."""
    return bytes_field(1, varint_field(3, revision))


def key_value(
    key: bytes, create_revision: i64, mod_revision: i64, version: i64, value: bytes, lease: i64
) -> bytes:
    """A serialized `mvccpb.KeyValue` with its fields in canonical order."""
    return write_key_value(BytesWriter(), key, create_revision, mod_revision, version, value, lease)


def write_key_value(
    writer: BytesWriter, key: bytes, create_revision: i64, mod_revision: i64, version: i64, value: bytes,
    lease: i64,
) -> bytes:  # fmt: skip
    """Build the same bytes as `key_value`, but reuse `writer`, which is cheaper for many pairs."""
    writer.truncate(0)
    write_number(writer, 0x0A, len(key))
    writer.write(key)
    write_number(writer, 0x10, create_revision)
    write_number(writer, 0x18, mod_revision)
    write_number(writer, 0x20, version)
    if value:
        write_number(writer, 0x2A, len(value))
        writer.write(value)
    if lease:
        write_number(writer, 0x30, lease)
    return writer.getvalue()


def put_event(pair: bytes) -> bytes:
    """A serialized `mvccpb.Event` of a put, without the previous pair."""
    return bytes_field(2, pair)


def delete_event(key: bytes, main: int) -> bytes:
    """A serialized `mvccpb.Event` of a deletion, which has only the key and the revision."""
    return b"\x08\x01" + bytes_field(2, bytes_field(1, key) + varint_field(3, main))


def range_response(key_values: list[bytes], more: bool, count: int) -> bytes:
    """The body of a RangeResponse, from serialized pairs. It may be large, and is made in one go."""
    parts = _repeated(2, key_values)
    if more:
        parts.append(b"\x18\x01")
    parts.append(varint_field(4, count))
    return b"".join(parts)


def put_response(previous: bytes | None) -> bytes:
    """The body of a PutResponse; `previous` is the serialized pair that was asked for and existed."""
    return b"" if previous is None else bytes_field(2, previous)


def delete_range_response(deleted: int, previous: list[bytes]) -> bytes:
    """The body of a DeleteRangeResponse."""
    return varint_field(2, deleted) + repeated_bytes_field(3, previous)


def txn_response(succeeded: bool, responses: list[bytes]) -> bytes:
    """The body of a TxnResponse; each response is a serialized ResponseOp."""
    return (SUCCEEDED if succeeded else b"") + repeated_bytes_field(3, responses)


def plain_put(data: bytes) -> i64:
    """The offset of the key's end in a serialized PutRequest that has only a key and a value. 0 for any other
    request, including one with a length that is not minimally encoded or needs more than two bytes."""
    size: i64 = len(data)
    if size < _PLAIN_PUT_MIN or data[0] != 0x0A:
        return 0
    key_end: i64 = data[1] + 2
    start = key_end + 2
    if key_end == 2 or key_end >= 2 + _MORE_FOLLOW or start >= size or data[key_end] != 0x12:
        return 0
    value_size: i64 = data[start - 1]
    if value_size >= _MORE_FOLLOW:
        upper: i64 = data[start]
        if upper == 0 or upper >= _MORE_FOLLOW:
            return 0
        value_size += (upper - 1) << 7
        start += 1
    return key_end if value_size and start + value_size == size else 0


def plain_put_keys(requests: list[bytes], position: i64, end: i64) -> list[bytes]:
    """The keys of the requests from a position on, up to `end` or the first that is no `plain_put`."""
    keys: list[bytes] = []
    while position < end:
        data = requests[position]
        key_end = plain_put(data)
        if key_end == 0:
            break
        keys.append(data[2:key_end])
        position += 1
    return keys


def plain_value(data: bytes) -> bytes:
    """The value of a `plain_put`."""
    size_at: i64 = data[1] + 3
    return data[size_at + (1 if data[size_at] < _MORE_FOLLOW else 2) :]


def plain_watch(data: bytes) -> tuple[bytes, bytes]:
    """The key and range end of a serialized WatchRequest that creates a watcher without options. The key is
    empty for any other request, and for one whose length needs more than one byte."""
    size: i64 = len(data)
    if size < _PLAIN_WATCH_MIN or data[0] != 0x0A or data[1] != size - 2 or size - 2 >= _MORE_FOLLOW:
        return b"", b""
    key_end: i64 = data[3] + 4
    if data[2] != 0x0A or key_end > size:
        return b"", b""
    if key_end == size:
        return data[4:], b""
    start = key_end + 2
    if start >= size or data[key_end] != 0x12 or data[key_end + 1] != size - start:
        return b"", b""
    return data[4:key_end], data[start:]


def plain_lease(data: bytes) -> i64:
    """The lease in a serialized LeaseKeepAliveRequest; 0 if there is none, or something else."""
    size: i64 = len(data)
    if size > _PLAIN_LEASE_MAX or size < 2 or data[0] != 0x08:
        return 0
    lease: i64 = 0
    shift: i64 = 0
    for at in range(1, size):
        byte: i64 = data[at]
        lease |= (byte & 0x7F) << shift
        if byte < _MORE_FOLLOW:
            return lease if at == size - 1 else 0
        shift += 7
    return 0


def plain_get(data: bytes) -> i64:
    """The offset of the key's end in a serialized RangeRequest whose only option is `serializable`. 0 for any
    other request, and for a key whose length needs more than one byte."""
    size: i64 = len(data)
    if size < 3 or data[0] != 0x0A:
        return 0
    key_end: i64 = data[1] + 2
    if key_end == 2 or key_end >= 2 + _MORE_FOLLOW:
        return 0
    if size == key_end or (size == key_end + 2 and data[key_end] == 0x38 and data[key_end + 1] == 1):
        return key_end
    return 0


def found_pair(pair: bytes) -> bytes:
    """The body of a RangeResponse with exactly one pair; a faster `range_response`."""
    return b"".join((b"\x12", varint(len(pair)), pair, b"\x20\x01"))


def write_number(writer: BytesWriter, tag: i64, n: i64) -> None:
    """Write a tag and a number. Unlike `varint` it uses no lookup table, where old revisions would miss the
    CPU cache."""
    writer.append(u8(tag))
    if n < 0:
        writer.write(varint(n))
        return
    while n >= _MORE_FOLLOW:
        writer.append(u8(n & 0x7F | 0x80))
        n >>= 7
    writer.append(u8(n))


def number_bytes(n: i64) -> i64:
    """The bytes that `write_number` writes for a non-negative number."""
    size: i64 = 2
    while n >= _MORE_FOLLOW:
        size += 1
        n >>= 7
    return size


def write_response_op(writer: BytesWriter, kind: i64, revision: i64, body: bytes) -> None:
    """One of the responses of a `txn_response`, with its `revision_header`. `kind` is its field."""
    header_size = number_bytes(revision)
    size = 2 + header_size + len(body)
    write_number(writer, 0x1A, number_bytes(size) + size)
    write_number(writer, kind << 3 | 2, size)
    write_number(writer, 0x0A, header_size)
    write_number(writer, 0x18, revision)
    writer.write(body)
