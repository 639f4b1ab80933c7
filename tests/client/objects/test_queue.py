"""Queues, as a program and the command line use them."""

from __future__ import annotations

import json
import os
import pickle
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.client import (
    Client,
    CodecError,
    ExhaustedError,
    FencedError,
    NotFoundError,
    Put,
    Version,
)
from etcray.client.objects import queue_consumer
from etcray.errors import CommandFailedError
from etcray.support.processes import descendants, wait_until_gone
from etcray_bench.etcd import EtcdCluster
from tests.waiting import wait_for


def kill_consumers(kv, name):
    for pair in kv.get_prefix(f"/etcray/queues/{name}/consumers/"):
        kv.find_lease(pair.lease).revoke()


def test_items_come_in_order_and_commit_with_the_writes_of_the_consumer(kv):
    queue, results, following = kv.queue("q"), kv.dict("/results/"), kv.queue("next")
    ids = [queue.put(0), *queue.put_many(range(1, 250))]
    seen = []
    while messages := queue.get_many(timeout=0):
        seen += [(message.id, message.value, message.attempt) for message in messages]
        writes = [results.prepare_set(message.id, message.value) for message in messages]
        writes += [following.prepare_put(message.value) for message in messages[:50]]
        writes += following.prepare_put_many(message.value for message in messages[50:])
        assert queue.ack_many(messages, *writes)
    assert seen == [(one, number, 1) for number, one in enumerate(ids)]
    assert list(results.values()) == list(range(250))
    assert (queue.join(0), following.join(0), following.stats().ready) == (True, False, 250)
    assert [message.value for message in following.get_many(3)] == [0, 1, 2]


def test_an_acknowledgement_is_conditional_and_happens_once(kv):
    queue = kv.queue("q")
    queue.put("a")
    message = queue.get()
    assert not message.ack(Put("/out", "no"), compare=[Version("/out") == 1])
    assert queue.stats().active == 1
    copy = pickle.loads(pickle.dumps(message))
    with copy._queue._client:
        assert copy.ack(Put("/out", copy.value), compare=[Version("/out") == 0])
    with pytest.raises(FencedError, match="already settled"):
        message.ack(Put("/out", "again"))
    assert kv.get("/out").text == "a"


def test_items_that_were_put_together_are_counted_taken_and_settled_in_any_parts(kv):
    def counts():
        return (stats := queue.stats()).ready, stats.active

    queue = kv.queue("q")
    ids = queue.put_many(range(230))
    assert kv.get_prefix("/etcray/queues/q/ready/", count_only=True).count == 3
    whole, first, second = queue.get_many(), queue.get_many(2), queue.get_many(7)
    assert [message.id for message in whole + first + second] == ids[:108]
    assert counts() == (122, 108)
    copy = pickle.loads(pickle.dumps(whole[0]))
    with copy._queue._client:  # splits the key, which the other messages do not know
        assert not copy.ack(compare=[Version("/never") == 1])
    assert queue.ack_many(whole)
    assert queue.ack_many([first[0], first[0]])
    with pytest.raises(FencedError):
        queue.ack_many(first)
    first[1].nack(delay=0)
    assert counts() == (123, 6)
    queue.close()
    assert counts() == (129, 0)
    assert (queue.get().value, queue.get().value) == (101, 102)


def test_only_new_items_are_added_until_the_queue_forgets(kv):
    with kv.queue("q", ttl=600) as queue:
        assert queue.put_new(iter(["a", {"x": 1, "y": (2,)}, "a", 1, "1"])) == 4
        assert [one.value for one in queue.drain() if one.ack()] == ["a", {"x": 1, "y": [2]}, 1, "1"]
        assert (queue.put_new([]), queue.put_new([{"y": [2], "x": 1}, "b"], delay=600)) == (0, 1)
        assert kv.queue("q", "pickle").put_new([{"a"}, {"c"}], key=min) == 1
        assert (queue.stats().ready, queue.stats().delayed) == (1, 1)
        for forget in (queue.clear_seen, queue.delete):
            forget()
            assert queue.put_new(["a"]) == 1


