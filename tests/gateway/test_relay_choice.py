"""The choice of a relay from the leader's reports, and the hedging of relayed batches."""

from __future__ import annotations

from types import SimpleNamespace

from etcray.gateway.dispatch.relays import AVOID_SECONDS, AVOID_SECONDS_MAX, REPORT_SECONDS, Relays
from etcray.gateway.dispatch.routing import BatchRouter, BatchType
from etcray.member.consensus.load import LoadMeter
from etcray.protocol.member import LeaderLoad
from etcray.protocol.methods import Kind
from etcray.raft.progress import ProgressState
from etcray.raft.ready import Role

MEMBERS, LEADER = (1, 2, 3), 3


def relays_of(gateways: int, relay_above: int = 8) -> Relays:
    relays = Relays()
    relays.set_gateways(gateways, 0, relay_above)
    return relays


def test_the_leader_names_only_followers_that_answer_and_keep_up() -> None:
    def peer(member, match_index, heard_at, state=ProgressState.REPLICATE):
        return SimpleNamespace(member=member, match_index=match_index, heard_at=heard_at, state=state)

    meter = LoadMeter(0.6)
    for step in range(11):
        now, last = step / 10, 100 * step
        peers = [peer(1, last - 100, now), peer(2, last - 600, now), peer(4, last, 0.0)]
        peers.append(peer(5, last, now, ProgressState.SNAPSHOT))
        meter.calls += 50
        meter.update(now, SimpleNamespace(role=Role.LEADER, last_index=last, peers=peers))
    assert (round(meter.load.calls_per_second), meter.load.relays) == (500, (1,))
    meter.update(2.0, SimpleNamespace(role=Role.FOLLOWER))
    assert meter.load is None


def test_only_a_reported_follower_is_chosen_while_the_report_is_recent() -> None:
    relays = relays_of(10)
    relays.observe(0.0, LeaderLoad(0.0, (2,)), 0.004)
    assert relays.choose(MEMBERS, LEADER) == 2
    relays.due_checks(REPORT_SECONDS + 1, MEMBERS)
    assert relays.choose(MEMBERS, LEADER) == 1


def test_one_slow_call_of_a_lone_client_starts_no_relaying_but_a_large_cluster_always_relays() -> None:
    for gateways, relay_above, should_relay in ((10, 8, False), (100, 8, True), (1, 0, True)):
        relays = relays_of(gateways, relay_above)
        for seconds in (0.004, 0.004, 0.2):
            relays.observe(0.0, LeaderLoad(250.0, (1, 2)), seconds)
        assert relays.should_relay(0.0, LEADER) == should_relay


def test_a_relay_that_keeps_failing_is_avoided_for_longer() -> None:
    relays, now, avoided = relays_of(10), 0, []
    for _ in range(6):
        relays.failed(now, 1)
        began = now
        while relays.choose(MEMBERS, LEADER) != 1:
            now += 1
            relays.has_leader(now, 1)
        avoided.append(now - began)
    assert avoided == [AVOID_SECONDS, 4, 8, 16, AVOID_SECONDS_MAX, AVOID_SECONDS_MAX]


def test_a_hedge_counts_as_an_attempt_and_only_its_answer_blames_the_relay() -> None:
    for is_hedge_first, next_relay in ((True, 2), (False, 1)):
        router = BatchRouter(MEMBERS)
        router.relays.set_gateways(10, 0, 8)
        router.observe_leader(LEADER, LEADER, 1)
        number = router.add(BatchType.PROPOSE, b"batch")
        (relayed,) = router.sends(0.0)
        router.tick(0.3)
        router.tick(0.4)
        (hedge,) = router.sends(0.4)
        assert (relayed.member, hedge.member, hedge.kind, hedge.data) == (1, LEADER, Kind.PROPOSE, b"batch")
        assert router.attempts(number) == 2, "else SESSION_EXPIRED would prove that it was never applied"
        router.observe_answer(0.5, hedge if is_hedge_first else relayed, None)
        assert router.relay() == next_relay
