"""The table of a queue's states, and the rule that settles an item, on generated inputs."""

import itertools
import pickle
import random
from types import SimpleNamespace

import pytest

from etcray.client.objects.queue_items import SECOND_NS, Delivery, Item, Layout, item_in, policy_of, time_in
from etcray.client.objects.queue_settlement import Done, Failed, Interrupted, Released, settlement
from etcray.client.objects.queue_states import (
    ATTEMPTED,
    CANCELLED,
    CLAIMING,
    FINISHED,
    TRANSITIONS,
    Event,
    Hold,
    Holder,
    State,
)

OF_DELIVERIES = Event.TRY, Event.COMMIT, Event.LOSE, Event.STOP, Event.LEND
OF_CONSUMERS = Event.REGISTER, Event.LEND, Event.RETIRE, Event.CLOSE
ITEM = Item(pickle=b"value")


def new_holder():
    return Holder(SimpleNamespace(id=1, is_abandoned=False))


def test_every_sequence_of_events_follows_the_table_and_every_state_is_reached():
    reached = set()
    for make, events in (
        (lambda: Hold(Delivery(b"k", ITEM, None)), OF_DELIVERIES),
        (new_holder, OF_CONSUMERS),
    ):
        for sequence in itertools.product(events, repeat=5):
            machine = make()
            state = machine.state
            for event in sequence:
                reached.add(state)
                machine.note(event)
                state = TRANSITIONS[state].get(event, state)
                assert machine.state is state, sequence
    assert reached == set(State) == set(TRANSITIONS)


def test_a_delivery_remembers_what_has_happened_to_it():
    for sequence in itertools.permutations(OF_DELIVERIES):
        hold, seen = Hold(Delivery(b"k", ITEM, None)), set()
        for event in sequence:
            was_cancelled = hold.state in CANCELLED
            hold.note(event)
            seen.add(event)
            assert (hold.state in FINISHED) == bool(seen & {Event.COMMIT, Event.LOSE})
            assert hold.state in CANCELLED or not (was_cancelled or Event.STOP in seen)
            assert hold.state in (*ATTEMPTED, *FINISHED, *CANCELLED) or Event.TRY not in seen


@pytest.mark.parametrize("seed", range(3))
def test_a_lease_is_renewed_until_only_its_end_can_return_a_dropped_item(seed):
    rng = random.Random(seed)
    for _ in range(200):
        holder, keys = new_holder(), [b"%d" % number for number in range(3)]
        holder.note(Event.REGISTER)
        holder.track(*keys)
        holds = {key: Hold(Delivery(key, ITEM, None), holder) for key in keys}
        unsettled, lent, dropped = set(keys), set(), set()
        while holds:
            key, action = rng.choice(list(holds)), rng.choice(["try", "commit", "lose", "pickle", "drop"])
            if action == "drop":
                del holds[key]
                dropped |= {key} & unsettled - lent
            elif action == "pickle":
                holds[key].lend()
                lent.add(key)
            else:
                holds[key].note(Event(action))
                unsettled -= set() if action == "try" else {key}
            assert (holder.state in CLAIMING) == (not dropped)
            assert holder.lease.is_abandoned == bool(dropped and not unsettled & set(holds))
        holder.note(Event.CLOSE)
        assert holder.state not in CLAIMING
        assert holder.may_hold_items or not unsettled


@pytest.mark.parametrize("seed", range(3))
def test_an_item_goes_to_one_place_and_its_pause_doubles(seed):
    rng, layout, name, now = random.Random(seed), Layout(b"/q/"), b"1700000000000000000-ab", 10**18
    for _ in range(500):
        first, attempts = rng.choice([0, 0.1, 1, 100]), rng.choice([1, 2, 3, 9, 10**6])
        is_last, interruptions = rng.random() < 0.3, rng.randrange(3)
        policy = policy_of(60, first)
        item = Item(
            pickle=b"v", attempts=attempts, is_last=is_last, interruptions=interruptions, policy=policy
        )
        failure = Failed("no", "where", rng.choice([None, None, 0, 7]), rng.random() < 0.2)
        end = rng.choice([Done(), failure, Released(5), Interrupted(failure, 2, 5)])
        puts = [one.message.request_put for one in settlement(layout, name, item, end, now, rng.random())]
        places = [put for put in puts if not put.key.startswith(layout.records)]
        assert len(places) == (not isinstance(end, Done))
        for put in places:
            after, has_failed = (
                item_in(put),
                end is failure or (isinstance(end, Interrupted) and interruptions == 2),
            )
            assert (after.attempts, after.traceback) == (
                (attempts, "where") if has_failed else (attempts - 1, "")
            )
            assert put.key.startswith(layout.dead) == (has_failed and (is_last or failure.is_final))
            if not put.key.startswith(layout.dead):
                pause = 0 if put.key.startswith(layout.ready) else time_in(put.key, layout.scheduled) - now
                least = failure.delay if has_failed else 5
                if least is None:
                    least = max(first, min(60, first * 2 ** min(attempts - 1, 20)))
                assert least <= pause / SECOND_NS <= 1.25 * least


def test_a_block_backs_off_by_default_and_a_copy_of_a_handle_keeps_its_delay(local):
    for name, options, delayed in (("default", {}, True), ("zero", {"retry_delay": 0}, False)):
        with pickle.loads(pickle.dumps(local.queue(name, **options))) as queue:
            queue.put(1)
            with pytest.raises(ZeroDivisionError), queue.get() as message:
                message.value / 0
            assert bool(local.get_prefix(queue._layout.scheduled).kvs) == delayed
    assert local.queue("q")._arguments == ("q", "json", 10, 5, 0, None), "stored hashes of maps have these"