def test_seen_items_of_format_1_are_recognized(local):
    for digest in ("2ce61d48e21b6f5cd9af69da7eb67792", "2bd7701684c2fb877f0a61b9c30da0a7"):
        local.put(f"/etcray/queues/q/seen/1/{digest}", "")
    assert local.queue("q").put_new(["site/0", {"b": "é", "a": [1.5, None]}]) == 0


@pytest.mark.slow
def test_a_thousand_links_are_added_with_their_page_or_not_at_all(kv):
    links = [f"https://example.com/{n:0200}" for n in range(2_000)]
    with kv.queue("q", ttl=600) as zombie, kv.queue("q", ttl=600) as queue:
        zombie.put_new(links[:1])
        late = zombie.get()
        kill_consumers(kv, "q")
        again = queue.get()
        with pytest.raises(FencedError):
            late.ack(*queue.prepare_put_new(links[:1_000]))
        assert queue.stats().ready == 0
        assert again.ack(Put("/page", ""), *queue.prepare_put_new(links[:1_000]))
        assert queue.stats().ready == 999
        messages = queue.get_many()
        assert [message.value for message in messages] == links[1:101]
        assert queue.ack_many(messages, *queue.prepare_put_new(links), *queue.prepare_put_new(links[-9:]))
        assert (queue.put_new([*links[-1_001:], "last"]), queue.stats().ready) == (1, 1_900)


def test_any_number_of_new_items_near_the_limit_of_a_transaction_fits(kv):
    for count in range(122, 130):
        assert kv.queue("q").put_new(range(count)) == (122 if count == 122 else 1)


def test_a_dead_consumers_items_return_and_its_late_writes_are_refused(kv):
    zombie = kv.queue("q")
    zombie.put_many(list("ab"))
    first, _ = held = zombie.get_many(2)
    assert kv.queue("q").get(timeout=0) is None
    kill_consumers(kv, "q")
    with kv.queue("q") as successor:
        again = successor.get_many(2)
        assert [(message.value, message.attempt) for message in again] == [("a", 2), ("b", 2)]
        with pytest.raises(FencedError):
            first.ack(Put("/out", "zombie"))
    assert kv.get("/out") is None
    assert [message.attempt for message in zombie.get_many(len(held))] == [2, 2]


def test_an_item_that_kills_its_consumers_does_not_take_its_batch_along(local):
    queue, done = local.queue("q", max_attempts=3), []
    queue.put_many(["a", "poison", "b"])
    while messages := queue.get_many(timeout=0):
        if any(message.value == "poison" for message in messages):
            kill_consumers(local, "q")
            queue = local.queue("q", max_attempts=3)
        else:
            done += [message.value for message in messages if message.ack()]
    assert done == ["a", "b"]
    assert [(one.value, one.attempts) for one in queue.dead_letters()] == [("poison", 3)]


def test_failures_are_retried_later_and_end_as_dead_letters(kv):
    queue = kv.queue("q", max_attempts=2, retry_delay=0.1)
    item, later = queue.put({"n": 1}), queue.put("later", delay=3_600)
    started = time.time()
    for attempt in (1, 2):
        with pytest.raises(OSError, match="disk"), queue.get(timeout=20) as message:
            raise OSError(f"disk {message.attempt} of {attempt}")
    assert time.time() - started >= 0.1
    assert queue.get(timeout=0) is None
    stats = queue.stats()
    assert (stats.ready, stats.delayed, stats.active, stats.dead, stats.consumers) == (0, 1, 0, 1, 1)
    (letter,) = queue.dead_letters()
    assert (letter.id, letter.value, letter.error) == (item, {"n": 1}, "OSError: disk 2 of 2")
    assert "raise OSError(" in letter.traceback
    queue.delete_dead([])
    assert (queue.retry_dead([later]), queue.retry_dead([item, item])) == (0, 1)
    with queue.get(timeout=0) as message:
        assert (message.id, message.attempt) == (item, 1)
    assert queue.stats().unfinished == 1
    queue.delete()
    assert queue.join(0)


