"""Ids, priorities, statuses, results, cancellation and releases of a queue's items."""

import json
import pickle
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray.client import (
    CodecError,
    FencedError,
    ItemCancelledError,
    ItemExistsError,
    ItemFailedError,
    ItemNotFoundError,
    Put,
    ResultTimeoutError,
)
from etcray.client.generated.message import INTERRUPTIONS_MAX
from etcray.client.objects import queue_items, queue_status
from etcray_storage.protocol import deadlines
from tests.client.objects.test_queue import kill_consumers
from tests.suites import seeds
from tests.waiting import wait_for


def seen(queue, item):
    status = queue.status(item)
    return status.state, status.attempts, status.error


def hours_left(kv, key):
    return round((deadlines.time_ms_of(kv.get(key).lease) / 1000 - time.time()) / 3_600)


@pytest.mark.parametrize("given_id", [None, "a/b+1 ~é%2F"])
def test_an_item_goes_through_its_states_and_its_result_commits_with_the_writes(kv, given_id):
    with kv.queue("q") as queue:
        item = queue.put("x", id=given_id)
        assert seen(queue, item) == ("waiting", 0, "")
        message = queue.get()
        assert (message.id, seen(queue, item)) == (given_id or item, ("running", 1, ""))
        with pytest.raises(ResultTimeoutError, match="still running"):
            queue.result(item, timeout=0.05)
        message.nack("no", delay=0.05)
        assert seen(queue, item) == ("waiting", 1, "no")
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(queue.result, item)
            queue.get().ack(Put("/out", ""), result={"n": 1})
            assert waiting.result(30) == {"n": 1} == queue.status(item).result
        assert seen(queue, item) == ("done", 2, "no")
        assert not queue.cancel(item)
    (record,) = kv.get_prefix("/etcray/queues/q/tasks/")
    assert (record.mod_revision, hours_left(kv, record.key)) == (kv.get("/out").mod_revision, 24)


def test_an_id_is_taken_until_its_record_expires(kv):
    with kv.queue("q", result_ttl=1) as queue:
        assert [queue.put(value, id="nightly") for value in "ab"] == ["nightly"] * 2
        message = queue.get()
        queue.put("c", id="nightly")
        assert (message.value, queue.stats().unfinished) == ("a", 1)
        message.ack()
        wait_for(lambda: queue.status("nightly").state == "unknown")
        with pytest.raises(ItemNotFoundError, match="expired"):
            queue.result("nightly")
        queue.put("d", id="nightly")
        queue.ack_many(queue.get_many())
    with kv.queue("q", result_ttl=None) as queue:
        queue.put(1, id="kept")
        queue.get().ack()
        queue.put(2, id="kept")
        assert (queue.result("kept"), queue.stats().unfinished) == (None, 0)
        assert kv.get("/etcray/queues/q/tasks/1/kept").lease == 0


def minutes_left(pair):
    return round((deadlines.time_ms_of(pair.lease) / 1000 - time.time()) / 60)


@pytest.mark.parametrize("seed", seeds(2, long=20))
def test_items_have_one_life_however_they_are_put_and_acknowledged(kv, seed):
    rng, states = random.Random(seed), {}
    with kv.queue("q") as queue:
        for kind in rng.sample(range(4), 4):
            options = {"ids": [f"{kind}/{at}" for at in range(5)]} if kind & 1 else {}
            states |= dict.fromkeys(queue.put_many(range(5), priority=kind & 2, **options), "waiting")
        for _ in range(4):
            held = queue.get_many(rng.randint(3, 5))
            states |= {message.id: "running" for message in held}
            rng.shuffle(held)
            held.pop().ack() if rng.random() < 0.5 else queue.cancel(held.pop().id)
            queue.ack_many(held)
            states |= {message.id: "done" for message in held}
            (last,) = (one for one, state in states.items() if state == "running")
            states[last] = "cancelled" if queue.cancel(last) else "done"
        for one in rng.sample(sorted(states), 8):
            assert queue.discard(one) == (states[one] != "waiting")
            states[one] = "waiting" if states[one] == "waiting" else "unknown"
        assert {one: queue.status(one).state for one in states} == states
        assert all(queue.result(one) is None for one, state in states.items() if state == "done")
        queue.discard_all()
        left = {one: state if state == "waiting" else "unknown" for one, state in states.items()}
        assert {one: queue.status(one).state for one in states} == left


