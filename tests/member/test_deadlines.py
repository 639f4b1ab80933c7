"""Deadlines of keys on three real members, through a failover and a stop."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from etcray.member import opened as opened_module
from etcray.protocol.member import ReadRequest, encode
from etcray.support.tick_clock import wall_ms
from etcray_storage.machine.leases import EXPIRED_KEYS_MAX
from etcray_storage.proto.rpc_pb2 import RangeRequest, RangeResponse
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.commands import ReadKind
from etcray_storage.protocol.types import MemberId
from tests.member.local_cluster import LocalCluster
from tests.member.test_leases import Client, opened
from tests.waiting import wait_for

HOUR_MS = 3_600_000
ALL_KEYS = RangeRequest(key=b"\0", range_end=b"\0").SerializeToString()


def kill_the_leader(cluster: LocalCluster) -> MemberId:
    """It hands nothing over, and its peers hear nothing more from it."""
    leader = cluster.leader()
    cluster.isolate(leader.spec.id)
    opened(leader).hand_over = lambda: None
    cluster.stop(leader.spec.id)
    cluster.heal()
    return leader.spec.id


def wait_until_all_have(cluster: LocalCluster, leases: dict[bytes, int]) -> None:
    """Exactly these keys and leases, and one state hash, after the leader has looked for overdue keys."""
    members = cluster.board.members.values()
    wait_for(lambda: len(cluster.dump(cluster.leader().spec.id)) <= len(leases), "the expiry")
    opened(cluster.leader()).leases.do_round()
    cluster.open_session(1)

    def hashes() -> set[int] | None:
        statuses = [member.status() for member in members]
        indexes = {index for one in statuses for index in (one.applied_index, one.commit_index)}
        return {one.state_hash for one in statuses} if len(indexes) == 1 else None

    assert len(wait_for(hashes, "members at one index")) == 1
    for member in members:
        reply = member.read(encode(ReadRequest(False, bytes([ReadKind.RANGE]), [ALL_KEYS])))
        assert {pair.key: pair.lease for pair in RangeResponse.FromString(reply.bodies[0]).kvs} == leases


@pytest.mark.slow
def test_deadlines_outlast_a_leader_and_a_stop_unmoved_and_overdue_keys_are_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    began = now = wall_ms()
    monkeypatch.setattr(opened_module, "wall_ms", lambda: now)
    monkeypatch.setattr(opened_module, "timers", SimpleNamespace(since_boot=lambda: (now - began) / 1000))
    backlog = {b"many/%d" % number: 2 for number in range(2 * EXPIRED_KEYS_MAX + 1)}
    hours = {b"first": 1, **backlog, b"last": 3}

    def left() -> dict[bytes, int]:
        ends = {key: began + count * HOUR_MS for key, count in hours.items()}
        return {b"plain": 0} | {key: deadlines.at(end) for key, end in ends.items() if end > now}

    with LocalCluster(tmp_path) as cluster:
        ttls = {key: deadlines.of_ttl(count * HOUR_MS) for key, count in hours.items()}
        Client(cluster).put({b"plain": 0, **ttls})
        wait_until_all_have(cluster, left())

        now = began + HOUR_MS - 1
        killed = kill_the_leader(cluster)
        wait_until_all_have(cluster, left())
        now += 1
        assert b"first" not in left()
        wait_until_all_have(cluster, left())
        cluster.start(killed)
        wait_until_all_have(cluster, left())

    now = began + 3 * HOUR_MS - 1
    with LocalCluster(tmp_path, spec=cluster.spec) as cluster:
        assert left().keys() == {b"plain", b"last"}
        wait_until_all_have(cluster, left())
        now += 1
        wait_until_all_have(cluster, {b"plain": 0})
