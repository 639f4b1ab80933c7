"""Idle consumers cost an item no request, and absent ones delay it only briefly."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from etcray.client import KeyValue
from etcray.client.core import calls, steps
from etcray.client.core.steps import Pause
from etcray.client.objects import queue_calls, queue_consumer, queue_turns
from etcray.client.objects.queue_items import Layout, name_in, new_item, stamp
from etcray.client.objects.queue_turns import DELAY_SECONDS_MAX
from tests.client.objects.interleaving import World
from tests.suites import seeds
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

TTL = 3_600
PROMPT_SECONDS = 0.04
"""Less than a turn. Each step of the simulation takes a millisecond."""


class Crew:
    """Workers with one slot each. After the first item, all of them but its winner stand by."""

    def __init__(self, client, seed, size):
        self.world, self.layout = World(client, seed, faults=0), Layout(steps.object_prefix("queues", "q"))
        self.producer, self.size = self.world.context(), size
        self.workers, self.holders = [], {}
        self.taken = {}
        """By each item's name: when, by which worker, and on which attempt."""

    def work(self, number):
        context, consumer = self.world.context(), queue_consumer.Consumer(self.layout, TTL, 5, None)
        consumer.share_process()
        while True:
            self.holders[number], (one,) = yield from consumer.get(context, 1, None)
            self.taken[name_in(one.key)] = self.world.now, number, one.item.attempts
            yield Pause(float(bytes(one.item.value)))
            yield from queue_calls.settle(context, self.layout, [one], [], [])
            self.holders[number].forget(one.key, is_settled=True)

    def submit(self, seconds=0.0, count=1, delay=0.0):
        """Put items that take `seconds`. Returns how long the last has waited, and who has taken it."""
        due_at, due_ns = self.world.now + delay, self.producer.wall_ns() + int(delay * 1e9)
        names = [stamp(due_ns + number) + b"-0" for number in range(count)]
        items = [(name, new_item(seconds, "json")) for name in names]
        yield from queue_calls.put(self.producer, self.layout, items, due_ns if delay else None)
        while not all(name in self.taken for name in names):
            yield Pause(0.01)
        yield Pause(0.03)
        at, number, attempt = max(self.taken[name] for name in names)
        assert attempt == 1
        return at - due_at, number

    def run(self, scenario):
        def whole():
            for number in range(self.size):
                self.workers.append(self.world.start(self.work(number)))
                yield Pause(0.01)
            yield from self.submit()
            yield Pause(0.5)
            yield from scenario
            self.world.processes[:] = [main]

        main = self.world.start(whole())
        self.world.run()


@pytest.mark.parametrize("size", [1, 2, 50])
def test_the_requests_for_a_task_do_not_grow_with_the_idle_workers(local, size, monkeypatch):
    monkeypatch.setattr(queue_consumer, "IDLE_SECONDS", TTL)
    monkeypatch.setattr(queue_consumer, "MAINTENANCE_SECONDS", TTL)
    crew = Crew(local, 0, size)

    def requests_for(**options):
        before = crew.world.requests
        waited, _ = yield from crew.submit(**options)
        assert waited < PROMPT_SECONDS
        return crew.world.requests - before

    def scenario():
        for _ in range(5):
            assert (yield from requests_for()) == 3  # the put, the claim and the acknowledgement
        assert (yield from requests_for(delay=0.3)) == 3 + 4  # three reads, and the move when it is due
        for _ in range(min(size, 5)):
            assert (yield from requests_for(seconds=TTL)) == 2  # the next worker takes over at once

    crew.run(scenario())


