"""Backups behave alike on a file system, S3, GCS and Azure. `test_generations` also runs on all four.

With `-s` this prints the requests of a continuous backup.
"""

from __future__ import annotations

import json
import math
import random
import tarfile
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Final

import pyarrow as pa
import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.errors import CommandFailedError
from etcray.history.maintenance import backup_schedule
from etcray.history.maintenance.backup_schedule import Schedule
from etcray.protocol.history import BackupStatus
from etcray.protocol.spec import BackupPlan
from etcray.support.tick_clock import wall_ms
from etcray_storage.backup import Point, generations, inventory
from etcray_storage.backup.choosing import find
from etcray_storage.backup.generations import Generations
from etcray_storage.backup.location import Location
from etcray_storage.backup.manifests import Checker, name_of
from etcray_storage.backup.receipts import Receipts
from etcray_storage.backup.writing import Content, Origin, begin_generation
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError
from etcray_storage.files import object_store
from etcray_storage.files.object_store import ObjectStore, ObjectStoreError
from etcray_storage.history.store import HistoryStore
from tests.history.model import Model
from tests.storage.backup.locations import AnyLocation, RemoteLocation, on_object_stores, only_on
from tests.storage.backup.proxy import Request, everything, nothing
from tests.storage.backup.test_backups import CLUSTER, back_up, pairs_at, restored, write_backup

pytestmark = pytest.mark.slow

REQUESTS_MAX: Final = {"s3": 8, "gcs": 6, "azure": 14}
REQUESTS_WITH_PART_MAX: Final = {"s3": 17, "gcs": 16, "azure": 37}
"""For a continuous backup of one small write, on average."""


class Cluster:
    """A history with continuous backups, whose steps the test takes."""

    def __init__(self, location: AnyLocation, store: HistoryStore, model: Model) -> None:
        self.location, self.store, self.model = location, store, model
        self.revision, self.is_superseded = 55, False
        model.grow(random.Random(7), 60)
        self.restart()

    def restart(self) -> None:
        url = self.location.url
        plan = BackupPlan(directory=url, every_seconds=3600, keep=1, is_continuous=True)
        receipts = self.receipts = Receipts(self.store.directory)
        self._schedule = Schedule(
            plan,
            lambda: Location(self.location.open(), url, CLUSTER.id, receipts),
            self,
            0.0,
            lambda: receipts.of(url),
        )

    @contextmanager
    def content(self, *, is_continuous: bool = False) -> Iterator[Content]:
        snapshot = self.store.snapshot()
        try:
            yield Content(CLUSTER, snapshot, wall_ms())
        finally:
            snapshot.release()

    def set_superseded(self, is_superseded: bool) -> None:
        self.is_superseded = is_superseded

    def write(self) -> None:
        self.store.append(self.model.batch(self.revision, self.revision + 1))
        self.revision += 1

    def step(self) -> BackupStatus:
        try:
            self._schedule.step()
        except DataDirectoryError as error:
            self._schedule.fail(error, str(error))
        return self._schedule.status

    def settle(self) -> BackupStatus:
        """In an object store, the second step confirms what the first wrote."""
        self.step()
        return self.step()

    def check_current(self, tables: Path) -> None:
        status = self.settle()
        assert (status.revision, status.problem) == (self.revision, "")
        state = restored(self.location.open(), Point(), tables)
        assert state.pairs[self.revision] == pairs_at(self.model, self.revision)


@pytest.fixture
def cluster(location: AnyLocation, store: HistoryStore, model: Model, monkeypatch) -> Cluster:
    """It has a scheduled backup and a continuous one. Each step lists the location exactly once."""
    monkeypatch.setattr(backup_schedule, "IDLE_LISTING_SECONDS", 0.0)
    monkeypatch.setattr(generations, "LISTING_SECONDS_MAX", math.inf)
    cluster = Cluster(location, store, model)
    cluster.step()
    cluster.write()
    assert cluster.settle().revision == 56
    return cluster


