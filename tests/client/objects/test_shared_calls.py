"""Concurrent calls of dictionaries and limiters share requests, and no caller notices."""

import asyncio
import itertools
import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import msgspec
import pytest

from etcray.client import (
    AccessDeniedError,
    AsyncClient,
    Client,
    CodecError,
    ExhaustedError,
    NotAnsweredError,
    UnavailableError,
)
from etcray.client.core import steps
from etcray.client.objects import updates
from etcray.protocol.spec import Upkeep
from etcray.testing import LocalServer
from etcray_storage.errors import Code
from tests.suites import seeds
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def run(kv, program):
    async def main():
        async with AsyncClient(kv.endpoints, 30) as client:
            await client.dict("/first/").set("", "takes the lease for receipts")
            await program(client)

    asyncio.run(main())


def intercept(client, replacement):
    """`replacement(call, send)` gets each request."""
    real = client._call
    client._call = lambda call: replacement(call, real)


def requests_of(client):
    sent = []
    intercept(client, lambda call, send: sent.append(call) or send(call))
    return sent


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():
            await asyncio.sleep(0)


def test_tasks_share_requests_through_any_handle(kv):
    async def program(client):
        async def repeat(caller):
            for number in range(5):
                await client.dict("/d/").set(str(caller), number)
            for _ in range(5):
                assert await client.dict("/d/").get(str(caller)) == 4

        sent = requests_of(client)
        await asyncio.gather(*map(repeat, range(40)))
        assert len(sent) <= 14
        sent.clear()
        found = await asyncio.gather(*(client.dict("/d/").contains(str(n)) for n in range(200)))
        assert (found, len(sent)) == ([n < 40 for n in range(200)], 5)

    run(kv, program)
    assert {pair.version for pair in kv.get_prefix("/d/")} == {5}


@pytest.mark.parametrize("seed", seeds(3, long=30))
def test_a_few_writes_of_the_same_keys_join_the_next_batch(local, seed):
    rng = random.Random(seed)
    keys = [str(number) for number in range(rng.randint(32, 56))]
    keys += rng.sample(keys, rng.randint(2, 4))
    rng.shuffle(keys)

    async def program(client):
        entries, sent = client.dict("/d/"), requests_of(client)
        await asyncio.gather(*(entries.set(key, 1) for key in ["alone", *keys]))
        assert len(sent) == 3
        sent.clear()
        await asyncio.gather(*(client.dict("/e/").set("one", number) for number in range(20)))
        assert len(sent) == 20

    run(local, program)
    versions = {pair.key_text.removeprefix("/d/"): pair.version for pair in local.get_prefix("/d/")}
    assert versions == Counter(["alone", *keys])
    assert local.get("/e/one").version == 20


def test_a_write_that_is_cancelled_while_it_awaits_the_next_batch_is_never_sent(local):
    async def program(client):
        async def cancel_the_last(call, send):
            if asyncio.current_task() not in tasks:
                tasks[-1].cancel()
            return await send(call)

        entries = client.dict("/d/")
        intercept(client, cancel_the_last)
        tasks = [asyncio.create_task(entries.set(key, n)) for n, key in enumerate("abcdefghijb")]
        await asyncio.wait(tasks)
        await until(lambda: not any(line.is_busy for line in client._batchers.values()))
        assert await entries.get("b") == 1

    run(local, program)


def test_a_lone_call_starts_no_task_even_right_after_a_batch(local):
    async def program(client):
        async def note(call, send):
            senders.append(asyncio.current_task())
            return await send(call)

        entries, senders = client.dict("/d/"), []
        await asyncio.gather(*(entries.set(str(n), n) for n in range(8)))
        intercept(client, note)
        await entries.set("a", await entries.get("1"))
        assert senders == [asyncio.current_task()] * 2
        assert not client._objects.lone_calls

    run(local, program)


def test_threads_share_requests(local):
    def hold_back(call, send):
        """Each request waits until all callers that it does not carry are in the line."""
        if not sent:
            sent.append(call)
            wait_for(lambda: any(len(line._callers) == 15 for line in local._batchers.values()))
            gathered.set()
        else:
            sent.append(call)
            assert gathered.wait(60)
        return send(call)

    local.dict("/d/")["first"] = 0
    intercept(local, hold_back)
    for call, expected in [
        (lambda n: local.dict("/d/").set(str(n), n), [None] * 16),
        (lambda n: local.dict("/d/")[str(n)], list(range(16))),
    ]:
        sent, gathered = [], threading.Event()
        with ThreadPoolExecutor(16) as pool:
            assert list(pool.map(call, range(16))) == expected
        assert len(sent) <= 3


