"""Damage is reported, is never built upon, and costs newer data only with consent."""

from __future__ import annotations

import json
import random
from contextlib import closing, nullcontext
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from typer.testing import CliRunner

from etcray.cli.cluster.screen import backups_of
from etcray.cli.main import app
from etcray.cli.operations import backups
from etcray.errors import CommandFailedError
from etcray.protocol.history import BackupReply
from etcray_storage.backup import Point
from etcray_storage.backup.choosing import find
from etcray_storage.backup.directories import Directory
from etcray_storage.backup.generations import SupersededError
from etcray_storage.backup.location import Location
from etcray_storage.backup.manifests import Checker, Users, check_backups, path_of
from etcray_storage.backup.writing import Content, Origin
from etcray_storage.errors import DataDirectoryError
from etcray_storage.history.erasures import Erasure
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from tests.cli.test_running_clusters import STATUS
from tests.history.model import Model, open_store
from tests.storage.backup.test_backups import CLUSTER, back_up, pairs_at, restored, write_backup


def flip_a_bit(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.chmod(0o600)
    path.write_bytes(content)


def path_in(directory: Path, part: Part) -> Path:
    return directory / PARTS / part.name


@pytest.fixture
def two(store: HistoryStore, model: Model, tmp_path: Path) -> Path:
    """Backups that end at revisions 55 and 61. The second enables authentication."""
    back_up(store, tmp_path / "b", 5_000)
    store.append(model.batch(55, 61))
    back_up(store, tmp_path / "b", 6_000, users=Users(is_enabled=True))
    return tmp_path / "b"


@pytest.mark.parametrize(("index", "damage"), [(0, flip_a_bit), (2, flip_a_bit), (1, Path.unlink)])
def test_a_new_backup_replaces_a_damaged_part_and_says_so(store, tmp_path, index, damage) -> None:
    directory = tmp_path / "b"
    back_up(store, directory, 1)
    part = back_up(store, directory, 2).backup.parts[index]
    damage(path_in(directory, part))
    third = back_up(store, directory, 3)
    assert Checker(directory).why_damaged(third.backup) == ""
    assert third.bytes == part.bytes
    (warning,) = third.warnings
    assert warning.startswith(part.name)
    assert "backups 1, 2 cannot be restored" in warning
    assert back_up(store, directory, 4)[1:] == (0, [])
    found = find(directory, Point(revision=30), str)
    assert found.backup.number == 3
    assert [warning[:19] for warning in found.warnings] == ["backup 1 is damaged", "backup 2 is damaged"]


def test_a_damaged_newest_manifest_needs_consent(two: Path) -> None:
    """Also for an old revision, because the users would be outdated."""
    flip_a_bit(path_of(two, 2))
    for point, revision in ((Point(), 55), (Point(revision=30), 30)):
        with pytest.raises(DataDirectoryError, match=r"00000002.json is damaged.*users.*--accept-data-loss"):
            find(two, point, str)
        found = find(two, point, str, accept_data_loss=True)
        assert (found.backup.number, found.revision) == (1, revision)
        assert f"backup 1 restores revision {revision}" in found.warnings[-1]
    with pytest.raises(DataDirectoryError, match="no intact backup"):
        find(two, Point(revision=60), str, accept_data_loss=True)


def test_a_damaged_newest_part_needs_consent(two: Path) -> None:
    flip_a_bit(path_in(two, find(two, Point(), str).backup.parts[-1]))
    with pytest.raises(DataDirectoryError, match=r"restores revision 55 .* up to revision 61 .* are lost"):
        find(two, Point(), str)
    found = find(two, Point(), str, accept_data_loss=True)
    assert (found.revision, found.newest.users.is_enabled) == (55, True)
    assert find(two, Point(revision=55), str).warnings == ()
    flip_a_bit(path_in(two, found.backup.parts[0]))
    with pytest.raises(DataDirectoryError, match=r"no backup in .* is intact"):
        find(two, Point(), str, accept_data_loss=True)


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("reads", ["a revision's time", "a time's revision", "the end", "erased values"])
def test_a_part_may_vanish_after_it_was_verified(store, model, tmp_path, monkeypatch, reads, is_replaced):
    """The choice is repeated if a running cluster has replaced the backup, and else refused."""
    directory, verify = tmp_path / "b", Checker.why_damaged
    points = {"a revision's time": Point(revision=30), "a time's revision": Point(time_ms=model.time_ms)}
    time_ms = 2**42 if reads == "the end" else model.time_ms  # a time in the future is not believed
    if reads == "erased values":
        erasure = Erasure(
            id=1, kind="redact", key=b"none", is_prefix=True, before=2, revision=1, state="done"
        )
        with store.changing:
            store.amend(erasures=(erasure,))
    back_up(store, directory, time_ms)

    def verify_and_remove(checker, backup):
        why = verify(checker, backup)
        monkeypatch.setattr(Checker, "why_damaged", verify)
        path_in(directory, backup.parts[0]).unlink()
        if is_replaced:
            back_up(store, directory, time_ms + 1, keep=1)
        return why

    monkeypatch.setattr(Checker, "why_damaged", verify_and_remove)
    with nullcontext() if is_replaced else pytest.raises(DataDirectoryError, match="can no longer be read"):
        assert find(directory, points.get(reads, Point()), str).backup.number == 2


def test_a_damaged_older_manifest_is_only_reported(two: Path) -> None:
    path_of(two, 1).write_bytes(b"")
    found = find(two, Point(), str)
    assert (found.revision, found.warnings) == (61, ("backup-00000001.json is damaged",))


def test_a_missing_newest_manifest_is_reported(two: Path) -> None:
    path_of(two, 2).unlink()
    (warning,) = find(two, Point(), str).warnings
    assert warning.startswith("backup 2 has no manifest")


def test_a_damaged_manifest_is_not_overwritten(store: HistoryStore, tmp_path: Path) -> None:
    """The second backup has no part of its own, so only its manifest shows that the number is taken."""
    back_up(store, tmp_path / "b", 1)
    back_up(store, tmp_path / "b", 2)
    path_of(tmp_path / "b", 2).write_bytes(b"half")
    assert back_up(store, tmp_path / "b", 3).backup.number == 3
    assert path_of(tmp_path / "b", 2).read_bytes() == b"half"


@pytest.mark.slow
@pytest.mark.parametrize("revision", [20, 30, 31])
def test_a_cluster_that_was_rolled_back_adds_a_backup_only_by_taking_over(model, tmp_path, revision) -> None:
    """The same cluster id and the same revisions, with other writes. It may even have caught up."""
    other, directory = Model(), tmp_path / "b"
    other.time_ms = 50_000
    other.grow(random.Random(6), 30)
    with closing(open_store(tmp_path / "history")) as store:
        store.append(model.batch(1, 30))
        back_up(store, directory, model.time_ms)
    with closing(open_store(tmp_path / "older")) as store:
        store.append(other.batch(1, revision))
        with pytest.raises(
            SupersededError, match=f"up to revision 30 that this cluster, at revision {revision},"
        ):
            back_up(store, directory, other.time_ms, keep=1)
        content = Content(CLUSTER, store.snapshot(), other.time_ms)
        written = Location(Directory(directory), str(directory), CLUSTER.id).take_over(content, keep=1)
    assert "had reached revision 30, with changes that this one lacks" in written.warnings[0]
    lines = CliRunner().invoke(app, ["backup", "--check", str(directory)]).stdout.splitlines()
    assert lines[0].endswith("intact (backup-00000001.json, superseded by a later generation)")
    assert lines[1].endswith("intact (generation-00000001-cafe/backup-00000001.json)")
    assert restored(directory, Point(), tmp_path / "tables").pairs[20] == pairs_at(other, 20)
    assert [(one.revision, why) for one, why in check_backups(Directory(directory))] == [(30, "")]


def test_a_cluster_does_not_take_over_the_backups_of_an_unrelated_one(store, tmp_path: Path) -> None:
    write_backup(tmp_path / "b", Content(Origin("other", "beef"), store.snapshot(), 1))
    (tmp_path / "own").mkdir()
    with closing(HistoryStore.open(tmp_path / "own", "f00d", Retention(), int)) as own:
        content = Content(Origin("jobs", "f00d"), own.snapshot(), 2)
        with pytest.raises(DataDirectoryError, match="each needs a directory of its own"):
            Location(Directory(tmp_path / "b"), "b", "f00d").take_over(content)


def test_the_command_prints_warnings(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = SimpleNamespace(backup=lambda _, keep, take_over: BackupReply(warnings=["a part is damaged"]))
    backups.make("b", SimpleNamespace(connected=lambda: nullcontext(cluster), answer=lambda *_: None))
    assert capsys.readouterr().err == "Warning: a part is damaged\n"


def test_status_shows_the_warning_of_a_scheduled_backup() -> None:
    history = msgspec.structs.replace(STATUS.history, backup_directory="/b", backup_warning="damage")
    assert backups_of(history).endswith("; warning: damage")


def test_check_lists_every_backup_and_fails_on_damage(two: Path) -> None:
    assert CliRunner().invoke(app, ["backup", "--check", str(two)]).exit_code == 0
    flip_a_bit(path_in(two, find(two, Point(), str).backup.parts[-1]))
    flip_a_bit(path_of(two, 1))
    done = CliRunner().invoke(app, ["backup", "--check", str(two), "--json"])
    assert isinstance(done.exception, CommandFailedError)
    told = json.loads(done.stdout)
    assert told["damage"] == ["backup-00000001.json is damaged"]
    assert "checksum" in told["backups"][0]["damage"]
