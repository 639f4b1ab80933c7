"""When leases are renewed and when they count as lost."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray.client.core.leases import (
    ATTEMPT_SECONDS_MAX,
    ATTEMPT_SECONDS_MIN,
    EARLY_SHARE,
    RETRY_SECONDS,
    KeepAliveSchedule,
    OwnedLease,
)
from etcray.client.results import LeaseResult
from etcray_storage.lineage import first_revision


def schedule_of(*leases: OwnedLease) -> KeepAliveSchedule:
    schedule = KeepAliveSchedule()
    for lease in leases:
        schedule.add(lease, lease.deadline - lease.ttl)
    return schedule


def lease_of(ttl: int, lease_id: int = 1, granted_at: float = 0.0) -> OwnedLease:
    return OwnedLease(lease_id, ttl, granted_at + ttl)


def test_lease_is_renewed_after_a_third_of_its_ttl() -> None:
    schedule = schedule_of(lease_of(30))
    assert schedule.seconds_to_next(0.0) == 10.0
    assert schedule.due(9.9, 10) == []
    assert schedule.due(10.0, 10) == [1]


def test_leases_that_are_nearly_due_join_the_round_most_urgent_first() -> None:
    schedule = schedule_of(lease_of(30), lease_of(30, 2, -EARLY_SHARE), lease_of(60, 3))
    assert schedule.due(10.0, 10) == [2, 1]
    assert schedule.due(10.0, 1) == [2]


def test_deadline_counts_from_when_the_renewal_was_sent() -> None:
    lease = lease_of(30)
    schedule = schedule_of(lease)
    assert schedule.answered([1], {1: LeaseResult(1, 30)}, sent_at=10.0, now=11.0) == []
    assert lease.deadline == 40.0
    assert schedule.take_expired(39.9) == []
    assert schedule.take_expired(40.0) == [lease]
    assert len(schedule) == 0


def test_server_that_does_not_know_the_lease_ends_it_at_once() -> None:
    lease = lease_of(30)
    schedule = schedule_of(lease)
    assert schedule.answered([1], {1: LeaseResult(1, 0)}, sent_at=10.0, now=10.0) == [lease]
    assert schedule.seconds_to_next(10.0) is None


def test_failed_renewal_is_tried_again_soon() -> None:
    schedule = schedule_of(lease_of(30))
    assert schedule.answered([1, 99], {}, sent_at=9.0, now=10.0) == []
    assert schedule.seconds_to_next(10.0) == pytest.approx(RETRY_SECONDS)


def test_one_attempt_never_takes_so_long_that_the_shortest_lease_is_lost() -> None:
    assert schedule_of(lease_of(3600), lease_of(6, 2)).attempt_seconds() == 1.0
    assert schedule_of(lease_of(1)).attempt_seconds() == ATTEMPT_SECONDS_MIN
    assert schedule_of(lease_of(3600)).attempt_seconds() == ATTEMPT_SECONDS_MAX


def test_removed_lease_is_neither_renewed_nor_lost() -> None:
    lease = lease_of(30)
    schedule = schedule_of(lease)
    schedule.remove(lease_of(30))  # another lease with its id, such as one of another client
    assert len(schedule) == 1
    schedule.remove(lease)
    schedule.remove(lease)
    assert (schedule.due(1000.0, 10), schedule.take_expired(1000.0)) == ([], [])
    assert schedule.answered([1], {1: LeaseResult(1, 30)}, sent_at=10.0, now=10.0) == []
    assert lease.deadline == 30.0


@given(
    ttls=st.lists(st.integers(2, 60), min_size=1, max_size=8),
    latency=st.floats(0.0, 0.2),
    failures=st.lists(st.booleans(), max_size=20),
)
def test_leases_live_on_while_a_server_answers_within_two_attempts(
    ttls: list[int], latency: float, failures: list[bool]
) -> None:
    """Never two failures in a row."""
    leases = [lease_of(ttl, number) for number, ttl in enumerate(ttls, 1)]
    schedule, now, was_failure = schedule_of(*leases), 0.0, False
    for fails in [*failures, *[False] * 20]:
        now += schedule.seconds_to_next(now) or 0.0
        assert schedule.take_expired(now) == []
        due = schedule.due(now, 100)
        if fails and not was_failure:
            now += schedule.attempt_seconds()
            assert schedule.answered(due, {}, now, now) == []
        else:
            assert (
                schedule.answered(due, {one: LeaseResult(one, ttls[one - 1]) for one in due}, now, now) == []
            )
            now += latency
        was_failure = fails and not was_failure


@given(st.integers(1, 10**14), st.integers(0, 10**6), st.integers(0, 2 * 10**12), st.booleans())
def test_a_lease_outlives_a_migration_but_not_a_restore(
    revision: int, writes: int, now_ms: int, is_renewed_before: bool
) -> None:
    backup = max(1, revision - writes)
    lost_by_answer = {
        (7, revision + writes * 10**6): False,
        (7, backup): False,
        (8, revision + writes): False,
        (8, first_revision(backup, now_ms)): True,
        (8, revision - 1): True,
    }
    for (cluster_id, now), is_lost in lost_by_answer.items():
        lease = lease_of(30)
        schedule, before = schedule_of(lease), LeaseResult(1, 30, 7, revision)
        if is_renewed_before:
            assert schedule.answered([1], {1: before}, 1.0, 1.0) == []
        else:
            lease.granted = before
        lost = schedule.answered([1], {1: LeaseResult(1, 30, cluster_id, now)}, 10.0, 10.0)
        assert (lost, len(schedule)) == (([lease], 0) if is_lost else ([], 1))
