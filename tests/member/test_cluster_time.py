"""The rules of the cluster's time, on members that exchange only their readings."""

from __future__ import annotations

import pytest

from etcray.member.cluster_time import DISPUTE_MS_MAX, LASTING_MS, ClusterTime, Standing
from etcray_storage.protocol.types import MemberId

BEGIN = 1_800_000_000_000
HOUR = 3_600_000
YEAR = 365 * 24 * HOUR
MINUTE = LASTING_MS // 1000

both_ways = pytest.mark.parametrize("error", [YEAR, -YEAR, 3_000, -3_000])


class Members:
    def __init__(self, *errors: int, stored_ms: int = BEGIN - HOUR) -> None:
        self.true_ms, self.term, self.leader = BEGIN, 1, 0
        self.errors = list(errors)
        self.lost = [0] * len(errors)
        """By how much each monotonic clock has fallen behind."""
        self.times: dict[int, ClusterTime] = {}
        for number in range(len(errors)):
            self.start(number, stored_ms)

    def start(self, number: int, stored_ms: int = 0) -> None:
        self.times[number] = ClusterTime(
            MemberId(number),
            stored_ms,
            lambda: [MemberId(one) for one in range(len(self.errors))],
            lambda: self.true_ms + self.errors[number],
            lambda: (self.true_ms - BEGIN - self.lost[number]) / 1000,
        )

    def elect(self, number: int) -> None:
        self.leader, self.term = number, self.term + 1
        self.exchange(leads=False)

    def exchange(self, *, leads: bool) -> None:
        leader = self.times[self.leader]
        for number, other in self.times.items():
            if other is not leader:
                other.heard(MemberId(self.leader), leader.reading(), leads=False)
                leader.heard(MemberId(number), other.reading(), leads=leads)

    def run(self, seconds: int) -> set[int]:
        """Returns the leader's errors meanwhile."""
        errors = set()
        for _ in range(seconds):
            self.true_ms += 1000
            for number, time in self.times.items():
                time.review(self.term if number == self.leader else 0)
            self.exchange(leads=True)
            errors.add(self.times[self.leader]() - self.true_ms)
        return errors


@both_ways
@pytest.mark.parametrize("count", [1, 3])
def test_a_step_of_all_clocks_counts_only_after_a_minute(error: int, count: int) -> None:
    members = Members(*[0] * count)
    members.elect(0)
    for step in (error, 0, error):
        members.errors = [step] * count
        assert members.run(MINUTE) == {0}
        assert {time.error_ms() for time in members.times.values()} == {step}
    members.run(3)
    assert {time() - members.true_ms for time in members.times.values()} == {error}


@both_ways
@pytest.mark.parametrize("wrong", [0, 1])
def test_one_of_two_running_voters_never_moves_the_time(error: int, wrong: int) -> None:
    members = Members(0, 0, 0)
    members.elect(2)
    del members.times[2]
    members.errors[wrong] = error
    for leader in (0, 1, 0):
        members.start(leader)
        members.elect(leader)
        assert members.run(2 * MINUTE) == {0}


@both_ways
@pytest.mark.parametrize("leader", [0, 1])
def test_a_wrong_clock_does_not_decide_the_start(error: int, leader: int) -> None:
    members = Members(error, 0, 0)
    late = members.times.pop(2)
    members.elect(leader)
    members.run(1)
    assert members.times[leader].standing is Standing.DISPUTED
    members.times[2] = late
    members.run(DISPUTE_MS_MAX // 1000)
    assert members.times[leader].standing is Standing.SETTLED
    assert members.run(2 * MINUTE) == {0}


@pytest.mark.parametrize(("error", "taken"), [(YEAR, 0), (-YEAR, 0), (-3_000, -3_000)])
def test_two_voters_that_start_apart_take_the_earlier_possible_time(error: int, taken: int) -> None:
    members = Members(error, 0, 0)
    del members.times[2]
    members.elect(0)
    assert members.run(2 * MINUTE) == {taken}
    assert members.times[0].standing is Standing.SETTLED


def test_a_start_before_the_stored_time_goes_on_from_there_until_the_clock_is_set() -> None:
    members = Members(-BEGIN)
    assert members.run(MINUTE) == {-HOUR}
    members.errors = [0]
    assert members.run(1) == {0}


def test_a_stored_time_that_was_wrong_is_given_up() -> None:
    members = Members(0, stored_ms=BEGIN + YEAR)
    members.run(MINUTE + 2)
    assert members.run(1) == {0}


def test_a_suspend_counts_at_once() -> None:
    members = Members(0)
    members.true_ms += HOUR
    assert members.run(1) == {0}


def test_a_machine_that_stood_still_takes_the_time_of_its_voters() -> None:
    members = Members(0, 0, 0)
    members.elect(0)
    members.run(1)
    del members.times[0]
    members.true_ms += HOUR
    members.lost[1], members.errors[1] = HOUR, -HOUR
    members.elect(1)
    assert members.run(2 * MINUTE) == {0}


@pytest.mark.parametrize("drift", [-1, 1])
@pytest.mark.parametrize("drifting", [0, 1])
def test_a_drift_does_not_add_up(drift: int, drifting: int) -> None:
    members = Members(0, 0, 0)
    members.elect(0)
    for _ in range(30 * MINUTE):
        members.lost[drifting] += drift
        members.errors[drifting] -= drift
        members.run(1)
        assert all(abs(time() - members.true_ms) < 600 for time in members.times.values())


@both_ways
@pytest.mark.parametrize("wrong", [(0,), (1,), (0, 1), (1, 2), (0, 1, 2)])
def test_only_a_quorum_has_a_lead_and_only_until_it_is_followed(error: int, wrong: tuple[int, ...]) -> None:
    members = Members(0, 0, 0)
    members.elect(0)
    members.run(1)
    members.errors = [error * (number in wrong) for number in range(3)]
    if 0 in wrong:
        assert members.times[0].lead_ms() == error, "the peers may have taken the step too"
    members.run(2)
    assert members.times[0].lead_ms() == (error if len(wrong) > 1 else 0)
    members.run(MINUTE + 2)
    assert members.times[0].lead_ms() == 0
