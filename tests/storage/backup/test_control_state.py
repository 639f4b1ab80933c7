"""Redactions and erasures take no revision, and still survive an older disk, a recovery and a snapshot."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from etcray.config.option_table import LaunchOptions
from etcray.config.options import merged
from etcray.errors import ClusterRunningError, OptionsError
from etcray.history.maintenance import backups
from etcray.launching import launch
from etcray.launching.facts import Action, Disks
from etcray.launching.inspection import gathering
from etcray.launching.inspection.inquiry import Inquiry
from etcray.operations import reconfiguring
from etcray.operations.recovery import Recovery
from etcray.protocol.spec import BackupPlan, HistorySpec, stored_history
from etcray.runtime import state_file
from etcray_storage.backup.directories import Directory
from etcray_storage.backup.heartbeat import Heartbeat, read_heartbeat, write_heartbeat
from etcray_storage.backup.overview import overview_of
from etcray_storage.history.manifest import HEARTBEAT
from etcray_storage.protocol import control, versions
from etcray_storage.protocol.commands import INTERNAL_SESSION, Batch, CommandKind
from etcray_storage.recovery import lost_quorum
from tests.history.local_history import rows_from, serving_history
from tests.launching.steps import LOCAL, after_silence
from tests.member.local_cluster import LocalCluster
from tests.storage.backup.test_auto_restore import options_in
from tests.storage.backup.test_restoring import PLAIN, restore
from tests.storage.bbolt.test_backups import fetch
from tests.storage.bbolt.test_restore import write
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

VALUES = "SELECT value_text FROM history ORDER BY mod_revision"


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The disk `old` has all revisions, but neither the redaction nor the erasure."""
    top = tmp_path_factory.mktemp("control")
    history = HistorySpec(directory="history", backups=BackupPlan(directory=str(top / "b"), every_seconds=60))
    with LocalCluster(top / "new", 1) as cluster:
        cluster.wait_for_version(versions.NEWEST)
        spec = cluster.store_settings(replace(cluster.spec, history=history, formed=True))
        cluster.open_session(3)
        for sequence, value in enumerate((b"leaked", b"rotated"), 1):
            cluster.put(3, sequence, b"/token", value)
        cluster.stop_all()
        state_file.save(top / "new", spec)
        shutil.copytree(top / "new", top / "old")
        cluster.start(spec.members[0].id)
        cluster.store_settings(replace(spec, history=replace(history, redact=("/secret",))))
        erasure = control.ErasureRecord(
            id=5, kind="erase", key=b"/token", is_prefix=False, before=4, revision=3
        )
        change = control.encode(control.AddRemovals((erasure,)))
        cluster.propose(Batch(INTERNAL_SESSION, 0, 0, bytes([CommandKind.CONTROL]), [change]))
        with serving_history(cluster, top / "new" / "history") as service:
            wait_for(lambda: service.backup(str(top / "b")).revision == 3, "a backup")
            service.finish_backups()
        fetch(cluster.leader(), top / "snapshot")
    # The tests' copies stand for one directory at different times. The heartbeat would show them as copies.
    (top / "b" / HEARTBEAT).unlink()
    return top


def check_removals(cluster: LocalCluster, directory: Path) -> None:
    with serving_history(cluster, directory / "history") as service:
        cluster.open_session(4)
        cluster.put(4, 1, b"/secret", b"hunter2")
        assert rows_from(service, VALUES) == [(None,), ("rotated",), (None,)]


def test_a_disk_that_lacks_only_control_state_is_refused(recorded: Path) -> None:
    def start(disk: str) -> Action:
        facts = gathering.of_options(LaunchOptions(name="test"), recorded / disk)
        return after_silence(gathering.with_disks(facts, LOCAL)).action

    assert not lost_quorum.stored_recency(recorded / "new/m1").lacks(
        overview_of(str(recorded / "b")).newest.recency
    )
    assert start("new") is Action.REOPEN
    with pytest.raises(OptionsError, match="it lacks changes of settings, and redactions or erasures"):
        start("old")


def test_one_that_started_unchecked_cannot_outrun_the_backups(recorded: Path, tmp_path: Path) -> None:
    directory = shutil.copytree(recorded / "old", tmp_path / "test")
    spec = state_file.load(directory, "test")
    with LocalCluster(directory, spec=spec) as cluster:
        for _ in range(overview_of(str(recorded / "b")).newest.control_version):
            spec = cluster.store_settings(spec)  # as each start does
        with serving_history(cluster, directory / "history") as service:
            assert "older copy of its data" in service.backup(str(recorded / "b")).problem


def test_a_recovery_takes_them_from_the_backups(recorded: Path, tmp_path: Path) -> None:
    directory = shutil.copytree(recorded / "old", tmp_path / "test")
    with closing(Recovery(directory, "test")) as recovery:
        spec = recovery.carry_out(plan := recovery.make_plan())
    assert "are newer" in plan.warnings[0]
    with LocalCluster(directory, spec=spec) as cluster:
        check_removals(cluster, directory)


def test_a_snapshot_has_them(recorded: Path, tmp_path: Path) -> None:
    spec, told = restore(str(recorded / "snapshot"), tmp_path / "here", PLAIN)
    assert (stored_history(spec).redact, "redacts /secret" in told) == (("/secret",), True)
    with LocalCluster(tmp_path / "here", spec=spec) as cluster:
        cluster.wait_for_version(versions.NEWEST)
        cluster.store_settings(replace(spec, history=stored_history(spec)))
        check_removals(cluster, tmp_path / "here")


