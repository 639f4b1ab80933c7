"""Looks at real members, and plans with the supervisor's own rules; what it reaches, it reaches on paper."""

from __future__ import annotations

import asyncio

from etcray.gateway.operations.feed import SupervisorUnreachableError
from etcray.health.supervised import Observations, assess, conclude
from etcray.protocol.goals import Goal, decode_goal, encode_forecast
from etcray.protocol.status import ClusterStatus, GatewayReport, MemberReport, SupervisorReport, encode_status
from etcray.supervisor.membership.forecast import forecast_for
from etcray.supervisor.membership.reconciler import Facts, ObservedMember
from etcray.support.release import VERSION
from etcray_storage.protocol.types import NOBODY
from tests.gateway.metrics.served_cluster import ServedCluster


class PlanningSupervisor:
    """A `SupervisorChannel`. Set `is_dead`, and nobody reaches it."""

    def __init__(self, cluster: ServedCluster) -> None:
        self._cluster = cluster
        self.is_dead = False
        self.doing = ""
        self.goals: list[Goal] = []
        """Those that were to be reached."""
        self.asked = 0

    async def status(self) -> bytes:
        self.asked += 1
        if self.is_dead:
            raise SupervisorUnreachableError("it is dead")
        seen, statuses = self.seen(), [one.status() for one in self._cluster.board.members.values()]
        return encode_status(conclude(seen, assess(seen, Observations(members=statuses))))

    def seen(self) -> ClusterStatus:
        spec, statuses = self._cluster.spec, [one.status() for one in self._cluster.board.members.values()]
        common = {"phase": "serving", "problem": "", "restarts": 0, "silent_seconds": 0.1, "ray_node": "ab"}
        leader = next((status.member for status in statuses if status.role == "leader"), NOBODY)
        return ClusterStatus(
            name=spec.name,
            cluster_id=spec.cluster_id,
            serving=leader != NOBODY,
            ready=leader != NOBODY,
            leader=leader,
            endpoints=(self._cluster.address,),
            members=tuple(
                MemberReport(
                    name=status.name,
                    process_id=status.process_id,
                    node="here",
                    id=status.member,
                    role=status.role,
                    learner=False,
                    term=status.term,
                    leader=status.leader,
                    commit_index=status.commit_index,
                    applied_index=status.applied_index,
                    revision=status.revision,
                    ready=status.ready,
                    opening=None,
                    data_directory=status.data_directory,
                    size_bytes=status.size_bytes,
                    **common,
                )
                for status in statuses
            ),
            gateways=(
                GatewayReport(
                    name="gateway0", process_id=1, index=0, endpoint=self._cluster.address, **common
                ),
            ),
            history=None,
            supervisor=SupervisorReport(process_id=2, ray_node="ab", node="here", version=VERSION),
            membership=self.doing,
            next_name="member4",
        )

    def _facts(self) -> Facts:
        seen = self.seen()
        members = tuple(
            ObservedMember(
                id=member.id,
                name=member.name,
                is_learner=False,
                peer_urls=(f"ray://c/{member.name}",),
                client_urls=(),
                actor=member.name,
                serves=True,
                applied=member.applied_index,
                place="here",
            )
            for member in seen.members
        )
        return Facts(
            cluster=seen.name,
            token="token",
            members=members,
            removed=frozenset(),
            actors=tuple((member.name, member.id) for member in members),
            leader=seen.leader,
            commit=0,
            client_urls=(),
            now=0.0,
            replace_after=60.0,
        )

    async def foresee(self, goal: bytes) -> bytes:
        return encode_forecast(forecast_for(self._facts(), decode_goal(goal)))

    async def reach(self, goal: bytes, seconds: float) -> str:
        self.goals.append(decode_goal(goal))
        forecast = forecast_for(self._facts(), self.goals[-1])
        for self.doing in forecast.steps:
            await asyncio.sleep(0.4)
        self.doing = ""
        return forecast.refusal