def test_a_pipeline_leaves_one_brief_record_for_a_batch(kv):
    with kv.queue("q", result_ttl=None) as queue:
        items = queue.put_many(range(100))
        queue.ack_many(queue.get_many())
        assert queue.discard(items[0])
        (record,) = kv.get_prefix("/etcray/queues/q/tasks/")
        assert (minutes_left(record), seen(queue, items[99])) == (5, ("done", 1, ""))
        with pytest.raises(ItemNotFoundError, match="at most 300 s"):
            queue.result(items[0])


def put_by(way, kv, queue, value, item_id):
    if way == "put":
        assert queue.put(value, id=item_id) == item_id
    elif way == "put_many":
        assert queue.put_many([value, "twin"], ids=[item_id] * 2) == [item_id] * 2
    else:
        kv.txn().then(*queue.prepare_put_many([value, "twin"], ids=[item_id] * 2, priority=3)).commit()


@pytest.mark.parametrize("way", ["put", "put_many", "prepare_put"])
def test_an_id_is_free_after_a_cancellation_or_a_discard(kv, way):
    with kv.queue("q") as queue:
        for value in ("wrong", "ignored"):
            put_by(way, kv, queue, value, "t")
        wrong = queue.get()
        assert (wrong.value, queue.discard("t"), queue.cancel("t")) == ("wrong", False, True)
        put_by(way, kv, queue, "right", "t")
        with pytest.raises(FencedError):
            wrong.ack(result="wrong")
        (right,) = queue.get_many()
        right.ack(result=right.value)
        put_by(way, kv, queue, "ignored", "t")
        assert (queue.result("t"), queue.stats().unfinished) == ("right", 0)
        assert (queue.discard("t"), queue.discard("t"), queue.status("t").state) == (True, True, "unknown")
        put_by(way, kv, queue, "again", "t")
        assert queue.get().value == "again"


def test_a_caller_can_learn_which_ids_were_known(kv):
    queue = kv.queue("q")
    assert queue.put(1, id="a", exist_ok=False) == "a"
    with pytest.raises(ItemExistsError, match="knows the id 'a',"):
        queue.put(2, id="a", exist_ok=False)
    with pytest.raises(ItemExistsError) as raised:
        queue.put_many(range(104), ids=["b", "a", *map(str, range(101)), "b"], exist_ok=False)
    assert (pickle.loads(pickle.dumps(raised.value)).ids, queue.stats().ready) == (("a", "b"), 103)


@pytest.mark.slow
@pytest.mark.parametrize("count", [123, 124, 125, 126, 300])
def test_an_ack_takes_many_puts_with_ids(kv, count):
    with kv.queue("q") as queue:
        queue.put(0)
        assert queue.get().ack(*queue.prepare_put_many(range(count), ids=map(str, range(count))))
        assert queue.stats().ready == count


@pytest.mark.parametrize("given_id", [None, "t"])
def test_the_status_of_a_postponed_item_does_not_list_the_delayed_ones(timed, given_id, monkeypatch):
    monkeypatch.delattr(queue_status, "_search_delayed")
    with timed.queue("q") as queue:
        failed, released = queue.put(1, id=given_id), queue.put(2, id=given_id and "u")
        queue.get().nack("no", delay=600)
        queue.get().release(600)
        assert [seen(queue, failed), seen(queue, released)] == [("waiting", 1, "no"), ("waiting", 0, "")]
        lives = {pair.lease and minutes_left(pair) for pair in timed.get_prefix("/etcray/queues/q/tasks/")}
        assert lives == {0 if given_id else 15}


def test_a_dead_letter_keeps_the_end_of_its_traceback(timed):
    def read_page():
        raise KeyError("page" * 10_000)

    with timed.queue("q", max_attempts=1) as queue:
        queue.put(1)
        with suppress(KeyError), queue.get():
            read_page()
        assert "in read_page" in queue.dead_letters()[0].traceback
    last = queue_items.Item(is_last=True)
    (put,) = queue._layout.after_failure(b"name", last, "", None, "x" * 10**6 + "end\ud800")
    assert json.loads(put.message.request_put.value)["traceback"] == "x" * 3_996 + "end?"


def test_what_release_0_3_has_stored_is_not_lost(kv):
    prefix, name = "/etcray/queues/q/", "1700000000000000000-00ff~"
    lease = kv.lease(3_600)
    for key, value in {
        f"dead/{name}f": '{"value":1,"attempts":5,"error":"e"}',
        "tasks/1/f": f'{{"name":"{name}f","state":"failed","attempts":5,"error":"e"}}',
        "tasks/1/c": f'{{"name":"{name}c","state":"cancelled"}}',
    }.items():
        kv.put(prefix + key, value, lease=lease)
    with kv.queue("q") as queue:
        queue.put("again", id="c", exist_ok=False)
        assert queue.get().value == "again"
        lease.revoke()
        queue.put(2, id="f")
        assert (seen(queue, "f"), [one.value for one in queue.dead_letters()]) == (("failed", 5, "e"), [1])


