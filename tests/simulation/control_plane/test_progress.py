"""The normal steps of an operation are progress: without a fault, nothing warns, and nothing dies."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcray.health import kinds
from etcray.protocol.goals import Goal, Lead, Replace, Resize
from etcray.protocol.status import ClusterStatus
from etcray.supervisor.supervision import PLANNED_SECONDS, SETTLING_SECONDS
from tests.simulation.control_plane.actors import Actor, Member
from tests.simulation.control_plane.scenario import Scenario
from tests.suites import seeds

pytestmark = pytest.mark.slow

OPERATION_SECONDS = 200
FAILURE_EVENTS = {"died", "hung", "trouble", "cannot_open"}


def alarms(status: ClusterStatus) -> dict[str, str]:
    return {one.name: one.message for one in status.conditions if one.needs_person}


class Operator:
    """Runs operations, and reads the status every second."""

    def __init__(self, seed: int, hosts: int, voters: int, gateways: int = 2) -> None:
        self.scenario = Scenario(seed, hosts, voters, gateways)
        self.world = self.scenario.world
        self.seen: dict[str, str] = {}
        self.scenario.up()
        self.scenario.run(1)
        self.until(lambda: not self.scenario.unfinished())

    @property
    def status(self) -> ClusterStatus:
        return self.scenario.loop.status()

    def until(self, is_done: Callable[[], bool]) -> None:
        for _ in range(OPERATION_SECONDS):
            self.scenario.run(1)
            status = self.status
            self.seen |= alarms(status)
            assert "etcdserver" not in status.membership
            if is_done():
                return
        pytest.fail(f"not finished: {self.scenario.unfinished()}; {self.status.membership}")

    def wait(self, seconds: float) -> None:
        end = self.world.time + seconds
        self.until(lambda: self.world.time >= end)

    def reach(self, goal: Goal) -> None:
        pending = self.scenario.pursue(goal, OPERATION_SECONDS)
        self.until(pending.ended.is_set)
        assert pending.refusal == ""

    def any_voter(self) -> Member:
        return self.world.random.choice(self.world.running(Member))

    def resize(self) -> None:
        self.scenario.voters = self.world.random.choice((1, 3, 5, 7))
        self.reach(Resize(self.scenario.voters))

    def replace(self) -> None:
        self.reach(Replace(self.any_voter().id, self.status.next_name))

    def move_leader(self) -> None:
        self.reach(Lead(self.any_voter().id))

    def add_host(self) -> None:
        """The supervisor moves a member there if that improves the spread."""
        self.scenario.add_host(self.scenario.head)

    def end(self, name: str) -> Actor:
        self.scenario.loop.lifecycle.plan_restart(name)
        actor = self.scenario.loop.lifecycle.records[name].handle
        actor.is_alive = False
        return actor

    def restart(self) -> None:
        """As `operations.restarting`."""
        self.scenario.crash_supervisor(self.scenario.head)
        self.until(lambda: not self.scenario.unfinished())
        for name in [one.name for one in self.status.actors]:
            if name in self.scenario.loop.lifecycle.records:
                self.end(name)
                self.until(lambda: not self.scenario.unfinished())


@pytest.mark.parametrize("seed", seeds(4, long=100))
def test_operations_without_faults_raise_no_alarm(seed: int) -> None:
    operator = Operator(
        seed, hosts=(3, 1, 5, 2, 4)[seed % 5], voters=(1, 3, 5)[seed % 3], gateways=1 + seed % 2
    )
    operations = [*2 * [operator.resize], operator.replace, operator.move_leader, operator.restart]
    before: dict[str, str] = {}
    for number in range(5):
        operation = operator.world.random.choice([*operations, operator.add_host]) if number else None
        if operation is not None:
            operation()
        operator.until(lambda: not operator.scenario.unfinished() and not operator.status.membership)
        operator.wait(2 * SETTLING_SECONDS)
        after = alarms(operator.status)
        assert after.keys() <= {kinds.QUORUM_AT_RISK.name, kinds.UNUSED_DATA.name}, "of the layout"
        passing = {name: text for name, text in operator.seen.items() if name not in before | after}
        assert not passing, "\n".join([str(operation), *operator.world.events[-30:]])
        before, operator.seen = after, {}
    assert not FAILURE_EVENTS & {event.split()[1] for event in operator.world.events}


def test_a_restart_is_logged_and_shown_as_one() -> None:
    operator = Operator(0, hosts=3, voters=3)
    operator.end("member2")
    operator.until(lambda: any(one.message == "member2 is restarting" for one in operator.status.conditions))
    assert any("restarted member2 a rolling restart" in event for event in operator.world.events)


@pytest.mark.parametrize("victim", ["member2", "member3"])
def test_a_death_during_a_restart_is_an_alarm(victim: str) -> None:
    operator = Operator(0, hosts=3, voters=3)
    records = operator.scenario.loop.lifecycle.records
    ended = operator.end("member2")
    operator.until(lambda: records["member2"].handle not in (None, ended))
    records[victim].handle.is_alive = False
    operator.wait(SETTLING_SECONDS)
    assert {kinds.MEMBER_DOWN.name} <= operator.seen.keys()
    assert any(f"died {victim}" in event for event in operator.world.events)


def test_a_member_that_does_not_return_from_its_restart_is_an_alarm() -> None:
    operator = Operator(0, hosts=3, voters=3)
    member = next(one for one in operator.world.running(Member) if one.node != operator.world.own_node)
    operator.end(member.name)
    member.host.is_paused = True
    operator.wait(PLANNED_SECONDS + 1)
    assert kinds.QUORUM_AT_RISK.name in operator.seen