def test_an_idle_cluster_is_not_superseded_until_it_has_stopped(tmp_path: Path, monkeypatch) -> None:
    def decide() -> Action:
        facts = gathering.with_backups(gathering.of_options(options_in(tmp_path, name="test"), tmp_path))
        return launch.accepted(Inquiry(facts, waits.append).decide()).action

    monkeypatch.setattr(backups, "HEARTBEAT_SECONDS", 0.05)
    monkeypatch.setattr(gathering, "WATCH_SECONDS", 0.05)
    plan, waits = BackupPlan(directory=str(tmp_path / "b"), every_seconds=3600), []
    with (
        LocalCluster(tmp_path / "m", 1) as cluster,
        serving_history(cluster, tmp_path / "h", plan) as service,
    ):
        wait_for(lambda: overview_of(plan.directory).heartbeat, "a heartbeat")
        with pytest.raises(ClusterRunningError, match="still runs and writes to"):
            decide()
        newest, options = overview_of(plan.directory).newest, options_in(tmp_path, name="test")
        ancestors = newest.lineage.restored(newest.revision, newest.time_ms, newest.time_ms + 1, 0)
        copy = replace(gathering.of_options(options, tmp_path / "copy").new, ancestors=ancestors)
        with pytest.raises(ClusterRunningError, match=r"nothing was changed: .* still runs"):
            reconfiguring._check_backup_location(copy, merged(copy, options, tmp_path / "copy"), {})
        service.finish_backups()
        wait_for(lambda: overview_of(plan.directory).has_stopped, "the last heartbeat")
    assert (decide(), len(waits)) == (Action.RESTORE, 1)


def test_a_copy_that_has_run_gets_its_originals_backups_in_no_way(tmp_path: Path) -> None:
    original, copy = tmp_path / "original" / "test", tmp_path / "copy" / "test"
    plan = BackupPlan(directory=str(tmp_path / "b"), every_seconds=3600)
    original.mkdir(parents=True)
    with LocalCluster(copy, 1) as cluster:
        spec = replace(cluster.spec, history=HistorySpec(directory="history"), formed=True)
        state_file.save(original, spec)
        with serving_history(cluster, original / "history", plan) as service:
            wait_for(lambda: service.status().backup.time_ms, "a backup")
            service.finish_backups()
            wait_for(lambda: overview_of(plan.directory).has_stopped, "the last heartbeat")
        with serving_history(cluster, copy / "history") as service:
            assert f"is a copy of {original}" in service.backup(plan.directory).problem
            assert not service.backup(str(tmp_path / "other")).problem
    options = options_in(tmp_path, name="test")
    facts = gathering.of_options(options, copy)._replace(disks=Disks(stored=spec))
    with pytest.raises(OptionsError, match="is a copy of"):
        launch.accepted(Inquiry(gathering.with_backups(facts), print).decide())
    with pytest.raises(OptionsError, match=r"nothing was changed: .* is a copy of"):
        reconfiguring._check_backup_location(spec, merged(spec, options, copy), {})


@pytest.mark.parametrize("is_copied", [True, False], ids=["copied", "moved"])
def test_a_copy_on_another_machine_gets_the_backups_only_if_asked(tmp_path: Path, is_copied: bool) -> None:
    there, here = tmp_path / "there", tmp_path / "data" / "test"
    plan = BackupPlan(directory=str(tmp_path / "b"), every_seconds=3600)
    with LocalCluster(there, 1) as cluster, serving_history(cluster, there / "history", plan) as service:
        spec = replace(cluster.spec, history=HistorySpec(directory="history"), formed=True)
        wait_for(lambda: service.status().backup.time_ms, "a backup")
        service.finish_backups()
        wait_for(lambda: overview_of(plan.directory).has_stopped, "the last heartbeat")
    beat = replace(overview_of(plan.directory).heartbeat, host="far", directory="/data/test")
    write_heartbeat(Directory(tmp_path / "b"), beat)
    here.parent.mkdir()
    (shutil.copytree if is_copied else shutil.move)(there, here)

    def start(**more: object) -> Action:
        facts = gathering.of_options(options_in(tmp_path, name="test", **more), here)
        facts = gathering.with_backups(facts._replace(disks=Disks(stored=spec)))
        return launch.accepted(Inquiry(facts, print).decide()).action

    assert start(take_over=True) is start(backup_dir=tmp_path / "other") is Action.REOPEN
    if is_copied:
        with pytest.raises(OptionsError, match="is a copy of /data/test on far"):
            start()
    else:
        assert start() is Action.REOPEN


def test_the_formats_of_the_heartbeat_and_of_a_snapshots_removals_are_read(tmp_path: Path) -> None:
    shutil.copy(Path(__file__).with_name("heartbeat_format_1.json"), tmp_path / "etcray-heartbeat.json")
    assert read_heartbeat(Directory(tmp_path)) == Heartbeat("cafe", "host", 5_000, is_last=True, format=1)
    shutil.copy(Path(__file__).with_name("heartbeat_format_2.json"), tmp_path / "etcray-heartbeat.json")
    assert read_heartbeat(Directory(tmp_path)) == Heartbeat("cafe", "host", 5_000, directory="/data/default")
    removals = [(b"removals-1", Path(__file__).with_name("removals_format_1.msgpack").read_bytes())]
    file = write(tmp_path / "db", {b"key": [], b"meta": [], b"etcray": removals})
    assert stored_history(restore(str(file), tmp_path / "here", PLAIN)[0]).redact == ("/secret",)
