"""The protocols under seeded interleavings, with lost answers, late requests, deaths and zombies."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress

import pytest
from msgspec.structs import replace

from etcray.client import BarrierBrokenError, FencedError, LockTimeoutError, Put
from etcray.client.core import recipes, steps
from etcray.client.core.holder_lease import HolderLease
from etcray.client.core.steps import WAIT_SECONDS_MAX, Pause
from etcray.client.objects import counters, permits, queue_calls, updates
from etcray.client.objects.queue_consumer import Consumer
from etcray.client.objects.queue_items import Layout, item_in, name_in, new_item, stamp, unpacked
from etcray.client.objects.rounds import Participant
from etcray.maps import MapError, records
from tests.client.objects.interleaving import World, retrying
from tests.suites import seeds

TTL = 3_600
"""Leases end when the test says so."""

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("seed", seeds(2, long=25))]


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
            put = Put("/d/k", f"{name}{number}")
            if name == "c":
                yield from updates.set_many(world.context(), b"/d/", [put])
            else:
                yield from steps.once(world.context(), b"/d/", [], [put])

    for name in "abc":
        world.start(write(name))
    world.run()
    values = [event.value for event in world.events]
    for name in (b"a", b"b", b"c"):
        own = [value for value in values if value.startswith(name)]
        assert own == sorted(set(own))
    assert values[-1].endswith(b"7")


def test_an_entry_is_created_once_and_a_deletion_happens_once(kv, seed):
    world, calls = World(kv, seed), Counter()

    def create(context):
        for number in range(20):
            yield from steps.once(context, b"/d/", [], [Put(b"/d/k%d" % number, b"1")])

    def delete(context):
        for _ in range(3):
            yield from updates.clear_entries(context, b"/d/")
            yield from steps.delete_object(context, b"/d/")
            calls.update(["clear", "delete"])

    world.start(create(world.context()))
    world.start(delete(world.context()))
    world.run()
    created = [event.key for event in world.events if not event.is_delete]
    assert len(created) == len(set(created)) == 20
    assert len({event.revision for event in world.events if event.is_delete}) <= calls.total()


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


def contend(world, use):
    """Clients, of which some share a process. Some give up, and some die."""

    def repeat(use, context, patience):
        for _ in range(3):
            yield Pause(context.random.choice([0, 0, 0.3, 3]))
            yield from use(context, patience)

    def start(use, context, patience=None):
        return world.start(retrying(repeat(use, context, patience)))

    def kill_sometimes():
        if victims and world.random.random() < 0.02 and (victim := victims.pop()) in world.processes:
            world.kill(victim)

    victims, shared = [start(use, world.context()) for _ in range(3)], world.context()
    for patience in (None, None, None, 0, 0.2, 0.5):
        start(use, shared, patience)
    for patience in (None, None, 0.2):
        start(use, world.context(), patience)
    world.run(kill_sometimes)
    assert world.now < WAIT_SECONDS_MAX


def test_a_semaphore_is_bounded_fair_and_misses_no_wakeup(kv, seed, monkeypatch):
    monkeypatch.setattr(permits, "SHORT_QUEUE_MAX", [8, 2, 4][seed % 3])
    monkeypatch.setattr(permits, "TRIED_KEYS_MAX", [16, 1][seed % 2])
    size = [6, 2, 9, 4, 1][seed % 5]
    world, tokens, waiting, holding = World(kv, seed, faults=0.2), [], [], set()

    def work(context, held):
        tokens.append(held.fencing_token)
        yield Pause(context.random.uniform(0, 0.3))
        assert world.state[held.key].create_revision == held.fencing_token

    def use(context, patience):
        own = HolderLease(context, TTL, is_patient=True)
        with suppress(LockTimeoutError):
            held = yield from permits.acquire(context, b"/p/", size, own, b"me", context.deadline(patience))
            yield from work(context, held)
            assert (yield from held.release())

    def check():
        nonlocal waiting, holding
        pairs = sorted(world.state.values(), key=lambda pair: pair.create_revision)
        holders = [pair.lease for pair in pairs if b"/holders/" in pair.key]
        assert len(holders) == len(set(holders)) <= size
        assert not waiting or set(holders) - holding <= {waiting[0]}
        waiting, holding = [pair.lease for pair in pairs if b"/waiters/" in pair.key], set(holders)
        assert [pair.lease for pair in pairs if b"/clients/" in pair.key] == holders
        assert holding.isdisjoint(waiting)

    world.invariant = check
    contend(world, use)
    assert len(set(tokens)) == len(tokens) >= 15


def test_a_lock_has_one_holder_in_order_of_arrival(kv, seed):
    world, tokens = World(kv, seed, faults=0.2), {b"a/": [], b"b/": []}

    def work(context, place):
        if place is not None:
            tokens[place.prefix].append(place.create_revision)
            for _ in range(2):
                queue = [p.create_revision for key, p in world.state.items() if key.startswith(place.prefix)]
                assert min(queue) == place.create_revision
                yield Pause(context.random.uniform(0, 0.15))

    def use(context, patience):
        name, own = context.random.choice("aab"), HolderLease(context, TTL, is_patient=False)
        yield from work(context, (yield from recipes.acquire(context, name, own, b"me", patience)))
        assert (yield from own.end())

    contend(world, use)
    assert all(one == sorted(set(one)) for one in tokens.values())
    assert sum(map(len, tokens.values())) >= 15


def test_a_release_wakes_a_fixed_number_of_waiters(kv, seed):
    world = World(kv, seed, faults=0)

    def use(context):
        own = HolderLease(context, TTL, is_patient=True)
        held = yield from permits.acquire(context, b"/p/", 3, own, b"me", context.deadline(None))
        yield Pause(1.0)
        yield from held.release()

    for _ in range(30):
        world.start(use(world.context()))
    world.run()
    assert world.wakeups <= 2 * 30
    assert world.requests <= 6 * 30  # with the grant of each lease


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
                    writes = [layout.after_failure(name_in(one.key), one.item, "no", None)[0] for one in some]
                with suppress(FencedError):
                    if fate < 0.92:
                        assert (yield from queue_calls.settle(context, layout, some, writes, []))
                        acked.update(write.message.request_put.key for write in writes)
                for one in some:
                    holder.forget(one.key, is_settled=fate < 0.92)

    def check():
        numbers = [int(name_in(key)) for key in world.state if key.startswith(b"/done/")]
        for key, pair in world.state.items():
            if key.startswith((layout.ready, layout.scheduled, layout.active)):
                numbers += [int(bytes(item.value)) for _, item in unpacked(key, item_in(pair))]
        assert len(numbers) == len(set(numbers))
        assert known <= set(numbers)
        known.update(numbers)
        ready = {name_in(key) for key in world.state if key.startswith(layout.ready) and b"+" in key}
        assert ready == {name_in(key) for key in world.state if key.startswith(layout.packs)}

    def kill_sometimes():
        if victims and world.random.random() < 0.01 and (victim := victims.pop()) in world.processes:
            world.kill(victim)

    known, acked, shared = set(), Counter(), (world.context(), Consumer(layout, TTL, 1_000, None))
    world.start(produce(world.context(skew=-0.5), range(count // 2)))
    world.start(produce(world.context(skew=0.5), range(count // 2, count)))
    world.start(consume(*shared))
    world.start(consume(*shared))
    victims = [world.start(consume(world.context(), Consumer(layout, TTL, 1_000, None))) for _ in range(3)]
    world.start(consume(world.context(), Consumer(layout, TTL, 1_000, None)))
    world.invariant = check
    world.run(kill_sometimes)
    assert [pair.version for pair in kv.get_prefix("/done/")] == [1] * count
    assert {times for key, times in acked.items() if key.startswith(b"/done/")} == {1}


def test_a_crawl_adds_each_page_once(kv, seed):
    world, layout, count, added = World(kv, seed, faults=0.2), Layout(b"/q/"), 30, []

    def puts(context, pages):
        names = (stamp(context.wall_ns()) + b"-%x" % context.random.getrandbits(48) for _ in pages)
        items = [(name, new_item(page, "json")) for name, page in zip(names, pages, strict=True)]
        return queue_calls.puts_if_new(layout, pages, items, None)

    def crawl(context):
        consumer = Consumer(layout, TTL, 1_000, None)
        while (taken := (yield from consumer.get(context, 1, None, drains=True)))[1]:
            holder, (delivery,) = taken
            page = int(bytes(delivery.item.value))
            links = puts(context, [(page + 1) % count, *context.random.choices(range(count), k=4)])
            if context.random.random() < 0.1:
                world.expire(holder.lease)
                yield Pause(context.random.choice([0, 2]))
            with suppress(FencedError):
                yield from queue_calls.settle(
                    context, layout, [delivery], [Put(f"/done/{page}", ""), *links], []
                )
            holder.forget(delivery.key, is_settled=True)
        assert sum(key.startswith(b"/done/") for key in world.state) == count

    def begin(context, pages):
        added.append((yield from queue_calls.put_new(context, layout, puts(context, pages))))

    def kill_sometimes():
        if victims and world.random.random() < 0.02 and (victim := victims.pop()) in world.processes:
            world.kill(victim)

    for first in range(8):
        world.start(begin(world.context(), [first, first + 1]))
    world.run()
    assert sum(added) == 9
    victims = [world.start(crawl(world.context())) for _ in range(6)][:3]
    world.run(kill_sometimes)
    assert [pair.version for pair in kv.get_prefix("/done/")] == [1] * count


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
