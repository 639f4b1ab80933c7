"""In a worker, an item never fails or uses an attempt because of another item or a stop."""

import asyncio
import gc
import subprocess
import sys
import threading
import weakref
from contextlib import nullcontext, suppress
from pathlib import Path

import pytest

from etcray import BrokenProcessError, PermanentError, Worker
from etcray.client.core import calls
from etcray.client.workers import worker as workers
from tests import bad_items
from tests.suites import seeds
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

PROGRAM = """
import sys, threading
from etcray import Client, Worker
from tests.bad_items import TIME_LIMIT, Model
queue, places = Client(sys.argv[1], timeout=30).queue("q", max_attempts=1), int(sys.argv[2])
worker = Worker(queue, Model(places), concurrency=places, time_limit=TIME_LIMIT)
threading.Thread(target=lambda: queue.join() and worker.stop(), daemon=True).start()
worker.run()
"""


@pytest.mark.parametrize("seed", seeds(1, long=12))
def test_exactly_the_bad_items_fail(timed, seed):
    queue, items = timed.queue("q"), bad_items.mixed(seed)
    ids = queue.put_many(items, ids=[str(number) for _, number in items])
    command = [sys.executable, "-c", PROGRAM, timed.endpoints[0], str((4, 1, 2)[seed % 3])]
    for _ in range(5):  # Two items end two processes each, at most.
        if not queue.join(0):
            subprocess.run(command, cwd=Path(__file__).parents[3], timeout=120)
        for pair in timed.range(queue._layout.consumers, prefix=True):
            timed._call(calls.revoke_lease(pair.lease))
    bad_items.check(queue, ids, items)


def test_a_suspect_runs_alone_and_only_then_uses_an_attempt(timed):
    async def function(message):
        running.add(message.value)
        if message.value in suspects:
            company.append(len(running))
        await asyncio.sleep(0.02 if suspects else 600 * (message.value != 0))
        company.extend([len(running)] * (message.value in suspects))
        if message.value == 0:
            while not suspects and len(running) < 3:
                await asyncio.sleep(0.01)
            raise BrokenProcessError("no device")
        running.remove(message.value)

    queue, running, suspects, company = timed.queue("q", max_attempts=1), set(), [], []
    ids = [queue.put(number, priority=1) for number in range(3)]
    for expected in ([("waiting", 0)] * 3, [("failed", 1), ("done", 1), ("done", 1)]):
        with pytest.raises(BrokenProcessError, match="no device"):
            Worker(queue, function, concurrency=3).run()
        running.clear()
        if suspects:
            with Worker(queue, function, concurrency=3):
                assert queue.join(30)
        assert [(one.state, one.attempts) for one in map(queue.status, ids)] == expected
        if not suspects:
            suspects += range(3)
            queue.put_many(range(3, 9), priority=1)
    assert (company, queue.stats().dead) == ([1] * 6, 1)


@pytest.mark.parametrize("crashes", [1, 2])
def test_many_items_run_alone_only_after_their_second_crash(timed, crashes):
    async def crash(_):
        await together.wait()
        raise BrokenProcessError("no device")

    async def function(message):
        running.add(message.id)
        await (together.wait() if crashes == 1 else asyncio.sleep(0.005))
        company.append(len(running))
        running.remove(message.id)

    queue, count, running, company = timed.queue("q", max_attempts=1), workers.FEW_SLOTS_MAX + 1, set(), []
    queue.put_many(range(count))
    for _ in range(crashes):
        together = asyncio.Barrier(count)
        with pytest.raises(BrokenProcessError):
            Worker(queue, crash, concurrency=count).run()
    together = asyncio.Barrier(count)
    with Worker(queue, function, concurrency=count):
        assert queue.join(30)
    assert (max(company), queue.stats().dead) == (count if crashes == 1 else 1, 0)


@pytest.mark.parametrize("block", [nullcontext, lambda message: message], ids=["plain", "with"])
def test_a_failure_just_before_a_stop_is_an_interruption(timed, monkeypatch, block):
    def function(message):
        with block(message):
            raise OSError("the child got the signal first")

    monkeypatch.setattr(workers, "STOP_NOTICE_SECONDS", 600)
    queue = timed.queue("q", max_attempts=1)
    item = queue.put(1)
    with Worker(queue, function) as worker:
        wait_for(lambda: worker._worker._settling)
    assert (queue.status(item).state, queue.status(item).attempts) == ("waiting", 0)


def test_permanent_failures_and_unstorable_results_are_not_retried(timed):
    class Unstorable:
        def __reduce__(self):
            sys.exit(1)

    def function(message):
        if message.value == "permanent":
            raise PermanentError("damaged")
        if message.value == "ack":
            message.ack(result=threading.Lock())
        return Unstorable() if message.value == "exits" else "x" * 2**21

    queue = timed.queue("q", codec="pickle")
    queue.put("block")
    with suppress(PermanentError), queue.get():
        raise PermanentError("damaged")
    queue.put_many(["permanent", "ack", "exits", "large"])
    with Worker(queue, function):
        assert queue.join(30)
    found = [(one.attempts, "return another value" in one.error) for one in queue.dead_letters()]
    assert found == [(1, False)] * 2 + [(1, True)] * 3


@pytest.mark.parametrize("is_async", [False, True])
def test_the_data_of_a_failed_call_is_freed_before_the_next(timed, monkeypatch, is_async):
    def plain(_):
        alive.add(data := threading.Event())
        counts.append(len(alive))
        raise MemoryError(type(data))

    async def asynchronous(message):
        alive.add(data := threading.Event())
        counts.append(len(alive))
        raise MemoryError(type(data))

    queue, alive, counts = timed.queue("q", max_attempts=1), weakref.WeakSet(), []
    queue.put_many(range(5))
    monkeypatch.setattr(workers.logger, "disabled", True)  # pytest keeps each record, with its traceback
    gc.disable()
    try:
        with Worker(queue, asynchronous if is_async else plain):
            assert queue.join(30)
    finally:
        gc.enable()
    assert counts == [1] * 5
