"""Alarms that the cluster raises itself: a member that diverges, a disk that fills up."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from etcray.member.opened import OpenMember
from etcray.protocol.spec import Upkeep
from etcray_storage.errors import CORRUPT as CORRUPT_ERROR
from etcray_storage.errors import NO_SPACE
from etcray_storage.proto.rpc_pb2 import CORRUPT, NOSPACE, AlarmRequest, CompactionRequest, DeleteRangeRequest
from etcray_storage.protocol.commands import Batch, CommandKind
from etcray_storage.protocol.limits import DISK_FREE_ENOUGH_BYTES, DISK_FREE_LOW_BYTES, MIB
from etcray_storage.protocol.types import NOBODY, MemberId
from tests.member.local_cluster import STEADY, LocalCluster
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

SESSION = 21


class Puts:
    """A client that puts, and says which error it got."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self._sequence = 0
        cluster.open_session(SESSION)

    def put(self, key: bytes = b"key", value: bytes = b"value") -> int:
        self._sequence += 1
        answer = self._cluster.put(SESSION, self._sequence, key, value).answer
        assert answer is not None
        return answer.errors[0]

    def alarm(self, action: AlarmRequest.AlarmAction, member: MemberId) -> None:
        request = AlarmRequest(action=action, memberID=member, alarm=NOSPACE)
        self.do(CommandKind.ALARM, request.SerializeToString())

    def delete_all(self) -> None:
        request = DeleteRangeRequest(key=b"\0", range_end=b"\0")
        self.do(CommandKind.DELETE_RANGE, request.SerializeToString())

    def compact(self, revision: int) -> None:
        self.do(CommandKind.COMPACT, CompactionRequest(revision=revision).SerializeToString())

    def do(self, kind: CommandKind, request: bytes) -> None:
        self._sequence += 1
        batch = Batch(SESSION, self._sequence, 0, bytes([kind]), [request])
        answer = self._cluster.propose(batch).answer
        assert answer is not None
        assert answer.errors == [0]


def wait_for_alarms(cluster: LocalCluster, *expected: tuple[MemberId, int]) -> None:
    def raised() -> bool | None:
        return all(member.status().alarms == expected for member in cluster.board.members.values()) or None

    wait_for(raised, f"alarms {expected} at all members")


def opened(cluster: LocalCluster, member: MemberId) -> OpenMember:
    found = cluster.board.members[member]._opened
    assert found is not None
    return found


def plant_divergence(cluster: LocalCluster, member: MemberId) -> None:
    """Let one member's machine have a compaction of its own: a state that the log does not explain."""
    applier = opened(cluster, member).applier
    with applier.state:
        applier.machine._store.compact_revision = 1


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_the_member_that_diverges_is_named_and_writing_stops(tmp_path: Path, who: str) -> None:
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        puts = Puts(cluster)
        assert puts.put() == 0
        leader = cluster.leader().spec.id
        follower = next(member.id for member in cluster.spec.members if member.id != leader)
        odd = leader if who == "leader" else follower
        cluster.wait_until_equal()
        plant_divergence(cluster, odd)
        assert puts.put() == 0  # nothing has touched the difference before
        wait_for_alarms(cluster, (odd, CORRUPT))
        assert puts.put() == CORRUPT_ERROR.number
        assert [m.spec.id for m in cluster.board.members.values() if m.status().corrupt] == [odd]
        assert cluster.get(b"key") == b"value"


def test_of_two_members_that_differ_neither_is_named(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, nodes=2) as cluster:
        puts = Puts(cluster)
        assert puts.put() == 0
        cluster.wait_until_equal()
        plant_divergence(cluster, cluster.spec.members[0].id)
        puts.put()
        wait_for_alarms(cluster, (NOBODY, CORRUPT))


