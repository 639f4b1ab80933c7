"""What one commit of the log holds, and how it becomes a row.

A row is (sequence, term, vote, commit, first_index, last_index, checksum, payload). Sequences count
all rows of a log, over all its segments, without a gap. The checksum covers the row and the checksum
of the row before, so that a row that is missing, changed, or of another log breaks the chain.

A journal stores it as one blob: the numbers, 8 bytes each in network order, then the payload.

Every segment opens with a header row: no entries, a `SegmentHeader` in place of them.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple, NewType

import msgspec
from zlib_ng import zlib_ng as zlib

from etcray_storage.protocol.types import Entry, HardState, Index, MemberId, Term

Sequence = NewType("Sequence", int)
"""Number of a row, from 1; 0 stands before the first row."""

Checksum = NewType("Checksum", int)
"""CRC-32 of a row and of the checksum before it. It guards against accidents, not against people who can
write the files."""

FORMAT: Final = 1
"""Version of rows and segment headers. The layout of segments has its own: see `segment`."""


class LogRecord(msgspec.Struct, frozen=True):
    """The unit of atomic log writes: a hard state and its entries."""

    hard_state: HardState
    entries: tuple[Entry, ...]
    """Contiguous. They may begin at or below the last stored index, but never at or below the
    compacted base: everything stored from there on is replaced (a conflict; Raft paper, 5.3)."""


class SegmentHeader(msgspec.Struct, frozen=True, array_like=True):
    """The payload of the row that opens a segment."""

    format: int
    segment: int
    base_index: Index
    base_term: Term
    """This is the term of the entry at `base_index`, the last one before this segment."""
    previous_checksum: Checksum
    """The checksum of the previous row, where the chain starts once older segments are removed."""
    resets: bool
    """Everything in older segments is void: a snapshot up to the base replaced it."""


class Row(NamedTuple):
    """One row as it is stored."""

    sequence: Sequence
    term: Term
    vote: MemberId
    commit: Index
    first_index: Index
    last_index: Index
    """In a row without entries, this is first_index - 1."""
    checksum: Checksum
    payload: bytes

    @property
    def hard_state(self) -> HardState:
        return HardState(self.term, self.vote, self.commit)


_PREFIX: Final = struct.Struct(">7Q")
ROW_BYTES_MIN: Final = _PREFIX.size
"""The size of a stored row without its payload."""


def row_checksum(previous: Checksum, row: Row) -> Checksum:
    """The checksum that this row must carry after a row that carries `previous`."""
    return _checksum(previous, *row[:6], row.payload)


def _checksum(
    previous: int, sequence: int, term: int, vote: int, commit: int, first: int, last: int, payload: bytes
) -> Checksum:
    prefix = _PREFIX.pack(previous, sequence, term, vote, commit, first, last)
    return Checksum(zlib.crc32(payload, zlib.crc32(prefix)))


def make_row(
    sequence: Sequence, hard_state: HardState, first: Index, last: Index, payload: bytes, previous: Checksum
) -> Row:
    """A row that continues the chain from `previous`."""
    assert last >= first - 1, f"row {sequence} goes backwards: {first}..{last}"
    term, vote, commit = hard_state.term, hard_state.vote, hard_state.commit
    checksum = _checksum(previous, sequence, term, vote, commit, first, last, payload)
    return Row(sequence, term, vote, commit, first, last, checksum, payload)


def encode_numbers(row: Row) -> bytes:
    """The fixed-size prefix of a stored row."""
    return _PREFIX.pack(*row[:7])


def decode_row(stored: bytes) -> Row:
    """Read the numbers and the payload; nothing is checked, except that it is long enough."""
    sequence, term, vote, commit, first, last, checksum = _PREFIX.unpack_from(stored)
    return Row(
        Sequence(sequence),
        Term(term),
        MemberId(vote),
        Index(commit),
        Index(first),
        Index(last),
        Checksum(checksum),
        stored[_PREFIX.size :],
    )


encode_entries = msgspec.msgpack.Encoder().encode
decode_entries = msgspec.msgpack.Decoder(tuple[Entry, ...]).decode
encode_header = msgspec.msgpack.Encoder().encode
decode_header = msgspec.msgpack.Decoder(SegmentHeader).decode


def check_record(record: LogRecord, old: HardState, base_index: Index, last_index: Index) -> None:
    """Assert that the record may be appended to a log in this state."""
    new, entries = record.hard_state, record.entries
    assert new.term >= old.term, f"term goes back from {old.term} to {new.term}"
    assert new.commit >= old.commit, f"commit goes back from {old.commit} to {new.commit}"
    if not entries:
        return
    first = entries[0].index
    assert base_index < first <= last_index + 1, (
        f"record begins at {first}, the log is {base_index + 1}..{last_index}"
    )
    assert entries[-1].index - first == len(entries) - 1, f"entries from {first} on are not contiguous"


def merge(records: list[LogRecord]) -> LogRecord:
    """Merge records into one with the same effect as appending them in order. A later record's entries
    replace an earlier one's from their first index on, and the last hard state wins."""
    assert records, "nothing to merge"
    if len(records) == 1:
        return records[0]
    entries: list[Entry] = []
    for record in records:
        if record.entries:
            first = record.entries[0].index
            if entries:
                assert first <= entries[-1].index + 1, f"gap between {entries[-1].index} and {first}"
                del entries[max(first - entries[0].index, 0) :]
            entries.extend(record.entries)
    return LogRecord(records[-1].hard_state, tuple(entries))
