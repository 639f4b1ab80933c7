"""The history makes backups under load, during a leader change, on a schedule and continuously."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
from google.protobuf.message import Message

from etcray.history.links import NoAnswerError
from etcray.history.maintenance import backup_schedule
from etcray.history.service import HistoryService
from etcray.protocol.spec import BackupPlan
from etcray.support.tick_clock import wall_ms
from etcray_storage.backup import Point
from etcray_storage.backup.choosing import find
from etcray_storage.backup.directories import Directory
from etcray_storage.backup.generations import Generations
from etcray_storage.backup.manifests import read_backups
from etcray_storage.backup.nodes import Node
from etcray_storage.backup.overview import overview_of
from etcray_storage.backup.restoring import restore_backup
from etcray_storage.backup.writing import Content, Origin, begin_generation
from etcray_storage.errors import SUPERSEDED_CLUSTER
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.proto.auth_pb2 import Permission
from etcray_storage.protocol.commands import (
    OWN,
    AuthEnable,
    Batch,
    CommandKind,
    ReadKind,
    decode_credentials,
    decode_readable,
    encode_auth,
    read_by,
)
from tests.history.local_history import serving_history
from tests.history.model import open_store
from tests.member.local_cluster import LocalCluster
from tests.storage.bbolt.states import Stored, state_of
from tests.storage.bbolt.test_restore import MEMBERS
from tests.waiting import wait_for

SESSION = 5


class Writer:
    """Puts one number after the other, until the end of the block."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.answered = 0
        self._cluster = cluster
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write)
        cluster.open_session(SESSION)

    def __enter__(self) -> Writer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _write(self) -> None:
        while not self._stop.is_set():
            number = self.answered + 1
            self._cluster.put(SESSION, number, b"counter", b"%d" % number)
            self.answered = number


def make(service: HistoryService, directory: Path) -> int:
    reply = service.backup(str(directory))
    assert not reply.problem
    return reply.revision


@pytest.mark.slow
def test_under_load_while_the_leader_ends(tmp_path: Path) -> None:
    """Every write that was acknowledged before the backup is in it."""
    with (
        LocalCluster(tmp_path / "members") as cluster,
        serving_history(cluster, tmp_path / "history") as service,
        Writer(cluster) as writer,
    ):
        wait_for(lambda: writer.answered > 20 or None, "some writes")
        make(service, tmp_path / "b")
        ending = threading.Thread(target=cluster.stop, args=(cluster.leader().spec.id,))
        ending.start()
        answered = writer.answered
        revision = make(service, tmp_path / "b")
        ending.join()
    with restored(tmp_path) as stored:
        ((key, created, changed, version, value, _),) = state_of(stored, 0).pairs[revision]
    assert (key, changed, version) == (b"counter", revision, revision - created + 1)
    assert int(value) == version >= answered


@pytest.mark.slow
def test_users_and_roles_come_back(tmp_path: Path) -> None:
    """The history may read while authentication is on."""
    permission = Permission(key=b"/jobs/")
    steps: list[tuple[CommandKind, Message]] = [
        (CommandKind.USER_ADD, rpc.AuthUserAddRequest(name="root", hashedPassword="aGFzaA==")),
        (CommandKind.USER_ADD, rpc.AuthUserAddRequest(name="jobs", hashedPassword="aGFzaA==")),
        (CommandKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="jobs")),
        (CommandKind.ROLE_GRANT_PERMISSION, rpc.AuthRoleGrantPermissionRequest(name="jobs", perm=permission)),
        (CommandKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user="root", role="root")),
        (CommandKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user="jobs", role="jobs")),
    ]
    kinds = bytes([*(kind for kind, _ in steps), CommandKind.AUTH_ENABLE])
    requests = [*(request.SerializeToString() for _, request in steps), encode_auth(AuthEnable(bytes(32)))]
    with (
        LocalCluster(tmp_path / "members", nodes=1) as cluster,
        serving_history(cluster, tmp_path / "history") as service,
    ):
        cluster.open_session(SESSION)
        answer = cluster.propose(Batch(SESSION, 1, 0, kinds, requests)).answer
        assert answer is not None
        assert answer.errors == [0] * len(kinds)
        make(service, tmp_path / "b")
    with restored(tmp_path) as stored:
        jobs = read_by(("jobs", 0, 0, 0), ReadKind.READABLE, b"")
        assert decode_readable(stored.machine.read(*jobs).body).intervals == ((b"/jobs/", b"/jobs/\0"),)
        known = stored.machine.read(*read_by((OWN, 0, 0, 0), ReadKind.CREDENTIALS, b"root"))
        root = decode_credentials(known.body)
        assert (root.is_enabled, root.password_hash) == (True, b"hash")


