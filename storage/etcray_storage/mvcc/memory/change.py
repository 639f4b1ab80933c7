# etcray: pure, compiled
"""The key changes of a log entry: for watchers, the state hash, and reads of recently replaced values.

A member keeps tens of thousands of changes, and most are never read. As separate objects they would be
scattered over the heap, at the cost of a CPU cache miss each. So an entry's changes are packed into a few
buffers, and a `Change` is created on demand. A replaced pair is freed at once, and the next pair reuses its
memory.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, final

from librt.strings import BytesWriter, read_i32_le, read_i64_le, write_i32_le, write_i64_le
from mypy_extensions import i32, i64, mypyc_attr

from etcray_storage.mvcc import pair as pairs
from etcray_storage.protocol import wire
from etcray_storage.protocol.limits import MIB

COPIED_BYTES_MAX: Final = 1_024
"""A previous pair up to this size is copied if a put replaces it. All others are kept by reference: a delete
may remove any number of pairs, and must not double their memory."""

REUSED_BYTES_MAX: Final = 4 * MIB
"""The writer keeps its memory for the next entry, unless this one was larger."""
SCANNED_CHANGES_MAX: Final = 128
"""The most changes of one revision that are searched for a key; a range delete can have any number."""

_RECORD_BYTES: Final = 48
"""The fixed record of a change: main, time, and the offsets of its encoded part and its key (8 bytes each);
sub, and the sizes of key, pair and previous pair (4 each). The last is `~place` for a kept pair."""
_KEPT_BYTES: Final = 48
_ENTRY_BYTES: Final = 256
"""The approximate object overhead of a kept pair, and of an entry."""


@mypyc_attr(acyclic=True, free_list_len=1)
@final
class Change:
    """The change of one key at (main, sub). Immutable."""

    __slots__ = ("key", "main", "pair", "previous", "sub", "time_ms")

    def __init__(self, main: i64, sub: i64, time_ms: i64, key: bytes, pair: bytes, previous: bytes) -> None:
        self.main = main
        self.sub = sub
        self.time_ms = time_ms
        """The leader's clock when the change was proposed."""
        self.key = key
        self.pair = pair
        """The serialized `mvccpb.KeyValue` afterwards; empty for a deletion."""
        self.previous = previous
        """The pair before the change; empty for a creation. A reference (see `pair`) if its value was not
        cached."""

    def size(self) -> i64:
        """The approximate size, including both values."""
        return len(self.key) + len(self.pair) + pairs.size(self.previous) + _RECORD_BYTES


@mypyc_attr(acyclic=True)
@final
class Changes:
    """The changes of one entry, ordered by (main, sub). Immutable, so any thread may read them."""

    __slots__ = ("_before", "_kept", "_records", "encoded", "size")

    def __init__(self, records: bytes, encoded: bytes, before: bytes, kept: list[bytes], size: i64) -> None:
        self._records = records
        self.encoded = encoded
        """Each change's new pair or delete event, and its author; the input of the state hash."""
        self._before = before
        """Each key, and its previous pair if that was copied."""
        self._kept = kept
        self.size = size
        """The approximate memory use in bytes."""

    def __len__(self) -> int:
        return len(self._records) // _RECORD_BYTES

    def __iter__(self) -> Iterator[Change]:
        return map(self.at, range(len(self)))

    def at(self, place: i64) -> Change:
        records, at = self._records, place * _RECORD_BYTES
        pair_begin, key_begin = read_i64_le(records, at + 16), read_i64_le(records, at + 24)
        key_end = key_begin + i64(read_i32_le(records, at + 36))
        previous = i64(read_i32_le(records, at + 44))
        return Change(
            read_i64_le(records, at),
            i64(read_i32_le(records, at + 32)),
            read_i64_le(records, at + 8),
            self._before[key_begin:key_end],
            self.encoded[pair_begin : pair_begin + i64(read_i32_le(records, at + 40))],
            self._before[key_end : key_end + previous] if previous >= 0 else self._kept[~previous],
        )

    def is_of(self, place: i64, key: bytes) -> bool:
        """Whether that change is of this key."""
        at = place * _RECORD_BYTES
        begin = read_i64_le(self._records, at + 24)
        return self._before[begin : begin + i64(read_i32_le(self._records, at + 36))] == key

    def main(self, place: i64) -> i64:
        """The main revision of that change."""
        return read_i64_le(self._records, place * _RECORD_BYTES)

    def first(self) -> i64:
        """The main revision of the first change, which must exist."""
        return self.main(0)

    def last(self) -> i64:
        """The main revision of the last change."""
        return self.main(len(self) - 1)

    def place(self, main: i64) -> i64:
        """How many changes are of earlier revisions."""
        low: i64 = 0
        high: i64 = len(self)
        while low < high:
            middle = (low + high) >> 1
            if self.main(middle) < main:
                low = middle + 1
            else:
                high = middle
        return low