def test_members_that_restart_or_come_by_snapshot_have_the_hash_of_the_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray.member.storage.LOG_CATCH_UP_ENTRIES", 5)
    with LocalCluster(tmp_path) as cluster:
        puts = Puts(cluster)
        for number in range(30):
            assert puts.put(value=b"%d" % number) == 0
        stopped = next(m.id for m in cluster.spec.members if m.id != cluster.leader().spec.id)
        cluster.stop(stopped)
        cluster.start(stopped)
        cluster.grow("m4")
        assert puts.put() == 0
        cluster.wait_until_equal()
        hashes = {m.status().state_hash for m in cluster.board.members.values()}
        assert len(hashes) == 1
        assert hashes != {0}
        assert cluster.leader().status().alarms == ()


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_puts_are_refused_before_a_disk_is_full_and_taken_again_when_there_is_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, who: str
) -> None:
    monkeypatch.setattr("etcray.member.storage.DISK_POLL_SECONDS", 0.1)
    with LocalCluster(tmp_path) as cluster:
        puts = Puts(cluster)
        assert puts.put() == 0
        leader = cluster.leader().spec.id
        full = leader if who == "leader" else next(m.id for m in cluster.spec.members if m.id != leader)
        cluster.room[full] = DISK_FREE_LOW_BYTES - 1
        wait_for_alarms(cluster, (full, NOSPACE))
        assert puts.put() == NO_SPACE.number
        assert cluster.get(b"key") == b"value"
        cluster.room[full] = DISK_FREE_LOW_BYTES + 1  # between the marks nothing changes
        wait_for(
            lambda: cluster.board.members[full].status().free_bytes > DISK_FREE_LOW_BYTES or None, "a look"
        )
        assert puts.put() == NO_SPACE.number
        cluster.room[full] = DISK_FREE_ENOUGH_BYTES
        wait_for_alarms(cluster)
        assert puts.put() == 0


def test_an_alarm_that_was_raised_by_hand_is_only_taken_back_by_hand(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray.member.storage.DISK_POLL_SECONDS", 0.1)
    with LocalCluster(tmp_path) as cluster:
        puts = Puts(cluster)
        member = cluster.spec.members[0].id
        cluster.room[member] = 0
        wait_for_alarms(cluster, (member, NOSPACE))
        puts.alarm(AlarmRequest.ACTIVATE, member)
        cluster.room[member] = DISK_FREE_ENOUGH_BYTES
        wait_for(lambda: not cluster.board.members[member].status().low_on_space or None, "room")
        for _ in range(30):  # three seconds of looks in a hurry
            opened(cluster, cluster.leader().spec.id).alarms.do_round()
        assert puts.put() == NO_SPACE.number
        puts.alarm(AlarmRequest.DEACTIVATE, member)
        wait_for_alarms(cluster)
        assert puts.put() == 0


def test_an_alarm_that_is_taken_back_by_hand_while_there_is_no_room_comes_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray.member.storage.DISK_POLL_SECONDS", 0.1)
    monkeypatch.setattr("etcray.member.consensus.internal_commands.REPEAT_SECONDS", 0.1)
    with LocalCluster(tmp_path) as cluster:
        puts = Puts(cluster)
        member = cluster.spec.members[0].id
        cluster.room[member] = 0
        wait_for_alarms(cluster, (member, NOSPACE))
        before = cluster.leader().status().applied_index
        puts.alarm(AlarmRequest.DEACTIVATE, member)
        wait_for(lambda: cluster.leader().status().applied_index >= before + 2 or None, "a second report")
        wait_for_alarms(cluster, (member, NOSPACE))


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_a_full_member_that_dies_holds_nobody_up_and_reports_anew_when_it_is_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, who: str
) -> None:
    monkeypatch.setattr("etcray.member.storage.DISK_POLL_SECONDS", 0.1)
    monkeypatch.setattr("etcray.member.maintenance.alarms.REPORT_VALID_SECONDS", 0.5)
    with LocalCluster(tmp_path) as cluster:
        puts = Puts(cluster)
        leader = cluster.leader().spec.id
        full = leader if who == "leader" else next(m.id for m in cluster.spec.members if m.id != leader)
        cluster.room[full] = 0
        wait_for_alarms(cluster, (full, NOSPACE))
        cluster.stop(full)
        wait_for_alarms(cluster)
        assert puts.put() == 0
        cluster.start(full)
        wait_for_alarms(cluster, (full, NOSPACE))
        cluster.room[full] = DISK_FREE_ENOUGH_BYTES
        wait_for_alarms(cluster)
        assert puts.put() == 0


