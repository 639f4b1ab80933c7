"""The key index: what it keeps, and what compaction lets go."""

from __future__ import annotations

import random

from etcray_storage.mvcc.memory.key_index import UNBOUNDED, KeyIndex
from etcray_storage.mvcc.rows import RevisionRow
from etcray_storage.protocol import wire
from tests.storage.tables_model import loaded


def put(index: KeyIndex, key: bytes, value: bytes, main: int, lease: int) -> None:
    before = index.get(key)
    create, version = (main, 1) if before is None else (before.create_revision, before.version + 1)
    index.put(key, wire.key_value(key, create, main, version, value, lease), main, lease)


def found(index: KeyIndex, revision: int) -> dict[bytes, int]:
    return {record.key: main for record, main in index.mains_at(b"\0", UNBOUNDED, revision)}


def history(index: KeyIndex, key: bytes) -> list[int]:
    ((record, _),) = index.mains_at(key, b"", 1 << 40)
    return list(record.history)


def test_a_key_written_once_has_no_history() -> None:
    index = KeyIndex()
    put(index, b"a", b"1", 2, 0)
    assert history(index, b"a") == []
    put(index, b"a", b"2", 5, 0)
    assert history(index, b"a") == [2 << 1]


def test_a_deleted_key_is_kept_while_its_history_can_be_read() -> None:
    index = KeyIndex()
    put(index, b"a", b"1", 2, 0)
    assert index.delete(b"a", b"", 3) == ([b"a"], [wire.key_value(b"a", 2, 2, 1, b"1", 0)])
    assert index.get(b"a") is None
    assert index.count(b"\0", UNBOUNDED) == 0
    assert (found(index, 2), found(index, 3)) == ({b"a": 2}, {})
    index.trim(2)
    assert found(index, 2) == {b"a": 2}
    index.trim(3)
    assert found(index, 2) == {}
    assert index._newest == {}
    assert list(index._dead) == []


def test_what_was_before_a_deletion_is_kept_by_a_compaction_right_before_it() -> None:
    index = KeyIndex()
    put(index, b"a", b"1", 2, 0)
    put(index, b"a", b"2", 3, 0)
    index.delete(b"a", b"", 4)
    index.trim(3)
    assert (found(index, 3), found(index, 4)) == ({b"a": 3}, {})


def test_a_key_is_not_there_between_two_of_its_lives() -> None:
    index = KeyIndex()
    put(index, b"a", b"1", 2, 0)
    index.delete(b"a", b"", 4)
    put(index, b"a", b"2", 6, 0)
    assert [found(index, revision) for revision in range(1, 8)] == [
        {},
        {b"a": 2},
        {b"a": 2},
        {},
        {},
        {b"a": 6},
        {b"a": 6},
    ]


def test_trimming_keeps_the_newest_revision_at_the_compacted_one() -> None:
    index = KeyIndex()
    for main in range(2, 8):
        put(index, b"a", b"%d" % main, main, 0)
    index.trim(4)
    assert history(index, b"a") == [4 << 1, 5 << 1, 6 << 1]
    index.trim(7)
    assert history(index, b"a") == []


def test_trimming_drops_a_tombstone_that_a_later_life_follows() -> None:
    index = KeyIndex()
    put(index, b"a", b"1", 2, 0)
    index.delete(b"a", b"", 3)
    put(index, b"a", b"2", 4, 0)
    put(index, b"a", b"3", 5, 0)
    index.trim(3)
    assert history(index, b"a") == [4 << 1]
    assert (found(index, 3), found(index, 4), found(index, 5)) == ({}, {b"a": 4}, {b"a": 5})


def test_trimming_goes_in_bounded_steps_that_reads_do_not_notice() -> None:
    index = KeyIndex()
    for main in range(2, 102):
        put(index, b"k%d" % (main % 10), b"", main, 0)
    before = found(index, 60)
    for _ in range(200):
        index.trim(60, 1)
        assert found(index, 60) == before
    assert len(index._changed_mains) == len(index._changed) <= 2 * 41
    assert len(index._changed) - index._trimmed == 41


def test_a_key_recreated_after_its_record_was_trimmed_is_not_trimmed_with_it() -> None:
    """1. A key is written, deleted and written again; the index remembers two supersessions.
    2. A compaction between the deletion and the second life removes the record. 3. The new record of
    the same key must survive whatever the queue still holds about the old one."""
    index = KeyIndex()
    put(index, b"a", b"1", 2, 0)
    put(index, b"a", b"2", 3, 0)
    index.delete(b"a", b"", 4)
    index.trim(4, 3)
    assert index._newest == {}
    put(index, b"a", b"3", 5, 0)
    index.trim(5)
    assert found(index, 5) == {b"a": 5}
    assert list(index._live) == [b"a"]


