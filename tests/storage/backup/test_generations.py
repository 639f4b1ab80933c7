"""A cluster takes over a backup location without a lock; continuous backups add only what is new."""

from __future__ import annotations

import random
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcray_storage.backup import Point
from etcray_storage.backup.choosing import find
from etcray_storage.backup.directories import Directory, open_directory
from etcray_storage.backup.generations import Generations, SupersededError
from etcray_storage.backup.manifests import check_backups, name_of, read_backups
from etcray_storage.backup.retention import CONTINUOUS_KEPT
from etcray_storage.backup.writing import (
    Content,
    Origin,
    Written,
    begin_generation,
)
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError
from etcray_storage.history.manifest import PARTS
from etcray_storage.history.rows import ROWS_SCHEMA, HistoryBatch
from etcray_storage.history.store import HistoryStore
from etcray_storage.lineage import Ancestor, Lineage, first_revision
from tests.history.model import Model
from tests.storage.backup.locations import AnyLocation
from tests.storage.backup.test_backups import back_up, pairs_at, restored, write_backup

pytestmark = pytest.mark.slow

Opener = Callable[[], Directory]


@pytest.fixture
def place(location: AnyLocation) -> Opener:
    return location.open


@pytest.fixture
def content(store: HistoryStore) -> Iterator[Callable[..., Content]]:
    snapshots = []

    def of(cluster_id: str, time_ms: int, *ancestors: Ancestor) -> Content:
        snapshots.append(store.snapshot())
        snapshots[-1].lineage = Lineage(cluster_id, ancestors)
        return Content(Origin("jobs", cluster_id), snapshots[-1], time_ms)

    yield of
    for snapshot in snapshots:
        snapshot.release()


def listed(directory: Directory) -> list[tuple[int, int]]:
    return [(one.number, backup.number) for one in Generations(directory).all for backup in one.backups]


def numbers_in(location: AnyLocation) -> list[int]:
    found = Generations(location.open()).all
    if location.kind == "azure":  # markers of empty directories stay; see `Azure.lacks`
        names = " ".join(location.names())
        found = [one for one in found if not one.number or f"generation-{one.number:08}" in names]
    return [one.number for one in found]


def test_a_superseded_cluster_writes_and_removes_nothing(place: Opener, store, model, content) -> None:
    back_up(store, place(), 1_000)
    begin_generation(Generations(place()), content("beef", 2_000))
    store.append(model.batch(55, 61))
    with pytest.raises(SupersededError, match=r"\(cafe\) was superseded by cluster beef"):
        back_up(store, place(), 3_000, keep=1)
    with pytest.raises(DataDirectoryError, match=r"another cluster, jobs \(beef\)"):
        write_backup(place(), content("f00d", 3_000))
    assert listed(place()) == [(0, 1), (1, 1)]
    assert find(place(), Point(), str).backup.cluster_id == "beef"


def test_a_backup_under_way_cannot_damage_the_successor(
    place: Opener, store, model, content, tmp_path
) -> None:
    back_up(store, place(), 1_000)
    successor = content("beef", 2_000)
    store.append(model.batch(55, 61))

    def take_over_meanwhile() -> Iterator[None]:
        begin_generation(Generations(place()), successor)
        yield from ()

    with pytest.raises(SupersededError):
        write_backup(place(), content("cafe", 3_000)._replace(current_values=take_over_meanwhile()), keep=1)
    assert restored(place(), Point(), tmp_path / "tables").pairs[55] == pairs_at(model, 55)
    assert find(place(), Point(), str).backup.cluster_id == "beef"


def test_of_two_rivals_at_most_one_starts(place: Opener, store, content) -> None:
    back_up(store, place(), 1_000)
    first, second = Generations(place()), Generations(place())
    begin_generation(first, content("aa", 2_000))
    with pytest.raises(DataDirectoryInUseError, match="another cluster is starting"):
        begin_generation(second, content("bb", 2_000))
    assert Generations(place()).current.cluster_ids == {"aa"}

    def overtake() -> Iterator[None]:
        begin_generation(Generations(place()), content("dd", 4_000))
        yield from ()

    with pytest.raises(DataDirectoryInUseError, match="another cluster is starting"):
        begin_generation(Generations(place()), content("cc", 3_000)._replace(current_values=overtake()))
    assert Generations(place()).current.cluster_ids == {"dd"}


