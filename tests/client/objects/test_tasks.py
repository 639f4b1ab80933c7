"""Ids, priorities, statuses, results, cancellation and releases of a queue's items."""

import json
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
    ItemFailedError,
    ItemNotFoundError,
    Put,
    ResultTimeoutError,
)
from etcray.client.generated.message import INTERRUPTIONS_MAX
from etcray.client.objects import queue_items
from etcray_storage.protocol import deadlines
from tests.client.objects.test_queue import kill_consumers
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


def test_a_plain_item_leaves_nothing_and_the_error_says_why(kv):
    with kv.queue("q") as queue:
        item = queue.put(1)
        queue.get().ack()
        assert not kv.get_prefix("/etcray/queues/q/tasks/").kvs
        with pytest.raises(ItemNotFoundError, match="without id="):
            queue.result(item)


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
    if given_id:
        keys = [pair.key for pair in kv.get_prefix("/etcray/queues/q/") if pair.lease < 0]
        assert [hours_left(kv, key) for key in keys] == [7 * 24] * 2
    assert (queue.retry_dead([item]), queue.status(item).state) == (1, "waiting")
    assert not [pair for pair in kv.get_prefix("/etcray/queues/q/") if pair.lease < 0]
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
        queue.put("again", id="s")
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
