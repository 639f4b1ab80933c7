"""How the tables store values, and how files of earlier versions get there."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from etcray_storage.errors import StorageCorruptError
from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.memory.key_index import reference_of
from etcray_storage.mvcc.rows import Point, RevisionRow, TablesClosedError
from etcray_storage.mvcc.tables import layout, table_file
from etcray_storage.mvcc.tables.snapshots.snapshot_stream import parts_of
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.limits import MIB
from etcray_storage.recovery.loading import load_machine
from tests.storage.tables_model import flush, install_stream, open_compressing_all, pair_of, put, read_current

pytestmark = pytest.mark.slow

COMPRESSIONS = """SELECT DISTINCT compression FROM pragma_storage_info('revisions')
    WHERE column_name = 'value' AND segment_type = 'BLOB'"""


def rows_of(count: int, size: int, first: int = 0) -> list[RevisionRow]:
    """Ten to a revision; the values compress to a fifth."""
    noise = random.Random(first)
    return [
        put(2 + n // 10, b"key-%d" % n, noise.randbytes(size // 5).ljust(size), sub=n % 10)
        for n in range(first, first + count)
    ]


def written(tables: Tables, rows: list[RevisionRow]) -> Tables:
    tables.stage(flush(tables.applied_index + 1, rows))
    tables.write()
    tables._file.checkpoint()
    return tables


def bytes_read() -> int:
    return int(Path("/proc/self/io").read_text().split()[1])


def compressions(tables: Tables) -> set[str]:
    return {name for (name,) in tables._file.writer.query(COMPRESSIONS)}


@pytest.mark.parametrize(("size", "compression"), [(200, "ZSTD"), (10_000, "Uncompressed")])
def test_only_small_values_are_compressed_and_any_of_them_are_found(tmp_path: Path, size, compression):
    rows = rows_of(3 * MIB // size, size)
    tables = written(Tables.open(tmp_path), rows)
    for _ in range(2):
        assert compressions(tables) == {compression}
        for count in (1, 3, 4, 100):
            some = random.Random(count).sample(rows, count)
            points = [Point(row.key, row.main) for row in some]
            assert tables.rows(points) == some
            assert tables.references(points) == [reference_of(row) for row in some]
        tables.maintain(force=True)
    tables.close()
    with pytest.raises(TablesClosedError):
        tables.rows(points)


def test_long_keys_are_found_without_passing_them_to_duckdb_in_a_list(tmp_path: Path, monkeypatch):
    """With a hundred megabytes of them, that took minutes."""
    rows = [
        put(2 + n // 4, b"\xff" * (n % 2 * 50_000) + b"%d" % (n % 4), b"%d" % n, sub=n % 4) for n in range(12)
    ]
    tables = written(Tables.open(tmp_path), rows)
    passed, query = [], Engine.query_often
    monkeypatch.setattr(Engine, "query_often", lambda *call: passed.append(call[2]) or query(*call))
    some = [rows[n] for n in (11, 1, 5, 2, 4)]
    points = [Point(row.key, row.main) for row in some]
    assert tables.rows(points) == some
    assert tables.references(points) == [reference_of(row) for row in some]
    assert 100 < len(repr(passed)) < 2_000
    tables.close()


@pytest.mark.parametrize("seed", range(3))
def test_a_lookup_does_not_read_the_long_keys_of_other_revisions(tmp_path: Path, seed):
    rng = random.Random(seed)
    rows = [put(2 + n, rng.randbytes(100_000 if n % 2 else 20), b"%d" % n) for n in range(400)]
    written(Tables.open(tmp_path), rows).close()
    tables = Tables.open(tmp_path)
    some, before = rng.sample(rows[::2], 100), bytes_read()
    assert tables.rows([Point(row.key, row.main) for row in some]) == some
    assert bytes_read() - before < 5 * MIB  # the long keys have 20 MB
    some = sorted(rows, key=lambda row: row.key)[rng.randrange(390) :][:10]
    assert tables.rows([Point(row.key, row.main) for row in some]) == some
    tables.close()


def test_the_file_is_reopened_after_a_checkpoint_of_large_values_unless_a_long_read_is_under_way(
    tmp_path: Path,
):
    rows = rows_of(400, 10_000)
    tables = written(Tables.open(tmp_path), rows[:300])
    tables.stage(flush(2, rows[300:]))
    tables.write()
    stale = tables._file
    with tables.reading() as engine:
        tables.maintain()
        assert tables._file is stale
        assert engine.query("SELECT count(*) FROM revisions") == [(400,)]
    tables.maintain()
    fresh = tables._file
    assert (fresh is stale, fresh.number, fresh.wal_bytes()) == (False, stale.number, 0)
    assert tables.rows([Point(row.key, row.main) for row in rows]) == rows
    tables.maintain()
    assert tables._file is fresh
    tables.close()


def test_a_start_loads_the_newest_values_that_fit_the_cache(tmp_path: Path):
    rows = rows_of(320, 1_000)
    tables = written(Tables.open(tmp_path), rows)
    loaded = [pair for batch in tables.load(100_000) for pair in batch.pairs]
    assert loaded == [*map(reference_of, rows[:240]), *map(pair_of, rows[240:])]
    machine = load_machine(tables, (), cache_bytes=100_000)
    assert machine.uncached_values == 240
    assert machine.find_difference(rows) is None
    assert machine.find_difference([rows[0]._replace(value=b"another size")]) is not None
    tables.close()


def test_scans_and_the_feed_are_bounded_in_bytes(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(layout, "SCAN_BYTES", 100_000)
    rows = rows_of(100, 20_000)
    tables = written(Tables.open(tmp_path), rows)
    with tables.reading() as engine:
        batches = list(layout.scan(engine, "true"))
    assert max(batch.num_rows for batch in batches) <= 6
    assert [key for batch in batches for key in batch["key"].to_pylist()] == [row.key for row in rows]
    piece = tables.feed(3, tables.revision, 300_000)
    assert (piece.through, piece.rows.num_rows) == (5, 20)
    tables.close()


def test_tables_with_a_revision_without_its_size_are_refused(tmp_path: Path):
    rows = rows_of(20, 10)
    tables = written(Tables.open(tmp_path), rows)
    tables._file.writer.append("revisions", rows[-1:])
    tables.close()
    with pytest.raises(StorageCorruptError, match="21 revisions, but the sizes of 20"):
        Tables.open(tmp_path)


def test_large_values_of_an_earlier_version_are_rewritten_unless_the_quota_needs_them_compressed(
    tmp_path: Path, monkeypatch
):
    monkeypatch.setattr(table_file, "SLOW_BYTES_MIN", MIB)
    rows = rows_of(800, 10_000)
    tables = written(open_compressing_all(tmp_path / "tables"), rows)
    tables.maintain(force=True, quota_bytes=6 * MIB)
    assert compressions(tables) == {"ZSTD"}
    streamed = install_stream(tmp_path / "streamed", parts_of(tables, 6 * MIB))
    assert max(one.size_in_use_bytes for one in (tables, streamed)) < 4 * MIB
    streamed.close()
    tables.maintain(quota_bytes=60 * MIB)
    assert compressions(tables) == {"Uncompressed"}
    assert [pair for _, _, pair in read_current(tables)] == list(map(pair_of, rows))
    number = tables._file.number
    tables.maintain(quota_bytes=60 * MIB)
    assert tables._file.number == number
    tables.close()
