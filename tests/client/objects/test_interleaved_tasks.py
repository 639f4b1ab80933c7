"""A queue with ids, priorities, cancellations, kills, a small quota and restores under seeded interleavings.
Some of its consumers run the protocols of the released version."""

from __future__ import annotations

import importlib
import json
import re
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, suppress
from itertools import pairwise
from pathlib import Path

import pytest

from etcray.client import CreateRevision, ExhaustedError, FencedError, NotAnsweredError, NotFoundError, Put
from etcray.client.core import steps
from etcray.client.core.steps import Pause
from etcray.client.objects import queue_batches, queue_calls, queue_consumer, queue_items, queue_status
from etcray.client.objects.queue_batches import Write
from etcray.client.objects.queue_items import (
    CONSUMER_GONE,
    Layout,
    all_named,
    id_of,
    name_in,
    new_item,
    stamp,
)
from etcray.client.objects.queue_settlement import Done, Failed, Released, settlement
from tests.client.objects.attempts import attempts_of
from tests.client.objects.interleaving import World
from tests.client.objects.restoring import RestoringWorld
from tests.client.objects.waits import Waits
from tests.suites import seeds
from tests.upgrade.releases import RELEASED

pytestmark = pytest.mark.slow

TTL, ATTEMPTS, COUNT = 3_600, 2, 24
MODULES = ("queue_items", "queue_calls", "queue_consumer")
PREFIX, POLICY = b"/etcray/queues/q/", queue_items.policy_of(3_600, 0.02)
QUOTA, PADDING = 40_000, "x" * 2_000
WAIT_SECONDS = 10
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
        text = text.replace("import calls, loans, steps", "import calls, spares as loans, steps")
        (folder / f"released_{name}.py").write_text(
            re.sub(r"etcray\.client\.objects\.(?=queue_)", "released_", text)
        )
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        yield [importlib.import_module(f"released_{name}") for name in MODULES]
    for name in MODULES:
        del sys.modules[f"released_{name}"]


