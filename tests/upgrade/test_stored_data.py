"""Data directories and backups of released versions open with everything in them."""

from __future__ import annotations

import warnings
from pathlib import Path
from typing import Any

import duckdb
import pytest

from etcray import Client, Cluster
from etcray.client import AccessDeniedError
from etcray.launching.preparation.restoring import BackupMoment
from etcray.runtime import state_file
from etcray_storage.protocol import versions
from tests.upgrade import objects, stored
from tests.upgrade.releases import RELEASED
from tests.upgrade.stored import PASSWORDS
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("own_ray")]

ARCHIVES = sorted(Path(__file__).parent.glob("stored_by_*.tar.xz"))
WITH_BACKUPS = [archive for archive in ARCHIVES if "8399d82" not in archive.name]
WITH_EXPORTS = [archive for archive in WITH_BACKUPS if "7824fbb" not in archive.name]


def name_of(archive: Path) -> str:
    return archive.name.partition(".")[0]


def newest_and_older(archives: list[Path]) -> list[object]:
    older = pytest.mark.long(part="stored")
    return [one if RELEASED in one.name else pytest.param(one, marks=older) for one in archives]


def assert_users_hold(cluster: Cluster, expected: dict[str, Any]) -> None:
    with cluster.client(30, "root", PASSWORDS["root"]) as root:
        assert stored.auth_of(root) == expected["auth"]
    with cluster.client(30, "reader", PASSWORDS["reader"]) as reader:
        assert reader.get_prefix("/config/").kvs
        with pytest.raises(AccessDeniedError):
            reader.put("/config/new", "refused")
    with cluster.client(30) as anonymous, pytest.raises(AccessDeniedError):
        anonymous.get("/config/1")


def assert_the_export_is_extended(kv: Client, directory: Path, exported: list[list[Any]]) -> None:
    with duckdb.connect(directory / "_history.duckdb", read_only=True) as local:
        local.execute("SET VARIABLE export_directory = ?", [str(directory)])
        assert [list(row) for row in local.sql(stored.HISTORY).fetchall()] == exported
    with kv.duckdb(directory) as local:
        rows = [list(row) for row in local.sql(stored.HISTORY).fetchall()]
    assert rows == stored.rows_of(kv)
    assert len(rows) > len(stored.shown(exported)) > 0


@pytest.mark.parametrize("archive", newest_and_older(ARCHIVES), ids=name_of)
def test_everything_that_a_released_version_stored_is_there(archive: Path, tmp_path: Path) -> None:
    expected = stored.unpack(archive, tmp_path)
    login = ("root", PASSWORDS["root"]) if "auth" in expected else ()
    version = state_file.load(tmp_path / stored.NAME, stored.NAME).upkeep.cluster_version
    moved = {}
    if version >= 9:  # the Raft log has the settings, where `unpack` cannot replace their paths
        paths = {"cert_file": "tls/cert.pem", "key_file": "tls/key.pem", "backup_dir": "backups"}
        moved = {option: str(tmp_path / path) for option, path in paths.items()}
    with warnings.catch_warnings(record=True) as warned:
        warnings.filterwarnings("always", ".*ends the chance of a rollback", RuntimeWarning)
        launched = Cluster.launch(name=stored.NAME, data_dir=str(tmp_path), listen="127.0.0.1:0", **moved)
    with launched as cluster:
        assert bool(warned) == (version < versions.NEWEST)
        with cluster.client(30, *login) as kv:
            assert stored.keys_of(kv) == expected["now"]
            assert sorted(kv.leases()) == sorted(expected["leases"])
            assert stored.rows_of(kv) == stored.shown(expected["rows"])
            assert stored.compactions_of(kv) == expected["compactions"]
            if login:
                requests = {row for (row,) in kv.sql(stored.REQUESTS, time_zone="UTC").fetchall()}
                assert requests >= set(expected["requests"]) != set()
            assert kv.put("after", "the upgrade").revision == expected["rows"][-1][3] + 1
        assert {member.phase for member in cluster.status().members} == {"serving"}
        wait_for(lambda: cluster.status().cluster_version == versions.NEWEST, "the new cluster version")
        assert cluster.configure(history_retention_revisions=10**6)
        if login:
            assert cluster.endpoints[0].startswith("https://")
            assert_users_hold(cluster, expected)
            assert cluster.backup(tmp_path / "backups").revision == expected["rows"][-1][3] + 1
        if archive in WITH_EXPORTS:
            with cluster.client(30, *login) as kv:
                assert_the_export_is_extended(kv, tmp_path / "export", expected["exported"])
                objects.check(cluster, kv, tmp_path, expected["objects"])


@pytest.mark.parametrize("archive", newest_and_older(WITH_BACKUPS), ids=name_of)
def test_a_backup_of_a_released_version_is_restored(archive: Path, tmp_path: Path) -> None:
    expected = stored.unpack(archive, tmp_path / "old")["backup"]
    backup = BackupMoment(str(tmp_path / "old" / "backups"))
    moved = {}
    if state_file.load(tmp_path / "old" / stored.NAME, stored.NAME).upkeep.cluster_version >= 9:
        moved = {f"{kind}_file": str(tmp_path / f"old/tls/{kind}.pem") for kind in ("cert", "key")}
    with Cluster.launch(
        nodes=1,
        name="restored",
        data_dir=str(tmp_path / "new"),
        listen="127.0.0.1:0",
        from_backup=backup,
        **moved,
    ) as cluster:
        with cluster.client(30, "root", PASSWORDS["root"]) as kv:
            assert stored.keys_of(kv) == expected["now"]
            assert sorted(kv.leases()) == sorted(expected["leases"])
            assert stored.rows_of(kv) == stored.shown(expected["rows"])
        assert_users_hold(cluster, expected)
