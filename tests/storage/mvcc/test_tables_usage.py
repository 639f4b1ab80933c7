"""What the quota counts: exactly the rows that can still be read."""

from __future__ import annotations

import random
import tarfile
from pathlib import Path

import pytest

from etcray_storage.migrations.value_sizes import add_value_sizes
from etcray_storage.mvcc.columns import ROW_BYTES
from etcray_storage.mvcc.rows import RevisionRow
from etcray_storage.mvcc.tables.rewrite import Rewrite
from etcray_storage.mvcc.tables.schema import REVISIONS
from etcray_storage.mvcc.tables.snapshots.snapshot_stream import parts_of
from etcray_storage.mvcc.tables.space import Space
from etcray_storage.mvcc.tables.tables import Tables
from tests.storage.tables_model import Model, delete, flush, install_stream, open_compressing_all, put
from tests.suites import seeds

pytestmark = pytest.mark.slow

ARCHIVES = sorted((Path(__file__).parents[2] / "upgrade").glob("stored_by_*.tar.xz"))


def live_bytes(rows: list[RevisionRow], compact_revision: int, items: dict[tuple[str, bytes], bytes]) -> int:
    """Row by row."""
    state = {row.key: row for row in rows if row.main <= compact_revision}
    readable = [row for row in state.values() if not row.tombstone]
    readable += [row for row in rows if row.main > compact_revision]
    pairs = [(row.key, row.value) for row in readable] + [(key, value) for (_, key), value in items.items()]
    return sum(ROW_BYTES + len(key) + len(value) for key, value in pairs)


def expected(model: Model) -> int:
    return live_bytes(model.rows, model.compact_revision, model.items)


@pytest.mark.parametrize("seed", seeds(1, long=3))
def test_the_count_equals_the_model_whatever_happens_to_the_files(tmp_path: Path, seed: int) -> None:
    choose, model = random.Random(seed), Model(seed)
    directory = tmp_path / "tables"
    tables = Tables.open(directory)
    steps = ["write", "count", "maintain", "defragment", "keep for history", "restart", "install"] * 2
    choose.shuffle(steps)
    for step in steps:
        if step != "write":
            model.compact()
        for _ in range(choose.randint(1, 2)):
            tables.stage(model.make_flush(choose.randint(0, 20)))
        tables.write()
        if step == "count":
            tables.count_space()
        elif step == "maintain":
            tables.maintain()
        elif step == "defragment":
            tables.maintain(force=True)
        elif step == "keep for history":
            tables.maintain(force=True, read_through=choose.randint(1, model.compact_revision))
        elif step == "restart":
            tables.close()
            tables = Tables.open(directory)
        elif step == "install":
            parts = list(parts_of(tables, 0))
            tables.close()
            tables = install_stream(directory, parts)
        assert tables.live_bytes == expected(model), step
    tables.close()


def test_large_tables_count_as_their_file_until_they_are_counted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray_storage.mvcc.tables.tables.COUNTED_AT_OPEN_BYTES", 0)
    model = Model(1)
    for _ in range(2):
        tables = Tables.open(tmp_path)
        tables.stage(model.make_flush(50))
        model.compact()
        tables.stage(model.make_flush(5))
        tables.write()
        assert tables.size_in_use_bytes == tables.size_bytes
        tables.count_space()
        assert tables.live_bytes == expected(model)
        tables.close()


@pytest.mark.parametrize(("kind", "method"), [(Rewrite, "copy"), (Space, "_dropped_at")])
def test_a_compaction_during_a_rewrite_or_a_count_is_counted_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: type, method: str
) -> None:
    tables, model = Tables.open(tmp_path), Model(1)
    tables.stage(model.make_flush(200))
    model.compact()
    tables.stage(model.make_flush(20))
    tables.write()
    before = expected(model)

    def write_meanwhile(*arguments):
        monkeypatch.undo()
        model.compact()
        tables.stage(model.make_flush(20))
        tables.write()
        return getattr(kind, method)(*arguments)

    monkeypatch.setattr(kind, method, write_meanwhile)
    tables.maintain(force=True)
    assert tables.live_bytes == before
    tables.maintain()
    assert tables.live_bytes == expected(model) != before
    tables.close()


def test_large_compacted_values_beside_small_keys_never_count(tmp_path: Path) -> None:
    tables, noise = Tables.open(tmp_path), random.Random(1)
    small = [put(main, b"%d" % main, b"v") for main in range(2, 1002)]
    tables.stage(flush(1, small))
    tables.write()
    before = tables.size_in_use_bytes
    large = [put(main, b"large", noise.randbytes(200_000)) for main in range(1002, 1022)]
    tables.stage(flush(2, [*large, delete(1022, b"large")], compact_revision=1022))
    tables.write()
    assert tables.size_in_use_bytes == before, "not even until they are counted"
    tables.maintain()
    assert tables.size_in_use_bytes == before < tables.size_bytes // 20
    tables.close()


def test_compressed_values_count_as_their_file_which_is_rewritten_near_the_quota(tmp_path: Path) -> None:
    """Large values are compressed only in files that an earlier version created, while the quota needs it."""
    tables, noise = open_compressing_all(tmp_path), random.Random(1)
    rows = [put(main, b"key", noise.randbytes(20_000) + bytes(80_000)) for main in range(2, 202)]
    tables.stage(flush(1, rows))
    tables.write()
    tables.maintain(force=True, quota_bytes=10_000_000)
    full = tables.size_bytes
    assert tables.size_in_use_bytes == full < tables.live_bytes // 3
    tables.stage(flush(2, revision=201, compact_revision=60))
    tables.write()
    tables.maintain(quota_bytes=2 * full)
    assert tables.size_in_use_bytes >= full
    tables.maintain(quota_bytes=full)
    assert tables.size_in_use_bytes < 0.9 * full
    tables.close()


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name.partition(".")[0])
def test_tables_of_released_versions_are_counted(archive: Path, tmp_path: Path) -> None:
    with tarfile.open(archive) as packed:
        packed.extractall(tmp_path, filter="data")
    directory = min(tmp_path.glob("**/member*/tables"))
    add_value_sizes(directory)
    tables = Tables.open(directory)
    with tables.reading() as engine:
        rows = [RevisionRow(*row) for row in engine.query(f"{REVISIONS} true")]
    items = {(item.part, item.key): item.value for item in tables.load_items()}
    assert tables.live_bytes == live_bytes(rows, tables.compact_revision, items) > 0
    tables.close()
