"""Gateways under load share log entries and ReadIndex rounds, and a lone client or gateway waits for none."""

from __future__ import annotations

import pytest

from etcray.member.consensus.group_commit import GroupCommit
from etcray_storage.proto.rpc_pb2 import PutRequest
from etcray_storage.protocol.commands import CommandKind
from tests.simulation.simulation import raft_of
from tests.simulation.test_many_gateways import Calls
from tests.simulation.test_relays import running

pytestmark = pytest.mark.slow

PUT = PutRequest(key=b"unchecked", value=b"value").SerializeToString()
NO_GROUPS = {"GROUPED_REQUESTS_MAX": 0}


def closed_loop(kind: str, gateways: int, clients_each: int, **limits: float) -> tuple[int, int]:
    """Returns the answered requests of a fifth of a second, and its log entries or ReadIndex rounds."""
    with running(1, 0, 0.0, gateways=gateways, **limits) as (simulation, _):
        world, answered = simulation.world, []
        end = world.now + 0.4

        def ask(gateway) -> None:
            def again(result) -> None:
                assert result.error is None
                answered.append(result.revision)
                world.after(0.001 * world.rng.random(), lambda: ask(gateway))

            if world.now < end and kind == "put":
                gateway.command(CommandKind.PUT, PUT, again)
            elif world.now < end:
                gateway.keep_alive(7, again)

        def counts() -> tuple[int, int]:
            state = raft_of(simulation.leaders()[-1]).state
            return len(answered), state.log.last_index if kind == "put" else state.leading.reads.sequence

        for gateway in simulation.gateways * clients_each:
            ask(gateway)
        Calls(simulation).during(0.2)
        before = counts()
        Calls(simulation).during(0.2)
        after = counts()
    assert kind != "put" or sorted(answered) == list(range(2, len(answered) + 2))
    return after[0] - before[0], after[1] - before[1]


@pytest.mark.parametrize("kind", ["put", "renewal"])
def test_an_entry_or_a_round_serves_all_gateways(kind: str) -> None:
    requests, rounds = closed_loop(kind, 3, 8)
    assert requests > 20 * rounds > 0
    requests, rounds = closed_loop(kind, 3, 8, **NO_GROUPS)
    assert requests < 16 * rounds


@pytest.mark.parametrize(("gateways", "clients_each"), [(1, 8), (3, 1)])
def test_a_lone_gateway_and_lone_clients_never_wait(gateways: int, clients_each: int, monkeypatch) -> None:
    monkeypatch.setattr(GroupCommit, "join", lambda *_: pytest.fail("a call waits for a group"))
    requests, _ = closed_loop("put", gateways, clients_each)
    assert requests > 50
