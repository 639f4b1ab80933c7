"""The rule behind `rate`, in simulated time, and the arguments for async functions and rates."""

import asyncio
import heapq
import itertools
import math
import random
from functools import partial

import pytest

from etcray.maps import MapError
from etcray.maps.calls import Programs
from etcray.maps.options import Options, is_async
from etcray.maps.workers import calling, pacing
from etcray.maps.workers.pacing import LATE_SECONDS, Schedule
from tests.maps.rates import excess
from tests.suites import seeds


class Simulation:
    """Processes are generators that yield their pauses. Those of a replaced run live on."""

    def __init__(self, seed, rate, stalls):
        self.random, self.rate, self.stalls = random.Random(seed), rate, stalls
        self.now, self.current, self.starts = 0.0, None, []
        self._due, self._order = [], itertools.count()

    def spawn(self, process, seconds=0.0):
        heapq.heappush(self._due, (self.now + seconds, next(self._order), process))

    def run(self, seconds):
        end = self.now + seconds
        while self._due and self._due[0][0] <= end:
            self.now, _, process = heapq.heappop(self._due)
            if (pause := next(process, None)) is not None:
                self.spawn(process, pause)
        self.now = end

    def delay(self):
        return self.random.uniform(
            0, self.random.choice((0.2, 3)) if self.random.random() < self.stalls else 0.002
        )

    def begin_run(self, workers):
        self.current = run = [Schedule(self.rate, self.now)]
        for _ in range(workers):
            self.spawn(self.worker(run), self.delay())

    def restart_pacer(self):
        self.current[0] = Schedule(self.rate, self.now)

    def worker(self, run):
        skew = self.random.uniform(-1e3, 1e3)
        while True:
            asked_at = self.now + skew
            yield self.delay()
            schedule, read_at = run[0], self.now
            if schedule.needs_confirmation(read_at):
                is_current, is_answered = run is self.current, self.random.random() >= self.stalls
                yield self.delay()
                if is_answered and not is_current:
                    return
                if is_answered:
                    schedule.confirm(read_at)
            answer = schedule.reserve(self.now)
            yield self.delay()
            earliest, latest = answer.window(asked_at, self.now + skew)
            yield earliest - skew - self.now + self.delay()
            if answer.is_granted and self.now + skew <= latest:
                self.starts.append(self.now)


def excess_of(seed):
    draw = random.Random(seed)
    rate = draw.choice((0.3, 1, 7, 60))
    simulation = Simulation(seed, rate, stalls=draw.choice((0, 0.02, 0.2)))
    for _ in range(6):
        simulation.begin_run(draw.choice((1, 5, 40)))
        simulation.run(draw.uniform(0, 3 + 5 / rate))
        if draw.random() < 0.3:
            simulation.restart_pacer()
            simulation.run(draw.uniform(0, 3))
    simulation.run(20 / rate + 5)
    assert simulation.starts
    return excess(simulation.starts, rate, LATE_SECONDS)


@pytest.mark.parametrize("seed", seeds(40, long=1_000))
def test_the_bound_holds_with_stalls_skewed_clocks_and_replaced_runs(seed):
    assert excess_of(seed) <= 1e-6


@pytest.mark.parametrize("fault", ["no first pause", "no lease", "late starts"])
def test_the_simulation_notices_a_missing_rule(fault, monkeypatch):
    begin, confirm, window = Schedule.__init__, Schedule.confirm, pacing.Answer.window
    if fault == "no first pause":
        monkeypatch.setattr(Schedule, "__init__", lambda self, rate, now: begin(self, rate, -math.inf))
    elif fault == "no lease":
        monkeypatch.setattr(Schedule, "confirm", lambda self, _: confirm(self, math.inf))
    else:
        monkeypatch.setattr(pacing.Answer, "window", lambda *given: (window(*given)[0], math.inf))
    assert any(excess_of(seed) > 1 for seed in range(40))


@pytest.mark.parametrize("rate", [0.01, 0.5, 3, 100])
@pytest.mark.parametrize("workers", [1, 50])
def test_the_whole_rate_is_used(rate, workers):
    simulation = Simulation(0, rate, stalls=0)
    simulation.begin_run(workers)
    simulation.run(pacing.LEASE_SECONDS + 100.5 / rate)
    assert len(simulation.starts) >= 98


async def awaits(item):
    return item


class Awaits:
    async def __call__(self, item):
        return item

    async def method(self, item):
        return item


def test_every_form_of_an_async_function_is_recognized():
    forms = awaits, Awaits, Awaits(), Awaits().method
    assert all(is_async(form) and is_async(partial(form)) for form in forms)
    assert not any(map(is_async, (abs, dict, lambda item: awaits(item), partial(abs))))


def test_a_coroutine_from_a_plain_function_is_explained():
    with pytest.raises(MapError, match="pass an `async def`"):
        calling.plain(lambda item: awaits(item), 1, None, math.inf)


def test_a_call_that_has_missed_its_turn_is_not_made():
    async def on_loop():
        return await asyncio.to_thread(
            calling.on_loop, asyncio.get_running_loop(), awaits, 1, None, -math.inf
        )

    assert calling.plain(abs, 1, None, -math.inf) is None
    assert asyncio.run(on_loop()) is None


def test_an_async_function_has_one_worker_unless_more_are_asked_for():
    def sizes(**options):
        chosen = Options(**options).for_function(awaits)
        return chosen.concurrency, chosen.max_tasks

    assert sizes() == (64, 1)
    assert sizes(concurrency=2_000, max_tasks=2) == (2_000, 2)
    assert sizes(concurrency=2, max_tasks=5) == (2, 2)


@pytest.mark.parametrize(
    ("function", "options", "error"),
    [
        (abs, {"concurrency": 2}, "needs an async function.*max_tasks="),
        (awaits, {"concurrency": 0}, "concurrency must be an integer of at least 1"),
        (awaits, {"concurrency": 1.5}, "concurrency must be an integer of at least 1"),
        (awaits, {"concurrency": 1_001}, "needs max_tasks=2"),
        *((abs, {"rate": rate}, "rate must be between") for rate in (0, -1, math.nan, math.inf)),
        *((abs, {"rate": rate}, "rate must be a number") for rate in ("10/s", True)),
    ],
)
def test_bad_arguments_are_refused_before_anything_starts(function, options, error):
    for call in (Programs().map, Programs().imap):
        with pytest.raises((TypeError, ValueError), match=error):
            call(function, [1], name="j", **options)
