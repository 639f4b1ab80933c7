"""A queue with ids, priorities, cancellations and kills under seeded interleavings. Some of its consumers
run the protocols of the released version."""

from __future__ import annotations

import importlib
import re
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from etcray.client import FencedError, Put
from etcray.client.core.steps import Pause
from etcray.client.objects import queue_batches, queue_calls, queue_consumer, queue_items, queue_status
from etcray.client.objects.queue_batches import Write
from etcray.client.objects.queue_items import Layout, encode_item, name_in, named, new_item, stamp
from tests.client.objects.interleaving import World
from tests.suites import seeds
from tests.upgrade.releases import RELEASED

pytestmark = pytest.mark.slow

TTL, ATTEMPTS, COUNT = 3_600, 2, 24
MODULES = ("queue_items", "queue_calls", "queue_consumer")
FINAL = ("done", "failed", "cancelled")


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    folder = tmp_path_factory.mktemp("released")
    for name in MODULES:
        command = ["git", "show", f"{RELEASED}:actors/etcray/client/objects/{name}.py"]
        text = subprocess.check_output(command, cwd=Path(__file__).parent, text=True)
        text = text.replace(
            "from etcray.client.objects import queue_calls", "import released_queue_calls as queue_calls"
        )
        (folder / f"released_{name}.py").write_text(
            re.sub(r"etcray\.client\.objects\.(?=queue_)", "released_", text)
        )
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        yield [importlib.import_module(f"released_{name}") for name in MODULES]
    for name in MODULES:
        del sys.modules[f"released_{name}"]


class Scenario:
    def __init__(self, kv, seed):
        self.world, self.layout = World(kv, seed, faults=0.1), Layout(b"/q/")
        self.ids, self.answers = {}, {}
        """By each item's number: its id, and the first final state that anybody was told."""

    def told(self, number, state):
        if state in FINAL or number in self.answers:
            assert self.answers.setdefault(number, state) == state

    def produce(self, context):
        """Two producers submit the same ids."""
        layout = self.layout
        for first in range(0, COUNT, 3):
            writes = []
            for number in range(first, first + 3):
                plain = stamp(context.wall_ns() + number) + b"-%x" % context.random.getrandbits(40)
                name = named(plain, f"task/{number}", context.random.choice([0, 0, 3, 9]))
                due = context.random.choice([None, None, context.wall_ns() + 10**8])
                put = Put(layout.waiting_key(name, due), encode_item(new_item(number, "json")))
                writes.append(Write([put, *layout.unfinished(name)], layout.record_key(name)))
            if not (yield from queue_batches.put_all(context, layout, writes)):
                for write in writes:
                    yield from queue_calls.put_one(context, layout, write.guard, write.operations)
            self.ids.update({number: f"task/{number}" for number in range(first, first + 3)})

    def consume(self, context, items, calls, consumers):
        layout = items.Layout(b"/q/")
        consumer = consumers.Consumer(layout, TTL, ATTEMPTS, None)
        while len(self.answers) < COUNT:
            holder, deliveries = yield from consumer.get(context, context.random.randint(1, 3), 0.3)
            for one in deliveries:
                fate, number, name = context.random.random(), int(bytes(one.item.value)), name_in(one.key)
                yield Pause(context.random.choice([0, 0.05]))
                writes = [Put(b"/done/%d" % number, "new" if items is queue_items else "released")]
                if fate < 0.1:
                    self.world.expire(holder.lease)
                    yield Pause(context.random.choice([0, 2]))
                elif fate < 0.15:
                    yield from consumer.close(context)
                if 0.2 < fate < 0.45:
                    writes = layout.after_failure(name, one.item, "no", None)
                elif fate > 0.9:
                    writes = layout.after_release(name, one.item)
                else:
                    writes += layout.after_success(name, one.item, new_item(number, "json"))
                with suppress(FencedError):
                    yield from calls.settle(context, layout, [one], writes, [])
                holder.forget(one.key, is_settled=True)

    def observe(self, context):
        while len(self.answers) < COUNT:
            yield Pause(0.02)
            known = [one for one in self.ids if one not in self.answers or context.random.random() < 0.2]
            if not known:
                continue
            number = context.random.choice(known)
            was_final = number in self.answers
            if context.random.random() < 0.12:
                if (yield from queue_status.cancel(context, self.layout, self.ids[number])):
                    self.told(number, "cancelled")
            else:
                status = yield from queue_status.status(context, self.layout, "json", self.ids[number])
                assert (status.state != "unknown", status.attempts <= ATTEMPTS) == (True, True)
                if was_final or status.state in FINAL:
                    self.told(number, status.state)

    def check(self):
        places = (self.layout.ready, self.layout.scheduled, self.layout.active, self.layout.dead)
        numbers = [int(name_in(key)) for key in self.world.state if key.startswith(b"/done/")]
        numbers += [int(key.rpartition(b"%2F")[2]) for key in self.world.state if key.startswith(places)]
        assert max(Counter(numbers).values(), default=1) == 1


