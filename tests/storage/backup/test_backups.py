"""A backup restores every revision that the history had."""

from __future__ import annotations

import random
import stat
from pathlib import Path

import pytest

from etcray_storage.backup import Point, writing
from etcray_storage.backup.choosing import find
from etcray_storage.backup.directories import Directory, as_directory
from etcray_storage.backup.location import Location
from etcray_storage.backup.manifests import Checker, Lease, Users, read_backups
from etcray_storage.backup.restoring import LEASE_SECONDS, restore_backup
from etcray_storage.backup.writing import Content, Origin, Written
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError, StorageCorruptError
from etcray_storage.history.manifest import PARTS
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import Compaction
from etcray_storage.history.store import HistoryStore
from tests.history.model import Model
from tests.storage.bbolt.states import State, Stored, state_of
from tests.storage.bbolt.test_restore import MEMBERS

CLUSTER = Origin("jobs", "cafe")


def write_backup(place: Directory | Path, content: Content, keep: int | None = None, **options) -> Written:
    """Takes the steps of a requested backup, or with `options` those of a scheduled one."""
    root = as_directory(place)
    location = Location(root, str(root), content.cluster.id)
    generations = location.survey()
    if not options:
        return location.back_up(generations, content, keep)
    written = location.add(generations, content, **options)
    location.retain(location.read_back(), content, keep)
    return written._replace(warnings=[*written.warnings, *location.retention_warnings])


def back_up(
    store: HistoryStore,
    directory: Directory | Path,
    time_ms: int,
    keep: int | None = None,
    users: Users | None = None,
    **options: bool,
) -> Written:
    snapshot = store.snapshot_to_copy()
    try:
        return write_backup(
            directory, Content(CLUSTER, snapshot, time_ms, [Lease(9, 30)], users or Users()), keep, **options
        )
    finally:
        snapshot.release()


def restored(directory: Directory | Path, point: Point, tables: Path) -> State:
    tables.mkdir()
    restore_backup(find(directory, point, str), tables, MEMBERS, 10**9)
    assert [path.suffix for path in tables.iterdir()] == [".duckdb"]
    with Stored(tables, MEMBERS[:1]) as stored:
        return state_of(stored)


def pairs_at(model: Model, revision: int) -> list[tuple[bytes, int, int, int, bytes, int]]:
    return [
        (row.key, row.create_revision, row.main, row.version, row.value, row.lease)
        for key, row in sorted(model.state(revision).items())
        if key  # etcd has no empty one
    ]


@pytest.mark.slow
def test_every_revision_and_time_can_be_restored(store: HistoryStore, model: Model, tmp_path: Path) -> None:
    """Including a time between two writes."""
    back_up(store, tmp_path / "b", model.time_ms)
    for revision in (2, 20, 33, 55):
        state = restored(tmp_path / "b", Point(revision=revision), tmp_path / f"at{revision}")
        assert state.revision == revision
        assert state.pairs == {at: pairs_at(model, at) for at in range(1, revision + 1)}
        leases = {lease: keys for lease, (_, keys) in state.leases.items()}
        attached = sorted(key for key, row in model.state(revision).items() if row.lease)
        assert leases == ({9: attached} if attached or revision == 55 else {})
    before, after = next(
        (one, other)
        for one, other in zip(model.rows[40:], model.rows[41:], strict=False)
        if other.time_ms > one.time_ms + 1
    )
    found = find(tmp_path / "b", Point(time_ms=after.time_ms - 1), str)
    assert found.revision == before.main
    first = model.rows[0].time_ms
    assert find(tmp_path / "b", Point(time_ms=first), str).revision > 1
    with pytest.raises(DataDirectoryError, match=f"the first change in .* is at {first}\\."):
        find(tmp_path / "b", Point(time_ms=first - 1), str)


@pytest.mark.slow
def test_leases_are_granted_again(store: HistoryStore, model: Model, tmp_path: Path) -> None:
    """With their TTL, if they still existed at the end of the backup."""
    model.change({b"held": b"1"}, lease=8)
    store.append(model.batch(55, model.revision))
    back_up(store, tmp_path / "b", model.time_ms)
    state = restored(tmp_path / "b", Point(), tmp_path / "tables")
    assert state.leases[9][0] == 30
    assert state.leases[8] == (LEASE_SECONDS, [b"held"])


def test_shared_parts_are_not_copied_again(store: HistoryStore, model: Model, tmp_path: Path) -> None:
    first = back_up(store, tmp_path / "b", 1)
    assert back_up(store, tmp_path / "b", 2).bytes == 0
    store.append(model.batch(55, 61))
    third = back_up(store, tmp_path / "b", 3)
    assert third.backup.parts[:2] == first.backup.parts[:2]
    assert third.bytes == third.backup.parts[2].bytes
    assert [backup.number for backup in read_backups(tmp_path / "b")[0]] == [1, 2, 3]
    fourth = back_up(store, tmp_path / "b", 4, keep=1)
    assert [backup.number for backup in read_backups(tmp_path / "b")[0]] == [4]
    assert {path.name for path in (tmp_path / "b" / PARTS).iterdir()} == {
        part.name for part in fourth.backup.parts
    }


def test_only_the_owner_can_read_backups(store: HistoryStore, tmp_path: Path) -> None:
    back_up(store, tmp_path / "b", 1)
    for path in (tmp_path / "b", *(tmp_path / "b").rglob("*")):
        assert not stat.S_IMODE(path.stat().st_mode) & 0o077 or path.parent.name == PARTS, path


