"""`etcray recover` changes the cluster id. The history, and with it SQL and backups, must keep working."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from etcray.launching.recovery import Recovery
from etcray.runtime import state_file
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
        spec = recovery.carry_out(recovery.look())
    assert [note in one and "history.removed-1" in one for one in recovery.notes] == [True] * bool(note)
    assert (directory / "history.removed-1").exists() == bool(note)
    with (
        LocalCluster(directory, spec=spec) as cluster,
        serving_history(cluster, directory / "history") as service,
    ):
        cluster.put(3, 3, b"after", b"3")
        assert [key for (key,) in rows_from(service, KEYS)] == [*keys, "after"]
        assert service.backup(str(tmp_path / "b")).revision == len(keys) + 2
