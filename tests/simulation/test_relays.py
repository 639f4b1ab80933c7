"""Relays are used only while the leader is busy, and no state of one follower stalls a request."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from etcray.gateway.dispatch.routing import SILENCE_SECONDS
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from tests.simulation.checker import ObservedMachine, ObservedRaft
from tests.simulation.clients import Client
from tests.simulation.hosts import Host
from tests.simulation.profiles import ROUNDS, Profile
from tests.simulation.simulation import Simulation, raft_of, simulation_over
from tests.simulation.substitution import substituted
from tests.simulation.test_many_gateways import Calls, wait_for_leader

pytestmark = pytest.mark.slow

GATEWAYS = 10


@contextmanager
def running(
    seed: int, clients: int, think_seconds: float, gateways: int = GATEWAYS, **limits: float
) -> Iterator[tuple[Simulation, list[float]]]:
    """Also yields the duration of every request. The clients' history is checked at the end."""
    profile = Profile(
        "relays",
        members=(3,),
        gateways=gateways,
        clients=clients,
        keys=20,
        watchers=0,
        think_seconds=think_seconds,
        compact_share=0.0,
    )
    durations, ask = [], Client._ask

    def timed(client: Client, submit):
        began = client._world.now
        result = ask(client, submit)
        durations.append(client._world.now - began)
        return result

    with substituted(ObservedRaft, ObservedMachine, {}) as replacements:
        for name, value in (ROUNDS | limits).items():
            replacements.limit(name, value)
        replacements.set(Client, "_ask", timed)
        simulation = Simulation(seed, profile, random.Random(seed))
        try:
            simulation.begin()
            wait_for_leader(simulation, None)
            yield simulation, durations
            for client in simulation.clients:
                client.is_stopping = True
            Calls(simulation).during(0.6)
            assert simulation._clients_are_done()
            if clients:
                simulation._check_history()
        finally:
            simulation_over(simulation)


@pytest.mark.parametrize(("clients", "is_relayed"), [(1, False), (4 * GATEWAYS, True)])
def test_gateways_use_a_relay_only_while_the_leader_is_busy(clients: int, is_relayed: bool) -> None:
    with running(1, clients, 0.0, LOG_MAINTAIN_SECONDS=0.05) as (simulation, _):
        Calls(simulation).during(0.2)
        calls = Calls(simulation).during(0.1)
        relayed, direct = calls.others[Kind.RELAY], calls.leader[Kind.PROPOSE]
    assert relayed > 10 * direct if is_relayed else (relayed, direct > 10) == (0, True)


def test_a_relay_reads_without_a_round_unless_it_has_a_later_term_or_a_successor() -> None:
    with running(1, 0, 1.0) as (simulation, _):
        leader = simulation.leaders()[-1]
        relay = next(host for host in simulation.hosts.hosts.values() if host is not leader)
        state, member, rounds = raft_of(leader).state, leader.process.member, []
        incarnation = relay.process.member._opened.fence.incarnation
        for claim in (
            (state.term, incarnation),
            (state.term + 1, incarnation),
            (state.term, incarnation - 1),
        ):
            request = api.encode(api.ReadIndexRequest(relay.id, 1, *claim))
            before, replies = state.leading.reads.sequence, []
            leader.process.spawn(
                lambda r=request, to=replies: to.append(member.call(Kind.READ_INDEX, r)), "read"
            )
            Calls(simulation).during(0.1)
            assert replies[0].index == state.commit
            rounds.append(state.leading.reads.sequence - before)
    assert rounds == [0, 1, 1]


def test_relayed_reads_of_three_voters_cost_no_round() -> None:
    with running(1, GATEWAYS, 0.1, GATEWAYS_PER_RELAY=5) as (simulation, _):
        for client in simulation.clients:
            client.lease_share = 0.0  # a renewal runs a round
        Calls(simulation).during(0.3)
        reads = raft_of(simulation.leaders()[-1]).state.leading.reads
        before = reads.sequence
        assert Calls(simulation).during(1.0).leader[Kind.READ_INDEX] > 10
        assert reads.sequence == before


def harm(simulation: Simulation, follower: Host, fault: str) -> None:
    members = [host.name for host in simulation.hosts.hosts.values()]
    gateways = [gateway.name for gateway in simulation.gateways]
    blocked = simulation.network.blocked
    match fault:
        case "paused":
            follower.process.pause()
        case "crashed":
            simulation.hosts.crash(follower)
        case "receives nothing from members":
            blocked |= {(name, follower.name) for name in members}
        case "sends nothing to members":
            blocked |= {(follower.name, name) for name in members}
        case "cut off from gateways":
            blocked |= {(name, follower.name) for name in gateways}
        case "slow disk":
            follower.disk.write_seconds = 3.0


FAULTS = (
    "slow disk",
    "paused",
    "crashed",
    "receives nothing from members",
    "sends nothing to members",
    "cut off from gateways",
)


@pytest.mark.parametrize("fault", FAULTS)
def test_no_state_of_a_relay_stalls_a_request(fault: str) -> None:
    with running(FAULTS.index(fault), GATEWAYS, 0.2, GATEWAYS_PER_RELAY=5) as (simulation, durations):
        assert Calls(simulation).during(1.0).others[Kind.RELAY] > 30
        leader = simulation.leaders()[-1]
        harm(simulation, simulation.hosts.hosts[simulation.gateways[0].router.relay()], fault)
        durations.clear()
        Calls(simulation).during(3.5)  # longer than a relay is avoided
        assert simulation.leaders() == [leader]
    assert max(durations) < 2 * SILENCE_SECONDS
    assert sum(seconds > SILENCE_SECONDS for seconds in durations) <= GATEWAYS
