"""What is packed in bulk must be read again as it was."""

from __future__ import annotations

from itertools import accumulate

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.columns import CHUNK_BYTES, CHUNK_ROWS, Rows, RowWriter
from etcray_storage.mvcc.memory.change import (
    COPIED_BYTES_MAX,
    SCANNED_CHANGES_MAX,
    Change,
    ChangeWriter,
    RecentChanges,
)
from etcray_storage.mvcc.rows import Point, RevisionRow
from etcray_storage.mvcc.tables.staged import as_arrow
from etcray_storage.proto.kv_pb2 import KeyValue
from etcray_storage.protocol import wire
from tests.gateway.watch.truth import fields, packed
from tests.storage.tables_model import delete, put, rows_of

pytestmark = pytest.mark.slow

SIZES = st.sampled_from([0, 1, 127, 128, COPIED_BYTES_MAX, COPIED_BYTES_MAX + 1, 16383, 16384])
NUMBERS = st.sampled_from([1, 127, 128, 1 << 14, 1 << 28, 1 << 35, (1 << 63) - 1])
LEASES = st.sampled_from([0, 0, 1, -1, 1 << 62, -(1 << 63)])
SUBS = st.integers(0, 1 << 30)
KEYS = SIZES.map(lambda size: b"k" * (size + 1))
VALUES = SIZES.map(lambda size: b"v" * size)
AUTHORS = st.sampled_from(["", "", "root", "Zoë"])
ROWS = st.builds(
    RevisionRow, NUMBERS, SUBS, KEYS, VALUES, NUMBERS, NUMBERS, LEASES, st.just(False), NUMBERS, AUTHORS
) | st.builds(delete, st.integers(1, 1 << 40), KEYS, SUBS)
CHANGES = st.builds(Change, NUMBERS, SUBS, NUMBERS, KEYS, VALUES, VALUES)


@given(KEYS, NUMBERS, NUMBERS, NUMBERS, VALUES, LEASES)
def test_a_stored_pair_is_read_without_protobuf(key, create, main, version, value, lease) -> None:
    pair = wire.key_value(key, create, main, version, value, lease)
    parts = [pairs.key, pairs.create_revision, pairs.mod_revision, pairs.version, pairs.value, pairs.lease]
    assert [read(pair) for read in parts] == [key, create, main, version, value, lease]
    message = KeyValue(
        key=key, create_revision=create, mod_revision=main, version=version, value=value, lease=lease
    )
    assert message.SerializeToString() == pair


def in_chunks(pieces: list[list[RevisionRow]]) -> Rows:
    """A chunk for each piece, by one writer, which is looked at in between."""
    writer = RowWriter()
    chunks = []
    for piece in pieces:
        for count, row in enumerate(piece, 1):
            writer.add(*row[:7], row.time_ms, row.author)
            assert (writer.count, list(writer.so_far())) == (count, piece[:count])
        chunks += writer.take().chunks
    assert (writer.count, list(writer.take())) == (0, [])
    assert len(chunks) == sum(map(bool, pieces))
    return Rows(chunks)


@given(st.lists(st.lists(ROWS, max_size=12), max_size=4), st.data())
def test_columns_hold_the_rows_that_were_written(pieces: list[list[RevisionRow]], data) -> None:
    made, rows = [row for piece in pieces for row in piece], in_chunks(pieces)
    assert list(rows) == made
    begin, end = sorted(data.draw(st.integers(0, len(made))) for _ in range(2))
    table = as_arrow(rows, begin, end)
    table.validate(full=True)
    assert [RevisionRow(**row) for row in table.to_pylist()] == made[begin:end]


@pytest.mark.parametrize(
    ("count", "size", "chunks"), [(CHUNK_ROWS + 1, 1, [CHUNK_ROWS, 1]), (5, CHUNK_BYTES // 2, [2, 2, 1])]
)
def test_a_chunk_ends_by_its_rows_or_by_its_bytes(count: int, size: int, chunks: list[int]) -> None:
    made = [put(main, b"k", b"v" * size) for main in range(2, 2 + count)]
    rows = rows_of(made)
    assert [chunk.count for chunk in rows.chunks] == chunks
    assert list(rows) == made
    assert rows.size == pytest.approx(as_arrow(rows, 0, count).nbytes, rel=0.05)


@given(st.lists(st.integers(1, 4), max_size=12), st.integers(1, 7), st.data())
def test_rows_are_found_and_cut_by_whole_revisions(widths: list[int], chunk_rows: int, data) -> None:
    made = [put(2 * n + 2, b"k%d" % sub, sub=sub) for n, width in enumerate(widths) for sub in range(width)]
    rows = in_chunks([made[at : at + chunk_rows] for at in range(0, len(made), chunk_rows)])
    points = [Point(b"k%d" % sub, main) for main in range(28) for sub in range(5)]
    assert rows.find(points) == {Point(row.key, row.main): row for row in made}
    first, last = data.draw(st.integers(0, 28)), data.draw(st.integers(0, 28))
    bytes_max = data.draw(st.integers(1, 1_000))
    end = begin = sum(row.main < first for row in made)
    assert rows.place(first) == begin
    for bound in accumulate(widths):
        is_full = rows.bytes_before(end) - rows.bytes_before(begin) >= bytes_max
        if bound > end and made[end].main <= last and not is_full:
            end = bound
    assert rows.end_of_piece(begin, last, bytes_max) == end


@given(st.lists(st.lists(st.tuples(CHANGES, AUTHORS), max_size=8), max_size=3))
def test_changes_are_unpacked_as_they_were(entries: list[list[tuple[Change, str]]]) -> None:
    writer = ChangeWriter()
    taken = []
    for entry in entries:
        for c, author in entry:
            writer.add(c.main, c.sub, c.time_ms, c.key, c.pair, c.previous, author)
        taken.append(writer.take())
    for entry, changes in zip(entries, taken, strict=True):
        assert fields(changes) == fields(change for change, _ in entry)
        assert changes.size >= sum(len(c.key) + len(c.pair) + len(c.previous) for c, _ in entry)
        assert changes.encoded == b"".join(
            (c.pair or wire.delete_event(c.key, c.main)) + author.encode() for c, author in entry
        )


def test_what_a_deletion_ends_is_not_copied() -> None:
    previous = b"p" * 100
    assert packed([Change(2, 0, 0, b"k", b"", previous)]).at(0).previous is previous


def test_recent_changes_are_bounded_in_bytes_and_in_looks() -> None:
    recent = RecentChanges(100_000)
    for main in range(2, 1_000):
        recent.append(packed([Change(main, 0, 0, b"k", b"p" * 500, b"%d" % main)]))
    known = [main for main in range(1_002) if recent.replaced(b"k", main)]
    assert known == list(range(known[0], 1_000))
    assert 100 < len(known) < 200
    assert (recent.replaced(b"k", 999), recent.replaced(b"other", 999)) == (b"999", b"")
    recent.append(packed(Change(1_000, n, 0, b"%d" % n, b"", b"old") for n in range(SCANNED_CHANGES_MAX + 1)))
    assert [recent.replaced(b"%d" % n, 1_000) for n in (SCANNED_CHANGES_MAX - 1, SCANNED_CHANGES_MAX)] == [
        b"old",
        b"",
    ]
