"""Every call of a group is started exactly once, and soon, however calls arrive, end and are abandoned."""

from __future__ import annotations

import heapq
import random
from itertools import count

import pytest

from etcray.member.consensus.group_commit import (
    LOST_SECONDS_MAX,
    LOST_SHARE_MAX,
    OVERLAP_SECONDS,
    RECHECK_SECONDS,
    GroupCommit,
)
from etcray.member.consensus.merging import HOLD_SECONDS_MAX
from etcray.support.waiters import Waiter


class Story:
    """Drives calls as a transport does, in simulated time. Some groups fail at once, and some never end."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.now = 0.0
        self.grouping = GroupCommit(lambda: self.now, self.start)
        self.arrived, self.started, self.ended = {}, {}, set()
        self.sizes = []
        self.rounds = [0.0, 0.002, 0.002, 0.002, 0.02, 0.2, None]
        self._events, self._numbers = [], count()

    def after(self, seconds, action) -> None:
        heapq.heappush(self._events, (self.now + seconds, next(self._numbers), action))

    def start(self, group) -> None:
        self.sizes.append(len(group))
        for call in group:
            assert call.request not in self.started
            self.started[call.request] = self.now
        seconds = self.rng.choice(self.rounds)
        for call in group:
            if seconds == 0.0:
                call.waiter.resolve(None)
            elif seconds is not None:
                self.after(seconds, lambda call=call: call.waiter.resolve(True))

    def call(self, number: int) -> None:
        self.arrived[number], waiter = self.now, Waiter()
        steps = self.grouping.join(number, 100, waiter, 1.0)

        def resume() -> None:
            if (wait := next(steps, None)) is None:
                self.ended.add(number)
            else:
                self.after(max(wait.seconds, 1e-6), resume)

        waiter.then(lambda: self.after(0.0, resume))
        resume()

    def run(self) -> None:
        while self._events:
            self.now, _, action = heapq.heappop(self._events)
            action()


@pytest.mark.parametrize("seed", range(10))
def test_every_call_is_started_once_and_within_the_limits(seed: int) -> None:
    story, at = Story(seed), 0.0
    for number in range(200):
        at += story.rng.choice([0.0, 0.0005, 0.003, 0.02, 0.3]) * story.rng.random()
        story.after(at, lambda number=number: story.call(number))
    story.run()
    assert story.ended == set(story.started) == set(range(200))
    waits = [story.started[number] - story.arrived[number] for number in range(200)]
    assert max(waits) <= OVERLAP_SECONDS + HOLD_SECONDS_MAX + RECHECK_SECONDS
    assert max(story.sizes) > 2


def test_only_gateways_under_load_make_calls_wait() -> None:
    story = Story(0)

    def admitted(calls: list[tuple[int, int]], size: int = 100) -> list[bool]:
        story.now += 10.0
        return [story.grouping.admits(gateway, requests, size) for gateway, requests in calls]

    assert not any(admitted([(1, 1), (2, 1), (3, 1), (1, 1)])), "a lone client that changes gateways"
    assert not any(admitted([(1, 8), (1, 8), (2, 1), (1, 8)])), "one gateway under load"
    assert admitted([(1, 8), (2, 8), (3, 1), (1, 1_000)]) == [False, True, True, False]
    assert not any(admitted([(1, 8), (2, 8)], size=1_000_000))


def test_waits_for_calls_that_do_not_come_take_a_small_share_of_the_time() -> None:
    """The second of two gateways always just misses a round, and then waits for the first in vain."""
    story, numbers = Story(0), count()
    story.rounds = [0.002]

    def call(gateway: int) -> None:
        if story.grouping.admits(gateway, 8, 100):
            story.call(next(numbers))

    for turn in range(500):
        for at, gateway in ((0.0, 1), (0.0001, 2)):
            story.after(0.02 * turn + at, lambda gateway=gateway: call(gateway))
    story.run()
    lost = sum(story.started[number] - story.arrived[number] for number in story.started)
    assert 0.5 * LOST_SHARE_MAX * story.now < lost <= LOST_SHARE_MAX * story.now + 2 * LOST_SECONDS_MAX