def test_back_up_check_and_restore(location: AnyLocation, store, model, tmp_path: Path) -> None:
    foreign = {"parts/mine.txt", "parts/00000001-7-9.parquet.old", "notes/backup-00000001.json", "mine.json"}
    for name in foreign:
        location.put(name, b"mine")
    first = back_up(store, location.open(), 1)
    store.append(model.batch(55, 61))
    second = back_up(store, location.open(), 2, keep=1)
    assert second.backup.parts[:2] == first.backup.parts[:2]
    parts = [f"parts/{part.name}" for part in second.backup.parts]
    assert location.names() - {"LOCK"} == {name_of(second.backup.number), inventory.NAME, *parts, *foreign}
    assert {location.get(name) for name in foreign} == {b"mine"}
    assert not [file for file in tmp_path.glob("staging*/**/*") if file.is_file()]
    assert restored(location.open(), Point(), tmp_path / "tables").pairs[61] == pairs_at(model, 61)
    assert CliRunner().invoke(app, ["backup", "--check", location.url]).exit_code == 0

    location.put(parts[0], bytes(second.backup.parts[0].bytes))
    checked = CliRunner().invoke(app, ["backup", "--check", location.url, "--json"])
    assert isinstance(checked.exception, CommandFailedError)
    assert "checksum mismatch" in json.loads(checked.stdout)["backups"][0]["damage"]
    (warning,) = back_up(store, location.open(), 3).warnings
    assert "has a new copy" in warning


def test_backups_of_another_copy_during_a_step_do_not_look_lost(cluster: Cluster, monkeypatch) -> None:
    def after_a_network_cut(**options):
        patch.undo()
        cluster.write()
        other = Location(cluster.location.open(), cluster.location.url, CLUSTER.id, cluster.receipts)
        with cluster.content() as content:
            other.back_up(other.survey(), content, 1, Checker)
        return cluster.content(**options)

    with monkeypatch.context() as patch:
        patch.setattr(cluster, "content", after_a_network_cut)
        assert not cluster.step().problem
    status = cluster.settle()
    assert (status.revision, status.problem, status.warning) == (cluster.revision, "", "")


def test_a_writer_that_was_overtaken_gives_up(location: AnyLocation, store, model, monkeypatch) -> None:
    monkeypatch.setattr(generations, "LISTING_SECONDS_MAX", math.inf)
    back_up(store, location.open(), 1)
    snapshot = store.snapshot()

    def another_copy_backs_up() -> Iterator[pa.Table]:
        store.append(model.batch(55, 61))
        back_up(store, location.open(), 3, keep=1)
        yield from ()

    with pytest.raises(DataDirectoryInUseError):
        write_backup(location.open(), Content(CLUSTER, snapshot, 2, current_values=another_copy_backs_up()))
    snapshot.release()
    # On a file system the lock stops the second writer instead.
    assert find(location.open(), Point(), str).revision == (55 if location.kind == "directory" else 61)


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("expired", ["a part", "all parts", "the newest manifest", "the list of files"])
def test_an_idle_cluster_replaces_what_has_expired(
    cluster: Cluster, location: AnyLocation, tmp_path: Path, expired: str, is_restarted: bool
) -> None:
    parts = sorted(name for name in location.names() if name.startswith("parts/"))
    newest = max(name for name in location.names() if name.startswith("backup-"))
    names = {"a part": parts[:1], "all parts": parts, "the newest manifest": [newest]}
    location.remove(*names.get(expired, [inventory.NAME]))
    if is_restarted:
        cluster.restart()
    cluster.check_current(tmp_path / "tables")
    assert bool(cluster.step().warning) == (expired in names)