@pytest.mark.parametrize("seed", seeds(2, long=25))
def test_workers_that_are_dead_paused_or_busy_delay_an_item_only_briefly(local, seed):
    crew = Crew(local, seed, [24, 5][seed % 2])
    world, draw = crew.world, crew.world.random

    def scenario():
        present, busy = set(range(crew.size)), set()
        while len(present) > 1:
            seconds = draw.choice([0, 0, TTL])
            waited, winner = yield from crew.submit(seconds, delay=draw.choice([0, 0, 0.1]))
            assert waited < DELAY_SECONDS_MAX + PROMPT_SECONDS + 0.003 * crew.size
            if seconds:
                busy.add(winner)
            present.remove(winner)
            others = draw.sample(sorted(present), draw.randrange(len(present)) // 2)
            present.difference_update(others)
            for number in {winner, *others} - busy:
                if draw.random() < 0.3:
                    world.kill(crew.workers[number])
                else:  # its lease lives on
                    world.processes.remove(crew.workers[number])

    crew.run(scenario())


@pytest.mark.parametrize("seed", seeds(2, long=25))
def test_the_last_worker_is_prompt_after_many_lone_items_although_the_others_ask_no_more(local, seed):
    """An open handle that does not call `get` looks like a waiting one, so nobody may rely on others."""
    crew = Crew(local, seed, 12)

    def scenario():
        for _ in range(12):
            _, winner = yield from crew.submit()
        others = [number for number in range(crew.size) if number != winner]
        last = max(others, key=lambda number: b"%x" % crew.workers[number].leases[0].id)
        for number in set(range(crew.size)) - {last}:
            crew.world.processes.remove(crew.workers[number])
        waited, _ = yield from crew.submit()
        assert waited < DELAY_SECONDS_MAX + PROMPT_SECONDS

    crew.run(scenario())


@pytest.mark.parametrize(("read_seconds", "delay"), [(0.001, 0.05), (0.03, 0.12), (2, 0.25)])
def test_a_turn_grows_with_the_time_of_a_request(read_seconds, delay):
    context, layout = World(None, 0).context(), Layout(b"q/")
    pairs = [KeyValue(key, b"", 1, 1, 1, 0) for key in (layout.consumers + b"b", layout.ready + b"item")]
    view = queue_turns.View(context, layout, queue_turns.Winner(b"b", 1), pairs, -read_seconds, TTL)
    assert view.seconds_to_turn(b"a") == pytest.approx(delay)


def test_a_burst_starts_on_as_many_workers_at_once(local):
    crew = Crew(local, 0, 4)

    def scenario():
        waited, _ = yield from crew.submit(TTL, count=4)
        assert waited < PROMPT_SECONDS

    crew.run(scenario())


def test_a_worker_that_stands_by_takes_back_the_item_of_a_dead_one(local):
    crew = Crew(local, 0, 6)

    def scenario():
        _, winner = yield from crew.submit(TTL)
        crew.world.processes.remove(crew.workers[winner])
        yield calls.revoke_lease(crew.holders[winner].lease.id)
        yield Pause(PROMPT_SECONDS)
        _, heir, attempt = crew.taken[max(crew.taken)]
        assert (heir != winner, attempt) == (True, 1)

    crew.run(scenario())


def test_a_consumer_takes_its_turn_when_the_winner_asks_no_more(kv, monkeypatch):
    """With real watches, of which only the turn can end the second."""
    monkeypatch.setattr(queue_consumer, "IDLE_SECONDS", TTL)
    views, real = [], queue_turns.View.seconds_to_turn
    monkeypatch.setattr(queue_turns.View, "seconds_to_turn", lambda *a: views.append(a[0]) or real(*a))
    with kv.queue("q", ttl=TTL) as winner, kv.queue("q", ttl=TTL) as loser, ThreadPoolExecutor(1) as pool:
        claim = loser._consumer._claim

        def claim_too_late(*arguments):
            monkeypatch.setattr(loser._consumer, "_claim", claim)
            winner.get().ack()
            return claim(*arguments)

        monkeypatch.setattr(loser._consumer, "_claim", claim_too_late)
        winner.put(1)
        waiting = pool.submit(loser.get, 60)
        wait_for(lambda: views or None)
        winner.put(2)
        assert waiting.result(30).value == 2
