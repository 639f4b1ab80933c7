"""`etcray recover` changes the cluster id. The history, and with it SQL and backups, must keep working."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from etcray.operations.recovery import Recovery
from etcray.protocol.spec import HistoryCopy, NodePin
from etcray.runtime import state_file
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from tests.history.local_history import rows_from, serving_history
from tests.member.local_cluster import LocalCluster

pytestmark = pytest.mark.slow

KEYS = "SELECT key_text FROM history ORDER BY mod_revision"


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """m3 missed the last write, which the history has."""
    directory = tmp_path_factory.mktemp("stopped")
    with LocalCluster(directory) as cluster, serving_history(cluster, directory / "history") as service:
        cluster.open_session(3)
        cluster.put(3, 1, b"early", b"1")
        cluster.wait_until_equal()
        cluster.stop(cluster.spec.members[-1].id)
        cluster.put(3, 2, b"late", b"2")
        cluster.wait_until_equal()
        assert rows_from(service, KEYS) == [("early",), ("late",)]
        state_file.save(directory, msgspec.structs.replace(cluster.spec, formed=True))
    return directory


@pytest.mark.parametrize(
    ("lost", "is_damaged", "keys", "note"),
    [
        (["m1"], False, ["early", "late"], ""),
        (["m1", "m2"], False, ["early"], "reached revision 3, and what follows 2 may differ from m3"),
        (["m1"], True, ["early", "late"], "rebuilt from the member"),
    ],
)
def test_the_history_follows_the_survivor(stopped, tmp_path, lost, is_damaged, keys, note) -> None:
    directory = shutil.copytree(stopped, tmp_path / "test", ignore=shutil.ignore_patterns("BALLAST", *lost))
    if is_damaged:
        (directory / "history" / "manifest.json").write_text("half")
    with closing(Recovery(directory, "test")) as recovery:
        spec = recovery.carry_out(recovery.make_plan())
    bump, notes = sum(one.bump for one in spec.ancestors), recovery.notes
    assert (bump > 10**11) if len(lost) == 2 else bump == 0
    if bump:
        assert f"revision is raised to {len(keys) + 1 + bump:,}" in notes.pop()
    assert [note in one and "history.removed-1" in one for one in notes] == [True] * bool(note)
    assert (directory / "history.removed-1").exists() == bool(note)
    with (
        LocalCluster(directory, spec=spec) as cluster,
        serving_history(cluster, directory / "history") as service,
    ):
        cluster.put(3, 3, b"after", b"3")
        assert [key for (key,) in rows_from(service, KEYS)] == [*keys, "after"]
        assert service.backup(str(tmp_path / "b")).revision == len(keys) + 2 + bump
        assert service.status().gaps == []


def test_the_most_complete_copy_on_this_machine_becomes_the_history(stopped, tmp_path) -> None:
    directory = shutil.copytree(stopped, tmp_path / "test", ignore=shutil.ignore_patterns("BALLAST"))
    old = state_file.load(directory, "test")
    (directory / "history").rename(directory / "history-2")
    HistoryStore.open(directory / "history", f"{old.cluster_id:x}", Retention(), lambda: 0).close()
    pin = NodePin(hostname="far", address="10.0.0.9")
    copies = tuple(HistoryCopy(name=name, pin=pin) for name in ("history", "history-2", "history-3"))
    state_file.save(directory, msgspec.structs.replace(old, history_copies=copies, version=old.version + 1))
    with closing(Recovery(directory, "test")) as recovery:
        spec = recovery.carry_out(recovery.make_plan())
    assert "no longer used: history-3 on 10.0.0.9" in recovery.notes[0]
    assert sorted(path.name for path in directory.glob("history*")) == ["history", "history.removed-1"]
    with closing(HistoryStore.open(directory / "history", f"{spec.cluster_id:x}", Retention(), int)) as store:
        assert (store.position, spec.history_copies) == (3, ())
