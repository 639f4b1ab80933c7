"""Workers, with plain and async functions."""

import asyncio
import random
import signal
import subprocess
import sys
import threading
import time

import pytest

from etcray import AsyncClient, AsyncWorker, BrokenProcessError, Worker
from etcray.client import ItemFailedError, Put, UnavailableError, Version
from etcray.client.errors import ExhaustedError
from etcray.client.objects import queue_calls
from etcray.client.workers import worker as workers
from etcray_storage.errors import Code
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    for name in ("OUTAGE_PAUSE_SECONDS", "CHECK_SECONDS", "STOP_NOTICE_SECONDS"):
        monkeypatch.setattr(workers, name, 0.02)


async def double(message):
    return 2 * message.value


@pytest.mark.parametrize(
    "function", [double, lambda message: 2 * message.value, lambda message: double(message)]
)
def test_what_a_function_returns_is_the_result(kv, function):
    queue = kv.queue("q")
    ids = [queue.put(0, id="first"), *queue.put_many(range(1, 20))]
    with Worker(queue, function, concurrency=4):
        assert [queue.result(one, 30) for one in ids] == list(range(0, 40, 2))
    assert queue.stats().consumers == 0


def test_failures_are_retried_after_growing_pauses(timed, caplog):
    def fail(message):
        if message.value == "raises":
            times.append(time.monotonic())
            raise OSError(f"disk {message.attempt}")
        if message.value == "exits":
            sys.exit(3)
        if message.value == "refused":
            message.ack(compare=[Version("/never") == 1])

    queue, times = timed.queue("q", max_attempts=3, retry_delay=0.05), []
    errors = {"raises": "disk 3", "exits": "SystemExit", "refused": "did not take"}
    with Worker(queue, fail):
        for item in [queue.put(value, id=value) for value in errors]:
            with pytest.raises(ItemFailedError, match=f"attempt 3: .*{errors[item]}"):
                queue.result(item, 30)
    assert (times[1] - times[0] >= 0.05, times[2] - times[1] >= 0.1) == (True, True)
    assert "OSError: disk 1" in caplog.text


def test_a_function_may_settle_its_item_itself(timed):
    def settle(message):
        if not released:
            released.append(message.release())
        else:
            message.ack(Put("/out", ""), result=message.attempt)
        time.sleep(0.1)
        released.append(message.is_cancelled)
        return "ignored"

    queue, released = timed.queue("q"), []
    with Worker(queue, settle):
        assert queue.result(queue.put(1, id="t"), 30) == 1
    assert (timed.get("/out").version, released) == (1, [None, False, False])


def test_no_more_than_the_concurrency_is_claimed(timed):
    queue, go = timed.queue("q"), threading.Event()
    queue.put_many(range(10))
    with Worker(queue, lambda _: go.wait(30), concurrency=3):
        wait_for(lambda: queue.stats().active == 3)
        time.sleep(0.1)
        assert queue.stats().ready == 7
        go.set()
        assert queue.join(30)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("cause", ["cancel", "time limit", "stop"])
def test_a_running_function_is_told_and_its_late_result_is_refused(timed, is_async, cause):
    def plain(message):
        began.set()
        wait_for(lambda: message.is_cancelled)
        told.set()
        return "late"

    async def asynchronous(message):
        began.set()
        try:
            await asyncio.sleep(600)
        except asyncio.CancelledError:
            told.set()
        return "late"

    queue, began, told = timed.queue("q", max_attempts=1), threading.Event(), threading.Event()
    item, limit = queue.put(1), 0.1 if cause == "time limit" else None
    with Worker(queue, asynchronous if is_async else plain, time_limit=limit, grace=0.05):
        assert began.wait(30)
        if cause == "cancel":
            assert queue.cancel(item)
        assert cause == "stop" or told.wait(30)
    assert told.wait(30)
    status = queue.status(item)
    expected = {"cancel": ("cancelled", 1), "time limit": ("failed", 1), "stop": ("waiting", 0)}
    assert (status.state, status.attempts, status.result) == (*expected[cause], None)


