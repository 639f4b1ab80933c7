"""A store that follows real members holds what happened, whatever happens to members and store."""

from __future__ import annotations

import random
import threading
import time
from pathlib import Path

import msgspec
import pytest

from etcray.history import fetcher as module
from etcray.protocol.spec import ClusterSpec, HistorySpec, Timing
from etcray_storage.errors import StorageFullError
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from etcray_storage.history.tail import Tail
from tests.history.local_history import Row, Workload, catch_up, following, model_rows
from tests.member.local_cluster import LocalCluster, make_spec
from tests.suites import seeds
from tests.waiting import wait_for


def rows_in(store: HistoryStore) -> list[Row]:
    """All rows of the tail: these histories are too small for parts."""
    snapshot = store.snapshot()
    try:
        assert not snapshot.names, "the test wrote too much"
        return [row for table in snapshot.tail for row in model_rows(table)]
    finally:
        snapshot.release()


def rows_behind(store: HistoryStore) -> list[Row]:
    """The rows of the tail, whatever is in parts."""
    snapshot = store.snapshot()
    try:
        return [row for table in snapshot.tail for row in model_rows(table)]
    finally:
        snapshot.release()


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, long=2))
def test_it_holds_every_change_over_leader_changes_and_restarts(tmp_path: Path, seed: int) -> None:
    with LocalCluster(tmp_path / "members") as cluster:
        workload = Workload(cluster, seed)
        with following(cluster, tmp_path / "history") as (store, thread):
            for _ in range(3):
                workload.run(60, compacts=True)
                leader = cluster.leader().spec.id
                cluster.stop(leader)
                workload.run(40, compacts=True)
                cluster.start(leader)
            catch_up(cluster, thread)
            assert rows_in(store) == workload.changes


@pytest.mark.parametrize("seed", seeds(1, long=2))
@pytest.mark.slow
def test_compactions_while_it_is_away_or_slow_lose_nothing(tmp_path: Path, seed: int) -> None:
    """Whatever members do meanwhile: they are defragmented, restarted, and lead in turn."""
    choices = random.Random(seed)
    with LocalCluster(tmp_path / "members", spec=spec_with_history(tmp_path)) as cluster:
        workload = Workload(cluster, seed)
        for _ in range(2):
            with following(cluster, tmp_path / "history") as (store, thread):
                disturb(cluster, workload, choices)
                if choices.random() < 0.7:
                    catch_up(cluster, thread)
            disturb(cluster, workload, choices)
        with following(cluster, tmp_path / "history") as (store, thread):
            catch_up(cluster, thread)
            assert store.status().gaps == []
            assert rows_in(store) == workload.changes


def disturb(cluster: LocalCluster, workload: Workload, choices: random.Random) -> None:
    workload.run(60, compacts=True)
    workload.compact(choices.randint(workload.model.compacted + 1, workload.model.revision))
    for member in cluster.board.members.values():
        member.defragment()
    restarted = choices.choice(list(cluster.board.members))
    cluster.stop(restarted)
    cluster.start(restarted)


def spec_with_history(directory: Path) -> ClusterSpec:
    spec = make_spec(directory / "members", 3, Timing(heartbeat_ms=30, election_ms=200))
    return msgspec.structs.replace(spec, history=HistorySpec(directory=str(directory / "history")))


@pytest.mark.slow
def test_what_is_compacted_while_it_is_away_comes_from_a_member_that_was_not_restarted(
    tmp_path: Path,
) -> None:
    with LocalCluster(tmp_path / "members") as cluster:
        workload = Workload(cluster, 7)
        workload.run(20)
        with following(cluster, tmp_path / "history") as (_, thread):
            catch_up(cluster, thread)
        workload.run(60)
        workload.compact(workload.model.revision - 5)
        restarted = [cluster.leader().spec.id]
        restarted += [member for member in cluster.board.members if member not in restarted][:1]
        for member in restarted:
            cluster.leader()._require_open().storage.flush()
            cluster.board.members[member]._require_open().storage.flush()
            cluster.stop(member)
            cluster.start(member)
        cluster.wait_until_equal()
        with following(cluster, tmp_path / "history") as (store, thread):
            catch_up(cluster, thread)
            assert store.status().gaps == []
            assert rows_in(store) == workload.changes


