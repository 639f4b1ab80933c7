"""Concurrent calls of a queue share requests, and no caller notices."""

import asyncio
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcray.client import AsyncClient, Client, FencedError, NotFoundError, Put, Version, Worker
from etcray.client.aio import batching
from etcray.client.objects import queue_consumer
from etcray.client.workers import cohorts
from tests.suites import seeds
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def run(kv, program):
    async def main():
        async with AsyncClient(kv.endpoints) as client, client.queue("q", ttl=600) as queue:
            await program(queue)

    asyncio.run(main())


@pytest.fixture
def sent(monkeypatch):
    methods = []
    for kind in (Client, AsyncClient):
        real = kind._call
        monkeypatch.setattr(
            kind, "_call", lambda one, call, real=real: methods.append(call) or real(one, call)
        )
    return methods


def test_tasks_share_their_puts_gets_and_acks(kv, sent):
    async def program(queue):
        await queue.put(-1)
        await (await queue.get()).ack()
        sent.clear()
        await asyncio.gather(*(queue._client.queue("q").put(n, id=str(n)) for n in range(60)))
        assert len(sent) == 1
        messages = await asyncio.gather(*(queue.get() for _ in range(60)))
        assert len(sent) < 20
        sent.clear()
        await asyncio.gather(*(message.ack(result=message.value) for message in messages))
        assert len(sent) == 1
        assert [await queue.result(str(n)) for n in range(60)] == list(range(60))

    run(kv, program)


def test_the_first_caller_to_come_back_after_a_large_claim_takes_no_watch_of_its_own(kv):
    def lines(queue):
        return [one for one in queue._client._batchers.values() if isinstance(one, batching._Gets)]

    async def waiting_gets(queue, count):
        tasks = [asyncio.create_task(queue.get()) for _ in range(count)]
        while not any(line._is_waiting() for line in lines(queue)):
            await asyncio.sleep(0.01)
        return tasks

    async def program(queue):
        alone, *waiting = await waiting_gets(queue, 9)
        alone.cancel()
        await asyncio.wait([alone])
        await queue.put_many(range(8), ids=list("abcdefgh"))
        await queue.ack_many(await asyncio.gather(*waiting))
        while any(not line._runner._task.done() for line in lines(queue)):
            await asyncio.sleep(0.01)
        waiting = await waiting_gets(queue, 8)
        assert [len(line._line) for line in lines(queue)] == [8]
        await queue.put_many(range(8))
        await queue.ack_many(await asyncio.gather(*waiting))
        assert [await queue.get(0) for _ in range(2)] == [None, None]

    run(kv, program)


@pytest.mark.parametrize("seed", seeds(2, long=20))
def test_a_worker_settles_short_calls_together_in_whatever_order_they_end(kv, monkeypatch, seed):
    def function(message):
        together.wait(60)
        place = order.index(message.value)
        wait_for(lambda: len(worker._worker._settling) == place)

    rng = random.Random(seed)
    count = rng.randint(2, 8)
    order, together, queue = rng.sample(range(count), count), threading.Barrier(count), kv.queue("q")
    monkeypatch.setattr(cohorts, "SHORT_CALL_SECONDS", 600)
    ids = queue.put_many(range(count))
    with (worker := Worker(queue, function, concurrency=count)):
        assert queue.join(60)
    assert len({pair.mod_revision for pair in kv.get_prefix(queue._layout.records)}) == 1
    assert {queue.status(one).state for one in ids} == {"done"}


def test_a_long_call_does_not_hold_back_the_results_of_short_ones(kv):
    def function(message):
        together.wait(60)
        return message.value == "short" or finish.wait(60)

    queue, together, finish = kv.queue("q"), threading.Barrier(2), threading.Event()
    long, short = queue.put_many(["long", "short"])
    with Worker(queue, function, concurrency=2):
        assert (queue.result(short, 30), queue.status(long).state) == (True, "running")
        finish.set()