def test_a_waiting_consumer_is_woken_by_a_put(kv, monkeypatch):
    monkeypatch.setattr(queue_consumer, "MAINTENANCE_SECONDS", 1_000.0)
    with kv.queue("q") as queue, ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(queue.get, 60)
        wait_for(lambda: not kv._watches.hub.is_idle)
        queue.put("now")
        assert waiting.result(30).value == "now"


def test_a_forgotten_message_or_handle_lets_its_lease_run_out(local):
    queue = local.queue("q", ttl=1)
    queue.put_many(list("abc"))
    kept, forgotten = queue.get_many(2)
    lease = kept.hold.holder.lease
    del forgotten
    assert not lease.is_abandoned
    kept.ack()
    assert lease.is_abandoned
    last = queue.get()
    last.ack()
    assert last.hold.holder.lease is not lease
    del queue, kept, last
    wait_for(lambda: not len(local._renewer.schedule))


@pytest.mark.slow
def test_the_largest_values_pass_through_every_state(kv):
    queue, values = (
        kv.queue("q", "pickle", max_attempts=2, retry_delay=0),
        [os.urandom(2**20 - 100) for _ in range(3)],
    )
    queue.put_many(values)
    held = [queue.get_many() for _ in values]
    queue.close()
    for _ in held * 2:
        queue.get().nack("é" * 10_000)
    assert queue.retry_dead() == 3
    assert [queue.get().value for _ in values] == values


def test_what_a_consumer_cannot_read_does_not_block_the_queue(local):
    local.put("/etcray/queues/q/ready/0-by-hand", "not an item")
    local.queue("q", "pickle").put(print)
    queue = local.queue("q", max_attempts=1)
    queue.put("good")
    with pytest.raises(CodecError, match="holds a pickle"), queue.get() as message:
        message.value()
    assert queue.get().value == "good"
    assert [one.error[:12] for one in queue.dead_letters()] == ["the value of", "CodecError: "]
    queue.delete_dead()
    assert not queue.dead_letters()