@contextmanager
def restored(directory: Path) -> Iterator[Stored]:
    """Tables restored from the newest backup in `b`."""
    tables = directory / "tables"
    tables.mkdir()
    restore_backup(find(directory / "b", Point(), str), tables, MEMBERS, 10**13)
    with Stored(tables, MEMBERS[:1]) as stored:
        yield stored


@pytest.mark.slow
def test_scheduled_backups(tmp_path: Path) -> None:
    """Old backups are removed, and a failure appears in the status."""
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        plan = BackupPlan(directory=str(tmp_path / "b"), every_seconds=1, keep=2)
        with serving_history(cluster, tmp_path / "history", plan) as service:
            wait_for(lambda: (tmp_path / "b").exists() or None, "a directory")
            wait_for(lambda: newest(tmp_path / "b") > 2 or None, "three backups")
            assert len(read_backups(tmp_path / "b")[0]) <= 3, "none was dropped"
            status = wait_for(lambda: service.status().backup, "a status")
            assert (status.revision, status.problem) == (1, "")
        (tmp_path / "file").touch()
        plan = msgspec.structs.replace(plan, directory=str(tmp_path / "file" / "b"))
        with serving_history(cluster, tmp_path / "history", plan) as service:
            problem = wait_for(lambda: said(service), "a problem")
            assert problem == f"cannot write backups to {plan.directory}: Not a directory"


def test_damage_reaches_the_reply_the_status_and_the_log(tmp_path: Path) -> None:
    (tmp_path / "b").mkdir()
    (tmp_path / "b" / "backup-00000001.json").write_text("half")
    plan, damage = BackupPlan(directory=str(tmp_path / "b"), every_seconds=3600, keep=2), "1.json is damaged"
    with (
        LocalCluster(tmp_path / "members", nodes=1) as cluster,
        serving_history(cluster, tmp_path / "history", plan) as service,
    ):
        assert damage in wait_for(lambda: service.status().backup.warning or None, "a warning")
        assert damage in service.backup(plan.directory).warnings[0]
        log = tmp_path / "history" / "events.log"
        wait_for(lambda: (log.exists() and damage in log.read_text()) or None, "a line in the log")


def said(service: HistoryService) -> str | None:
    status = service.status().backup
    return status.problem or None if status else None


def newest(directory: Path) -> int:
    return max((backup.number for backup in read_backups(directory)[0]), default=0)


