"""What members hand out to a copy of all revisions is what happened."""

from __future__ import annotations

import threading
from pathlib import Path

import msgspec
import pytest

from etcray.member.feeds.row_feed import COPY_LIVE_SECONDS, CopyProgress
from etcray.member.member import Member
from etcray.protocol import member as api
from etcray.protocol.spec import HistorySpec, Timing
from etcray_storage.mvcc.tables.space import NOTHING_UNREAD
from etcray_storage.protocol import control
from etcray_storage.protocol.commands import INTERNAL_SESSION, Batch, CommandKind
from etcray_storage.protocol.limits import HISTORY_UNREAD_SECONDS_MAX
from etcray_storage.protocol.types import MemberId
from tests.history.local_history import Workload, fetch_all, rows_of
from tests.member.local_cluster import LocalCluster, make_spec
from tests.suites import seeds
from tests.waiting import wait_for


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, long=3))
def test_every_member_hands_out_every_change_in_order(tmp_path: Path, seed: int) -> None:
    with LocalCluster(tmp_path) as cluster:
        workload = Workload(cluster, seed)
        workload.run(400, compacts=True)
        cluster.wait_until_equal()
        for member in cluster.board.members.values():
            assert fetch_all(member, 1) == workload.changes


@pytest.mark.slow
@pytest.mark.parametrize("where", ["in memory", "on disk", "after a restart"])
def test_pieces_end_with_whole_revisions_wherever_the_rows_are(tmp_path: Path, where: str) -> None:
    with LocalCluster(tmp_path, nodes=1) as cluster:
        workload = Workload(cluster, 11)
        workload.run(150)
        (member,) = cluster.board.members.values()
        if where != "in memory":
            member._require_open().storage.flush()
        if where == "after a restart":
            cluster.stop(member.spec.id)
            cluster.start(member.spec.id)
            member = cluster.leader()
        for after in (1, 2, 77, workload.model.revision - 1):
            wanted = [row for row in workload.changes if row[0] > after]
            assert fetch_all(member, after, bytes_max=1) == wanted
            assert fetch_all(member, after, bytes_max=700) == wanted


@pytest.mark.slow
def test_a_compaction_takes_nothing_from_a_copy_until_the_tables_are_rewritten(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, nodes=1) as cluster:
        workload = Workload(cluster, 5)
        workload.run(100)
        workload.compact(workload.model.revision)
        member = cluster.leader()
        before = ask(member.spec.id, cluster, after=1)
        assert (before.complete_from, before.compact_revision) == (1, workload.model.compacted)
        assert fetch_all(member, 1) == workload.changes
        rewrite(member)
        after = ask(member.spec.id, cluster, after=1)
        assert after.complete_from == workload.model.compacted
        workload.run(50)
        assert fetch_all(member, workload.model.compacted - 1) == [
            row for row in workload.changes if row[0] >= workload.model.compacted
        ]


@pytest.mark.slow
def test_a_base_is_what_the_compaction_left_of_the_rewritten_tables(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, nodes=1) as cluster:
        workload = Workload(cluster, 6)
        workload.run(150)
        compacted = workload.model.revision - 20
        workload.compact(compacted)
        workload.run(30)
        member = cluster.leader()
        wanted = sorted(
            {
                (pair.mod_revision, pair.key, pair.value, pair.lease)
                for pair in workload.model.pairs_at(compacted)
            }
            | {row for row in workload.changes if row[0] == compacted}
        )
        rewrite(member)
        assert sorted(base_of(member.spec.id, cluster, compacted)) == wanted
        workload.run(10)
        cluster.stop(member.spec.id)
        cluster.start(member.spec.id)
        member = cluster.leader()
        assert sorted(base_of(member.spec.id, cluster, compacted)) == wanted
        workload.compact(compacted + 5)
        rewrite(member)
        assert ask(member.spec.id, cluster, after=0, base=compacted).complete_from == compacted + 5