def test_damage_is_found(store: HistoryStore, model: Model, tmp_path: Path) -> None:
    directory = tmp_path / "b"
    back_up(store, directory, 1)
    store.append(model.batch(55, 61))
    backup = back_up(store, directory, 2).backup
    last = directory / PARTS / backup.parts[-1].name
    content = bytearray(last.read_bytes())
    content[len(content) // 2] ^= 1
    last.chmod(0o600)
    last.write_bytes(content)
    backups, _ = read_backups(directory)
    checker = Checker(directory)
    assert [bool(checker.why_damaged(one)) for one in backups] == [False, True]
    assert find(directory, Point(revision=50), str).backup.number == 1
    with pytest.raises(DataDirectoryError, match=r"backup 2 is damaged: .* has a checksum mismatch"):
        find(directory, Point(revision=60), str)
    manifest = directory / "backup-00000001.json"
    manifest.write_bytes(manifest.read_bytes()[:-40])
    assert read_backups(directory)[1] == [1]
    (warning,) = back_up(store, directory, 3, keep=1).warnings[1:]
    assert warning.startswith("backup-00000001.json is damaged: no old backup is removed until")
    assert len(read_backups(directory)[0]) == 2, "something was dropped beside a damaged manifest"


def test_an_interrupted_backup_is_discarded(
    store: HistoryStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Interrupted(Exception):
        pass

    def fail(**_: object) -> None:
        raise Interrupted

    with monkeypatch.context() as patch:
        patch.setattr(writing, "Backup", fail)  # after the parts
        with pytest.raises(Interrupted):
            back_up(store, tmp_path / "b", 1)
    with pytest.raises(DataDirectoryError, match="there is no backup in"):
        find(tmp_path / "b", Point(), str)
    assert back_up(store, tmp_path / "b", 2).backup.number == 2
    assert {path.name[:8] for path in (tmp_path / "b" / PARTS).iterdir()} == {"00000002"}


def test_a_damaged_history_gives_no_backup(store: HistoryStore, tmp_path: Path) -> None:
    part = next((tmp_path / "history" / PARTS).iterdir())
    content = bytearray(part.read_bytes())
    content[100] ^= 1
    part.chmod(0o600)
    part.write_bytes(content)
    with pytest.raises(StorageCorruptError, match=f"{part} is damaged"):
        back_up(store, tmp_path / "b", 1)
    assert read_backups(tmp_path / "b") == ([], [])


def test_dropped_revisions_are_reported(store: HistoryStore, model: Model, tmp_path: Path) -> None:
    """An earlier backup may still have it."""
    store.retention = Retention(revisions=10)
    store.forget()
    back_up(store, tmp_path / "b", model.time_ms)
    with pytest.raises(DataDirectoryError) as refused:
        find(tmp_path / "b", Point(revision=30), str)
    first = store.status().first_revision
    assert f"had dropped revisions 1 to {first - 1} when it was made. Ask for {first} (" in str(refused.value)
    state = restored(tmp_path / "b", Point(revision=first + 3), tmp_path / "tables")
    assert state.pairs == {at: pairs_at(model, at) for at in range(first, first + 4)}


@pytest.mark.slow
def test_a_gap_is_closed(store: HistoryStore, model: Model, tmp_path: Path) -> None:
    """Keys that were deleted in it do not come back."""
    store.append(model.batch(55, 57))
    model.grow(random.Random(6), 40)
    base = store.begin_base(80)
    base.add(model.compacted(80))
    base.finish()
    store.append(model.batch(80, 90))
    back_up(store, tmp_path / "b", model.time_ms)
    with pytest.raises(DataDirectoryError, match=r"dropped revisions 58 to 79 .* Ask for 57 or 80 \("):
        find(tmp_path / "b", Point(revision=60), str)
    state = restored(tmp_path / "b", Point(), tmp_path / "tables")
    assert state.pairs == {at: pairs_at(model, at) for at in range(80, 91)}
    assert restored(tmp_path / "b", Point(revision=57), tmp_path / "before").pairs[57] == pairs_at(model, 57)


@pytest.mark.slow
def test_it_is_compacted_as_it_was(store: HistoryStore, model: Model, tmp_path: Path) -> None:
    time_at = {row.main: row.time_ms for row in model.rows}
    store.append(model.batch(55, 56)._replace(compactions=[Compaction(30, time_at[50])]))
    back_up(store, tmp_path / "b", model.time_ms)
    assert min(restored(tmp_path / "b", Point(revision=54), tmp_path / "after").pairs) == 30
    assert min(restored(tmp_path / "b", Point(revision=40), tmp_path / "before").pairs) == 1


def test_a_point_after_the_newest_backup_is_refused(store: HistoryStore, tmp_path: Path) -> None:
    back_up(store, tmp_path / "b", 5_000)
    for point in (Point(revision=56), Point(time_ms=5_001)):
        with pytest.raises(
            DataDirectoryError, match="ends with revision 55, at 5000: ask for that or an earlier"
        ):
            find(tmp_path / "b", point, str)


def test_a_directory_is_for_one_cluster_and_one_backup_at_a_time(store: HistoryStore, tmp_path: Path) -> None:
    back_up(store, tmp_path / "b", 1)
    snapshot = store.snapshot()
    with pytest.raises(DataDirectoryError, match=r"another cluster, jobs \(cafe\): each needs"):
        write_backup(tmp_path / "b", Content(Origin("other", "beef"), snapshot, 2))
    snapshot.release()
    with Directory(tmp_path / "b").locked(), pytest.raises(DataDirectoryInUseError):
        back_up(store, tmp_path / "b", 2)
