# etcray: compiled
"""Builds request messages. Single-key requests, which are most of any load, use templates with slots for the
key's number and the stamp. All others are assembled from their fields."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

from librt.strings import BytesWriter
from mypy_extensions import i64

from etcray_bench.load.keys import KeySpace, Values
from etcray_bench.load.options import NUMBER_DIGITS_MIN, STAMP_BYTES
from etcray_storage.protocol.wire import bytes_field, repeated_bytes_field, varint, varint_field

PUT: Final = "/etcdserverpb.KV/Put"
RANGE: Final = "/etcdserverpb.KV/Range"
DELETE_RANGE: Final = "/etcdserverpb.KV/DeleteRange"
TXN: Final = "/etcdserverpb.KV/Txn"
LEASE_GRANT: Final = "/etcdserverpb.Lease/LeaseGrant"
LEASE_REVOKE: Final = "/etcdserverpb.Lease/LeaseRevoke"
LEASE_KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"
WATCH: Final = "/etcdserverpb.Watch/Watch"

TXN_PUTS: Final = 128
"""etcd allows this many operations in a transaction by default."""
TXN_BYTES: Final = 60_000
"""A transaction size that every server accepts."""
PUT_BYTES_AROUND: Final = 16
"""Tags and lengths of a put in a transaction."""

_VERSION_BELOW_ALL: Final = varint_field(4, -1)

_PAIRS: Final = [b"%02d" % number for number in range(100)]
_HEX_PAIRS: Final = [b"%02x" % number for number in range(256)]
"""Numbers are written in pairs of digits, because formatting them costs several times as much."""


def put(key: bytes, value: bytes) -> bytes:
    return bytes_field(1, key) + bytes_field(2, value)


def attached(lease: int) -> bytes:
    """The lease field of a put; empty for 0."""
    return varint_field(3, lease)


def get(key: bytes, end: bytes = b"", limit: int = 0, revision: int = 0, serializable: bool = False) -> bytes:
    until = bytes_field(2, end) if end else b""
    how = varint_field(3, limit) + varint_field(4, revision) + varint_field(7, int(serializable))
    return bytes_field(1, key) + until + how


def delete(key: bytes, end: bytes = b"") -> bytes:
    return bytes_field(1, key) + (bytes_field(2, end) if end else b"")


def watch(key: bytes, end: bytes = b"", start_revision: int = 0) -> bytes:
    return bytes_field(1, delete(key, end) + varint_field(3, start_revision))


def txn(operations: Sequence[bytes]) -> bytes:
    """A transaction without conditions. Wrap its operations with `to_get`, `to_put` or `to_delete`."""
    return repeated_bytes_field(2, list(operations))


def to_get(message: bytes) -> bytes:
    """Wrap a range request as an operation of a transaction."""
    return bytes_field(1, message)


def to_put(message: bytes) -> bytes:
    return bytes_field(2, message)


def to_delete(message: bytes) -> bytes:
    return bytes_field(3, message)


def guarded(key: bytes, revision: int, change: bytes) -> bytes:
    """A transaction that applies `change` if the key's mod revision is `revision` (0: if the key does not
    exist), and otherwise reads the key."""
    compare = b"\x10\x02" + bytes_field(3, key) + b"\x30" + varint(revision)  # the target is the revision
    return bytes_field(1, compare) + bytes_field(2, change) + bytes_field(3, to_get(bytes_field(1, key)))


def put_and_get(key: bytes, message: bytes) -> bytes:
    """A transaction that puts the key and reads it. Its condition, version > -1, holds even without the
    key."""
    compare = b"\x08\x01" + bytes_field(3, key) + _VERSION_BELOW_ALL
    change, read = to_put(message), to_get(bytes_field(1, key))
    return bytes_field(1, compare) + bytes_field(2, change) + bytes_field(2, read)


def lease_grant(lease: int, ttl_seconds: int) -> bytes:
    return varint_field(1, ttl_seconds) + varint_field(2, lease)


def lease_request(lease: int) -> bytes:
    """A request to revoke the lease, or to keep it alive."""
    return varint_field(1, lease)


def keys_at_once(space: KeySpace, values: Values) -> int:
    """The number of puts that every server accepts in one transaction."""
    return max(1, min(TXN_PUTS, TXN_BYTES // (values.sizes[-1] + len(space.key(0)) + PUT_BYTES_AROUND)))


def _write_digits(out: BytesWriter, number: i64) -> None:
    """Write a key's number as eight digits, which is the most that it has."""
    pairs = _PAIRS
    out.write(pairs[number // 1_000_000])
    out.write(pairs[number // 10_000 % 100])
    out.write(pairs[number // 100 % 100])
    out.write(pairs[number % 100])


@final
class GetMessage:
    """The template of a single-key read, with a slot for the key's number."""

    __slots__ = ("_after_key", "_before_key", "length")

    def __init__(self, space: KeySpace, *, serializable: bool) -> None:
        message = get(space.key(0), serializable=serializable)
        self.length = len(message)
        before_key, _, after_key = message.rpartition(b"0" * NUMBER_DIGITS_MIN)
        self._before_key: bytes = before_key
        self._after_key: bytes = after_key

    def write(self, out: BytesWriter, key: int) -> None:
        out.write(self._before_key)
        _write_digits(out, key)
        out.write(self._after_key)

    def made(self, key: int) -> bytes:
        out = BytesWriter()
        self.write(out, key)
        return out.getvalue()


@final
class PutMessage:
    """The template of a put of one size, with slots for the key's number and the stamp."""

    __slots__ = ("_before_key", "_before_stamp", "_filler", "length")

    def __init__(self, space: KeySpace, filler: bytes) -> None:
        zeros = b"0" * NUMBER_DIGITS_MIN
        message = put(space.key(0), bytes(STAMP_BYTES) + filler)
        self.length = len(message)
        before_key, _, before_stamp = message[: -STAMP_BYTES - len(filler)].rpartition(zeros)
        self._before_key: bytes = before_key
        self._before_stamp: bytes = before_stamp
        self._filler = filler

    def write(self, out: BytesWriter, key: int, stamp: int) -> None:
        hex_pairs = _HEX_PAIRS
        number: i64 = key
        out.write(self._before_key)
        _write_digits(out, number)
        out.write(self._before_stamp)
        out.write(hex_pairs[number >> 20])
        out.write(hex_pairs[number >> 12 & 0xFF])
        out.write(hex_pairs[number >> 4 & 0xFF])
        rest: i64 = stamp
        out.write(hex_pairs[(number & 0xF) << 4 | rest >> 48])
        out.write(hex_pairs[rest >> 40 & 0xFF])
        out.write(hex_pairs[rest >> 32 & 0xFF])
        out.write(hex_pairs[rest >> 24 & 0xFF])
        out.write(hex_pairs[rest >> 16 & 0xFF])
        out.write(hex_pairs[rest >> 8 & 0xFF])
        out.write(hex_pairs[rest & 0xFF])
        out.write(self._filler)

    def made(self, key: int, stamp: int) -> bytes:
        out = BytesWriter()
        self.write(out, key, stamp)
        return out.getvalue()


class Messages:
    """The templates of single-key requests for one key space."""

    def __init__(self, space: KeySpace, values: Values) -> None:
        self.space = space
        self.values = values
        self.read = GetMessage(space, serializable=False)
        self.any_read = GetMessage(space, serializable=True)
        self.puts = [PutMessage(space, values.fillers[size]) for size in values.sizes]
        """One template for each value size."""
