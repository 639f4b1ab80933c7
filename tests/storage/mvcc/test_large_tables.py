"""Tables that are many times larger than DuckDB's memory: a member opens whatever it wrote.

A small limit with small tables shows the same as the real one with gigabytes."""

from __future__ import annotations

import random
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from etcray_storage.files import engine as engine_module
from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.rows import Point, RevisionRow
from etcray_storage.mvcc.tables import schema
from etcray_storage.mvcc.tables import tables as tables_module
from etcray_storage.mvcc.tables.snapshots.snapshot_stream import parts_of
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.limits import MIB
from tests.storage.tables_model import (
    flush,
    install_stream,
    open_compressing_all,
    pair_of,
    put,
    read_current,
    read_history,
)

pytestmark = pytest.mark.slow

MEMORY_MIB = 16


class Shape(NamedTuple):
    rows: int
    value_bytes: int
    rows_per_flush: int


SHAPES = {
    "huge values": Shape(50, 1_500_000, 2),
    "large values": Shape(4_000, 20_000, 150),
}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """In the same proportion to the memory as the real ones; and no read gets more."""
    monkeypatch.setattr(tables_module, "TABLES_WAL_BYTES", MEMORY_MIB * MIB // 4)
    monkeypatch.setattr(schema, "_GROUPS_BYTES_MAX", MEMORY_MIB * MIB * 2 // 5)
    monkeypatch.setattr(engine_module, "MEMORY_LIMIT_MIB_MAX", MEMORY_MIB)


def rows_of(shape: Shape) -> Iterator[list[RevisionRow]]:
    """Each key is written twice, but for those that are written once."""
    rng = random.Random(1)
    keys = shape.rows * 2 // 3
    for first in range(2, shape.rows + 2, shape.rows_per_flush):
        mains = range(first, min(first + shape.rows_per_flush, shape.rows + 2))
        yield [put(main, b"key-%d" % (main % keys), rng.randbytes(shape.value_bytes)) for main in mains]


@pytest.fixture(scope="module", params=SHAPES.values(), ids=SHAPES)
def written(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Shape]:
    """Closed tables, four times as large as the memory."""
    shape: Shape = request.param
    path = tmp_path_factory.mktemp("written") / "tables"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tables_module, "TABLES_WAL_BYTES", MEMORY_MIB * MIB // 4)
        tables = Tables.open(path, MEMORY_MIB)
        for index, rows in enumerate(rows_of(shape), start=1):
            tables.stage(flush(index, rows))
            tables.write()
        assert tables.size_bytes > 4 * MEMORY_MIB * MIB
        tables.close()
    return path, shape


def check(tables: Tables, shape: Shape, is_compacted: bool = False) -> None:
    """They hold each row, and all that a start reads."""
    newest: dict[bytes, int] = {}
    for rows in rows_of(shape):
        newest.update((row.key, row.main) for row in rows)
    mains = set(newest.values())
    kept = sorted(mains) if is_compacted else list(range(2, shape.rows + 2))
    assert [main for _, main, _ in read_history(tables)] == kept
    found = [(main, hash(pair)) for main, _, pair in read_current(tables)]
    assert found == [(r.main, hash(pair_of(r))) for rows in rows_of(shape) for r in rows if r.main in mains]


def test_tables_that_are_larger_than_the_memory_are_opened_hashed_and_rewritten(
    written: tuple[Path, Shape], tmp_path: Path
) -> None:
    path, shape = written
    shutil.copytree(path, tmp_path / "tables")
    tables = Tables.open(tmp_path / "tables", MEMORY_MIB)
    check(tables, shape)
    before = tables.hash_kv()
    tables.stage(flush(10_000, revision=tables.revision, compact_revision=tables.revision))
    tables.write()
    tables.maintain(force=True)
    after = tables.hash_kv()
    assert before is not None
    assert after is not None
    assert before.hash == after.hash
    check(tables, shape, is_compacted=True)
    tables.close()


def test_a_snapshot_of_tables_that_are_larger_than_the_memory_is_installed(
    written: tuple[Path, Shape], tmp_path: Path
) -> None:
    path, shape = written
    tables = Tables.open(path, MEMORY_MIB)
    assert tables.export_snapshot(tmp_path).exists()
    streamed = install_stream(tmp_path / "streamed", parts_of(tables, 0))
    tables.close()
    check(streamed, shape)
    streamed.close()


def test_an_old_value_is_found_among_more_than_the_memory_holds(written: tuple[Path, Shape]) -> None:
    path, shape = written
    tables = Tables.open(path, MEMORY_MIB)
    rows = [row for rows in rows_of(shape) for row in rows[:1]][:3]
    assert tables.rows([Point(row.key, row.main) for row in rows]) == rows
    events = tables.events(b"", b"\0", 2, shape.rows + 1, revisions_max=3, bytes_max=MIB)
    assert events is not None
    tables.close()


def test_keys_that_do_not_fit_into_the_memory_are_grouped_in_parts(tmp_path: Path) -> None:
    """Many small rows: what takes the room is to know the newest of each key."""
    engine = Engine.open(tmp_path / "a.duckdb", MEMORY_MIB)
    for statement in schema.CREATE_TABLES:
        engine.execute(statement)
    keys, rows = 200_000, 250_000
    engine.execute(
        f"""INSERT INTO revisions SELECT i, 0, encode('/registry/pods/' || (i % {keys})), ''::BLOB, i, 1,
            0, i % 10 = 0, 0, '' FROM range(2, {rows + 2}) t(i)"""
    )
    engine.execute("CHECKPOINT")
    batches = engine.query_batches(f"SELECT main FROM revisions WHERE {schema.is_newest(engine, rows + 1)}")
    found = [main for batch in batches for (main,) in batch]
    assert found == [main for main in range(2, rows + 2) if main + keys > rows + 1 and main % 10]
    engine.close()


def test_a_wal_that_no_checkpoint_took_over_is_opened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A disk without room for checkpoints leaves more in the WAL than the memory holds."""
    monkeypatch.setattr(tables_module, "TABLES_WAL_BYTES", 1024 * MIB)
    shape = Shape(2_000, 20_000, 400)
    tables = Tables.open(tmp_path / "tables", 8 * MEMORY_MIB)
    for index, rows in enumerate(rows_of(shape), start=1):
        tables.stage(flush(index, rows))
        tables.write()
    shutil.copytree(tmp_path / "tables", tmp_path / "left")
    tables.close()
    left = Tables.open(tmp_path / "left", MEMORY_MIB)
    assert left._file.wal_bytes() > 2 * MEMORY_MIB * MIB
    check(left, shape)
    left.maintain()
    left.close()


def test_a_file_with_huge_values_side_by_side_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As earlier versions left them: DuckDB decompresses all that follow each other at once."""
    monkeypatch.setattr(engine_module, "MEMORY_LIMIT_MIB_MAX", 16 * MEMORY_MIB)
    open_compressing_all(tmp_path / "tables").close()
    tables = Tables.open(tmp_path / "tables", 512)
    tables._file.writer.execute("SET max_vacuum_tasks = 100")
    shape = Shape(40, 1_000_000, 10)
    for index, rows in enumerate(rows_of(shape), start=1):
        tables.stage(flush(index, rows))
        tables.write()
        tables._file.checkpoint()
    segments = "SELECT count FROM pragma_storage_info('revisions') WHERE column_name = 'main' AND count > 0"
    assert (40,) in tables._file.writer.query(segments)
    tables.close()
    tables = Tables.open(tmp_path / "tables", MEMORY_MIB)
    check(tables, shape)
    assert tables.hash_kv() is not None
    tables.maintain(force=True)
    check(tables, shape)
    tables.close()
