"""The batching policy: who waits, for whom, and how long."""

from __future__ import annotations

import pytest

from etcray.gateway.dispatch.batch_policy import (
    HOLD_FRACTION_MAX,
    HOLD_FRACTION_MIN,
    HOLD_SECONDS_MAX,
    BatchPolicy,
)

FURTHER_MIN = 64


def new_policy() -> BatchPolicy:
    return BatchPolicy(further_min=FURTHER_MIN, batch_max=1000, in_flight_max=2)


def test_first_request_leaves_at_once() -> None:
    assert new_policy().may_send(5.0, pending=1, in_flight=0)


def test_lone_client_never_waits() -> None:
    policy = new_policy()
    policy.answered(10.0, sent_at=9.0, count=1, pending=0, unanswered=0)
    assert policy.may_send(10.0, pending=1, in_flight=0)


def test_batch_waits_for_the_clients_that_were_just_answered() -> None:
    policy = new_policy()
    policy.answered(10.0, sent_at=9.996, count=30, pending=34, unanswered=0)
    assert 10.0005 < policy.hold_until < 10.0015
    assert not policy.may_send(10.0, pending=34, in_flight=0)
    assert policy.may_send(10.0, pending=64, in_flight=0)
    assert policy.may_send(policy.hold_until, pending=34, in_flight=0)


def patience_after(policy: BatchPolicy, counts: list[int], *, pending: int = 0) -> float:
    """In rounds of a millisecond that answered so many clients each, while others waited."""
    for count in counts:
        policy.answered(10.001, sent_at=10.0, count=count, pending=pending, unanswered=0)
    return (policy.hold_until - 10.001) / 0.001


def test_patience_grows_while_all_clients_come_back_and_halves_when_some_do_not() -> None:
    policy = new_policy()
    assert patience_after(policy, [30] * 20) == pytest.approx(HOLD_FRACTION_MAX)
    assert patience_after(policy, [29]) == pytest.approx(HOLD_FRACTION_MAX / 2)
    assert patience_after(policy, [29] * 2) > HOLD_FRACTION_MAX / 2


def test_nobody_waits_for_clients_that_come_by_chance() -> None:
    policy = new_policy()
    patience_after(policy, [30] * 20)
    assert patience_after(policy, [15] * 10, pending=15) == pytest.approx(HOLD_FRACTION_MIN)


def test_one_client_that_comes_every_third_time_does_not_teach_patience() -> None:
    policy = new_policy()
    assert patience_after(policy, [31, 30, 30] * 20) < 2 * HOLD_FRACTION_MIN


def test_many_clients_are_parted_into_two_equal_halves() -> None:
    policy = new_policy()
    policy.answered(10.0, sent_at=9.996, count=256, pending=0, unanswered=0)
    assert not policy.may_send(10.0, pending=127, in_flight=0)
    assert policy.may_send(10.0, pending=128, in_flight=0)
    assert not policy.may_send(10.0, pending=127, in_flight=1)
    assert policy.may_send(10.0, pending=128, in_flight=1)


def test_those_that_were_under_way_at_the_end_of_a_round_count_as_clients() -> None:
    policy = new_policy()
    policy.answered(10.0, sent_at=9.996, count=100, pending=0, unanswered=300)
    assert not policy.may_send(10.0, pending=199, in_flight=1)
    assert policy.may_send(10.0, pending=200, in_flight=1)


def test_wait_has_a_bound_whatever_the_last_round_took() -> None:
    policy = new_policy()
    policy.answered(10.0, sent_at=3.0, count=30, pending=0, unanswered=0)
    assert policy.hold_until == 10.0 + HOLD_SECONDS_MAX


def test_further_batch_leaves_when_it_is_worth_a_call_and_half_of_all() -> None:
    policy = new_policy()
    assert not policy.may_send(0.0, pending=FURTHER_MIN - 1, in_flight=1)
    assert policy.may_send(0.0, pending=FURTHER_MIN, in_flight=1)
    assert not policy.may_send(0.0, pending=1000, in_flight=2)
    policy.answered(0.0, sent_at=0.0, count=5000, pending=0, unanswered=0)
    assert not policy.may_send(0.0, pending=999, in_flight=1)
    assert policy.may_send(0.0, pending=1000, in_flight=1), "a full batch need not wait"
