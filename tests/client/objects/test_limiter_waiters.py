"""The limiter's waiters in virtual time: in event loops, cancelled, and under limits that change. Each test
runs with the command ADMIT, and with the compare-and-swap that etcd gets."""

from __future__ import annotations

import heapq
import itertools
import math
import random
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import pytest

from etcray.client import RateLimitedError
from etcray.client.core import calls
from etcray.client.core.steps import Context, Pause
from etcray.client.objects.rate_limits import Limit, acquire, try_acquire
from tests.client.objects.test_clocks import TimedWorld, most_in_a_period
from tests.suites import seeds

pytestmark = pytest.mark.parametrize("has_admit", [True, False], ids=["admit", "swap"])

WAY_SECONDS = 0.001


@dataclass
class Work:
    """A step that blocks the event loop."""

    seconds: float


class Loops:
    """Each context is a process with one event loop."""

    def __init__(self, has_admit, seed=0):
        self.now, self.random, self.store = 0.0, random.Random(seed), TimedWorld(seed)
        self._has_admit, self._due, self._order = has_admit, [], itertools.count()
        self._busy_until, self._cancelled, self._asking = {}, set(), set()

    def process(self):
        rng = random.Random(self.random.random())
        context = Context(5.0, lambda: self.now, lambda: int((1.7e9 + self.now) * 1e9), rng)
        if not self._has_admit:
            context.receipts.lacks_until[calls.ADMIT_METHOD] = math.inf
        return context

    def at(self, moment, action):
        heapq.heappush(self._due, (moment, next(self._order), action))

    def start(self, context, task, after=0.0):
        self.at(self.now + after, lambda: self._resume(context, task, None))
        return task

    def cancel(self, task):
        """Not between its admission and the answer, which is like a call that fails."""
        while task in self._asking:
            self.run(self.now + WAY_SECONDS)
        self._cancelled.add(task)
        task.close()

    def run(self, until):
        while self._due and self._due[0][0] <= until:
            self.now, _, action = heapq.heappop(self._due)
            action()
        self.now = until

    def _resume(self, context, task, result):
        if task in self._cancelled:
            return
        busy_until = self._busy_until.get(context, 0.0)
        if busy_until > self.now:
            self.at(busy_until, lambda: self._resume(context, task, result))
            return
        self._asking.discard(task)
        with suppress(StopIteration):
            step = task.send(result)
            if isinstance(step, Work):
                self._busy_until[context] = self.now + step.seconds
            if isinstance(step, Work | Pause):
                self.start(context, task, step.seconds)
            else:
                self._asking.add(task)
                self.at(self.now + WAY_SECONDS, lambda: self._answer(context, task, step))

    def _answer(self, context, task, call):
        self.store.now = self.now
        answer = self.store._apply(call)
        self.at(self.now + WAY_SECONDS, lambda: self._resume(context, task, answer))

    def outcome(self, protocol):
        """Of a call that does not wait, in a new process."""
        results = []

        def task(context):
            results.append((yield from protocol(context)))

        context = self.process()
        self.start(context, task(context))
        self.run(self.now + 0.1)
        return results[0]


@pytest.mark.parametrize("seed", seeds(4, long=300))
def test_each_period_keeps_its_own_bound_and_waiters_that_are_gone_use_nothing(has_admit, seed):
    loops = Loops(has_admit, seed)
    rng, processes, tasks = loops.random, [loops.process() for _ in range(3)], []
    starts = {per: [] for per in rng.sample([0.5, 3, 9, 20, 60, 3_600], 3)}

    def used(per, since, until=math.inf):
        return sum(units for at, units in starts[per] if since < at <= until)

    def call(context, per, rate):
        cost = rng.choice([1, 1, rng.randint(1, rate)])
        with suppress(RateLimitedError):
            yield from acquire(context, Limit(b"/l/", rate, per), "", cost, rng.choice([None, None, 5]))
            assert cost + used(per, loops.now - per) <= 20
            assert cost + used(per, loops.now - per, loops.now - 0.1) <= rate  # later ones may have more
            starts[per].append((loops.now, cost))

    for _ in range(60):
        context = rng.choice(processes)
        tasks.append(loops.start(context, call(context, rng.choice([*starts]), rng.choice([5, 20]))))
        loops.run(loops.now + rng.choice([0.05, 0.05, 0.3, 3]))
        if rng.random() < 0.4:
            loops.cancel(rng.choice(tasks[-5:]))
    for task in tasks:
        loops.cancel(task)
    loops.run(loops.now + 10)
    for per, admitted in starts.items():
        assert admitted
        least, most = used(per, loops.now + 0.1 - per), used(per, loops.now - 1.1 * per - 1)
        admission = loops.outcome(partial(try_acquire, limit=Limit(b"/l/", 100, per), key="", cost=1))
        assert admission
        assert least <= 99 - admission.remaining <= most
        if most < 20:
            rest = Limit(b"/l/", 21, per)
            assert loops.outcome(partial(try_acquire, limit=rest, key="", cost=20 - most))


@pytest.mark.parametrize("waits", [1, 30, 55], ids=["briefly", "long", "until nearly its turn"])
def test_a_large_waiter_that_is_gone_holds_nobody_up_after_ten_seconds(has_admit, waits):
    loops, limit = Loops(has_admit), Limit(b"/l/", 100, 60)
    assert loops.outcome(partial(try_acquire, limit=limit, key="", cost=30))
    context = loops.process()
    waiter = loops.start(context, acquire(context, limit, "", 80, None))
    loops.run(loops.now + waits)
    loops.cancel(waiter)
    small = partial(try_acquire, limit=limit, key="", cost=70)
    if waits > 1:
        assert loops.outcome(small).retry_after <= 10
        loops.run(loops.now + 9.8)
    assert loops.outcome(small)


@pytest.mark.parametrize("per", [1, 30])
def test_small_calls_do_not_starve_a_large_one(has_admit, per):
    loops, limit, large = Loops(has_admit), Limit(b"/l/", 4, per), []

    def call(context, cost):
        while True:
            yield from acquire(context, limit, "", cost, None)
            if cost > 1:
                return large.append(loops.now)

    context = loops.process()
    for number in range(40 if per == 1 else 6):
        loops.start(context, call(context, 1), after=number % 4 * per / 4)
    loops.run(2 * per)
    loops.start(context, call(context, 4))
    loops.run(5 * per + 15)
    assert large


def test_waiters_of_one_event_loop_keep_their_turns(has_admit):
    loops, limit, starts = Loops(has_admit), Limit(b"/l/", 50, 1), []
    context = loops.process()

    def call():
        yield from acquire(context, limit, "", 1, None)
        starts.append((loops.now, loops.now, 1))
        yield Work(0.01)

    for _ in range(200):
        loops.start(context, call())
    before = loops.store.driver.revision
    loops.run(6)
    assert len(starts) == 200
    assert most_in_a_period(starts, 1) <= 50
    assert loops.store.driver.revision - before <= 210