def test_a_finalizer_in_the_runner_does_not_wait_for_the_runner(local, monkeypatch):
    def finalize(context, parts):
        inner.append(local.dict("/d/")["a"])
        return real(context, parts)

    inner, real = [], updates.get_parts
    monkeypatch.setattr(updates, "get_parts", finalize)
    local.dict("/d/")["a"] = 1
    local._objects.lone_calls[None, ("get", b"/d/")] = "another thread's"
    assert (local.dict("/d/")["a"], inner) == (1, [1])


def test_a_bad_call_does_not_fail_its_neighbours(kv):
    async def program(client):
        entries = client.dict("/d/")
        keys = ["a", "b", "k" * 2_000_000, "c", "c", "c"]
        outcomes = await asyncio.gather(*(entries.set(key, 1) for key in keys), return_exceptions=True)
        assert [outcome is None for outcome in outcomes] == [len(key) == 1 for key in keys]
        await client.put("/d/bad", "not JSON")
        keys = ["a", "bad", "none", "c", "c"]
        outcomes = await asyncio.gather(*map(entries.get, keys), return_exceptions=True)
        assert isinstance(outcomes.pop(1), CodecError)
        assert outcomes == [1, None, 1, 1]

    run(kv, program)
    assert kv.get("/d/c").version == 3


def test_nor_does_one_that_is_forbidden_or_over_a_quota():
    async def program():
        async with AsyncClient(server.endpoint, 30, user="a", password="p") as client:
            entries, keys = client.dict("/d/"), ["a1", "a2", "b", "aq/1", "a3"]
            stored = await asyncio.gather(
                *(entries.set(key, "x" * 500) for key in keys), return_exceptions=True
            )
            found = await asyncio.gather(*map(entries.contains, keys), return_exceptions=True)
        assert [one and type(one) for one in stored] == [None, None, AccessDeniedError, ExhaustedError, None]
        assert isinstance(found.pop(2), AccessDeniedError)
        assert found == [True, True, False, True]

    with LocalServer() as server:
        member, root = server._member, server.client(user="root", password="p")
        upkeep = Upkeep(prefix_quotas=(("/d/aq/", 100),))
        member.set_overrides(msgspec.structs.replace(member.cluster, upkeep=upkeep).overrides)
        wait_for(lambda: member._require_open().duties.applier.machine.prefix_quotas or None, "the quota")
        for name in ("root", "a"):
            root.auth.add_user(name, "p")
            root.auth.add_role(name)
            root.auth.grant_role(name, name)
        for prefix in ("/d/a", "/d/.etcray/", "/etcray/receipts/"):
            root.auth.grant_permission("a", "readwrite", prefix, prefix=True)
        root.auth.enable()
        asyncio.run(program())
        assert [pair.version for pair in root.get_prefix("/d/")] == [1, 1, 1]


def test_an_overdue_entry_is_missing_in_a_batch_too(timed):
    async def program(client):
        entries = client.dict("/d/")
        await asyncio.gather(*(entries.set(str(n), n, ttl=600 if n % 2 else 0.001) for n in range(6)))
        while await entries.contains("4") or await entries.contains("0"):
            pass
        assert await asyncio.gather(*(entries.get(str(n)) for n in range(6))) == [None, 1, None, 3, None, 5]

    run(timed, program)


def test_nobody_waits_for_a_failing_batch_and_it_does_not_resend_a_cancelled_write(local):
    async def program(client):
        async def refuse(call, send):
            if b"/d/stuck" in call.request and not is_over:
                refused.append(call)
                raise UnavailableError(Code.UNAVAILABLE, "injected")
            return await send(call)

        entries, refused, is_over = client.dict("/d/"), [], False
        intercept(client, refuse)
        first, stuck, old = (asyncio.create_task(entries.set(key, "old")) for key in ("a", "stuck", "k"))
        await until(lambda: refused)
        old.cancel()
        await asyncio.gather(first, entries.set("k", "new"), entries.set("b", "new"))
        is_over = True
        await stuck
        assert await entries.snapshot() == {"a": "old", "stuck": "old", "k": "new", "b": "new"}
        is_over = False
        first, stuck = (asyncio.create_task(entries.set(key, "last")) for key in ("a", "stuck"))
        await first
        stuck.cancel()
        await until(lambda: not any(line.is_busy for line in client._batchers.values()))

    run(local, program)


@pytest.mark.parametrize("seed", seeds(2, long=30))
def test_a_refused_sum_of_admissions_is_split(kv, seed):
    rng = random.Random(seed)

    async def program(client):
        rate, costs = rng.randint(5, 150), [rng.choice([1, 1, 2, 5]) for _ in range(rng.randint(30, 90))]
        limiter = client.limiter(f"l{seed}", rate, 3600)
        early = rng.randint(1, rate)
        assert await limiter.try_acquire(cost=early)
        answers = await asyncio.gather(*(limiter.try_acquire(cost=cost) for cost in costs))
        outcomes, free = list(zip(answers, costs, strict=True)), rate - early
        for left, cost in sorted(((one.remaining, cost) for one, cost in outcomes if one), reverse=True):
            free -= cost
            assert left == free >= 0
        assert all(cost > free and one.retry_after > 3000 for one, cost in outcomes if not one)

    run(kv, program)


