"""Time that nobody could have used does not count: the clock, and all who are patient by it.

`Machine` is a machine whose processes read their clocks often while it runs, and not at all while it stands
still.
"""

from __future__ import annotations

import asyncio
import itertools
import threading

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray.member.leases.lessor import Lessor
from etcray.raft.ready import Role
from etcray.supervisor.membership.controller import SILENT_SECONDS
from etcray.supervisor.supervision import ActorState
from etcray.support.tick_clock import TickClock
from etcray_bench.simulation.cluster import ELECTION_S, HEARTBEAT_S, Cluster

TICK = 0.1
NIGHT = 9 * 3600.0


class Machine:
    def __init__(self, tick_seconds: float = TICK) -> None:
        self.now = 1000.0
        self.clock = TickClock(lambda: self.now, tick_seconds)

    def run(self, seconds: float) -> float:
        """The clock's reading afterwards."""
        end = self.now + seconds
        while self.now < end:
            self.now = min(end, self.now + TICK / 2)
            self.clock()
        return self.clock()

    def stand_still(self, seconds: float) -> None:
        self.now += seconds


# --- the clock --------------------------------------------------------------------------------


def test_a_jump_is_one_tick() -> None:
    machine = Machine()
    before = machine.run(5.0)
    machine.stand_still(NIGHT)
    assert machine.clock() == pytest.approx(before + TICK)
    assert machine.run(5.0) == pytest.approx(before + TICK + 5.0)


@pytest.mark.slow
@given(st.lists(st.floats(0.0, 10.0)))
def test_it_goes_on_by_at_most_a_tick_at_each_look_and_never_back(gaps: list[float]) -> None:
    machine = Machine()
    reading = machine.clock()
    for gap in gaps:
        machine.stand_still(gap)
        before, reading = reading, machine.clock()
        assert reading - before == pytest.approx(min(gap, TICK), abs=1e-9)


def test_threads_see_one_clock() -> None:
    """The jump counts once, whoever of them is the first to look."""
    machine = Machine()
    before = machine.clock()
    machine.stand_still(NIGHT)
    readings: list[float] = []
    threads = [threading.Thread(target=lambda: readings.append(machine.clock())) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert readings == [pytest.approx(before + TICK)] * 8


def test_a_wait_that_a_standstill_has_used_up_goes_on() -> None:
    machine = Machine()
    attempts: list[float] = []

    def attempt(seconds: float) -> bool:
        """The answer comes in the fourth; the second one takes all night."""
        attempts.append(seconds)
        machine.stand_still(NIGHT if len(attempts) == 2 else seconds)
        return len(attempts) == 4

    assert machine.clock.wait(attempt, 0.5)


def test_a_wait_for_somebody_who_is_gone_ends() -> None:
    machine = Machine()

    def attempt(seconds: float) -> bool:
        machine.stand_still(seconds)
        return False

    before = machine.clock()
    assert not machine.clock.wait(attempt, 2.0)
    assert machine.clock() == pytest.approx(before + 2.0)


def test_a_call_that_a_standstill_has_used_up_goes_on() -> None:
    async def story() -> None:
        machine = Machine()
        answer = asyncio.get_running_loop().create_future()

        async def work() -> None:
            await asyncio.sleep(0)
            machine.stand_still(NIGHT)
            await asyncio.sleep(0)
            answer.set_result("there")

        working = asyncio.ensure_future(work())
        assert await machine.clock.within(2 * TICK, answer) == "there"
        await working

    asyncio.run(story())


def test_a_call_to_somebody_who_is_gone_is_cancelled() -> None:
    async def story() -> None:
        answer = asyncio.get_running_loop().create_future()
        with pytest.raises(TimeoutError):
            await TickClock(asyncio.get_running_loop().time).within(0.01, answer)
        assert answer.cancelled()

    asyncio.run(story())


# --- who goes by it ---------------------------------------------------------------------------


@pytest.mark.parametrize("order", list(itertools.permutations((1, 2, 3))))
def test_a_leader_stays_whoever_looks_at_the_clock_first(order: tuple[int, ...]) -> None:
    """A heartbeat was on its way when everything stopped. Its answers are read after all timers."""
    machine, cluster = Machine(HEARTBEAT_S), Cluster()
    cluster.elect(1)
    cluster.tick(1)
    machine.now = cluster.now = cluster.now + HEARTBEAT_S
    begun = cluster.now - machine.clock()
    machine.stand_still(NIGHT)
    cluster.now = begun + machine.clock()
    for member in order:
        cluster[member].raft.tick(cluster.now)
        cluster[member].perform()
    cluster.settle()
    cluster.wait(3 * ELECTION_S)
    assert [member.id for member in cluster.leaders()] == [1]
    assert cluster[1].raft.status().term == 1


def test_a_leader_that_is_gone_is_replaced_also_on_a_machine_that_hardly_runs() -> None:
    """The members get to run every two seconds only: so many looks are enough."""
    machine, cluster = Machine(HEARTBEAT_S), Cluster()
    cluster.elect(1)
    begun = cluster.now - machine.clock()
    cluster.crash(1)
    for _ in range(int(3 * ELECTION_S / HEARTBEAT_S)):
        machine.stand_still(2.0)
        cluster.now = begun + machine.clock()
        cluster.tick_due()
        cluster.settle()
    assert [member.raft.state.role for member in cluster.leaders()] == [Role.LEADER]


def test_a_lease_ends_when_its_ttl_could_have_been_used() -> None:
    machine, lessor = Machine(), Lessor()
    lessor.granted(7, 10, machine.clock())
    machine.run(4.0)
    machine.stand_still(NIGHT)
    assert lessor.expired(machine.clock(), 10) == []
    assert lessor.remaining_seconds(7, machine.clock()) == pytest.approx(6.0 - TICK)
    assert lessor.checkpoints_due(machine.clock(), 10) == []
    assert lessor.expired(machine.run(5.8), 10) == []
    assert lessor.expired(machine.run(0.2), 10) == [7]


def test_the_supervisor_takes_nobody_for_silent_because_everything_stood_still() -> None:
    machine = Machine()
    state = ActorState()
    state.created(machine.clock())
    state.opened(machine.clock())
    machine.stand_still(NIGHT)
    assert state.silent_seconds(machine.clock()) < SILENT_SECONDS
    assert state.silent_seconds(machine.run(SILENT_SECONDS)) > SILENT_SECONDS
