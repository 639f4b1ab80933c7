"""A gateway that reaches a read replica, but no leader, knows that it has none."""

from __future__ import annotations

import asyncio
import random

import pytest

from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.gateway.dispatch.leader_guard import LeaderGuard
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_storage.errors import NO_LEADER
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for


class StatusLink:
    def __init__(self, member, unreachable):
        self._member, self._unreachable = member, unreachable

    async def call(self, kind, request):
        assert kind is Kind.STATUS
        if self._member.spec.id in self._unreachable:
            raise MemberUnreachableError("cut off")
        return api.encode(self._member.status())


@pytest.mark.slow
@pytest.mark.parametrize("gateways", [1, 100], ids=["no relays", "relays"])
@pytest.mark.parametrize("fault", ["quorum lost", "cut off with the replica"])
def test_streams_and_polls_that_need_a_leader_end(tmp_path, monkeypatch, fault, gateways):
    monkeypatch.setattr("etcray.gateway.dispatch.leader_guard.INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr("etcray.gateway.dispatch.dispatcher.LEADER_CONFIRMED_SECONDS", 0.05)

    async def story(cluster, replica):
        unreachable = set()
        members = cluster.board.members
        links = {one: StatusLink(member, unreachable) for one, member in members.items()}
        dispatcher = Dispatcher(links, random.Random(1))
        dispatcher.set_gateways(gateways, 0)
        dispatcher.election_seconds = 0.05
        assert await dispatcher.has_leader()
        lost = asyncio.get_running_loop().create_future()
        LeaderGuard(dispatcher).enter(lost.set_result)
        if fault == "quorum lost":
            unreachable |= members.keys() - {replica, cluster.leader().spec.id}
            for voter in unreachable:
                cluster.isolate(voter)
        else:
            unreachable |= members.keys() - {replica}
            cluster.isolate(replica)
        assert (await asyncio.wait_for(lost, 60)).message == NO_LEADER.message
        assert not await dispatcher.has_leader()
        await dispatcher.stop()

    with LocalCluster(tmp_path) as cluster:
        replica = cluster.board.members[cluster.add("m4")]
        gateway = 7 if gateways > 1 else 0
        poll = api.encode(api.WatchPoll(1, False, 1000, 0.01, gateway=gateway))
        wait_for(lambda: replica.status().is_learner and replica.watch(poll).outcome is api.Outcome.ANSWERED)
        asyncio.run(story(cluster, replica.spec.id))
        assert replica.watch(poll).outcome is api.Outcome.NOT_LEADER