@pytest.mark.parametrize("seed", seeds(2, long=40))
def test_calls_are_linearizable_under_cancellations_timeouts_and_lost_answers(kv, seed, monkeypatch):
    monkeypatch.setattr(steps, "RETRY_PAUSE_SECONDS", 0.001)
    rng, clock, late = random.Random(seed), itertools.count(), []
    writes, reads = {}, []

    async def unreliable(call, send):
        fate = rng.choice(["answered"] * 6 + ["refused", "unanswered", "late"])
        if fate == "answered":
            return await send(call)
        if fate == "unanswered":
            await send(call)
        elif fate == "late":
            late.append(lambda: send(call))
        kind = NotAnsweredError if call.writes and fate != "refused" else UnavailableError
        raise kind(Code.UNAVAILABLE, "injected")

    async def call(entries):
        key, began = rng.choice("abcdefgh"), next(clock)
        if rng.random() < 0.5:
            reads.append((key, await entries.get(key), began, next(clock)))
            return
        writes[began] = float("inf")
        await entries.set(key, began)
        writes[began] = next(clock)

    async def caller(client):
        for _ in range(12):
            with suppress(TimeoutError):
                async with asyncio.timeout(rng.choice([None, None, None, 0, rng.uniform(0, 0.01)])):
                    await call(client.dict("/d/"))
            if late and rng.random() < 0.2:
                await late.pop(rng.randrange(len(late)))()

    async def program(client):
        intercept(client, unreliable)
        await asyncio.gather(*(caller(client) for _ in range(16)))
        while late:
            await late.pop()()

    start = kv.put("/start", "").revision
    run(kv, program)
    with Client(kv.endpoints) as other, other.watch("/d/", prefix=True, start_revision=start) as watch:
        other.put("/d/end", "")
        events = list(itertools.takewhile(lambda event: event.key != b"/d/end", watch))
    values = [int(event.value) for event in events]
    assert len(set(values)) == len(values) > len({event.revision for event in events})
    assert set(values) >= {value for value, ended in writes.items() if ended < float("inf")}
    for key in "abcdefgh":
        order = [int(event.value) for event in events if event.key == f"/d/{key}".encode()]
        places = {None: -1} | {value: 2 * number for number, value in enumerate(order)}
        calls = [(places[value], value, writes[value]) for value in order]
        calls += [(places[value] + (value is not None), *times) for one, value, *times in reads if one == key]
        for (place, _, ended), (other_place, began, _) in itertools.permutations(calls, 2):
            assert ended > began or place <= other_place


@pytest.mark.parametrize("iterations", range(4))
def test_tasks_can_write_while_they_handle_the_cancellation_of_all_tasks(local, iterations):
    """`asyncio.run` cancels all tasks when it ends, and the runner is one of them."""

    async def program(client):
        def cancel_all(left):
            if left:
                loop.call_soon(cancel_all, left - 1)
                return
            for task in asyncio.all_tasks() - {main}:
                task.cancel()

        async def cancel_after_the_first_batch(call, send):
            answer = await send(call)
            if asyncio.current_task() not in tasks and next(batches) == 0:
                loop.call_soon(cancel_all, iterations)
            return answer

        async def work(name):
            try:
                while True:
                    await entries.set(name, "running")
            finally:
                await entries.set(f"{name} has ended", True)

        entries, batches = client.dict("/d/"), itertools.count()
        loop, main = asyncio.get_running_loop(), asyncio.current_task()
        intercept(client, cancel_after_the_first_batch)
        tasks = [asyncio.create_task(work(name)) for name in "abcd"]
        _, pending = await asyncio.wait(tasks, timeout=10)
        assert not pending
        assert len(await entries.get_many(f"{name} has ended" for name in "abcd")) == 4

    run(local, program)


def test_reads_whose_shared_response_is_too_large_for_the_timeout_go_alone(local):
    async def program(client):
        async def slow_link(call, send):
            if call.request.count(b"/large") > 1:
                timeouts.append(call)
                assert len(timeouts) <= 2, "a batch has asked again"
                raise NotAnsweredError(Code.DEADLINE_EXCEEDED, "injected")
            return await send(call)

        entries, queue, timeouts = client.dict("/d/"), client.queue("q"), []
        names = [f"large{number}" for number in range(4)]
        await entries.set_many(zip(names, range(4), strict=True))
        intercept(client, slow_link)
        assert await asyncio.gather(*map(entries.get, names)) == [0, 1, 2, 3]
        assert {one.state for one in await asyncio.gather(*map(queue.status, names))} == {"unknown"}
        assert len(timeouts) == 2

    run(local, program)
