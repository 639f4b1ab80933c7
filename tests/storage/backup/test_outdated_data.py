"""A start is refused if, and only if, the backups have revisions that a majority of the disks lack."""

from __future__ import annotations

import shutil
from pathlib import Path

import msgspec
import pytest

from etcray.errors import OptionsError
from etcray.launching.rules.wording import notes_of
from etcray.protocol.spec import BackupPlan, HistorySpec, MinimumState
from etcray.runtime import identity
from etcray_storage.files.data_directory import read_identity
from etcray_storage.recovery import lost_quorum
from tests.history.local_history import serving_history
from tests.launching.steps import after_silence, with_stored
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory):
    """Three members, with images of their disks at revisions 2 and 4, and a backup of revision 4."""
    top = tmp_path_factory.mktemp("recorded")
    with LocalCluster(top / "members") as cluster:
        cluster.open_session(5)
        for image, sequences in (("old", [1]), ("new", [2, 3])):
            for sequence in sequences:
                cluster.put(5, sequence, b"key", b"value")
            for member in cluster.spec.members:
                running, revision = cluster.board.members[member.id], sequences[-1] + 1
                wait_for(lambda: running.status().revision == revision or None, "the writes")  # noqa: B023
            for member in cluster.spec.members:
                cluster.stop(member.id)
            shutil.copytree(top / "members", top / image)
            for member in cluster.spec.members:
                cluster.start(member.id)
        with serving_history(cluster, top / "history") as service:
            assert service.backup(str(top / "b")).revision == 4
    history = HistorySpec(directory="", backups=BackupPlan(directory=str(top / "b"), every_seconds=60))
    return top, msgspec.structs.replace(cluster.spec, history=history)


def start(recorded, *images: str | None, **changes: object) -> list[str]:
    """Gives each member the disk of an image. Returns the warnings."""
    top, spec = recorded
    for member, image in zip(spec.members, images, strict=True):
        shutil.rmtree(path := Path(member.data_directory), ignore_errors=True)
        if image:
            shutil.copytree(top / image / path.relative_to(top / "members"), path)
    members = tuple(msgspec.structs.replace(member, **changes) for member in spec.members)
    entries = tuple(identity.Entry("", one.data_directory, "") for one in members)
    choice = identity.Open(identity.Found("", None, entries))
    stored = msgspec.structs.replace(spec, members=members)
    return list(notes_of(after_silence(with_stored(stored, top / "members", choice=choice))))


@pytest.mark.parametrize("images", [("old", "old", "old"), ("old", None, "old")])
def test_old_disks_are_refused_with_both_positions_and_both_ways_out(recorded, images) -> None:
    with pytest.raises(
        OptionsError,
        match=r"(?s)after revision 2\b.* revision 4 .*another --data-dir.*a copy.*another --backup-dir",
    ):
        start(recorded, *images)
    top = recorded[0]
    copied, read = (
        [file.stat().st_mtime_ns for file in top.glob(f"{name}/**/log/*")] for name in ("old", "members")
    )
    assert max(read) <= max(copied), "`etcray delete` would show the refused start as the last write"


@pytest.mark.parametrize("has_flushed", [True, False])
def test_one_current_disk_is_enough(recorded, monkeypatch, has_flushed: bool) -> None:
    """After a crash, only the log may have the last revisions."""
    if not has_flushed:
        monkeypatch.setattr(lost_quorum, "stored_revision", lambda path: 1)
    assert start(recorded, "old", "new", None) == []


def test_a_minority_proves_nothing(recorded) -> None:
    (warning,) = start(recorded, "old", None, None)
    assert "too few members were read" in warning


def test_reading_does_not_make_an_outdated_clone_look_current(recorded) -> None:
    top, spec = recorded
    path = Path(spec.members[0].data_directory)
    incarnation = read_identity(top / "old" / path.relative_to(top / "members")).incarnation
    assert start(recorded, "old", "old", "old", minimum=MinimumState(incarnation=incarnation + 1))
    assert read_identity(path).incarnation == incarnation