def test_a_write_after_an_idle_time_does_not_make_the_backup_older(cluster: Cluster, monkeypatch) -> None:
    """Or it would be overdue until the next one is confirmed."""
    times, rng = [], random.Random(1)
    # The schedule calls this with each new status, also in the middle of a step.
    monkeypatch.setattr(cluster, "set_superseded", lambda _: times.append(cluster._schedule.status.time_ms))
    for _ in range(4):
        for _ in range(rng.randint(2, 3)):
            cluster.step()
        for _ in range(rng.randint(1, 2)):
            cluster.write()
            cluster.step()
    assert times == sorted(times)
    assert times[0] < times[-1]


@pytest.mark.parametrize("is_restarted", [False, True])
def test_an_emptied_location_is_not_a_new_one(
    cluster: Cluster, location: AnyLocation, tmp_path: Path, is_restarted: bool
) -> None:
    location.empty()
    if is_restarted:
        cluster.restart()
    cluster.write()
    status = cluster.settle()
    assert (status.revision, location.names()) == (0, set())
    assert "has none of the backups that this cluster made there" in status.problem
    with cluster.content() as content:
        receipts = Receipts(cluster.store.directory)
        Location(location.open(), location.url, CLUSTER.id, receipts).take_over(content)
    cluster.restart()
    cluster.check_current(tmp_path / "tables")


def test_an_idle_cluster_learns_that_it_was_superseded(cluster: Cluster, location: AnyLocation) -> None:
    with cluster.content() as content:
        begin_generation(Generations(location.open()), content._replace(cluster=Origin("jobs", "beef")))
    before = location.names()
    assert "superseded by cluster beef" in cluster.step().problem
    cluster.write()
    assert (cluster.settle().revision, cluster.is_superseded, location.names()) == (0, True, before)


@on_object_stores
@pytest.mark.parametrize("fault", ["refuses", "ignores"])
def test_a_store_that_fails_is_reported_until_it_is_back(
    cluster: Cluster, location: RemoteLocation, tmp_path: Path, monkeypatch, fault: str
) -> None:
    cluster.write()
    setattr(location.proxy, fault, everything)
    with monkeypatch.context() as patch:
        patch.setattr(object_store, "PROBE_AFTER_SECONDS", 0.05)
        patch.setattr(object_store, "SILENCE_SECONDS", 0.05)
        status = cluster.settle()
        with pytest.raises(ObjectStoreError):
            find(location.open(), Point(), str)
    assert (status.revision, cluster.is_superseded) == (56, False)
    assert status.problem.startswith("cannot list")
    setattr(location.proxy, fault, nothing)
    cluster.check_current(tmp_path / "tables")


@on_object_stores
def test_a_store_that_refuses_writes(cluster: Cluster, location: RemoteLocation, tmp_path: Path) -> None:
    location.proxy.refuses = lambda request: request.method not in ("GET", "HEAD")
    cluster.write()
    for _ in range(3):
        status = cluster.step()
        assert (status.revision, status.problem[:12]) == (56, "cannot write")
    location.proxy.refuses = nothing
    cluster.check_current(tmp_path / "tables")


@only_on("s3")
def test_a_policy_for_the_prefix_that_hides_missing_keys(location: RemoteLocation, store, model, tmp_path):
    """Such a policy answers 403 instead of 404."""

    def is_forbidden(request: Request) -> bool:
        _, is_inside, name = request.target.partition(f"{location.prefix}/")
        is_read = request.method in ("GET", "HEAD") and "list-type" not in request.target
        return not is_inside or (is_read and name not in location.names())

    location.proxy.refuses = is_forbidden
    cluster = Cluster(location, store, model)
    for _ in range(10):
        cluster.write()
        assert (cluster.step().problem, cluster.step().warning) == ("", "")
    cluster.check_current(tmp_path / "tables")


