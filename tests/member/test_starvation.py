"""A leader hands over for lack of CPU only if its own machine is the cause."""

import random

import pytest

from etcray.member.starvation import StarvationDetector


def hand_overs(seed, *, cores=0.05, cores_max=0.15, is_shared=False, is_starved=lambda period: period >= 20):
    """The times of a leader's hand-overs. A starved process runs only at the start of each 100 ms, and gets
    the peers' reports up to three such periods late."""
    rng, now, times = random.Random(seed), 0.0, []
    leader = StarvationDetector(0.6, cores_max, lambda: cores * now)
    peer, offset, lag = StarvationDetector(0.6, cores_max, float), rng.uniform(-1e6, 1e6), rng.randrange(4)
    reports = []
    for period in range(2_000):
        for is_start in (True, False):
            now = period / 10 + (0 if is_start else 0.05)
            runs = is_start or not is_starved(period)
            if is_start:
                reports.append((now + offset, peer.longest_delay_seconds(now)))
            if runs or not is_shared:
                peer.sample(now, 0.05)
            if not runs:
                continue
            leader.sample(now, 0.05)
            while len(reports) > (lag if is_starved(period) else 0):
                report = reports.pop(0)
                leader.record_report(now, 2, *report)
                leader.record_report(now, 3, *report)
            if leader.successors(now):
                leader.record_hand_over(now)
                times.append(now)
    return times


@pytest.mark.parametrize("seed", range(8))
def test_a_starved_leader_hands_over_soon_and_once(seed):
    (at,) = hand_overs(seed)
    assert 2.1 < at <= 2.5


@pytest.mark.parametrize(
    "case",
    [{"is_shared": True}, {"cores": 0.5}, {"cores_max": 0}, {"is_starved": lambda period: period % 3 == 2}],
    ids=["all are starved", "busy", "turned off", "single delays"],
)
def test_a_leader_stays(case):
    assert not any(hand_overs(seed, **case) for seed in range(8))


def test_it_hands_over_again_after_a_healthy_minute():
    assert len(hand_overs(0, is_starved=lambda period: 20 <= period < 50 or period > 700)) == 2
