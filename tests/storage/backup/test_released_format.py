"""A backup directory that version 7824fbb wrote is restored and extended."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcray_storage.backup import Point
from etcray_storage.backup.choosing import find
from etcray_storage.backup.manifests import read_backups
from etcray_storage.backup.writing import Content, Origin
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from tests.history.model import all_rows
from tests.storage.backup.test_backups import write_backup
from tests.storage.backup.test_foreign_files import files_in, files_of_the_newest
from tests.storage.backup.test_restoring import history_at
from tests.upgrade import stored

pytestmark = pytest.mark.slow


def test_it_is_restored_and_extended(tmp_path: Path) -> None:
    expected = stored.unpack(Path(stored.__file__).with_name("stored_by_7824fbb.tar.xz"), tmp_path)
    directory = tmp_path / "backups"
    old = find(directory, Point(), str)
    assert (old.backup.format, old.warnings) == (1, ())
    with history_at(directory, Point(), tmp_path / "before") as history:
        assert [row[2] for row in all_rows(history)] == [row[3] for row in expected["backup"]["rows"]]

    cluster = Origin(old.backup.cluster, old.backup.cluster_id)
    store = HistoryStore.open(tmp_path / stored.NAME / "history", cluster.id, Retention(), lambda: 0)
    snapshot = store.snapshot_to_copy()
    written = write_backup(
        directory, Content(cluster, snapshot, old.time_ms + 1, [], old.newest.users), keep=1
    )
    snapshot.release()
    store.close()
    assert (written.backup.number, written.warnings) == (old.backup.number + 1, [])
    assert read_backups(directory) == ([written.backup], [])
    assert files_in(directory) == files_of_the_newest(directory)
    with history_at(directory, Point(), tmp_path / "after") as history:
        assert [row[2] for row in all_rows(history)] == [row[3] for row in expected["rows"]]