def test_a_start_that_did_not_finish_supersedes_nobody(place: Opener, location, store, content) -> None:
    back_up(store, place(), 1_000)
    with pytest.raises(ZeroDivisionError), Generations(place()).taking_over("aa"):
        raise ZeroDivisionError
    assert back_up(store, place(), 2_000).backup.number == 2
    begin_generation(Generations(place()), content("bb", 3_000))
    write_backup(place(), content("bb", 4_000, Ancestor("cafe", 55, 0, 0)), keep=1)
    assert numbers_in(location) == [0, 2]


def test_first_revisions_rise_with_each_generation(place: Opener, store, content) -> None:
    """Also if a generation has lost its backups, and whatever the clock says."""
    first = first_revision(55, 0)
    store.append(HistoryBatch(55, first, ROWS_SCHEMA.empty_table(), []))
    begin_generation(Generations(place()), content("aa", 1_000))
    for cluster_id in ("bb", "cc"):
        assert Generations(place()).highest_revision == first
        with Generations(place()).taking_over(cluster_id):
            first = first_revision(first, 0)
    assert Generations(place()).highest_revision == first


def test_keep_counts_across_generations(place: Opener, location, store, content) -> None:
    for time_ms in (1_000, 2_000):
        back_up(store, place(), time_ms)
    begin_generation(Generations(place()), content("aa", 3_000))
    begin_generation(Generations(place()), content("bb", 4_000))
    ancestors = Ancestor("cafe", 55, 0, 0), Ancestor("aa", 55, 0, 0)
    write_backup(place(), content("bb", 5_000, *ancestors), keep=4)
    assert listed(place()) == [(0, 2), (1, 1), (2, 1), (2, 2)]
    assert [why for one in Generations(place()).all for _, why in check_backups(one.directory)] == [""] * 4
    write_backup(place(), content("bb", 6_000, *ancestors), keep=1)
    assert listed(place()) == [(2, 3)]
    assert place().entries(PARTS) == {}
    assert numbers_in(location) == [0, 2]


@pytest.mark.parametrize(("restored_to", "kept"), [(55, [(0, 2)]), (54, [(0, 1), (0, 2)]), (61, [])])
def test_backups_of_an_ancestor_stay_if_the_restore_left_out_their_revisions(
    place: Opener, store, model, content, restored_to, kept
) -> None:
    back_up(store, place(), 1_000)
    store.append(model.batch(55, 61))
    back_up(store, place(), 2_000)
    ancestor = Ancestor("cafe", restored_to, 0, 0)
    begin_generation(Generations(place()), content("aa", 3_000, ancestor))
    write_backup(place(), content("aa", 4_000, ancestor), keep=1)
    assert listed(place()) == [*kept, (1, 2)]
    assert not any(why for one in Generations(place()).all for _, why in check_backups(one.directory))


def test_a_generation_that_lost_its_manifests_is_not_skipped_in_silence(place: Opener, store, model, content):
    back_up(store, place(), 1_000)
    begin_generation(Generations(place()), content("aa", 2_000))
    store.append(model.batch(55, 61))
    write_backup(place(), content("aa", 3_000))
    Generations(place()).current.directory.remove(map(name_of, (1, 2)))
    with pytest.raises(DataDirectoryError, match=r"the changes of cluster aa are lost.*--accept-data-loss"):
        find(place(), Point(), str)
    assert find(place(), Point(), str, accept_data_loss=True).revision == 55


def test_a_time_is_restored_from_the_cluster_that_served_then(place: Opener, store, model, content) -> None:
    earlier = content("beef", model.time_ms + 5_000)
    store.append(model.batch(55, 61))
    back_up(store, place(), model.time_ms)
    begin_generation(Generations(place()), earlier)
    found = find(place(), Point(time_ms=model.time_ms), str)
    assert (found.backup.cluster_id, found.revision, found.newest.cluster_id) == ("cafe", 61, "beef")
    assert find(place(), Point(time_ms=model.time_ms + 1), str).revision == 55


