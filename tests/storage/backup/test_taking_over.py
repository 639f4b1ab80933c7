"""`etcray backup --take-over` supersedes no cluster that shows signs of life, and works in all other cases.

The owner's heartbeats are written by the tests, in the pauses of the cluster that watches for them."""

from __future__ import annotations

import shutil
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from etcray.history.maintenance import backup_owner, backups
from etcray.protocol.spec import BackupPlan
from etcray.support.tick_clock import wall_ms
from etcray_storage.backup.directories import Directory
from etcray_storage.backup.generations import Generations
from etcray_storage.backup.heartbeat import Heartbeat, write_heartbeat
from etcray_storage.backup.overview import RECENT_MS, overview_of
from etcray_storage.backup.writing import Content, Origin, begin_generation
from tests.history.local_history import serving_history
from tests.history.model import open_store
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("members"), 1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def service(members, tmp_path_factory):
    with serving_history(members, tmp_path_factory.mktemp("taking") / "history") as service:
        yield service


def back_up_other(directory: Path, time_ms: int) -> None:
    store = open_store(directory.parent / "other")
    content = Content(Origin("production", "beef"), store.snapshot(), time_ms)
    begin_generation(Generations(Directory(directory)), content)
    store.close()


@pytest.mark.parametrize("is_copy", [False, True])
@pytest.mark.parametrize("owner", ["runs", "stops", "has stopped", "has crashed", "crashed long ago"])
def test_only_an_owner_that_runs_keeps_its_backups(service, tmp_path, monkeypatch, owner, is_copy) -> None:
    draw, directory, pauses = Random(f"{owner} {is_copy}"), tmp_path / "b", []
    age_ms = 2 * RECENT_MS if owner == "crashed long ago" else draw.randint(-RECENT_MS // 2, RECENT_MS // 2)
    assert not service.backup(str(directory)).problem
    if not is_copy:
        back_up_other(directory, 1)
    owner_id = overview_of(str(directory)).newest.cluster_id
    beat = Heartbeat(owner_id, "there", wall_ms() - age_ms, is_last=owner == "has stopped")
    write_heartbeat(Directory(directory), beat)
    next_beat_at, before = draw.randint(1, backup_owner.LOOKS_MAX), set(directory.rglob("*"))

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        if owner in ("runs", "stops") and len(pauses) == next_beat_at:
            later = replace(beat, time_ms=beat.time_ms + 1, is_last=owner == "stops")
            write_heartbeat(Directory(directory), later)

    monkeypatch.setattr(backup_owner, "sleep", pause)
    reply = service.backup(str(directory), 1, takes_over=True)
    if owner == "runs":
        assert f"({owner_id}) on there still runs" in reply.problem
        assert set(directory.rglob("*")) == before
    else:
        assert not reply.problem
        assert overview_of(str(directory)).newest.time_ms == reply.time_ms
        assert any("refuses writes" in one for one in reply.warnings) != is_copy
        assert len(pauses) == {"stops": next_beat_at, "has crashed": backup_owner.LOOKS_MAX}.get(owner, 0)


def test_a_new_backup_is_a_sign_of_life_too(service, tmp_path, monkeypatch) -> None:
    assert not service.backup(str(tmp_path / "b")).problem
    back_up_other(tmp_path / "b", wall_ms())
    monkeypatch.setattr(backup_owner, "sleep", lambda _: back_up_other(tmp_path / "b", wall_ms() + 1))
    assert "production (beef) still runs" in service.backup(str(tmp_path / "b"), takes_over=True).problem


def test_neither_its_own_heartbeat_nor_lost_backups_delay_a_cluster(members, tmp_path, monkeypatch) -> None:
    plan, pauses = BackupPlan(directory=str(tmp_path / "b"), every_seconds=3600), []
    monkeypatch.setattr(backups, "HEARTBEAT_SECONDS", 0.05)
    monkeypatch.setattr(backup_owner, "sleep", pauses.append)
    with serving_history(members, tmp_path / "history", plan) as service:
        wait_for(lambda: overview_of(plan.directory).heartbeat, "a heartbeat")
        assert not service.backup(plan.directory, takes_over=True).problem
        shutil.move(plan.directory, tmp_path / "lost")
        assert "--take-over` begins again there. Any other owner" in service.backup(plan.directory).problem
        assert not service.backup(plan.directory, takes_over=True).problem
    assert not pauses
