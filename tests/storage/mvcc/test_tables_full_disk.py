"""What can wait finds no room: the old file stays, and the tables go on."""

from __future__ import annotations

import random
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray_storage.errors import StorageFullError
from etcray_storage.files.disk_space import MAINTENANCE_FREE_BYTES_MIN
from etcray_storage.mvcc.rows import Point
from etcray_storage.mvcc.tables import generations, table_file
from etcray_storage.mvcc.tables import tables as tables_module
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.limits import MIB
from tests.storage.small_disk import fill, small_disk
from tests.storage.tables_model import flush, names, put, puts, read_history

pytestmark = pytest.mark.slow

ROWS = 2_000


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path / "disk", 128) as mount:
        yield mount


@pytest.fixture
def tables(disk: Path) -> Iterator[Tables]:
    """With 16 MB in the WAL, that cannot be compressed."""
    tables = Tables.open(disk / "tables")
    rng = random.Random(1)
    tables.stage(flush(1, [put(main, b"key-%d" % main, rng.randbytes(8_000)) for main in range(2, ROWS + 2)]))
    tables.write()
    yield tables
    tables.close()


def check_that_all_goes_on(tables: Tables, disk: Path) -> None:
    assert [main for _, main, _ in read_history(tables)] == list(range(2, ROWS + 2))
    assert tables.rows([Point(b"key-7", 7)])[0].main == 7
    (disk / "filler").unlink()
    tables.stage(puts(2, ROWS + 2, 10))
    tables.write()
    tables.maintain(force=True)
    assert len(read_history(tables)) == ROWS + 10


def test_a_rewrite_without_room_leaves_some_to_others(tables: Tables, disk: Path) -> None:
    fill(disk, leave=MAINTENANCE_FREE_BYTES_MIN + 8 * MIB)
    with pytest.raises(StorageFullError, match="no space left on device"):
        tables.maintain(force=True)
    assert names(disk / "tables") == ["mvcc-00000001.duckdb"]
    check_that_all_goes_on(tables, disk)


def test_a_snapshot_without_room_leaves_nothing_behind(tables: Tables, disk: Path) -> None:
    fill(disk, leave=MAINTENANCE_FREE_BYTES_MIN + 8 * MIB)
    with pytest.raises(StorageFullError):
        tables.export_snapshot(disk / "outgoing")
    assert list((disk / "outgoing").iterdir()) == []
    assert names(disk / "tables") == ["mvcc-00000001.duckdb"]
    check_that_all_goes_on(tables, disk)


@pytest.mark.parametrize("work", ["checkpoint", "rewrite"])
def test_a_disk_that_fills_up_in_the_middle_ends_nothing(
    tables: Tables, disk: Path, monkeypatch: pytest.MonkeyPatch, work: str
) -> None:
    """There seemed to be room. DuckDB gives up the file when a checkpoint meets the end of it."""
    monkeypatch.setattr(tables_module, "TABLES_WAL_BYTES", 1)
    for module in (generations, table_file, tables_module):
        monkeypatch.setattr(module, "check_free_space", lambda path, needed_bytes: None)
    fill(disk, leave=2 * MIB)
    with pytest.raises(StorageFullError):
        tables.maintain(force=work == "rewrite")
    assert names(disk / "tables") == ["mvcc-00000001.duckdb"]
    check_that_all_goes_on(tables, disk)


def test_reads_go_on_while_a_checkpoint_finds_no_room(
    tables: Tables, disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tables_module, "TABLES_WAL_BYTES", 1)
    monkeypatch.setattr(table_file, "check_free_space", lambda path, needed_bytes: None)
    fill(disk, leave=2 * MIB)
    ended = threading.Event()
    hashes, failures = set(), []

    def read() -> None:
        try:
            while not ended.is_set():
                assert tables.rows([Point(b"key-9", 9)])[0].main == 9
                found = tables.hash_kv()
                hashes.add(found.hash if found is not None else 0)
        except BaseException as e:
            failures.append(e)

    readers = [threading.Thread(target=read) for _ in range(2)]
    for reader in readers:
        reader.start()
    for _ in range(5):
        with pytest.raises(StorageFullError):
            tables.maintain()
    ended.set()
    for reader in readers:
        reader.join()
    assert failures == []
    assert len(hashes - {0}) == 1
    check_that_all_goes_on(tables, disk)


def large_flush(index: int, first: int):
    rng = random.Random(first)
    mains = range(first, first + 20)
    return flush(index, [put(main, b"key-%d" % main, rng.randbytes(MIB)) for main in mains])


def test_a_write_that_skips_the_wal_and_finds_no_room_stays_staged(
    tables: Tables, disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tables_module, "TABLES_WAL_BYTES", 64 * MIB)
    monkeypatch.setattr(tables_module, "free_bytes", lambda path: 1024 * MIB)
    fill(disk, leave=2 * MIB)
    tables.stage(large_flush(2, ROWS + 2))
    with pytest.raises(StorageFullError):
        tables.write()
    assert (tables.revision, tables.staged_rows) == (ROWS + 1, 20)
    assert tables.rows([Point(b"key-7", 7)])[0].main == 7
    (disk / "filler").unlink()
    assert tables.write()
    assert tables._file.wal_bytes() == 0
    assert [main for _, main, _ in read_history(tables)] == list(range(2, ROWS + 22))


def test_a_write_that_skips_the_wal_is_durable_beside_a_long_read(tmp_path: Path) -> None:
    tables = Tables.open(tmp_path / "tables")
    tables.stage(large_flush(1, 2))
    tables.write()
    with tables.reading() as engine:
        batches = engine.stream("SELECT main FROM revisions, range(100000)", 2_048)
        next(batches)
        tables.stage(large_flush(2, 22))
        tables.write()
        subprocess.run(["cp", "-r", tmp_path / "tables", tmp_path / "crashed"], check=True)
        batches.close()
    tables.stage(puts(3, 42, 5))
    tables.write()
    assert tables._file.wal_bytes() > 0, "small writes use the WAL again"
    tables.close()
    crashed = Tables.open(tmp_path / "crashed")
    assert [main for _, main, _ in read_history(crashed)] == list(range(2, 42))
    crashed.close()