def test_items_and_records_of_format_2_are_read(timed):
    prefix, name = "/etcray/queues/q/", "170000000000000000%d-00ff"
    for key, value in {
        f"dead/{name % 0}": '{"value":0,"attempts":1,"error":"e","traceback":"here"}',
        f"tasks/1/+{name % 1}": f'{{"name":"{name % 1}","state":"done","attempts":1,"shared_by":"5"}}',
        f"scheduled/{9 * 10**18}/{name % 4}": '{"value":4,"attempts":1}',
        f"tasks/1/{name % 4}": f'{{"name":"{name % 4}","due_ns":{9 * 10**18}}}',
        "tasks/1/c": f'{{"state":"cancelled","name":"{name % 5}~c"}}',
        "owners/1": "",
        f"ready/{name % 7}": '{"value":7,"is_suspect":true}',
        f"active/1/2/{name % 8}": '{"value":8,"attempts":1,"is_last":true,"policy":{"is_shared":true}}',
        f"active/1/1/{name % 6}": '{"value":6,"attempts":1,"is_last":true,'
        '"policy":{"result_ttl_ms":0,"retry_delay_ns":5}}',
    }.items():
        timed.put(prefix + key, value)
    held = queue_items.item_in(timed.get(f"{prefix}active/1/1/{name % 6}"))
    assert held.policy == queue_items.Policy(result_ttl_ms=0, retry_delay_ns=5)
    queue = timed.queue("q")
    states = [queue.status(one).state for one in [*(name % at for at in (0, 1, 2, 3, 4, 6)), "c"]]
    assert states == ["failed", "done", "unknown", "done", "waiting", "failed", "cancelled"]
    assert queue.dead_letters()[0].traceback == "here"
    assert [queue.status(name % at).state for at in (7, 8)] == ["waiting", "waiting"]
    assert all(queue_items.item_in(timed.get(f"{prefix}ready/{name % at}")).is_suspect for at in (7, 8))


@pytest.mark.parametrize("given_id", [None, "t"])
def test_a_crash_on_the_last_attempt_is_a_failure_even_if_no_consumer_is_left(kv, given_id):
    queue = kv.queue("q", max_attempts=1)
    item = queue.put(1, id=given_id)
    zombie = queue.get()
    kill_consumers(kv, "q")
    with pytest.raises(ItemFailedError, match="consumer stopped"):
        queue.result(item)
    with pytest.raises(FencedError):
        zombie.ack()
    assert ([letter.id for letter in queue.dead_letters()], queue.cancel(item)) == ([item], False)
    assert not [pair for pair in kv.get_prefix("/etcray/queues/q/") if pair.lease < 0]
    assert (queue.retry_dead([item]), queue.status(item).state) == (1, "waiting")
    for ids in ([item], None):
        queue.get().nack("again")
        assert seen(queue, item) == ("failed", 1, "again")
        queue.delete_dead(ids)
        assert queue.status(item).state == "unknown"
        item = queue.put(2, id=given_id)


def test_an_item_can_be_cancelled_wherever_it_is(kv):
    with kv.queue("q") as queue:
        packed = queue.put_many(range(6))
        running = queue.get_many(3)
        single, delayed = queue.put("s", id="s"), queue.put_many(["a", "b"], delay=600)
        cancelled = [packed[1], packed[4], single, delayed[1]]
        assert [queue.status(one).state for one in cancelled] == ["running", *["waiting"] * 3]
        assert [queue.cancel(one) for one in [*cancelled * 2, "other"]] == [True] * 8 + [False]
        for one in cancelled:
            with pytest.raises(ItemCancelledError):
                queue.result(one)
        with pytest.raises(FencedError, match="cancelled"):
            running[1].ack(Put("/out", ""), result=1)
        assert queue.ack_many(running[::2])
        assert [message.value for message in queue.get_many()] == [3, 5]
        assert (queue.stats().delayed, kv.get("/out")) == (1, None)


def test_a_higher_priority_overtakes_what_a_consumer_has_already_seen(kv):
    with kv.queue("q") as queue:
        for number in range(4):
            queue.put(number)
        taken = [queue.get()]
        for value, priority in [("low", 1), ("top", 9), ("top too", 9), ("late", 5)]:
            queue.put(value, 0.01 * (value == "late"), priority=priority)
        wait_for(lambda: queue.stats().ready == 7)
        assert queue.stats().oldest_ready_seconds < 600
        queue._consumer.rewind()
        taken += [queue.get(), queue.get(), queue.get(), queue.get(), queue.get()]
        queue.put("urgent", priority=2, id="u")
        taken += queue.get_many() + queue.get_many()
        assert [message.value for message in taken] == [0, "top", "top too", "late", "low", 1, "urgent", 2, 3]