NO_CHANGES: Final = Changes(b"", b"", b"", [], 0)


@final
class ChangeWriter:
    """Collects the changes of the entry being applied."""

    def __init__(self) -> None:
        self._records, self._encoded, self._before = BytesWriter(), BytesWriter(), BytesWriter()
        self._kept: list[bytes] = []
        self._kept_bytes: i64 = 0

    def add(
        self, main: i64, sub: i64, time_ms: i64, key: bytes, pair: bytes, previous: bytes, author: str
    ) -> None:
        """Add a change; see `Change`. `author` is the user, or empty."""
        records = self._records
        write_i64_le(records, main)
        write_i64_le(records, time_ms)
        write_i64_le(records, len(self._encoded))
        write_i64_le(records, len(self._before))
        write_i32_le(records, i32(sub))
        write_i32_le(records, i32(len(key)))
        write_i32_le(records, i32(len(pair)))
        if pair:
            self._encoded.write(pair)
        else:
            _write_delete_event(self._encoded, key, main)
        if len(author):
            self._encoded.write(author.encode())
        self._before.write(key)
        if pair and len(previous) <= COPIED_BYTES_MAX:
            write_i32_le(records, i32(len(previous)))
            self._before.write(previous)
        else:
            write_i32_le(records, i32(~len(self._kept)))
            self._kept.append(previous)
            self._kept_bytes += len(previous) + _KEPT_BYTES

    def take(self) -> Changes:
        """Return the changes since the last call."""
        if not len(self._records):
            return NO_CHANGES
        records, encoded, before = self._records.getvalue(), self._encoded.getvalue(), self._before.getvalue()
        size = len(records) + len(encoded) + len(before) + self._kept_bytes + _ENTRY_BYTES
        changes = Changes(records, encoded, before, self._kept, size)
        self._kept, self._kept_bytes = [], 0
        if size > REUSED_BYTES_MAX:
            self._records, self._encoded, self._before = BytesWriter(), BytesWriter(), BytesWriter()
        else:
            self._records.truncate(0)
            self._encoded.truncate(0)
            self._before.truncate(0)
        return changes


def _write_delete_event(writer: BytesWriter, key: bytes, main: i64) -> None:
    """Write the same bytes as `wire.delete_event`, without its temporary objects."""
    wire.write_number(writer, 0x08, 1)
    wire.write_number(writer, 0x12, wire.number_bytes(len(key)) + len(key) + wire.number_bytes(main))
    wire.write_number(writer, 0x0A, len(key))
    writer.write(key)
    wire.write_number(writer, 0x18, main)


@final
class RecentChanges:
    """The changes of the newest entries, up to a byte limit."""

    def __init__(self, bytes_max: i64) -> None:
        self._bytes_max = bytes_max
        self._bytes: i64 = 0
        self._entries: list[Changes] = []
        self._lasts: list[int] = []
        """The last main revision of each entry."""

    def append(self, changes: Changes) -> None:
        """Add the next entry's changes. The oldest are dropped in bulk, so that the lists are
        seldom moved."""
        self._entries.append(changes)
        self._lasts.append(changes.last())
        self._bytes += changes.size
        if self._bytes > self._bytes_max:
            count = 0
            while self._bytes > self._bytes_max - self._bytes_max // 32:
                self._bytes -= self._entries[count].size
                count += 1
            del self._entries[:count], self._lasts[:count]

    def replaced(self, key: bytes, main: i64) -> bytes:
        """The pair of a key that this revision replaced or deleted; empty if it is not at hand."""
        number = bisect_left(self._lasts, main)
        if number == len(self._entries):
            return b""
        changes = self._entries[number]
        first = changes.place(main)
        for place in range(first, min(changes.place(main + 1), first + SCANNED_CHANGES_MAX)):
            if changes.is_of(place, key):
                return changes.at(place).previous
        return b""