class Scenario:
    """Items are put in threes. Each settlement also writes a line below /log/. That is the simulation's
    record, and a restore takes it back together with the queue."""

    def __init__(self, world, restores=0, idlers=0):
        self.world, self.layout, self.restores_left = world, Layout(PREFIX), restores
        self.idlers = idlers
        """With further consumers, items come so slowly that the queue is often empty."""
        self.ids, self.answers = {}, {}
        """By each item's number: its id, and the first final state that anybody was told."""
        self.told_at = {}
        self.epoch = self.refusals = 0
        """The epoch grows with each restore, which voids what was said before."""
        self.versions, self.awaited = set(), set()

    @property
    def is_over(self):
        return len(self.answers) == COUNT and not self.restores_left

    def told(self, epoch, number, state):
        if epoch == self.epoch and (state in FINAL or number in self.answers):
            assert self.answers.setdefault(number, state) == state
            self.told_at.setdefault((epoch, number), self.world.now)

    def produce(self, context):
        """Two producers submit the same items, and wait for them."""
        waits = Waits(self.world, context, self.layout)
        while not self.is_over:
            first, epoch = next((one for one in range(0, COUNT, 3) if one not in self.ids), None), self.epoch
            yield Pause(0.1 if first is None else 0.4 if self.idlers else 0.0)
            if first is None:
                continue
            try:
                ids = yield from self.submit(context, first)
            except NotAnsweredError:  # as after a refusal that follows a lost copy
                continue
            except ExhaustedError:
                self.refusals += 1
                if (yield from queue_calls.join(context, self.layout, 0.1)):  # only records are left
                    self.world.set_quota(self.world.quota + QUOTA // 10)
                continue
            if epoch == self.epoch:
                self.ids.update(enumerate(ids, first))
                for number, item_id in enumerate(ids, first):
                    self.world.start(self.wait(waits, epoch, number, item_id))

    def wait(self, waits, epoch, number, item_id):
        """A waiter learns of an end soon after anybody has."""
        deadline = self.world.now + WAIT_SECONDS
        status = yield from waits.status_at_end(item_id, WAIT_SECONDS)
        if epoch == self.epoch:
            assert (status.state != "unknown", status.result in (None, number)) == (True, True)
            assert status.state in FINAL or self.world.now >= deadline
            self.awaited.add(status.state)
            if status.state in FINAL:
                self.told(epoch, number, status.state)
                assert self.world.now < max(self.told_at[epoch, number], deadline - WAIT_SECONDS) + 3

    def submit(self, context, first):
        """Even threes rely on their ids. Odd ones have a guard of their own, so they can be cancelled."""
        layout, numbers, rng = self.layout, range(first, first + 3), context.random
        ids = None if first % 4 == 3 else [f"task/{number}" for number in numbers]
        suffix = b"-%x" % rng.getrandbits(40)
        now, priority = context.wall_ns(), rng.choice([0, 0, 0, 3, 9])
        names = all_named([stamp(now + number) + suffix for number in numbers], ids, priority)
        items = [(name, new_item([at, PADDING], "json")) for at, name in enumerate(names, first)]
        due = rng.choice([None, None, now + 10**8])
        if first % 2:
            guard = b"/put/%d" % first
            puts = [put for entry in queue_calls.puts_of(layout, items, due) for put in entry]
            puts.append(Put(guard, json.dumps([id_of(name) for name in names])))
            yield from steps.once(context, PREFIX, [CreateRevision(guard) == 0], puts)
            stored = yield from steps.get(context, guard)
            return json.loads(stored.value) if stored else []
        writes = [Write(layout.put_item(*one, due), layout.record_key(one[0])) for one in items]
        if rng.random() < 0.5 or not (yield from queue_batches.put_all(context, layout, writes)):
            yield from queue_calls.put(context, layout, items, due)
        return ids

    def consume(self, context, items, calls, consumers):
        layout, is_new = items.Layout(PREFIX), items is queue_items
        consumer = consumers.Consumer(layout, TTL, ATTEMPTS, None, *[POLICY] * is_new)

        def settle(holder, deliveries, outcome, writes):
            for one in deliveries:
                line = [holder.name.decode(), id_of(name_in(one.key)), one.item.attempts, outcome]
                writes.append(Put(b"/log/" + one.key, json.dumps(line)))
            with suppress(FencedError):
                yield from calls.settle(context, layout, deliveries, writes, [])
                self.versions.add("new" if is_new else "released")
            for one in deliveries:
                holder.forget(one.key, is_settled=True)

        def ending(one, outcome):
            name, delay = name_in(one.key), context.random.choice([0, 0.05])
            result = new_item(json.loads(bytes(one.item.value))[0], "json")
            if is_new:
                end = {"done": Done(result), "failed": Failed("no"), "released": Released(delay)}[outcome]
                return settlement(layout, name, one.item, end, context.wall_ns(), 0.5)
            due = context.wall_ns() + int(delay * 1e9) if delay else None
            if outcome == "failed":
                return layout.after_failure(name, one.item, "no", due)
            if outcome == "released":
                return layout.after_release(name, one.item, due)
            return layout.after_success(name, one.item, result)

        while not self.is_over:
            epoch = self.epoch
            try:
                holder, deliveries = yield from consumer.get(context, context.random.randint(1, 3), 0.3)
            except (NotFoundError, NotAnsweredError):  # a restore has taken the lease of its registration
                assert epoch != self.epoch
                continue
            if is_new and len(deliveries) > 1 and context.random.random() < 0.5:
                records = layout.after_successes((name_in(one.key), one.item) for one in deliveries)
                yield from settle(holder, deliveries, "done", records)
                continue
            for one in deliveries:
                fate = context.random.random()
                yield Pause(context.random.choice([0, 0.05]))
                if fate < 0.1 and len(self.versions) == 2:  # or one version may sleep through the run
                    self.world.expire(holder.lease)
                    yield Pause(context.random.choice([0, 2]))
                elif fate < 0.15:
                    yield from consumer.close(context)
                outcome = "failed" if 0.2 < fate < 0.45 else "released" if fate > 0.9 else "done"
                yield from settle(holder, [one], outcome, ending(one, outcome))

    def observe(self, context):
        while not self.is_over:
            yield Pause(0.02)
            known = [one for one in self.ids if one not in self.answers or context.random.random() < 0.2]
            if not known:
                continue
            number, epoch = context.random.choice(known), self.epoch
            was_final, item_id = number in self.answers, self.ids[number]
            if number // 3 % 2 and context.random.random() < 0.04:
                if (yield from queue_status.cancel(context, self.layout, item_id, POLICY)):
                    self.told(epoch, number, "cancelled")
            else:
                status = yield from queue_status.status(context, self.layout, "json", item_id)
                assert status.state != "unknown" or epoch != self.epoch
                assert (status.attempts <= ATTEMPTS, status.result in (None, number)) == (True, True)
                if was_final or status.state in FINAL:
                    self.told(epoch, number, status.state)

    def restore(self, context):
        """The backup has running items, and some items end after it."""
        while self.restores_left:
            wanted = context.random.randrange(COUNT // 2)
            while len(self.answers) < wanted or not (self.held() or len(self.answers) == COUNT):
                yield Pause(0.02)
            self.world.back_up()
            wanted = min(COUNT, len(self.answers) + context.random.randint(1, 5))
            while len(self.answers) < wanted:
                yield Pause(0.02)
            self.world.restore()
            self.ids, self.answers, self.epoch = {}, {}, self.epoch + 1
            self.restores_left -= 1

    def held(self):
        return any(key.startswith(self.layout.active) for key in self.world.state)

    def log(self):
        return [json.loads(pair.value) for key, pair in self.world.state.items() if key.startswith(b"/log/")]

    def check(self):
        """No item is in two places, or in one after it is done."""
        layout = self.layout
        ids = [item_id for _, item_id, _, outcome in self.log() if outcome == "done"]
        for key, pair in self.world.state.items():
            if key.startswith((layout.ready, layout.scheduled, layout.active, layout.dead)):
                ids += (id_of(name) for name, _ in queue_items.unpacked(key, queue_items.item_in(pair)))
        assert max(Counter(ids).values(), default=1) == 1

    def look_again(self, context):
        done = {item_id for _, item_id, _, outcome in self.log() if outcome == "done"}
        for number, state in self.answers.items():
            status = yield from queue_status.status(context, self.layout, "json", self.ids[number])
            assert (status.state, self.ids[number] in done) == (state, state == "done")

    def check_view(self, directory):
        """An attempt without a line in the record was ended by a crash, a `close` or a cancellation."""
        rows = attempts_of(self.world.events, directory)
        shown = Counter((row["consumer"], row["id"], row["attempt"], row["outcome"]) for row in rows)
        recorded = Counter(map(tuple, self.log()))
        assert not recorded - shown
        assert {outcome for *_, outcome in shown - recorded} <= {"failed", "released", "cancelled"}
        for row in rows:
            is_recorded = (row["consumer"], row["id"], row["attempt"], "failed") in recorded
            assert row["error"] == (
                None if row["outcome"] != "failed" else "no" if is_recorded else CONSUMER_GONE
            )
        assert {row["id"] for row in rows} <= {*self.ids.values()}
        for number, state in self.answers.items():
            own = [row for row in rows if row["id"] == self.ids[number]]
            assert [row["attempt"] for row in own[:1]] in ([], [1])
            for row, following in pairwise(own):
                assert following["attempt"] == row["attempt"] + {"failed": 1, "released": 0}[row["outcome"]]
            ends = [row["outcome"] for row in own if row["is_dead_letter"] or row["outcome"] in FINAL[::2]]
            assert ends == [state] or (state, ends) == ("cancelled", [])

    def run(self, released, directory):
        world, current = self.world, (queue_items, queue_calls, queue_consumer)
        for skew in (-0.5, 0.5):
            world.start(self.produce(world.context(skew)))
            world.start(self.observe(world.context()))
        world.start(self.restore(world.context()))
        consumers = [world.start(self.consume(world.context(), *one)) for one in (current, released) * 2]
        consumers += (world.start(self.consume(world.context(), *current)) for _ in range(self.idlers))
        victims = consumers[:2]

        def kill_sometimes():
            if victims and world.random.random() < 0.005 and (victim := victims.pop()) in world.processes:
                world.kill(victim)

        world.invariant = self.check
        world.run(kill_sometimes)
        world.start(self.look_again(world.context()))
        world.run()
        assert (len(self.answers), self.versions) == (COUNT, {"new", "released"})
        assert "done" in self.awaited
        self.check_view(directory)


@pytest.mark.parametrize("seed", seeds(1, long=25))
def test_every_item_ends_in_exactly_one_state(kv, seed, released, tmp_path):
    Scenario(World(kv, seed, faults=0.1)).run(released, tmp_path)


@pytest.mark.parametrize("seed", seeds(1, long=25))
def test_so_it_does_while_idle_consumers_take_turns(timed, seed, released, tmp_path, monkeypatch):
    def stand_by(*arguments, real=queue_consumer.Consumer._stand_by):
        found.append((yield from real(*arguments)))
        return found[-1]

    found = []
    monkeypatch.setattr(queue_consumer.Consumer, "_stand_by", stand_by)
    Scenario(World(timed, seed, faults=0.1), idlers=3).run(released, tmp_path)
    assert {bool(items) for items in found} == {True, False}


@pytest.mark.parametrize("seed", seeds(1, long=25))
def test_so_it_does_with_a_small_quota_and_restores(seed, released, tmp_path):
    with ExitStack() as stack:
        scenario = Scenario(RestoringWorld(stack, seed, 0.1, QUOTA), restores=2)
        scenario.run(released, tmp_path)
    assert (scenario.refusals > 0, scenario.epoch) == (True, 2)


@pytest.mark.parametrize("is_withdrawn", [True, False])
@pytest.mark.parametrize("seed", seeds(1, long=25))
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