def test_threads_share_them_too(kv, sent):
    def produce_and_consume(first):
        together.wait()
        for number in range(first, first + 10):
            queue.put(number)
        return [message.value for _ in range(10) if (message := queue.get(30)).ack()]

    together = threading.Barrier(16)
    with kv.queue("q", ttl=600) as queue, ThreadPoolExecutor(16) as pool:
        values = [value for some in pool.map(produce_and_consume, range(0, 160, 10)) for value in some]
        assert list(pool.map(queue.get, [0, 0.05] * 8)) == [None] * 16
    assert sorted(values) == list(range(160))
    assert sum(call.writes for call in sent) < 3 * 160


def test_each_caller_of_a_batch_gets_the_answer_that_it_would_get_alone(kv):
    async def program(queue):
        await asyncio.gather(*(queue.put(n, id=str(n % 8)) for n in range(12)))
        messages = await queue.get_many()
        assert len(messages) == 8 == (await queue.stats()).unfinished
        await queue.cancel(messages[1].id)
        first = [Version("/first") == 0]
        outcomes = await asyncio.gather(
            *(messages[n].ack(Put("/same", str(n))) for n in range(4)),
            messages[4].ack(Put("/leased", "", lease=12345)),
            *(messages[5].ack(Put(f"/twice/{n}", "")) for n in range(2)),
            *(messages[n].ack(Put("/first", ""), compare=first) for n in (6, 7)),
            return_exceptions=True,
        )
        kinds = [one if isinstance(one, bool) else type(one) for one in outcomes]
        assert kinds[:5] == [True, FencedError, True, True, NotFoundError]
        assert (set(kinds[5:7]), set(kinds[7:])) == ({True, FencedError}, {True, False})

    run(kv, program)
    assert (kv.get("/same").version, kv.get_prefix("/twice/").count) == (3, 1)


@pytest.mark.parametrize("seed", seeds(1, long=4))
def test_cancelled_calls_lose_no_item_and_use_no_attempt(kv, seed):
    rng = random.Random(seed)

    async def cancel_soon(call):
        task = asyncio.create_task(call)
        for _ in range(rng.randrange(40)):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        return None if task.cancelled() else task.result()

    async def consume(queue, is_patient):
        while len(done) < 40:
            call = queue.get(0.05) if is_patient else rng.choice([queue.get, lambda: queue.get_many(3)])()
            got = await (call if is_patient else cancel_soon(call))
            for message in got if isinstance(got, list) else filter(None, [got]):
                await message.ack()
                done.append((message.value, message.attempt))
            await asyncio.sleep(0.01 * is_patient)

    async def program(queue):
        noise = (cancel_soon(queue._client.queue("other").put(n)) for n in range(10))
        puts = (queue.put(n) for n in range(40))
        await asyncio.gather(*puts, *noise, *(consume(queue, n == 0) for n in range(5)))

    done = []
    run(kv, program)
    assert sorted(done) == [(number, 1) for number in range(40)]


def test_waiting_tasks_share_a_watch_that_ends_with_the_last(kv):
    async def program(queue):
        watches = queue._client._watches.loops.current().hub
        patient = [asyncio.create_task(queue.get()) for _ in range(8)]
        assert await queue.get(0.1) is None
        await queue.put_many(range(3))
        while sum(task.done() for task in patient) < 3:
            await asyncio.sleep(0.01)
        for task in patient:
            task.cancel()
        while not watches.is_idle:
            await asyncio.sleep(0.01)

    run(kv, program)
    wait_for(lambda: kv.queue("q").stats().ready == 3)


def test_a_thread_keeps_its_timeout_while_the_runner_waits(kv, monkeypatch):
    monkeypatch.setattr(queue_consumer, "IDLE_SECONDS", 600)
    with kv.queue("q") as queue, ThreadPoolExecutor(1) as pool:
        patient = pool.submit(queue.get)
        wait_for(lambda: not kv._watches.hub.is_idle)
        assert [queue.get(timeout) for timeout in (0.05, 0.05, 0)] == [None] * 3
        queue.put(1)
        assert patient.result(30).ack()


def test_closing_releases_the_items_of_earlier_leases_too(kv):
    with kv.queue("q", max_attempts=1) as queue:
        queue.put_many(range(3))
        kept = queue.get()
        queue.get()  # dropped, which retires the lease
        assert queue.get().hold.holder is not kept.hold.holder
    assert (queue.stats().ready, queue.stats().consumers) == (3, 0)
