"""The protocols under seeded interleavings, with lost answers, late requests, deaths and zombies."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress

import pytest
from msgspec.structs import replace

from etcray.client import BarrierBrokenError, FencedError, LeaseLostError, LockTimeoutError, Put
from etcray.client.core import steps
from etcray.client.core.steps import WAIT_SECONDS_MAX, Pause
from etcray.client.objects import counters, permits, queue_calls, updates
from etcray.client.objects.queue_consumer import Consumer
from etcray.client.objects.queue_items import Layout, id_in, item_in, new_item, stamp, unpacked
from etcray.client.objects.rounds import Participant
from etcray.maps import MapError, records
from tests.client.objects.interleaving import World
from tests.suites import seeds

TTL = 3_600
"""Leases end when the test says so."""

pytestmark = pytest.mark.parametrize("seed", seeds(5, long=25))


def test_a_counter_hands_out_each_number_once(kv, seed):
    world, seen = World(kv, seed), []

    def add(context):
        for _ in range(15):
            seen.append((yield from counters.add(context, b"/c/", 1)))

    for context in [world.context(), world.context()] * 2:  # two threads in each of two processes
        world.start(add(context))
    world.run()
    assert sorted(seen) == list(range(1, 61))
    assert kv.get("/c/value").value == b"60"
    assert world.lost_answers


def test_a_write_to_a_dictionary_is_never_repeated_after_a_later_one(kv, seed):
    world = World(kv, seed)

    def write(name):
        for number in range(8):
            yield from updates.overwrite(world.context(), b"/d/k", Put("/d/k", f"{name}{number}"))

    for name in "abc":
        world.start(write(name))
    world.run()
    values = [event.value for event in world.events]
    for name in (b"a", b"b", b"c"):
        own = [value for value in values if value.startswith(name)]
        assert own == sorted(set(own))
    assert values[-1].endswith(b"7")


def test_state_loses_no_save_and_takes_none_from_a_zombie(kv, seed):
    world, saved = World(kv, seed), []

    def actor(context):
        yield Pause(context.random.uniform(0, 1))
        token, pair = yield from updates.take_over(context, b"/s/", "me")
        count = counters.count_in(pair)
        with suppress(FencedError):
            for _ in range(8):
                count += 1
                yield from updates.save(context, b"/s/", token, b"%d" % count, ())
                saved.append(count)

    for _ in range(4):
        world.start(actor(world.context()))
    world.run()
    stored = [int(event.value) for event in world.events if event.key == b"/s/value"]
    assert stored == sorted(saved) == list(range(1, len(saved) + 1))
    assert len(saved) >= 8


def test_a_semaphore_is_bounded_fair_and_misses_no_wakeup(kv, seed):
    world, tokens = World(kv, seed, faults=0.2), []

    def use(context, patience):
        lease = yield from steps.kept_lease(context, TTL)
        with suppress(LockTimeoutError, LeaseLostError):
            held = yield from permits.acquire(context, b"/p/", 2, lease, context.deadline(patience))
            tokens.append(held.fencing_token)
            yield Pause(context.random.uniform(0, 0.3))
        yield from steps.revoke(context, lease)

    def check():
        holding = [pair for pair in world.state.values() if pair.value == b"holding"]
        waiting = [pair for pair in world.state.values() if pair.value == b"waiting"]
        assert len(holding) == sum(b"/holders/" in key for key in world.state) <= 2
        assert all(one.create_revision < other.create_revision for one in holding for other in waiting)

    def kill_sometimes():
        if victims and world.random.random() < 0.02 and (victim := victims.pop()) in world.processes:
            world.kill(victim)

    victims = [world.start(use(world.context(), None)) for _ in range(3)]
    for patience in [None] * 8 + [0, 0.2, 0.5]:
        world.start(use(world.context(), patience))
    world.invariant = check
    world.run(kill_sometimes)
    assert len(set(tokens)) == len(tokens) >= 8
    assert world.now < WAIT_SECONDS_MAX


def test_a_release_wakes_a_fixed_number_of_waiters(kv, seed):
    world = World(kv, seed, faults=0)

    def use(context):
        lease = yield from steps.kept_lease(context, TTL)
        yield from permits.acquire(context, b"/p/", 3, lease, context.deadline(None))
        yield Pause(1.0)
        yield from steps.revoke(context, lease)

    for _ in range(30):
        world.start(use(world.context()))
    world.run()
    assert world.wakeups <= 3 * 30


@pytest.mark.parametrize("is_deadly", [False, True])
def test_participants_of_a_barrier_agree_on_every_round(kv, seed, is_deadly):
    world, arrived, passed, broken = World(kv, seed, faults=0.2), Counter(), {}, []

    def take_part(name, context):
        participant = Participant(context, b"/b/", 3, (yield from steps.kept_lease(context, TTL)))
        yield from participant.join()
        try:
            for number in range(4):
                yield Pause(context.random.uniform(0, 0.1))
                arrived[number] += 1
                index = yield from participant.wait(None, None)
                assert arrived[number] == 3
                passed.setdefault(name, []).append(index)
        except BarrierBrokenError:
            broken.append(name)
        yield from participant.leave(None)

    def kill_once():
        if is_deadly and passed and first in world.processes and world.random.random() < 0.1:
            world.kill(first)

    first, *_ = [world.start(take_part(name, world.context())) for name in "abc"]
    world.run(kill_once)
    assert len(passed["b"]) == len(passed["c"])
    assert sorted(broken) == (["b", "c"] if len(passed["b"]) < 4 else [])
    assert is_deadly or [sorted(one) for one in zip(*passed.values(), strict=True)] == [[0, 1, 2]] * 4
    assert world.now < WAIT_SECONDS_MAX


@pytest.mark.slow
def test_each_item_of_a_queue_is_committed_once(kv, seed):
    world, layout, count = World(kv, seed, faults=0.2), Layout(b"/q/"), 48

    def produce(context, numbers):
        while size := min(len(numbers), context.random.randint(1, 6)):
            now, batch, numbers = context.wall_ns(), numbers[:size], numbers[size:]
            items = [(stamp(now + n) + b"-%d" % batch[0], new_item(n, "json")) for n in batch]
            yield from queue_calls.put(
                context, layout, items, context.random.choice([None, None, now + 10**8])
            )

    def consume(context, consumer):
        while sum(key.startswith(b"/done/") for key in world.state) < count:
            holder, deliveries = yield from consumer.get(context, context.random.randint(1, 6), 0.5)
            while deliveries:
                size, fate = context.random.choice([1, 2, 6]), context.random.random()
                some, deliveries = deliveries[:size], deliveries[size:]
                writes = [Put(b"/done/" + bytes(one.item.value), b"") for one in some]
                if fate < 0.12:
                    world.expire(holder.lease)
                    yield Pause(context.random.choice([0, 2]))  # long enough for a redelivery, or not
                elif fate < 0.25:
                    writes = [Put(*layout.after_failure(one.key, one.item, "no", None)) for one in some]
                with suppress(FencedError):
                    if fate < 0.92:
                        assert (yield from queue_calls.settle(context, layout, some, writes, []))
                        acked.update(write.message.request_put.key for write in writes)
                for one in some:
                    holder.forget(one.key, is_settled=fate < 0.92)

    def check():
        numbers = [int(id_in(key)) for key in world.state if key.startswith(b"/done/")]
        for key, pair in world.state.items():
            if key.startswith((layout.ready, layout.scheduled, layout.active)):
                numbers += [int(bytes(item.value)) for _, item in unpacked(key, item_in(pair))]
        assert len(numbers) == len(set(numbers))
        assert known <= set(numbers)
        known.update(numbers)
        ready = {id_in(key) for key in world.state if key.startswith(layout.ready) and b"+" in key}
        assert ready == {id_in(key) for key in world.state if key.startswith(layout.packs)}

    def kill_sometimes():
        if victims and world.random.random() < 0.01 and (victim := victims.pop()) in world.processes:
            world.kill(victim)

    known, acked, shared = set(), Counter(), (world.context(), Consumer(layout, TTL, 1_000, None))
    world.start(produce(world.context(skew=-0.5), range(count // 2)))
    world.start(produce(world.context(skew=0.5), range(count // 2, count)))
    world.start(consume(*shared))
    world.start(consume(*shared))
    victims = [world.start(consume(world.context(), Consumer(layout, TTL, 1_000, None))) for _ in range(3)]
    world.invariant = check
    world.run(kill_sometimes)
    assert [pair.version for pair in kv.get_prefix("/done/")] == [1] * count
    assert {times for key, times in acked.items() if key.startswith(b"/done/")} == {1}


def test_each_result_of_a_map_is_committed_once(kv, seed):
    world, ids, begun = World(kv, seed), list(map(records.index_id, range(30))), []
    definition = records.Definition(format=2, function="f", codec="json")

    def work(context, job, name):
        while left := sorted(set(ids) - set((yield from records.fetch(context, job, ids, has_keys=False)))):
            chosen = [(one, name) for one in context.random.sample(left, min(5, len(left)))]
            yield from records.commit_results(context, job, chosen, records.Timing(), {})

    def fenced(job):
        with suppress(MapError):
            yield from work(world.context(), job, b"zombie")

    def drive(context):
        earlier = yield from records.define(context, records.Job("m", 0), definition, discards=True)
        world.start(fenced(earlier))
        yield Pause(context.random.uniform(0, 0.2))
        begun.append(
            (yield from records.define(context, earlier, replace(definition, nonce="2"), discards=True))
        )
        for name in (b"1", b"2", b"3"):
            world.start(work(world.context(), begun[0], name))

    world.start(drive(world.context()))
    world.run()
    puts = [e for e in world.events if b"/results/" in e.key and e.revision > begun[0].revision]
    assert len(puts) == len({event.key for event in puts}) == 30
    assert b"zombie" not in {event.value for event in puts}
