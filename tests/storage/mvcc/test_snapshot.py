"""The snapshot file holds one state of the tables. `tests/storage/bbolt` converts it."""

from __future__ import annotations

import tarfile
import threading
from pathlib import Path

import msgspec
import pyarrow.parquet as parquet
import pytest

from etcray_storage.mvcc.tables.snapshots.snapshot import MANIFEST, REVISIONS, Manifest
from etcray_storage.mvcc.tables.tables import Tables
from tests.storage.tables_model import flush, names, puts
from tests.waiting import wait_for


def content_of(path: Path) -> tuple[Manifest, list[int]]:
    """The manifest, and the revision of each row."""
    with tarfile.open(path) as tar:
        manifest = msgspec.json.decode(tar.extractfile(MANIFEST).read(), type=Manifest)
        return manifest, parquet.read_table(tar.extractfile(REVISIONS))["main"].to_pylist()


@pytest.mark.slow
def test_export_is_consistent_while_writes_go_on(tmp_path: Path) -> None:
    tables = Tables.open(tmp_path / "tables")
    tables.stage(puts(1, 2, 20_000))
    tables.write()
    stop = threading.Event()

    def write() -> None:
        while not stop.is_set():
            tables.stage(puts(tables.applied_index + 1, tables.revision + 1, 10))
            tables.write()

    writer = threading.Thread(target=write)
    writer.start()
    files = [content_of(tables.export_snapshot(tmp_path / "snapshots")) for _ in range(2)]
    wait_for(lambda: tables.applied_index > files[0][0].index or not writer.is_alive(), "another write")
    files.append(content_of(tables.export_snapshot(tmp_path / "snapshots")))
    stop.set()
    writer.join()
    tables.close()
    assert files[0][0].index < files[2][0].index
    for manifest, revisions in files:
        assert manifest.revision == 20_001 + 10 * (manifest.index - 1)
        assert revisions == list(range(2, manifest.revision + 1))


def test_export_leaves_out_what_is_compacted(tmp_path: Path) -> None:
    tables = Tables.open(tmp_path / "tables")
    tables.stage(puts(1, 2, 1000))
    tables.stage(flush(2, revision=1001, compact_revision=1001))
    tables.write()
    manifest, revisions = content_of(tables.export_snapshot(tmp_path))
    assert names(tmp_path / "tables") == ["mvcc-00000001.duckdb"]
    tables.close()
    assert manifest.revisions_count == len(revisions) == 10
