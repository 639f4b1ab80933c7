"""How many requests and watches each operation takes, once its process has the leases that it needs."""

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from etcray.client import AsyncClient, Client, LockTimeoutError, Version
from etcray.client.core import steps
from etcray.client.core.steps import Pause
from etcray.client.generated import object_base
from etcray.client.objects import queue_calls, queue_consumer
from etcray.client.objects.queue_items import Layout
from tests.client.objects.interleaving import World
from tests.waiting import wait_for

TTL = 3_600


@pytest.fixture
def sent(kv, monkeypatch):
    """The methods that clients call, with "Watch" for each wait. Nothing is repeated because time passes."""
    names = []

    def count(owner, name, method_of):
        real = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda one, step: names.append(method_of(step)) or real(one, step))

    for kind in (Client, AsyncClient):
        count(kind, "_call", lambda call: call.method.rpartition("/")[2])
    count(object_base, "_wait", lambda _: "Watch")
    monkeypatch.setattr(steps, "RECEIPT_LEASE_USE_SECONDS", TTL)
    monkeypatch.setattr(queue_consumer, "IDLE_SECONDS", TTL)
    now = kv._objects.clock()
    kv._objects.clock = lambda: now
    kv._objects.receipts.__init__()
    kv.state("warm").load()
    names.clear()
    yield names
    kv._objects.receipts.__init__()


@pytest.fixture
def takes(sent):
    def check(count, function, *arguments, **options):
        sent.clear()
        result = function(*arguments, **options)
        assert len(sent) == count, sent
        return result

    return check


def test_a_free_lock_or_permit_takes_a_grant_and_one_request_each_way(kv, takes):
    for number in range(3):
        with pickle.loads(pickle.dumps(kv)) as of_a_task:
            lock = of_a_task.lock(f"record/{number}", TTL)
            takes(2, lock.acquire)
            assert kv.txn().compare(lock.is_held).commit().revision >= lock.fencing_token
            takes(1, lock.release)
    for permits in (3, 16, 10**6):
        held = [takes(2, kv.semaphore("s", permits, TTL).acquire) for _ in range(3)]
        for permit in held:
            takes(1, permit.release)
            takes(0, permit.release)
    with kv.session(TTL) as session:
        lock, election = kv.lock("l", session=session), kv.election("e", session=session)
        for call in (
            lock.acquire,
            lock.release,
            lambda: election.campaign("me"),
            election.leader,
            election.resign,
        ):
            takes(1, call)


def test_the_asyncio_client_takes_as_few(kv, takes):
    async def use():
        async with AsyncClient(kv.endpoints) as client, client.lock("l", TTL), client.semaphore("s", 2, TTL):
            pass

    takes(6, asyncio.run, use())


@pytest.mark.parametrize("kind", ["lock", "permit"])
def test_a_waiter_takes_one_watch_and_one_request_more(kv, sent, takes, kind):
    def handle(timeout=None):
        return kv.lock("l", TTL, timeout) if kind == "lock" else kv.semaphore("s", 1, TTL, timeout)

    def use(timeout=None):
        with suppress(LockTimeoutError), handle(timeout):
            return True

    with ThreadPoolExecutor(2) as pool, handle():
        assert not takes(3, use, 0)
        sent.clear()
        waiters = [pool.submit(use) for _ in range(2)]
        wait_for(lambda: sent.count("Watch") == 2)
    assert all(waiter.result() for waiter in waiters)
    assert len(sent) == 1 + 2 * 5, sent


@pytest.mark.slow
def test_dictionaries_counters_and_states(kv, takes):
    entries, many = kv.dict("/d/"), {f"{n:04}": n for n in range(1_001)}
    takes(1, entries.set, "k", 1)
    for read in (entries.get, entries.contains, entries.setdefault):
        takes(1, read, "k")
    for read in (entries.size, entries.sorted_keys, entries.snapshot):
        takes(1, read)
    takes(2, entries.modify, "k", abs)
    for write in (entries.pop, entries.setdefault, entries.delete):
        takes(2, write, "k")
    takes(1, entries.setdefault, "k", 1, ttl=TTL)
    takes(1, entries.set, "k", 1, ttl=TTL)
    takes(2, entries.delete, "k")
    takes(1, entries.update, [*many.items()][:100], k=1)
    takes(1, entries.set_many, [*many.items()][:1_000])
    takes(2, entries.set_many, many)
    takes(1, entries.get_many, [*many][:128])
    assert takes(8, entries.get_many, [*many][:1_000]) == dict([*many.items()][:1_000])
    backwards = [*[*many][:0:-1], "0500-missing"]
    assert [*takes(3, entries.get_many, backwards)] == backwards[:-1]
    backwards.remove("0700")
    backwards.append("0600-missing")
    assert len(takes(2 + 8, entries.get_many, backwards)) == 999
    assert takes(3, entries.popitem) == ("0000", 0)
    entries["0000"] = 0
    assert (takes(2, len, entries), takes(1, bool, entries)) == (1_002, True)
    takes(2, entries.items)
    takes(1, entries.clear)
    counter, state = kv.counter("c"), kv.state("s")
    counter.add()
    expiring, limiter = kv.counter("e", ttl=TTL), kv.limiter("l", 2, TTL)
    expiring.add(), limiter.acquire()
    for call in (counter.add, expiring.add, limiter.try_acquire):
        takes(2 if kv._objects.receipts.lacks_until else 1, call)
    assert not takes(1, limiter.try_acquire)
    assert not takes(0, limiter.try_acquire)
    for call in (counter.get, counter.delete, state.load, lambda: state.save(1), state.peek, state.delete):
        takes(1, call)