@on_object_stores
def test_an_interrupted_upload_loses_nothing(location: RemoteLocation, store, model, monkeypatch) -> None:
    """Each upload of a backup fails in turn, and leaves an empty object."""
    upload, revision = ObjectStore.upload, 55
    back_up(store, location.open(), 0)
    model.grow(random.Random(7), 40)

    def interrupted(self: ObjectStore, source: Path, name: str) -> None:
        if next(uploads) == failing:
            location.put(name, b"")
            raise ObjectStoreError("the connection was reset")
        upload(self, source, name)

    for failing in range(4):  # the list of files, two parts, the manifest
        store.append(model.batch(revision, revision + 2))
        store.seal()
        store.append(model.batch(revision + 2, revision + 4))
        uploads = count()
        with monkeypatch.context() as patch:
            patch.setattr(ObjectStore, "upload", interrupted)
            with pytest.raises(ObjectStoreError):
                back_up(store, location.open(), failing, keep=1)
        assert find(location.open(), Point(), str).revision == revision
        last, revision = back_up(store, location.open(), failing, keep=1), revision + 4
        assert last.warnings == []
        parts = {name for name in location.names() if name.startswith("parts/")}
        assert parts == {f"parts/{part.name}" for part in last.backup.parts}
        assert find(location.open(), Point(), str).revision == revision


@on_object_stores
@pytest.mark.parametrize(("generation", "is_small"), [(0, True), (1, True), (1, False)])
def test_the_requests_of_a_continuous_backup(
    cluster: Cluster,
    location: RemoteLocation,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    generation: int,
    is_small: bool,
) -> None:
    """With many writes, each backup has a part."""
    if not is_small:
        monkeypatch.setattr("etcray_storage.backup.writing.INLINE_BYTES_MAX", 0)
    requests, backups = location.proxy.requests, 40
    if generation:
        with cluster.content() as content:
            begin_generation(Generations(location.open()), content)
    for number in range(-8, backups):  # from 0 on, each backup replaces an older one
        if number == 0:
            requests.clear()
        cluster.write()
        assert cluster.step().revision == cluster.revision - 1
    average = len(requests) / backups
    print(location.kind, f"{average:.1f} requests a backup:", dict(Counter(one.method for one in requests)))
    assert average <= (REQUESTS_MAX if is_small else REQUESTS_WITH_PART_MAX)[location.kind]
    assert len([name for name in location.names() if "backup-" in name]) < 15
    cluster.check_current(tmp_path / "tables")
    requests.clear()
    cluster.step()
    print(location.kind, len(requests), "requests for an idle check")
    assert [one.method for one in requests] == ["GET"] * len(requests)


def test_what_e5b45ba8_left_in_gcs(location: AnyLocation, tmp_path: Path) -> None:
    """Three clusters in turn put `lifeN/1` and `lifeN/2`, and lost their disks. That release saw no
    generations there: the first cluster wrote to generation 0, both others restored that, and all three
    claimed generation 1."""
    with tarfile.open(Path(__file__).with_name("gcs_by_e5b45ba8.tar.xz")) as archive:
        archive.extractall(tmp_path / "bucket", filter="data")
    for file in (tmp_path / "bucket").rglob("*.*"):
        location.put(str(file.relative_to(tmp_path / "bucket")), file.read_bytes())

    def keys_at(point: Point, tables: str) -> list[bytes]:
        state = restored(location.open(), point, tmp_path / tables)
        return [pair[0] for pair in state.pairs[state.revision]]

    first, second, third = "1cc820f89aa7f37c", "30e9dcd5f86654d", "5f3e39ae9b286267"
    found = Generations(location.open())
    assert [(one.number, *one.cluster_ids) for one in found.all] == [
        (1, first),
        (0, first),
        (1, second),
        (1, third),
    ]
    assert keys_at(Point(), "newest") == [b"life1/1", b"life1/2", b"life3/1", b"life3/2"]
    end_of_second = Point(time_ms=found.all[2].backups[-1].time_ms)
    assert keys_at(end_of_second, "second") == [b"life1/1", b"life1/2", b"life2/1", b"life2/2"]
    assert found.highest_revision >= found.current.backups[-1].revision

    # Before the first loss, the empty generation 1 must not hide the real backups.
    location.remove(*(name for name in location.names() if second in name or third in name))
    assert keys_at(Point(), "first") == [b"life1/1", b"life1/2"]