@pytest.mark.slow
def test_a_get_reads_a_bounded_range_of_a_long_queue(local, monkeypatch):
    monkeypatch.setattr(queue_consumer, "WINDOW_KEYS", 16)
    monkeypatch.setattr(queue_consumer, "MAINTENANCE_SECONDS", 1_000.0)
    queue, counts = local.queue("q"), []
    for start in range(0, 400, 4):
        local.txn().then(*map(queue.prepare_put, range(start, start + 4))).commit()
    note = queue._consumer._note
    queue._consumer._note = lambda context, page: counts.append(page.count) or note(context, page)
    seen = []
    while messages := queue.get_many(4, timeout=0):
        seen += [message.value for message in messages]
        queue.ack_many(messages)
    assert seen == list(range(400))
    assert sorted(counts)[len(counts) // 2] <= 32


@pytest.mark.slow
def test_compaction_keeps_a_busy_queue_within_the_quota(tmp_path):
    def churn(queue):
        for _ in range(400):
            queue.put("x" * 50_000)
            queue.get().ack()
        kv.put("probe", "x")  # etcd 3.4 does not count the queue's nested transactions towards its quota

    options = {"--quota-backend-bytes": str(24 * 2**20)}
    with EtcdCluster(tmp_path, members=1, options=options) as etcd, Client(etcd.endpoints) as kv:
        churn(kv.queue("q", keep_revisions=20))
        with pytest.raises(ExhaustedError, match="space exceeded"):
            churn(kv.queue("q"))
        kv.queue("q").delete()


@pytest.mark.slow
def test_the_command_line_lists_queues_and_retries_dead_letters(local):
    def etcray(*words):
        arguments = ["queue", *words, "--endpoints", local.endpoints[0]]
        return CliRunner().invoke(app, arguments, catch_exceptions=False).stdout

    mail = local.queue("mail/100%", max_attempts=1)
    first, second, *_ = mail.put_many(range(5))
    local.queue("mail").put(1, delay=60)
    local.put("/etcray/queues/stray", "")
    *failing, slow = mail.get_many(3)
    for message in failing:
        message.nack("no such\nmailbox")
    listed = json.loads(etcray("ls", "--json"))["queues"]
    counts = {one["name"]: [one[name] for name in ("ready", "delayed", "active", "dead")] for one in listed}
    assert counts == {"mail": [0, 1, 0, 0], "mail/100%": [2, 0, 1, 2]}
    assert [one["longest_active_seconds"] is None for one in listed] == [
        one["name"] == "mail" for one in listed
    ]
    lines = [line.split() for line in etcray("stats", mail.name).splitlines()]
    assert lines[1][:6] == ["mail/100%", "2", "0", "1", "2", "1"]
    assert lines[4:] == [[one, "1", "no", "such", "mailbox"] for one in (first, second)]
    assert etcray("retry", mail.name, first) == "retried 1 dead letter\n"
    with pytest.raises(CommandFailedError, match="nothing was retried"):
        etcray("retry", mail.name, slow.id)
    assert json.loads(etcray("retry", mail.name, "--json"))["retried"] == 1
    assert mail.stats().ready == 4


def test_a_block_returns_the_item_after_an_acknowledgement_that_failed(local):
    def with_missing_lease(message):
        with pytest.raises(NotFoundError):
            message.ack(Put("/out", "", lease=12345))

    def with_bad_delay(message):
        with pytest.raises(ValueError, match="delay"):
            message.nack(delay=-1)

    never = [Version("/out") == 7]
    failures = [
        lambda message: message.ack(Put("/out", ""), compare=never),
        lambda message: queue.ack_many([message], compare=never),
        with_missing_lease,
        with_bad_delay,
    ]
    with local.queue("q", retry_delay=0) as queue:
        queue.put("a")
        for attempt, fail in enumerate(failures, 1):
            with queue.get(timeout=0) as message:
                assert message.attempt == attempt
                assert not fail(message)
        with queue.get(timeout=0) as message:
            assert not message.ack(compare=never)
            assert message.ack(Put("/out", "done"))
        assert (queue.stats().unfinished, queue.stats().dead, local.get("/out").text) == (0, 0, "done")


def test_draining_waits_for_the_items_of_other_consumers(local):
    def drain():
        return [message.value for message in queue.drain() if message.ack()]

    with local.queue("q") as dying, local.queue("q") as queue, ThreadPoolExecutor(1) as pool:
        dying.put_many(list("abc"))
        held = dying.get()
        queue.put("d", delay=0.2)
        drained = pool.submit(drain)
        wait_for(lambda: queue.stats().unfinished == 1)
        assert not drained.done()
        local.find_lease(held.hold.holder.lease.id).revoke()
        assert drained.result(30) == list("bcda")


HOLDS_THE_GIL = """
import ctypes, sys
from etcray import Client
queue = Client(sys.argv[1]).queue("gil", ttl=6)
first, second = queue.get_many(2)
ctypes.PyDLL(None).sleep(8)
print(queue.stats().consumers, first.ack(), queue.get(timeout=0), flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
def test_a_consumer_keeps_its_messages_while_it_holds_the_gil_and_not_once_it_is_stopped(etcd):
    command = [sys.executable, "-c", HOLDS_THE_GIL, etcd.endpoints[0]]
    with Client(etcd.endpoints) as kv, kv.queue("gil") as queue:
        queue.put_many(list("ab"))
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as consumer:
            try:
                assert consumer.stdout.readline() == "1 True None\n"
                (standby,) = descendants(consumer.pid)
                consumer.send_signal(signal.SIGSTOP)
                message = queue.get(timeout=30)
                assert (message.value, message.attempt) == ("b", 2)
            finally:
                consumer.kill()
        assert not wait_until_gone([standby], 10)


def test_closing_takes_back_the_items_of_dead_consumers_too(local):
    dying, closing = (local.queue("q", ttl=600, max_attempts=1) for _ in range(2))
    dying.put_many([1, 2])
    message = dying.get()
    closing.get().ack()
    local.find_lease(message.hold.holder.lease.id).revoke()
    closing.close()
    assert closing.join(0)