def test_an_alarm_that_is_taken_back_by_hand_stays_away_while_there_is_some_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray.member.storage.DISK_POLL_SECONDS", 0.1)
    monkeypatch.setattr("etcray.member.consensus.internal_commands.REPEAT_SECONDS", 0.0)
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        puts = Puts(cluster)
        member = cluster.spec.members[0].id
        cluster.room[member] = 0
        wait_for_alarms(cluster, (member, NOSPACE))
        cluster.room[member] = DISK_FREE_LOW_BYTES
        leader = opened(cluster, cluster.leader().spec.id)
        wait_for(lambda: leader.alarms._known_free_bytes(member) == DISK_FREE_LOW_BYTES or None, "a look")
        puts.alarm(AlarmRequest.DEACTIVATE, member)
        for _ in range(30):  # three seconds of looks in a hurry
            leader.alarms.do_round()
        assert puts.put() == 0
        wait_for_alarms(cluster)


def test_the_alarm_of_a_full_member_goes_with_the_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray.member.storage.DISK_POLL_SECONDS", 0.1)
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        puts = Puts(cluster)
        full = next(m.id for m in cluster.spec.members if m.id != cluster.leader().spec.id)
        cluster.room[full] = 0
        wait_for_alarms(cluster, (full, NOSPACE))
        puts.alarm(AlarmRequest.ACTIVATE, full)  # by hand, too
        assert cluster.remove(full) == 0
        cluster.stop(full)
        wait_for_alarms(cluster)
        assert puts.put() == 0


def test_keys_that_exceed_their_quota_are_refused_until_some_are_compacted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At once: neither waits for the regular writing of the tables."""
    monkeypatch.setattr("etcray.member.maintenance.flusher.FLUSH_INTERVAL_SECONDS", 3600)
    with LocalCluster(tmp_path, timing=STEADY, upkeep=Upkeep(quota_bytes=2 * MIB)) as cluster:
        puts = Puts(cluster)
        number = 0
        while (error := puts.put(b"%d" % number, os.urandom(100_000))) == 0:
            number += 1
            assert number < 200
            time.sleep(0.01)
        assert error == NO_SPACE.number
        leader = cluster.leader()
        assert leader.status().alarms == ((leader.spec.id, NOSPACE),)
        assert leader.status().size_in_use_bytes > leader.status().quota_bytes
        puts.delete_all()
        puts.compact(leader.status().revision)
        wait_for(lambda: puts.put() == 0 or None, "puts to be taken again")
        assert leader.status().alarms == ()


def test_compacted_values_never_raise_the_alarm_also_after_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray.member.maintenance.flusher.FLUSH_INTERVAL_SECONDS", 3600)
    monkeypatch.setattr("etcray_storage.mvcc.tables.tables.COUNTED_AT_OPEN_BYTES", 0)
    with LocalCluster(tmp_path, nodes=1, upkeep=Upkeep(quota_bytes=2 * MIB)) as cluster:
        puts, member = Puts(cluster), cluster.spec.members[0].id
        for number in range(100):
            assert puts.put(b"%d" % number) == 0
        for _ in range(5):
            for _ in range(5):
                assert puts.put(b"large", os.urandom(200_000)) == 0
            puts.compact(cluster.leader().status().revision)
            opened(cluster, member).storage.flush()
            opened(cluster, member).storage.tables.count_space()
        cluster.stop(member)
        cluster.start(member)
        status = cluster.board.members[member].status()
        assert 200_000 < status.size_in_use_bytes < 220_000 < 2 * status.quota_bytes < status.size_bytes
        assert puts.put() == 0
