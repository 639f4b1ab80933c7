"""The data and the backups of every release open, with members and a history in the test's own process."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from etcray.client import AccessDeniedError, Client
from etcray.config.restore_options import BackupMoment
from etcray.history.service import HistoryService
from etcray.member.recovery import founders_of
from etcray.protocol.spec import ClusterSpec
from etcray.runtime import state_file
from etcray_storage.protocol import versions
from etcray_storage.recency import Recency
from etcray_storage.recovery import lost_quorum
from tests.history.served import serving
from tests.storage.backup.test_restoring import PLAIN, restore
from tests.storage.migrations.old_directories import FALSE_REASON
from tests.upgrade import stored
from tests.upgrade.stored import PASSWORDS

pytestmark = pytest.mark.slow

ARCHIVES = {
    archive.name.removeprefix("stored_by_").partition(".")[0]: archive
    for archive in sorted(Path(__file__).parent.glob("stored_by_*.tar.xz"))
}
FIRST = "8399d82"
"""It had neither users nor backups. Its log has BLOB segments, and its tables lack the sizes of values."""


@pytest.fixture(autouse=True)
def no_scheduled_backups(monkeypatch: pytest.MonkeyPatch) -> None:
    """The settings in a recorded log name a backup folder outside the test's own."""
    monkeypatch.setattr(HistoryService, "_plan", property(lambda _: None))


def unpack(release: str, directory: Path) -> tuple[ClusterSpec, dict[str, Any]]:
    expected = stored.unpack(ARCHIVES[release], directory)
    return state_file.load(directory / stored.NAME, stored.NAME), expected


@contextmanager
def checked(directory: Path, spec: ClusterSpec, expected: dict[str, Any]) -> Iterator[Client]:
    """Start the cluster, and compare it with what the clients were told. Yields a client with all rights."""
    login = {"user": "root", "password": PASSWORDS["root"]} if "auth" in expected else {}
    with serving(directory, spec=spec) as served, Client(served.gateway.address, 30, **login) as kv:
        served.cluster.wait_for_version(versions.NEWEST)
        assert stored.keys_of(kv) == expected["now"]
        assert sorted(kv.leases()) == sorted(expected["leases"])
        assert stored.rows_of(kv) == stored.shown(expected["rows"])
        if login:
            assert stored.auth_of(kv) == expected["auth"]
            with Client(served.gateway.address, 30, user="reader", password=PASSWORDS["reader"]) as reader:
                assert reader.get_prefix("/config/").kvs
                with pytest.raises(AccessDeniedError):
                    reader.put("/config/new", "refused")
        yield kv


def assert_a_write_follows(kv: Client, expected: dict[str, Any]) -> None:
    revision = kv.put("after", "the upgrade").revision
    assert revision > expected["rows"][-1][3]
    assert kv.sql("SELECT mod_revision FROM history WHERE key = 'after'").fetchall() == [(revision,)]


@pytest.mark.parametrize("release", ARCHIVES)
def test_everything_that_a_release_stored_is_there(release: str, tmp_path: Path) -> None:
    spec, expected = unpack(release, tmp_path)
    with checked(tmp_path / stored.NAME, spec, expected) as kv:
        assert stored.compactions_of(kv) == expected["compactions"]
        assert_a_write_follows(kv, expected)
        assert kv.get("after").mod_revision == expected["rows"][-1][3] + 1


@pytest.mark.parametrize("release", [release for release in ARCHIVES if release != FIRST])
def test_the_backups_of_a_release_are_restored(release: str, tmp_path: Path) -> None:
    expected = stored.unpack(ARCHIVES[release], tmp_path / "old")["backup"]
    spec, _ = restore(BackupMoment(str(tmp_path / "old" / "backups")), tmp_path / "new", PLAIN)
    with checked(tmp_path / "new", spec, expected) as kv:
        assert_a_write_follows(kv, expected)


@pytest.fixture
def falsely_quarantined(tmp_path: Path) -> tuple[ClusterSpec, dict[str, Any]]:
    spec, expected = unpack(FIRST, tmp_path)
    for member in spec.members:
        Path(member.data_directory, "QUARANTINE").write_text(FALSE_REASON)
    return spec, expected


def test_members_leave_a_false_quarantine(falsely_quarantined, tmp_path: Path) -> None:
    spec, expected = falsely_quarantined
    with checked(tmp_path / stored.NAME, spec, expected) as kv:
        assert_a_write_follows(kv, expected)


def test_a_lost_quorum_is_recovered_from_old_formats(falsely_quarantined) -> None:
    spec, expected = falsely_quarantined
    path, founders, new = Path(spec.members[0].data_directory), founders_of(spec), spec.cluster_id + 1
    written_ns = max(file.stat().st_mtime_ns for file in path.glob("log/*"))
    found = lost_quorum.survey(path, [spec.cluster_id], founders)
    assert (found.problem, found.revision) == ("", expected["rows"][-1][3])
    assert max(file.stat().st_mtime_ns for file in path.glob("log/*")) == written_ns
    other = Path(spec.members[1].data_directory)
    lost_quorum.make_sole_member(other, spec.cluster_id, new, spec.name, founders)
    alone = lost_quorum.survey(other, [new], founders)
    assert (alone.revision, len(alone.members)) == (found.revision, 1)


def test_a_read_only_inspection_converts_a_copy(falsely_quarantined) -> None:
    spec, expected = falsely_quarantined
    member, revision = spec.members[0], expected["rows"][-1][3]
    path = Path(member.data_directory)

    def files() -> dict[Path, bytes]:
        return {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}

    before, beyond = files(), Recency(revision + 1)
    reached = lost_quorum.recency_in(
        [path], spec.cluster_id, {member.id: 0}, founders_of(spec), beyond, is_read_only=True
    )
    assert reached[member.id].revision == revision
    assert files() == before