def test_a_call_that_hangs_keeps_its_slot_and_all_that_hang_end_the_worker(timed, monkeypatch):
    monkeypatch.setattr(workers, "HANG_SECONDS", 0.1)
    queue, go = timed.queue("q", max_attempts=1), threading.Event()
    ids = [queue.put(hangs) for hangs in (True, False, True, False)]
    with pytest.raises(BrokenProcessError, match="calls hang"):
        Worker(queue, lambda one: one.value and go.wait(60), concurrency=2, time_limit=0.3).run()
    go.set()
    assert [queue.status(one).state for one in ids] == ["failed", "done", "failed", "waiting"]


def test_the_rate_is_shared_and_holds_no_item_back(timed, caplog):
    queue, starts = timed.queue("q", max_attempts=1), []
    queue.put_many(range(12))
    first, second = (Worker(queue, starts.append, concurrency=4, rate=3, per=600) for _ in range(2))
    with first, second:
        wait_for(lambda: len(starts) == 3 and (queue.stats().ready, queue.stats().active) == (9, 0))
        wait_for(lambda: "its rate of 3 in 600 s is used up" in caplog.text)
    assert (len(starts), queue.stats().dead) == (3, 0)
    queue = timed.queue("faster")
    queue.put_many(range(9))
    began = time.monotonic()
    with Worker(queue, lambda _: None, concurrency=4, rate=3, per=0.3):
        assert queue.join(30)
    assert time.monotonic() - began >= 0.6


def test_an_outage_loses_neither_the_worker_nor_a_result(timed, monkeypatch):
    async def call(client, request):
        if is_down.is_set():
            refused.append(request)
            raise UnavailableError(Code.UNAVAILABLE, "down", is_passing=False)
        return await real(client, request)

    def function(message):
        calls.append(message.value)
        is_down.set()
        return message.value

    real, is_down, refused, calls = AsyncClient._call, threading.Event(), [], []
    monkeypatch.setattr(AsyncClient, "_call", call)
    queue = timed.queue("q", max_attempts=1)
    with Worker(queue, function):
        for number in range(2):
            item = queue.put(number, id=str(number))
            wait_for(lambda: len(refused) > 6)
            is_down.clear()
            assert queue.result(item, 30) == number
            refused.clear()
    assert calls == [0, 1]


def test_a_cancelled_async_worker_finishes_its_running_item(timed):
    async def main():
        async def function(message):
            running.cancel()
            await asyncio.sleep(0.05)
            return "finished"

        async with AsyncClient(timed.endpoints) as kv:
            running = asyncio.create_task(AsyncWorker(kv.queue("q"), function).run())
            await asyncio.wait([running])

    ids = timed.queue("q").put_many(["a", "b"])
    asyncio.run(main())
    assert [timed.queue("q").status(one).state for one in ids] == ["done", "waiting"]


PROGRAM = """
import asyncio, sys, time
from etcray import AsyncWorker, Client, Worker
def function(message):
    print("began", flush=True)
    time.sleep(message.value)
    return "finished"
queue = Client(sys.argv[1]).queue("q", max_attempts=1)
if sys.argv[2] == "async":
    asyncio.run(AsyncWorker(queue, function, concurrency=2, grace=3).run())
else:
    Worker(queue, function, concurrency=2, grace=3).run()
"""


