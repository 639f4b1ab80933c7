"""The leader's calls in a cluster with as many gateways as it may have."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from etcray.protocol.methods import Kind
from etcray_storage.protocol.limits import GATEWAYS_MAX
from tests.simulation.checker import ObservedMachine, ObservedRaft
from tests.simulation.hosts import Host
from tests.simulation.profiles import ROUNDS, Profile
from tests.simulation.simulation import Simulation, raft_of, simulation_over
from tests.simulation.substitution import substituted

PROFILE = Profile(
    "many gateways",
    members=(3,),
    gateways=GATEWAYS_MAX,
    clients=GATEWAYS_MAX,
    keys=20,
    watchers=0,
    think_seconds=0.7,
    compact_share=0.0,
)
LEADER_CALLS_MAX = 300
"""In half a second. A round takes about 2 ms, so each relay could make 250 calls of each kind."""


def wait_for_leader(simulation: Simulation, former: Host | None) -> Host:
    while simulation.leaders()[-1:] in ([], [former]):
        assert simulation.world.now < 10, "no election"
        simulation.world.run(until=simulation.world.now + 0.001)
    return simulation.leaders()[-1]


class Calls:
    """Counts the calls that reach a leader, and those that reach other members."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self.leader: Counter[Kind] = Counter()
        self.others: Counter[Kind] = Counter()
        self.leader_by_gateway: Counter[str] = Counter()
        simulation.hosts.on_call = self._note

    def _note(self, host: Host, kind: Kind, gateway: str | None) -> None:
        if host.is_open and kind is not Kind.MESSAGES:
            is_leader = host in self._simulation.leaders()[-1:]
            (self.leader if is_leader else self.others)[kind] += 1
            if is_leader and gateway is not None:
                self.leader_by_gateway[gateway] += 1

    def during(self, seconds: float) -> Calls:
        world = self._simulation.world
        world.run(until=world.now + seconds)
        return self


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["partition", "crash", "reported crash"])
def test_the_leader_serves_a_thousand_gateways_with_few_calls_also_after_an_election(fault: str) -> None:
    with substituted(ObservedRaft, ObservedMachine, {}) as replacements:
        for name, value in ROUNDS.items():
            replacements.limit(name, value)
        simulation = Simulation(1, PROFILE, random.Random(1))
        try:
            simulation.begin()
            leader = wait_for_leader(simulation, None)
            for gateway in simulation.gateways:  # as its first status poll would
                gateway.router.observe_leader(leader.id, leader.id, raft_of(leader).state.term)
            steady = Calls(simulation).during(0.5)
            if fault != "partition":
                simulation.hosts.death_report_chance = float(fault == "reported crash")
                leader.is_away = True
                simulation.hosts.crash(leader)
            else:
                names = [one.name for one in (*simulation.hosts.hosts.values(), *simulation.gateways)]
                simulation.network.blocked |= {(leader.name, name) for name in names}
                simulation.network.blocked |= {(name, leader.name) for name in names}
            election = Calls(simulation)
            wait_for_leader(simulation, leader)
            after = Calls(simulation).during(0.5)
            for client in simulation.clients:
                client.is_stopping = True
            Calls(simulation).during(2.5)
            assert simulation._clients_are_done()
            simulation._check_history()
        finally:
            simulation_over(simulation)
    assert steady.others[Kind.RELAY] > 400
    assert steady.leader.keys() <= {Kind.PROPOSE_MERGED, Kind.READ_INDEX, Kind.KEEP_ALIVE}
    assert steady.leader.total() <= LEADER_CALLS_MAX
    assert election.others.total() < 2 * GATEWAYS_MAX
    assert after.others.total() < 3 * GATEWAYS_MAX
    # A gateway whose relay was elected learns that from its next call. If the election took a timeout, most
    # had made that call before; after a reported crash, it ends before they do.
    assert max(after.leader_by_gateway.values()) == 1
    uninformed = len(after.leader_by_gateway) if fault == "reported crash" else 0
    assert after.leader.total() - uninformed <= LEADER_CALLS_MAX
    assert not [name for name in simulation.record.counts if name.endswith("unknown")]