@pytest.mark.slow
def test_continuously(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Changes are backed up, an idle cluster writes nothing, and a superseded one refuses writes."""
    monkeypatch.setattr(backup_schedule, "CONTINUOUS_SECONDS", 0.05)
    monkeypatch.setattr(backup_schedule, "IDLE_LISTING_SECONDS", 0.2)
    directory = tmp_path / "b"
    plan = BackupPlan(directory=str(directory), every_seconds=3600, keep=2, is_continuous=True)
    with (
        LocalCluster(tmp_path / "members", nodes=1) as cluster,
        serving_history(cluster, tmp_path / "history", plan) as service,
    ):
        wait_for(lambda: service.status().backup.revision or None, "the first backup")
        cluster.open_session(SESSION)
        cluster.put(SESSION, 1, b"key", b"1")
        wait_for(lambda: service.status().backup.revision == 2 or None, "a backup of the write")
        grant = rpc.LeaseGrantRequest(ID=4, TTL=900).SerializeToString()
        cluster.propose(Batch(SESSION, 2, 1, bytes([CommandKind.LEASE_GRANT]), [grant]))
        wait_for(lambda: read_backups(directory)[0][-1].leases or None, "a backup of the lease")
        assert [one.is_continuous for one in read_backups(directory)[0]] == [False, True, True]

        def wait_for_a_check() -> dict[Path, int]:
            after = wall_ms() + 300
            wait_for(lambda: service.status().backup.time_ms > after or None, "a later check")
            return {path: path.stat().st_mtime_ns for path in directory.rglob("*")}

        assert wait_for_a_check() == wait_for_a_check()

        other = open_store(tmp_path / "other")
        begin_generation(
            Generations(Directory(directory)), Content(Origin("jobs", "beef"), other.snapshot(), 1)
        )
        other.close()
        assert "was superseded by cluster beef" in wait_for(lambda: said(service), "a problem")
        assert cluster.put(SESSION, 3, b"key", b"2").answer.errors == [SUPERSEDED_CLUSTER.number]
        assert "--take-over" in service.backup(str(directory)).problem

        assert not service.backup(str(directory), takes_over=True).problem
        assert not said(service)
        assert cluster.put(SESSION, 4, b"key", b"3").answer.errors == [0]
        wait_for(lambda: service.status().backup.revision == 3 or None, "a backup of the write")
        assert find(directory, Point(), str).revision == 3


@pytest.mark.slow
def test_an_idle_cluster_repairs_its_backup_and_warns_while_one_is_damaged(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(backup_schedule, "LISTING_SECONDS", 0.05)
    directory = tmp_path / "b"
    plan = BackupPlan(directory=str(directory), every_seconds=3600)
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        cluster.open_session(SESSION)
        cluster.put(SESSION, 1, b"key", b"1")
        with serving_history(cluster, tmp_path / "history", plan) as service:
            wait_for(lambda: service.status().backup.revision or None, "the first backup")
            next(directory.glob("parts/*")).unlink()
            wait_for(
                lambda: (newest(directory) == 2 and service.status().backup.revision) or None, "a repair"
            )
            assert find(directory, Point(), str).revision == 2
            assert "backup 1 cannot be restored: 00000001-1-2" in service.status().backup.warning
            (directory / "backup-00000001.json").unlink()
            wait_for(lambda: "Put the files" not in service.status().backup.warning or None, "its end")
            assert not service.backup(plan.directory).warnings
            wait_for(lambda: not service.status().backup.warning or None, "the end of all warnings")


@pytest.mark.slow
@pytest.mark.parametrize("is_continuous", [True, False])
def test_a_clean_stop_backs_up_the_last_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_continuous: bool
) -> None:
    monkeypatch.setattr(backup_schedule, "CONTINUOUS_SECONDS", 3600)
    plan = BackupPlan(directory=str(tmp_path / "b"), every_seconds=3600, keep=1, is_continuous=is_continuous)
    with (
        LocalCluster(tmp_path / "members", nodes=1) as cluster,
        serving_history(cluster, tmp_path / "history", plan) as service,
    ):
        wait_for(lambda: service.status().backup.revision or None, "the first backup")
        cluster.open_session(SESSION)
        cluster.put(SESSION, 1, b"key", b"1")
        service.finish_backups()
    assert len(list((tmp_path / "b").glob("backup-*.json"))) == 2, "it displaces no scheduled backup"
    assert find(tmp_path / "b", Point(), str).revision == 2


@pytest.mark.slow
@pytest.mark.parametrize("last_backup", ["made", "failed", "not continuous"])
def test_only_a_stop_that_backs_up_every_write_leaves_no_disks_to_wait_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, last_backup: str
) -> None:
    nodes, where = (Node("host", "10.0.0.1"),), str(tmp_path / "b")
    monkeypatch.setattr("etcray.history.opened.nodes_of", lambda *_: nodes)
    monkeypatch.setattr("etcray.history.maintenance.backups.HEARTBEAT_SECONDS", 0.05)
    monkeypatch.setattr("etcray.history.maintenance.backups.LAST_HEARTBEAT_SECONDS", 60)
    plan = BackupPlan(directory=where, every_seconds=3600, is_continuous=last_backup != "not continuous")
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        for _ in range(2 if last_backup == "made" else 1):  # the next start records the nodes again
            with serving_history(cluster, tmp_path / "history", plan) as service:
                wait_for(lambda: overview_of(where).nodes == nodes, "the record of the nodes")
                if last_backup == "failed":
                    failing = Mock(side_effect=NoAnswerError("no leader"))
                    monkeypatch.setattr(backup_schedule.Schedule, "step", failing)
                service.finish_backups()
            assert overview_of(where).has_stopped
            assert overview_of(where).nodes == (nodes if last_backup == "failed" else ())


@pytest.mark.slow
def test_a_request_waits_for_a_continuous_backup_also_through_a_link(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(backup_schedule, "CONTINUOUS_SECONDS", 0.02)
    (tmp_path / "b").mkdir()
    (tmp_path / "link").symlink_to("b")
    plan = BackupPlan(directory=str(tmp_path / "b"), every_seconds=3600, is_continuous=True)
    with (
        LocalCluster(tmp_path / "m", 1) as cluster,
        serving_history(cluster, tmp_path / "h", plan) as service,
        Writer(cluster),
    ):
        for _ in range(6):
            make(service, tmp_path / "link")