@pytest.mark.slow
def test_a_member_keeps_what_the_copy_has_not_read_for_a_while_and_if_there_is_room(tmp_path: Path) -> None:
    spec = make_spec(tmp_path, 1, Timing(heartbeat_ms=30, election_ms=200))
    spec = msgspec.structs.replace(spec, history=HistorySpec(directory=str(tmp_path / "history")))
    with LocalCluster(tmp_path, spec=spec) as cluster:
        workload = Workload(cluster, 8)
        workload.run(150)
        workload.compact(80)
        member = cluster.leader()
        opened = member._require_open()
        member.defragment()
        assert ask(member.spec.id, cluster, after=50).complete_from == 1, "nobody has read anything"
        member.defragment()
        assert ask(member.spec.id, cluster, after=60).complete_from == 50
        told = api.encode(api.HistoryRowsRequest(70, 0, 0.0))
        assert (member.history_rows(told).outcome, member.history_rows(told).rows) == (
            api.Outcome.ANSWERED,
            b"",
        )
        member.defragment()
        assert opened.storage.tables.complete_from == 70
        opened.storage.free_bytes = 0
        assert opened.storage.read_by_history == NOTHING_UNREAD


@pytest.mark.slow
@pytest.mark.parametrize(("prefix", "complete_from"), [(None, 50), (b"", 80)])
def test_a_member_repeats_a_defragmentation_only_if_values_were_erased(tmp_path, prefix, complete_from):
    spec = make_spec(tmp_path, 1, Timing(heartbeat_ms=30, election_ms=200))
    spec = msgspec.structs.replace(spec, history=HistorySpec(directory=str(tmp_path / "history")))
    with LocalCluster(tmp_path, spec=spec) as cluster:
        workload = Workload(cluster, 8)
        workload.run(150)
        workload.compact(80)
        if prefix is not None:
            record = control.ErasureRecord(
                id=1, kind="erase", key=prefix, is_prefix=True, before=81, revision=80
            )
            change = control.encode(control.AddRemovals((record,)))
            cluster.propose(Batch(INTERNAL_SESSION, 0, 0, bytes([CommandKind.CONTROL]), [change]))
        member = cluster.leader()
        opened = member._require_open()
        ask(member.spec.id, cluster, after=50)
        member.defragment()
        assert opened.storage.tables.complete_from == 50
        ask(member.spec.id, cluster, after=90)
        done = threading.Event()
        assert opened.maintainer.submit(opened.storage.maintain)
        assert opened.maintainer.submit(done.set)
        wait_for(lambda: done.is_set() or None, "a round of maintenance")
        assert opened.storage.tables.complete_from == complete_from


def test_a_copy_that_is_not_heard_of_for_long_is_not_waited_for() -> None:
    now = 5.0
    progress = CopyProgress(lambda: now)
    assert progress.read_through == 0
    now += HISTORY_UNREAD_SECONDS_MAX
    assert progress.read_through == 0
    now += 1
    assert progress.read_through == NOTHING_UNREAD
    progress.report(7)
    assert progress.read_through == 7
    progress.report(3)
    assert progress.read_through == 3


def test_rows_are_kept_for_the_slowest_live_copy_and_for_the_last_ones_while_all_are_silent() -> None:
    now = 5.0
    progress = CopyProgress(lambda: now)
    progress.report(3)
    progress.report(9, copy=2)
    assert progress.read_through == 3
    now += COPY_LIVE_SECONDS + 1
    assert progress.read_through == 3
    progress.report(12, copy=2)
    assert progress.read_through == 12
    progress.report(3)
    assert progress.read_through == 3


def test_a_member_behind_the_copy_sends_it_elsewhere(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, nodes=1) as cluster:
        Workload(cluster, 7).run(20)
        member = cluster.leader()
        revision = member.status().revision
        assert ask(member.spec.id, cluster, after=revision + 1).outcome is api.Outcome.NOT_LEADER
        assert ask(member.spec.id, cluster, after=revision).through_revision == revision


def rewrite(member: Member) -> None:
    opened = member._require_open()
    opened.storage.flush()
    opened.storage.tables.maintain(force=True)


def ask(member: MemberId, cluster: LocalCluster, *, after: int, base: int = 0) -> api.HistoryRowsReply:
    request = api.HistoryRowsRequest(after, 1 << 20, 0.0, base)
    return cluster.board.members[member].history_rows(api.encode(request))


def base_of(
    member: MemberId, cluster: LocalCluster, revision: int
) -> list[tuple[int, bytes, bytes | None, int]]:
    rows, through = [], 0
    while through < revision:
        request = api.HistoryRowsRequest(through, 200, 0.0, revision)
        reply = cluster.board.members[member].history_rows(api.encode(request))
        assert reply.outcome is api.Outcome.ANSWERED
        assert reply.complete_from <= revision
        rows += rows_of(reply.rows)
        through = reply.through_revision
    return rows
