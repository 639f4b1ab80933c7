"""The periods of a limiter's key, and its windows beside clients that know only format 1."""

import random

import pytest

from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.protocol import limiter_state, sliding_window
from tests.suites import seeds

NOW = 10**12


@pytest.mark.parametrize("seed", seeds(6, long=300))
def test_callers_that_know_only_format_1_share_the_limit(seed):
    rng = random.Random(seed)
    rate, period = rng.choice([3, 200]), rng.choice([10, 1_000, 3_600_000])
    state, now, calls = b"", NOW, []
    for _ in range(300):
        now += rng.choice([0, 1, rng.randrange(2 * period) // rate])
        request = AdmitRequest(
            rate=rate,
            period_ms=period,
            cost=rng.choice([1, 1, 3]),
            slack_ms=rng.randrange(300),
            waiter=rng.randrange(3),
            waited_ms=rng.randrange(5_000),
        )
        if rng.random() < 0.3:
            decision = sliding_window.decide(state, request, now)
            after = decision.window
        else:
            shown, after, _ = limiter_state.admit(state, request, now)
            assert sliding_window.is_window(shown)
            decision = sliding_window.decide(shown, request, now)
        if decision.window:
            assert after
            calls.append((now, request.cost))
            assert sum(cost for at, cost in calls if at > now - period) <= rate
        state = after or state
        assert sliding_window.is_window(state)
    assert len(calls) > 1


def is_admitted(state, period_ms, now):
    request = AdmitRequest(rate=1, period_ms=period_ms, cost=1)
    outcome = limiter_state.admit(state, request, now)
    assert bool(sliding_window.decide(outcome.shown, request, now).window) == bool(outcome.state)
    return outcome.state


def test_a_window_of_format_1_stays_with_its_long_period():
    old = sliding_window.decide(b"", AdmitRequest(rate=1, period_ms=3_600_000, cost=1), NOW).window
    both = is_admitted(old, 1_000, NOW)
    assert limiter_state.is_state(both)
    assert both
    assert not is_admitted(both, 1_000, NOW + 999)
    assert not is_admitted(both, 3_600_000, NOW + 1_000)


def test_a_period_beyond_the_limit_is_refused_until_another_is_idle():
    state = b""
    for number in range(limiter_state.PERIODS_MAX):
        state = is_admitted(state, 60_000 + number, NOW)
    assert not is_admitted(state, 10, NOW + 59_999)
    assert is_admitted(state, 10, NOW + 60_000)


@pytest.mark.parametrize("value", [b"[2,[]]", b"[2,[1,0,0,1,1],[x]]", b"[2,0,0,1,1]", b"[3,[1,0,0,1,1]]"])
def test_another_value_is_no_state(value):
    assert not limiter_state.is_state(value)