def test_queues(kv, takes):
    queue = kv.queue("q", ttl=TTL, max_attempts=1)
    takes(1, queue.get, 0)
    takes(1, queue.get, 0)
    takes(1, queue.put, "first")
    takes(1, queue.put_new, range(4))
    first = takes(4, queue.get)  # it also reads the head, and registers the consumer with a new lease
    assert not takes(1, first.ack, compare=[Version("never") == 1])
    takes(1, first.ack, *queue.prepare_put_new(range(5)))
    takes(1, takes(1, queue.get).nack)
    takes(1, takes(2, queue.get).ack)
    takes(3 * 2 + 2, lambda: [message.ack() for message in queue.drain()])
    takes(1, queue.put_many, range(100))
    takes(1, queue.ack_many, takes(2, queue.get_many))
    for call in (queue.join, queue.stats, queue.dead_letters, queue.clear_seen):
        takes(1, call)
    takes(2, queue.retry_dead)
    takes(2, queue.close)
    takes(1, queue.delete_dead)
    takes(1, queue.delete)


def test_a_waiting_consumer_claims_the_item_that_wakes_it(kv, sent):
    with kv.queue("q", ttl=TTL) as queue, ThreadPoolExecutor(1) as pool:
        queue.put(1)
        queue.get().ack()
        sent.clear()
        waiting = pool.submit(queue.get)
        wait_for(lambda: "Watch" in sent)
        queue.put(2)
        assert (waiting.result(30).value, sent) == (2, ["Txn", "Watch", "Txn", "Txn"])


def test_long_waits_for_a_queue_read_seldom_and_end_at_once(local):
    world, layout = World(local, 0, faults=0), Layout(steps.object_prefix("queues", "q"))
    consumer, context = queue_consumer.Consumer(layout, TTL, 1, None), world.context()
    world.start(consumer.get(context, 1, 60))
    world.run()
    assert (world.requests, world.wakeups) == (15, 12)

    def work(waiting, seconds):
        _, deliveries = yield from consumer.get(context, 1, 0)
        world.requests = 0
        world.start(waiting)
        yield Pause(seconds)
        yield from queue_calls.settle(context, layout, deliveries, [], [])

    for waiting, seconds, reads in (
        (queue_calls.join(context, layout, None), 32, 10),
        (consumer.get(context, 1, None, drains=True), 2.5, 5),
    ):
        local.queue("q").put(1)
        began = world.now
        world.start(work(waiting, seconds))
        world.run()
        assert world.requests == 1 + reads
        assert seconds < world.now - began < seconds + 0.1


@pytest.mark.slow
def test_competing_consumers_seldom_claim_twice(local):
    world, layout = World(local, 0, faults=0), Layout(steps.object_prefix("queues", "q"))

    def consume(context):
        consumer = queue_consumer.Consumer(layout, TTL, 1, None)
        for _ in range(20):
            _, deliveries = yield from consumer.get(context, 1, 0)
            totals.append(world.requests)
            yield from queue_calls.settle(context, layout, deliveries, [], [])

    totals = []
    local.txn().then(*map(local.queue("q").prepare_put, range(128))).commit()
    for _ in range(5):
        world.start(consume(world.context()))
    world.run()
    assert totals[90] - totals[30] <= 60 * 2.15  # once they have spread out; with the acknowledgements


def test_barriers(kv, sent, takes):
    barrier, other = kv.barrier("b", 2, TTL), ExitStack()
    with ThreadPoolExecutor(1) as pool, barrier:
        pool.submit(takes, 2, other.enter_context, barrier).result()
        sent.clear()
        first = pool.submit(barrier.wait)
        wait_for(lambda: "Watch" in sent)
        assert (barrier.wait(), first.result(30), sent) == (1, 0, ["Txn", "Txn", "Watch", "Txn", "Txn"])
        pool.submit(takes, 2, other.close).result()
    takes(1, barrier.reset)