def test_only_failures_use_up_attempts(kv):
    def interrupted(queue):
        with suppress(KeyboardInterrupt), queue.get():
            raise KeyboardInterrupt

    def closed(queue):
        with suppress(SystemExit), queue:
            queue.get_many()
            raise SystemExit

    with kv.queue("q", max_attempts=1) as queue:
        queue.put_many(["a", "b"])
        for stop in (closed, interrupted, lambda queue: queue.get().release()) * 2:
            stop(queue)
            assert (queue.stats().ready, queue.stats().dead) == (2, 0)
    with suppress(ValueError), kv.queue("q", max_attempts=1) as queue:
        held = queue.get()
        raise ValueError
    assert (held.attempt, queue.stats().dead) == (1, 1)


def test_an_item_that_is_always_interrupted_fails_in_the_end(timed):
    with timed.queue("q", max_attempts=1) as queue:
        queue.put(1)
        for _ in range(INTERRUPTIONS_MAX + 1):
            with suppress(KeyboardInterrupt), queue.get(timeout=0):
                raise KeyboardInterrupt
        assert queue.stats().dead == 1


def test_one_seen_item_can_be_forgotten(kv):
    queue = kv.queue("q")
    queue.put_new(["a", "b"])
    assert [queue.forget("A", key=str.lower), queue.forget("a"), queue.put_new(["a", "b"])] == [
        True,
        False,
        1,
    ]


@pytest.mark.slow
@given(st.text(min_size=1, max_size=60), st.integers(0, 9))
def test_a_name_keeps_its_id_and_its_priority(item_id, priority):
    plain = queue_items.stamp(17 * 10**17) + b"-00ff"
    name = queue_items.named(plain, item_id, priority)
    assert (queue_items.id_of(queue_items.name_in(b"ready/" + name)), queue_items.count_in(name)) == (
        item_id,
        1,
    )
    assert queue_items.due_ns_of(name) == 17 * 10**17
    for other in range(10):
        assert (queue_items.named(plain, None, other) < queue_items.level_of(name)) == (other > priority)


def test_records_and_names_of_format_1_are_read(timed):
    name, prefix = "07-1700000000000000000-00ff~a%2Fb", "/etcray/queues/q/"
    timed.put(prefix + "ready/" + name, '{"value":1,"attempts":1,"interruptions":2}')
    timed.put(prefix + "tasks/1/a%2Fb", f'{{"name":"{name}"}}')
    done = (
        '{"name":"1700000000000000000-00ff~c","state":"done","attempts":2,"error":"e","result":{"value":[3]}}'
    )
    timed.put(prefix + "tasks/1/c", done)
    with timed.queue("q") as queue:
        assert (seen(queue, "a/b"), queue.status("a/b").due_at) == (("waiting", 1, ""), 1.7e9)
        assert json.loads(json.dumps(asdict(queue.status("c"))))["result"] == [3]
        assert (seen(queue, "c"), queue.result("c"), queue.get().id) == (("done", 2, "e"), [3], "a/b")


@pytest.mark.parametrize(
    ("call", "error", "message"),
    [
        (lambda queue: queue.put(1, id=7), TypeError, "is a str"),
        (lambda queue: queue.put(1, id=""), ValueError, "1 to 256"),
        (lambda queue: queue.put(1, id="x" * 257), ValueError, "1 to 256"),
        (lambda queue: queue.put_many([1, 2], ids=["a"]), ValueError, "2 values and 1 ids"),
        (lambda queue: queue.put_many([1, 2], ids="ab"), TypeError, "ids"),
        (lambda queue: queue.put_many([1, 2], ids=["a", None]), TypeError, "is a str"),
        (lambda queue: queue.put(1, priority=-1), ValueError, "0 to 9"),
        (lambda queue: queue.put(1, priority="high"), ValueError, "0 to 9"),
        (lambda queue: queue.status("foreign"), CodecError, "tasks/1/foreign"),
        (lambda queue: queue.get(-1), ValueError, "timeout"),
    ],
)
def test_bad_input_is_refused_and_changes_nothing(timed, call, error, message):
    timed.put("/etcray/queues/q/tasks/1/foreign", "text")
    with pytest.raises(error, match=message):
        call(timed.queue("q"))
    assert timed.get_prefix("").count == 1
