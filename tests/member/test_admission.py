"""The leader admits no more bytes than the members are finishing."""

import random
from collections import deque

import pytest

from etcray.member.consensus.admission import BatchAdmission

MB, ELECTION_SECONDS = 1_000_000, 0.6


@pytest.mark.parametrize("seed", range(20))
def test_the_bytes_in_flight_follow_the_rate_of_the_members(seed):
    """32 callers always have a batch. The members finish them in order, and their rate changes."""
    rng, now, calls = random.Random(seed), 0.0, deque()
    admission = BatchAdmission(lambda: now, ELECTION_SECONDS)
    for rate in rng.sample([MB, 5 * MB, 20 * MB, 500 * MB], 4):
        for step in range(100):
            while len(calls) < 32:
                size = rng.randint(MB // 5, 2 * MB)
                calls.append((admission.enter(size), size))
            admitted = [turn.is_resolved for turn, _ in calls]
            assert admitted[0], "the members are idle"
            assert admitted == sorted(admitted, reverse=True), "a batch has overtaken another"
            if step > 60:
                in_flight = sum(size for turn, size in calls if turn.is_resolved)
                assert in_flight <= rate * ELECTION_SECONDS + 2 * MB
                assert all(admitted) or rate < 500 * MB, "fast members are held back"
            turn, size = calls.popleft()
            now += size / rate
            admission.leave(turn, is_answered=True)


def test_a_call_that_ends_without_an_answer_frees_its_place_and_raises_no_limit():
    admission = BatchAdmission(float, ELECTION_SECONDS)
    turns = [admission.enter(2 * MB) for _ in range(6)]
    for place in (1, 0, 2, 3):
        admission.leave(turns[place], is_answered=False)
    assert [turn.is_resolved for turn in turns] == [True, False, True, True, True, False]