def test_a_schedule_takes_over_only_from_an_ancestor_that_has_stopped(place: Opener, store, content) -> None:
    back_up(store, place(), 5_000)
    with pytest.raises(DataDirectoryError, match="another cluster"):
        write_backup(place(), content("aa", 6_000, Ancestor("cafe", 55, 0, 4_000)), may_succeed=True)
    recovered = content("aa", 6_000, Ancestor("cafe", 55, 0, 5_500))
    with pytest.raises(DataDirectoryError, match="another cluster"):
        write_backup(place(), recovered)
    with pytest.raises(DataDirectoryError, match="another cluster"):
        write_backup(place(), recovered._replace(cluster=Origin("drill", "aa")), may_succeed=True)
    write_backup(place(), recovered, may_succeed=True)
    assert listed(place()) == [(0, 1), (1, 1)]


def test_continuous_backups_add_segments_of_the_tail(place: Opener, store, model: Model, tmp_path) -> None:
    model.grow(random.Random(7), 20)
    directory = place()
    first = back_up(store, directory, 1, keep=1).backup
    written: list[Written] = []
    for revision in range(56, 80):
        store.append(model.batch(revision - 1, revision))
        if revision == 72:
            store.seal()
        written.append(back_up(store, directory, revision, keep=1, is_continuous=True))
    assert written[0].backup.parts[:-1] == first.parts
    assert max(len(one.backup.parts) for one in written) <= len(first.parts) + 5
    backups = read_backups(place())[0]
    assert backups == [first, *(one.backup for one in written[-CONTINUOUS_KEPT:])]
    assert set(place().entries(PARTS)) == {part.name for one in backups for part in one.stored_files}
    state = restored(place(), Point(), tmp_path / "tables")
    assert state.pairs == {at: pairs_at(model, at) for at in range(1, 80)}


def test_format_3_as_first_written(model: Model, tmp_path: Path) -> None:
    """Generation 0 ends at revision 55. Generation 1 has that too, and a continuous backup through 57."""
    with tarfile.open(Path(__file__).with_name("generations_format_3.tar.xz")) as archive:
        archive.extractall(tmp_path, filter="data")
    newest = find(tmp_path / "b", Point(), str).backup
    assert (newest.format, newest.cluster_id, newest.is_continuous) == (3, "beef", True)
    assert restored(tmp_path / "b", Point(), tmp_path / "tables").pairs[57] == pairs_at(model, 57)


def test_format_4_as_first_written(model: Model, tmp_path: Path) -> None:
    """The files of a bucket, copied to a disk. Revisions 56 and 57 are only in the newest manifest."""
    with tarfile.open(Path(__file__).with_name("inline_format_4.tar.xz")) as archive:
        archive.extractall(tmp_path, filter="data")
    before = set((tmp_path / "b").rglob("*"))
    directory = open_directory(str(tmp_path / "b"), tmp_path / "staging")
    assert [(one.format, one.revision, why) for one, why in check_backups(directory)] == [
        (1, 55, ""),
        (4, 57, ""),
    ]
    assert restored(directory, Point(), tmp_path / "tables").pairs[57] == pairs_at(model, 57)
    assert restored(directory, Point(revision=56), tmp_path / "earlier").revision == 56
    assert set((tmp_path / "b").rglob("*")) == before


def test_a_revision_that_a_restore_skipped_cannot_be_restored(place: Opener, content) -> None:
    write_backup(place(), content("cafe", 1_000, Ancestor("a", 20, 0, 0, 10)))
    assert [find(place(), Point(revision=at), str).revision for at in (20, 30)] == [20, 30]
    for at in (21, 29):
        with pytest.raises(DataDirectoryError, match="skipped from revision 20 to 30"):
            find(place(), Point(revision=at), str)