@pytest.mark.parametrize("kind", ["blocking", "async"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_a_worker_in_order(timed, kind, number):
    queue = timed.queue("q")
    ids = [queue.put(seconds) for seconds in (1.5, 600, 0)]
    command = [sys.executable, "-c", PROGRAM, timed.endpoints[0], kind]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            assert len(process.stdout.read(12).split(b"began")) == 3
            process.send_signal(number)
            assert process.wait(30) == (0 if number == signal.SIGTERM else -signal.SIGINT)
        finally:
            process.kill()
    statuses = [queue.status(one) for one in ids]
    assert [(one.state, one.attempts) for one in statuses] == [("done", 1), ("waiting", 0), ("waiting", 0)]


@pytest.mark.parametrize(
    "options", [{"concurrency": 0}, {"time_limit": 0}, {"rate": 0.5}, {"per": 60}, {"grace": -1}], ids=str
)
def test_bad_options_are_refused(timed, options):
    with pytest.raises(ValueError, match=next(iter(options))):
        Worker(timed.queue("q"), print, **options)


def test_stops_at_any_moment_use_no_attempt(timed):
    queue, rng = timed.queue("q", max_attempts=1), random.Random(1)
    ids = [queue.put(number) for number in range(150)]
    longest = 0.03
    while not queue.join(0):
        with Worker(queue, double, concurrency=8):
            time.sleep(rng.uniform(0, longest))
        longest *= 1.05  # on a busy machine, the first workers may all stop before they have claimed
        assert (queue.stats().active, queue.stats().consumers) == (0, 0)
    assert [queue.result(one) for one in ids] == list(range(0, 300, 2))


def test_a_time_limit_and_an_unprintable_error_are_failures_inside_a_block_too(timed):
    class UnprintableError(Exception):
        __str__ = None

    async def function(message):
        if message.value:
            raise UnprintableError
        async with message:
            await asyncio.sleep(600)

    queue = timed.queue("q", max_attempts=1)
    with Worker(queue, function, time_limit=0.1):
        for value, error in enumerate(["longer than 0.1 s", "UnprintableError"]):
            with pytest.raises(ItemFailedError, match=error):
                queue.result(queue.put(value), 30)


def test_an_async_function_that_blocks_beyond_its_time_limit_has_failed(timed):
    async def block(_):
        time.sleep(0.2)

    queue = timed.queue("q", max_attempts=1)
    with Worker(queue, block, time_limit=0.05), pytest.raises(ItemFailedError, match="longer than"):
        queue.result(queue.put(1), 30)


def test_a_forked_child_does_not_inherit_the_handler_of_sigterm():
    program = (
        "import os, signal; from etcray.client.workers.signals import stopping_on_sigterm\n"
        "with stopping_on_sigterm(print):\n"
        "    os.fork() or signal.raise_signal(signal.SIGTERM) or os._exit(0)\n"
        "    assert os.wait()[1] == signal.SIGTERM"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_worker_can_store_no_results(timed):
    queue = timed.queue("q", max_attempts=1)
    functions = {"unencodable": lambda: {1}, "generator": lambda: (one for one in ())}
    ids = [queue.put(name, id=name) for name in functions]
    with Worker(queue, lambda message: functions[message.value](), store_results=False):
        assert queue.join(30)
    assert [(one.state, one.result) for one in map(queue.status, ids)] == [("done", None), ("failed", None)]


def test_a_result_without_room_fails_its_attempt_and_the_worker_goes_on(timed, monkeypatch, caplog):
    def settle_unless_large(context, layout, deliveries, operations, conditions):
        if any(b"x" * 1_000 in one.message.request_put.value for one in operations):
            raise ExhaustedError(Code.RESOURCE_EXHAUSTED, "no room")
        return settle(context, layout, deliveries, operations, conditions)

    settle = queue_calls.settle
    monkeypatch.setattr(queue_calls, "settle", settle_unless_large)
    queue = timed.queue("q", max_attempts=2, retry_delay=0)
    queue.put(1_000)
    small = queue.put(1)
    with Worker(queue, lambda message: "x" * message.value):
        assert queue.join(30)
    assert [(one.attempts, "no room" in one.error) for one in queue.dead_letters()] == [(2, True)]
    assert (queue.result(small), "no room" in caplog.text) == ("x", True)