@pytest.mark.slow
def test_it_goes_on_where_it_was_after_its_own_restart(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        workload = Workload(cluster, 3)
        for _ in range(3):
            workload.run(50, compacts=True)
            with following(cluster, tmp_path / "history") as (store, thread):
                workload.run(30)
                catch_up(cluster, thread)
                assert rows_in(store) == workload.changes
                assert store.status().gaps == []


@pytest.mark.slow
def test_a_member_that_is_cut_off_is_left_for_another(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "members") as cluster:
        workload = Workload(cluster, 4)
        with following(cluster, tmp_path / "history") as (store, thread):
            workload.run(30)
            catch_up(cluster, thread)
            cluster.isolate(thread.source)
            workload.run(60)
            catch_up(cluster, thread)
            assert rows_in(store) == workload.changes
            cluster.heal()


@pytest.mark.slow
def test_what_is_compacted_behind_its_back_begins_anew_behind_a_gap(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        workload = Workload(cluster, 5)
        workload.run(60)
        with following(cluster, tmp_path / "history") as (store, thread):
            held = catch_up(cluster, thread)
        workload.run(150)
        compacted = workload.model.revision - 10
        workload.compact(compacted)
        opened = cluster.leader()._require_open()
        opened.storage.flush()
        opened.storage.tables.maintain(force=True)
        workload.run(40)
        with following(cluster, tmp_path / "history") as (store, thread):
            catch_up(cluster, thread)
            (gap,) = store.status().gaps
            assert (gap.first, gap.last) == (held + 1, compacted - 1)
            assert rows_behind(store) == [row for row in workload.changes if row[0] > compacted]
            snapshot = store.snapshot()
            assert [noted.revision for noted in snapshot.compactions] == [compacted]
            snapshot.release()


@pytest.mark.slow
def test_a_member_that_was_brought_back_by_a_snapshot_can_be_followed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray.member.storage.LOG_CATCH_UP_ENTRIES", 5)
    with LocalCluster(tmp_path / "members") as cluster:
        workload = Workload(cluster, 6)
        workload.run(30)
        lagging = next(m for m in cluster.board.members if m != cluster.leader().spec.id)
        with following(cluster, tmp_path / "history") as (store, thread):
            thread.set_members([lagging])
            catch_up(cluster, thread)
            cluster.isolate(lagging)
            workload.run(200, compacts=True)
            cluster.trim_logs()
            cluster.heal()
            catch_up(cluster, thread)
            held = store.status()
            # A snapshot may still hold rows that a compaction allows to go, and there may have been several.
            complete_from = held.gaps[-1].last + 1 if held.gaps else 1
            assert complete_from <= workload.model.compacted
            newer = [row for row in rows_behind(store) if row[0] > complete_from]
            assert newer == [row for row in workload.changes if row[0] > complete_from]


def test_who_waits_for_a_revision_does_not_wait_for_the_pace(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        workload = Workload(cluster, 8)
        with following(cluster, tmp_path / "history") as (_, thread):
            for _ in range(20):
                workload.run(1)
                revision = workload.model.revision
                assert thread.wait_for(revision, time.monotonic() + 30, lambda: False)
                assert thread.position >= revision


def test_a_wait_ends_when_it_is_cancelled_late_or_the_history_closes(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        Workload(cluster, 9).run(5)
        cancelled = threading.Event()
        ends: list[bool] = []
        with following(cluster, tmp_path / "history") as (_, thread):
            assert not thread.wait_for(1_000_000, time.monotonic() + 0.05, lambda: False)

            def wait(is_cancelled: threading.Event) -> None:
                ends.append(thread.wait_for(1_000_000, time.monotonic() + 60, is_cancelled.is_set))

            first = threading.Thread(target=wait, args=(cancelled,))
            second = threading.Thread(target=wait, args=(threading.Event(),))
            first.start()
            second.start()
            cancelled.set()
            thread.wake()
            first.join()
            assert ends == [False]
        second.join()
        assert ends == [False, False]


def test_a_full_disk_is_waited_out_and_said(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "STORAGE_SECONDS", 0.05)
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        workload = Workload(cluster, 10)
        workload.run(20)
        with following(cluster, tmp_path / "history") as (store, thread):
            catch_up(cluster, thread)
            with monkeypatch.context() as full:
                full.setattr(Tail, "append", fail_for_want_of_room)
                workload.run(20)
                wait_for(lambda: "no space left" in thread.problem or None, "the problem")
            catch_up(cluster, thread)
            wait_for(lambda: not thread.problem or None, "the end of the problem")
            assert rows_in(store) == workload.changes


def fail_for_want_of_room(*_: object) -> None:
    raise StorageFullError("no space left")


@pytest.mark.slow
def test_damage_that_retention_meets_is_fetched_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "FORGET_SECONDS", 0.05)
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        workload = Workload(cluster, 12)
        for _ in range(3):
            workload.run(40)
            with following(cluster, tmp_path / "history") as (_, thread):
                catch_up(cluster, thread)
            store = HistoryStore.open(tmp_path / "history", "abc", Retention(), lambda: 0)
            store.seal()
            part = Path(store.snapshot().parts[-1])
            store.close()
        content = bytearray(part.read_bytes())
        content[4:400] = bytes(396)
        part.chmod(0o600)
        part.write_bytes(content)
        workload.run(10)
        with following(cluster, tmp_path / "history") as (store, thread):
            catch_up(cluster, thread)
            store.retention = Retention(revisions=1)
            wait_for(lambda: store.damage or None, "the damage")
            catch_up(cluster, thread)
            wait_for(lambda: store.status().first_revision > 1 or None, "retention")
            sealed_through = store.manifest.sealed_through
            assert rows_behind(store) == [row for row in workload.changes if row[0] > sealed_through]
