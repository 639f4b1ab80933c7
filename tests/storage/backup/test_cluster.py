"""A real cluster, restored from a backup with a revision bump."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcray import Cluster
from etcray.client import CompactedError
from etcray.launching.preparation.restoring import BackupMoment
from etcray_storage.backup.manifests import path_of
from etcray_storage.history.store import HistoryStore
from tests.history.model import Model
from tests.storage.backup.test_backups import back_up

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("own_ray")]

BUMP = 10**9


def test_a_bumped_restore_from_python(store: HistoryStore, model: Model, tmp_path: Path) -> None:
    back_up(store, tmp_path / "b", model.time_ms)
    path_of(tmp_path / "b", 2).write_text("half")
    with pytest.warns(RuntimeWarning) as warned:
        cluster = Cluster.launch(
            name="bumped",
            data_dir=str(tmp_path),
            listen="127.0.0.1:0",
            from_backup=BackupMoment(str(tmp_path / "b")),
            bump_revision=BUMP,
            mark_compacted=True,
            accept_data_loss=True,
        )
    with cluster, cluster.client(30) as kv:
        assert any("backup 1 restores revision 55" in str(warning.message) for warning in warned)
        assert kv.put("new", "1").revision == 55 + BUMP + 1
        with pytest.raises(CompactedError):
            kv.get("plain", revision=55)
        with pytest.raises(CompactedError), kv.watch("new", start_revision=56) as watch:
            next(iter(watch))
        rows = kv.sql("SELECT mod_revision FROM history ORDER BY 1").fetchall()
        assert [main for (main,) in rows] == [*(row.main for row in model.rows if row.main <= 55), 56 + BUMP]
        reply = cluster.backup(tmp_path / "again")
        assert (reply.revision, reply.gaps, reply.warnings) == (56 + BUMP, [], [])