def test_deleting_a_range_moves_exactly_its_keys() -> None:
    index = KeyIndex()
    for n in range(100):
        put(index, b"%02d" % n, b"", n + 2, 0)
    assert index.delete(b"10", b"20", 200)[0] == [b"%02d" % n for n in range(10, 20)]
    assert index.count(b"\0", UNBOUNDED) == 90
    assert index.delete(b"10", b"20", 201) == ([], [])
    assert index.delete(b"20", b"10", 201) == ([], [])
    assert len(index.delete(b"\0", UNBOUNDED, 202)[0]) == 90
    assert (index.count(b"\0", UNBOUNDED), len(found(index, 199)), len(found(index, 200))) == (0, 100, 90)


def test_a_limit_takes_the_first_keys() -> None:
    index = KeyIndex()
    for n in range(10):
        put(index, b"%d" % n, b"", n + 2, 0)
    assert index.pairs(b"3", UNBOUNDED, 2) == [index.pair(b"3"), index.pair(b"4")]
    assert index.keys(b"3", b"6") == [b"3", b"4", b"5"]


def test_a_page_of_the_past_is_a_part_of_the_whole() -> None:
    """With the number of all keys from its start on, whether much or little has changed since then."""
    draw = random.Random(1)
    names = [b"%02d" % n for n in range(30)]
    index = KeyIndex()
    for main in range(2, 120):
        if draw.random() < 0.6:
            put(index, draw.choice(names), b"", main, 0)
        else:
            index.delete(draw.choice(names), draw.choice([b"", b"", b"", b"15"]), main)
        if main == 40:
            index.trim(30, 10)
        for revision in {main, main - 1, max(30, main - 7), max(30, main - 60)}:
            key, end = draw.choice(names), draw.choice([*names, UNBOUNDED])
            whole = [(record.key, main) for record, main in index.mains_at(key, end, revision)]
            assert index.count_at(key, end, revision) == len(whole)
            for limit in (1, 3):
                page = index.mains_at(key, end, revision, limit)
                assert [(record.key, main) for record, main in page] == whole[:limit]


def test_what_can_be_read_is_right_whenever_it_is_trimmed_and_from_the_tables_too() -> None:
    """Keys with and without a past turn into each other all the time."""
    draw = random.Random(2)
    index = KeyIndex()
    rows: list[RevisionRow] = []
    states: dict[int, dict[bytes, int]] = {1: {}}
    lives: dict[bytes, tuple[int, int]] = {}
    compacted = 1
    for main in range(2, 400):
        key, lease = b"%d" % draw.randrange(8), draw.choice([0, 0, 7, 8])
        if draw.random() < 0.6:
            create, version = lives.get(key, (main, 0))
            lives[key] = create, version + 1
            put(index, key, b"%d" % main, main, lease)
            rows.append(RevisionRow(main, 0, key, b"%d" % main, create, version + 1, lease, False, 0, ""))
            states[main] = states[main - 1] | {key: main}
        elif index.delete(key, b"", main)[0]:
            del lives[key]
            rows.append(RevisionRow(main, 0, key, b"", 0, 0, 0, True, 0, ""))
            states[main] = {other: at for other, at in states[main - 1].items() if other != key}
        else:
            states[main] = states[main - 1]
        if draw.random() < 0.1:
            compacted = draw.randint(compacted, main)
        index.trim(compacted, draw.randrange(5))
        restored = KeyIndex()
        restored.restore([loaded(rows)])
        for revision in {compacted, draw.randint(compacted, main), main}:
            for one in (index, restored):
                assert found(one, revision) == states[revision]
                assert one.count_at(b"3", b"6", revision) == len(
                    [name for name in states[revision] if b"3" <= name < b"6"]
                )
        assert [index.pair(name) for name in lives] == [restored.pair(name) for name in lives]
        assert [index.attached(lease) for lease in (7, 8)] == [restored.attached(lease) for lease in (7, 8)]
    index.trim(399)
    assert all(isinstance(one, bytes) for one in index._newest.values())
    assert (sorted(index._newest), list(index._dead)) == (sorted(lives), [])


def test_restore_from_rows_of_a_compacted_table() -> None:
    """Key a lost its first revision to a compaction; b's tombstone lost what it ended."""
    index = KeyIndex()
    rows = [
        RevisionRow(4, 0, b"a", b"old", 4, 2, 0, False, 0, ""),
        RevisionRow(5, 0, b"b", b"", 0, 0, 0, True, 0, ""),
        RevisionRow(6, 0, b"a", b"v", 4, 3, 0, False, 0, ""),
        RevisionRow(7, 0, b"c", b"v", 7, 1, 9, False, 0, ""),
    ]
    index.restore([loaded(rows)])
    assert index.attached(9) == [b"c"]
    assert (found(index, 4), found(index, 7)) == ({b"a": 4}, {b"a": 6, b"c": 7})
    record = index.get(b"a")
    assert record is not None
    assert (record.value(), record.create_revision, record.version) == (b"v", 4, 3)
    index.trim(5)
    assert b"b" not in index._newest