@pytest.mark.parametrize("seed", seeds(3, long=25))
def test_every_item_ends_in_exactly_one_state(kv, seed, released):
    scenario = Scenario(kv, seed)
    world, current = scenario.world, (queue_items, queue_calls, queue_consumer)
    for skew in (-0.5, 0.5):
        world.start(scenario.produce(world.context(skew)))
        world.start(scenario.observe(world.context()))
    victims = [
        world.start(scenario.consume(world.context(), *modules)) for modules in (current, released) * 2
    ][:2]

    def kill_sometimes():
        if victims and world.random.random() < 0.005 and (victim := victims.pop()) in world.processes:
            world.kill(victim)

    def look_again(context):
        for number, state in scenario.answers.items():
            status = yield from queue_status.status(context, scenario.layout, "json", scenario.ids[number])
            done = kv.get(f"/done/{number}")
            assert (status.state, done and done.version) == (state, 1 if state == "done" else None)
            assert status.result == (number if done else None)

    world.invariant = scenario.check
    world.run(kill_sometimes)
    world.start(look_again(world.context()))
    world.run()
    assert len(scenario.answers) == COUNT
    assert {pair.text for pair in kv.get_prefix("/done/")} == {"new", "released"}


@pytest.mark.parametrize("is_withdrawn", [True, False])
@pytest.mark.parametrize("seed", seeds(3, long=25))
def test_a_close_at_any_step_of_a_get_uses_no_attempt(kv, seed, is_withdrawn):
    """The `get` is another task's, or that of a cancelled caller, as in a worker that stops."""

    def close_after(requests, world, getting, consumer, demand):
        while world.requests < requests and getting in world.processes:
            yield Pause(0.0)
        was_getting.append(getting in world.processes)
        if is_withdrawn:
            demand.withdraw()
        yield from consumer.close(world.context())

    was_getting = []
    for number in range(40):
        queue = kv.queue(f"q{number}", max_attempts=1)
        queue.put(0)
        queue.put_many(range(3))
        world = World(kv, 100 * seed + number, faults=0)
        consumer = queue_consumer.Consumer(queue._layout, TTL, 1, None)
        demand = queue_consumer.Demand(lambda: 8, is_single=True)
        getting = world.start(consumer.get(world.context(), demand, 1))
        world.start(close_after(number // 4, world, getting, consumer, demand))
        world.run()
        if not is_withdrawn:  # it may have registered anew
            world.start(consumer.close(world.context()))
            world.run()
        stats = queue.stats()
        assert (stats.ready, stats.active, stats.dead, stats.consumers) == (4, 0, 0, 0), number
        queue.delete()
    assert (was_getting[0], was_getting[-1]) == (True, False), "the closes do not span the whole get"
