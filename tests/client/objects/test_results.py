"""What `status` and `result` cost, which ends a waiter notices, and what it leaves behind."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

import pytest

from etcray.client import (
    AccessDeniedError,
    AsyncClient,
    Client,
    CodecError,
    Delete,
    ItemNotFoundError,
    ResultTimeoutError,
    WatchCancelledError,
)
from etcray.client.core import steps
from etcray.client.core.steps import Pause
from etcray.client.core.watching import ClientWatches
from etcray.client.objects import queue_calls, queue_status, queue_waits
from etcray.client.objects.queue_consumer import Consumer
from etcray.client.objects.queue_items import Layout, Policy, all_named, id_of, name_in, new_item, stamp
from etcray.client.objects.queue_settlement import Done, Failed, settlement
from etcray.protocol.spec import ClientAuth
from tests.client.objects.interleaving import World
from tests.client.objects.waits import Waits
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for

LAYOUT, TTL = Layout(steps.object_prefix("queues", "q")), 3_600


class Traffic:
    """The requests of all clients, and the bytes of their answers and events."""

    def __init__(self, monkeypatch):
        self.reads, self.bytes, self.streamed = 0, 0, b""
        received = ClientWatches.received

        def answering(call, data):
            self.reads, self.bytes = self.reads + (not call.writes), self.bytes + len(data)
            return call.read_answer(data)

        def calling(real):
            return lambda client, call: real(client, replace(call, read_answer=partial(answering, call)))

        def receiving(hub, data):
            self.streamed += data
            return received(hub, data)

        for kind in (Client, AsyncClient):
            monkeypatch.setattr(kind, "_call", calling(kind._call))
        monkeypatch.setattr(ClientWatches, "received", receiving)

    def of(self, function, *arguments):
        reads, size = self.reads, self.bytes
        function(*arguments)
        return self.reads - reads, self.bytes - size


@pytest.fixture
def traffic(monkeypatch):
    return Traffic(monkeypatch)


def watches_of(client):
    streams = [client._watches] if isinstance(client, Client) else [client._watches.loops.current()]
    return sum(watch.was_created for stream in streams for watch in [*stream.hub._watches])


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.005)


@pytest.mark.slow
@pytest.mark.parametrize("has_ids", [False, True])
def test_a_look_costs_the_same_beside_many_other_items(timed, traffic, has_ids):
    def costs(name, others):
        with timed.queue(name) as queue:
            for _ in range(2):
                queue.put_many(range(others), ids=[f"{_}/{at}" for at in range(others)])
            held = [*queue.get_many(timeout=0), *queue.get_many(timeout=0)]
            for message in held[:3]:
                message.ack(result="x" * 1_000)
            queue.put_many(range(others), delay=600)
            ids = {state: state if has_ids else None for state in ("done", "retried", "delayed", "ready")}
            items = [queue.put(1, id=ids["done"]), queue.put(2, id=ids["retried"])]
            queue.get().ack(result=1)
            queue.get().nack("no", delay=600)
            if has_ids:  # its record tells since when it can have been running
                items.append(queue.put(3, id="running"))
                held.append(queue.get())
            items += queue.put(4, 600, id=ids["delayed"]), queue.put(5, id=ids["ready"])
            return [traffic.of(queue.status, one) for one in items]

    for (reads, size), (reads_beside, size_beside) in zip(costs("a", 0), costs("b", 50), strict=True):
        assert (reads_beside, size_beside) == (reads, pytest.approx(size, abs=40))


@pytest.mark.parametrize("given_id", [None, "t"])
def test_a_wait_after_an_own_put_reads_nothing_and_gets_no_other_result(kv, traffic, monkeypatch, given_id):
    monkeypatch.setattr(queue_waits, "FRESH_PUT_SECONDS", TTL)
    monkeypatch.setattr(queue_waits.Monitor, "run", lambda *_: (step for step in ()))
    with kv.queue("q") as queue, ThreadPoolExecutor(1) as pool:
        queue.put("other", id="other")
        item = queue.put("own", id=given_id)
        messages = queue.get(), queue.get()
        reads = traffic.reads
        waiting = pool.submit(queue.result, item, 30)
        for message in messages:
            message.ack(result=f"{message.value} result")
        assert (waiting.result(30), traffic.reads - reads) == ("own result", 0)
    assert (b"own result" in traffic.streamed, b"other result" in traffic.streamed) == (True, False)


def test_an_own_put_does_not_hide_what_has_happened_to_its_id_since(kv, monkeypatch):
    monkeypatch.setattr(queue_waits, "FRESH_PUT_SECONDS", TTL)
    with kv.queue("q") as queue:
        for remove in (lambda: queue.discard("t"), queue.discard_all, queue.delete):
            queue.put(1, id="t")
            queue.get().ack(result=1)
            remove()
            with pytest.raises(ItemNotFoundError):
                queue.result("t", 30)
        queue.put(2, id="t")
        queue.cancel("t")
        kv.txn().then(queue.prepare_put(3, id="t")).commit()
        with pytest.raises(ResultTimeoutError, match="still waiting"):
            queue.result("t", 0.05)


def test_a_wait_goes_on_if_its_revision_is_compacted(kv, monkeypatch):
    monkeypatch.setattr(queue_waits, "FRESH_PUT_SECONDS", TTL)
    with kv.queue("q") as queue:
        item = queue.put(1)
        queue.get().ack(result=2)
        kv.put("/later", "")
        kv.compact(kv.get("/later").mod_revision)
        assert queue.result(item) == 2


def test_tasks_share_their_looks_and_each_has_its_own_outcome(kv, traffic):
    async def program():
        async with AsyncClient(kv.endpoints) as client, client.queue("q") as queue:
            before = asyncio.all_tasks()
            ids = await queue.put_many(range(100), ids=map(str, range(100)))
            client._objects.receipts.fresh_puts.clear()
            reads = traffic.reads
            waiting = [asyncio.create_task(queue.result(one)) for one in ids]
            await until(lambda: watches_of(client) >= 100)
            assert traffic.reads - reads <= 1 + 4 + 1  # the first, full batches, and the monitor

            await client.put(LAYOUT.records + b"foreign", "text")
            asked = [queue.result("0", 0.01), *map(queue.result, ["nobody", "foreign", 7]), queue.status("1")]
            *errors, status = await asyncio.gather(*asked, return_exceptions=True)
            assert [*map(type, errors)] == [ResultTimeoutError, ItemNotFoundError, CodecError, TypeError]
            assert status.state == "waiting"

            for message in await queue.get_many(3):
                await message.ack(result=message.value)
            assert await asyncio.gather(*waiting[:3]) == [0, 1, 2]
            for task in waiting:
                task.cancel()
            await queue.close()
            await until(lambda: not watches_of(client))
        await until(lambda: asyncio.all_tasks() == before)

    asyncio.run(program())


@pytest.mark.slow
@pytest.mark.parametrize("is_closed", [False, True])
def test_the_threads_of_a_wait_end_with_the_last_waiter(timed, is_closed):
    before = {*threading.enumerate()}
    with Client(timed.endpoints) as client, ThreadPoolExecutor(4) as pool:
        queue = client.queue("q")
        waiting = [pool.submit(queue.result, one, 60) for one in queue.put_many(range(4))]
        wait_for(lambda: watches_of(client) == 5)
        client.close() if is_closed else queue.delete()
        assert {type(one.exception(30)) for one in waiting} == {
            WatchCancelledError if is_closed else ItemNotFoundError
        }
        wait_for(lambda: not watches_of(client))
    wait_for(lambda: not [one for one in {*threading.enumerate()} - before if one.name.startswith("etcray-")])


@pytest.mark.slow
def test_a_waiter_learns_that_its_permission_is_revoked():
    with (
        ServingGateway(client_auth=ClientAuth(bcrypt_cost=4)) as gateway,
        Client(gateway.address, user="root", password="secret") as root,
    ):
        for user in ("root", "ann"):
            root.auth.add_role(user)
            root.auth.add_user(user, "secret")
            root.auth.grant_role(user, user)
        root.auth.grant_permission("ann", "readwrite", LAYOUT.prefix, prefix=True)
        root.auth.enable()
        with ThreadPoolExecutor(1) as pool, Client(gateway.address, user="ann", password="secret") as ann:
            waiting = pool.submit(ann.queue("q").result, ann.queue("q").put(1, id="t"))
            wait_for(lambda: watches_of(ann) == 2)
            root.auth.revoke_role("ann", "ann")
            assert isinstance(waiting.exception(30), AccessDeniedError)


def put_items(context, count, has_ids):
    plain = [stamp(context.wall_ns() + at) + b"-ff" for at in range(count)]
    names = all_named(plain, [f"t{at}" for at in range(count)] if has_ids else None, 0)
    yield from queue_calls.put(context, LAYOUT, [(name, new_item(0, "json")) for name in names], None)
    return [id_of(name) for name in names]


ENDS = {
    "done": "done",
    "done together": "done",
    "failed": "failed",
    "lost worker": "failed",
    "cancelled": "cancelled",
    "queue deleted": "unknown",
}


@pytest.mark.parametrize(
    ("end", "has_ids"), [*((end, one) for end in ENDS for one in (False, True)), ("no record", False)]
)
def test_a_wait_is_free_while_nothing_happens_and_notices_every_end_soon(timed, end, has_ids):
    """Release 0.3 writes no record for an item that has neither an id nor a result."""
    world, states, consumer = World(timed, 0, faults=0), [], Consumer(LAYOUT, TTL, 1, None)
    context, waits = world.context(), Waits(world, world.context(), LAYOUT)

    def wait(item_id):
        states.append((yield from waits.status_at_end(item_id, None)).state)

    def work():
        ids = yield from put_items(context, 3, has_ids)
        for one in ids:
            world.start(wait(one))
        yield Pause(3)
        holder, deliveries = yield from consumer.get(context, 3, 0)
        yield Pause(3)
        before = world.requests, world.wakeups
        yield Pause(50)
        assert (world.requests, world.wakeups, states) == (*before, [])

        items = [(name_in(one.key), one.item) for one in deliveries]
        if end in ("done", "failed"):
            ending = Done(new_item(1, "json")) if end == "done" else Failed("no")
            puts = [put for one in items for put in settlement(LAYOUT, *one, ending, 0, 0)]
            yield from queue_calls.settle(context, LAYOUT, deliveries, puts, [])
        elif end == "done together":
            yield from queue_calls.settle(context, LAYOUT, deliveries, LAYOUT.after_successes(items), [])
        elif end == "no record":
            yield from steps.once(context, LAYOUT.prefix, [], [Delete(LAYOUT.active, prefix=True)])
        elif end == "lost worker":
            world.expire(holder.lease)
        elif end == "queue deleted":
            yield from steps.delete_object(context, LAYOUT.prefix)
        for one in ids if end == "cancelled" else ():
            yield from queue_status.cancel(context, LAYOUT, one, Policy())
        yield Pause(1.5)
        assert (states, len(world.processes)) == ([ENDS.get(end, "unknown")] * 3, 1)

    world.start(work())
    world.run()


@pytest.mark.parametrize("has_ids", [False, True])
def test_the_monitor_reads_for_many_waiters_at_once(local, has_ids):
    world, counts = World(local, 0, faults=0), []
    context, waits = world.context(), Waits(world, world.context(), LAYOUT)

    def work():
        for one in (yield from put_items(context, 30, has_ids)):
            world.start(waits.status_at_end(one, None))
        yield Pause(70)
        before = world.requests
        yield Pause(600)
        counts.append(world.requests - before)
        yield from steps.delete_object(context, LAYOUT.prefix)

    world.start(work())
    world.run()
    assert 0 < counts[0] <= 2 * 10
