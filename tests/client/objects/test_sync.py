"""Semaphores and barriers, as a program uses them."""

from __future__ import annotations

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from etcray.client import AsyncClient, BarrierBrokenError, LockLostError, LockTimeoutError, PreconditionError
from etcray_storage.protocol.own_keys import is_receipt
from tests.waiting import wait_for


def count(kv, prefix):
    return kv.get_prefix(prefix, count_only=True).count


def test_permits_are_limited_and_served_in_order(kv):
    semaphore, order = kv.semaphore("gpu", 2), []

    def use(number):
        with semaphore as permit:
            order.append((number, permit.fencing_token))

    with semaphore.acquire(), ThreadPoolExecutor(4) as pool:
        second = semaphore.acquire()
        with pytest.raises(LockTimeoutError):
            semaphore.acquire(timeout=0)
        with pytest.raises(PreconditionError, match="permits=2, not 3"):
            kv.semaphore("gpu", 3).acquire()
        uses = []
        for number in range(4):
            uses.append(pool.submit(use, number))
            wait_for(lambda: count(kv, "/etcray/semaphores/gpu/waiters/") == len(uses))
        assert kv.txn().compare(second.is_held).commit().succeeded
        second.release()
        for one in uses:
            one.result()
    assert [number for number, _ in order] == [0, 1, 2, 3]
    assert [token for _, token in order] == sorted({token for _, token in order})
    assert not kv.txn().compare(second.is_held).commit().succeeded
    semaphore.delete()
    assert [pair.key for pair in kv.get_prefix("") if not is_receipt(pair.key)] == []


def test_every_permit_of_a_large_semaphore_can_be_had(kv):
    semaphore = kv.semaphore("many", 40, ttl=600, timeout=0)
    with ExitStack() as held:
        assert len({held.enter_context(semaphore).fencing_token for _ in range(40)}) == 40
        with pytest.raises(LockTimeoutError):
            semaphore.acquire()


def test_tasks_share_a_semaphore_and_a_lost_permit_cancels_its_task(gateway):
    async def use():
        async with AsyncClient(gateway.address) as kv:
            semaphore, inside = kv.semaphore("tasks", 2, ttl=60), set()

            async def work(number):
                async with semaphore:
                    inside.add(number)
                    await kv.get("anything")
                    assert len(inside) <= 2
                    inside.remove(number)

            async def lose():
                async with kv.semaphore("tasks", 2, ttl=1) as permit:  # notices the loss soon
                    await (await kv.find_lease(permit._lease.id)).revoke()
                    await asyncio.Event().wait()

            await asyncio.gather(*map(work, range(20)))
            with pytest.raises(LockLostError):
                await lose()
            async with semaphore, semaphore:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(work(0), 0.05)
            assert not await kv.get_prefix("/etcray/semaphores/tasks/waiters/")

    asyncio.run(use())


def test_a_waiter_hears_that_its_lease_is_lost(local):
    with local.semaphore("one", 1), ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(local.semaphore("one", 1, ttl=1).acquire)
        wait_for(lambda: count(local, "/etcray/semaphores/one/waiters/") == 1)
        waiter = local.get_prefix("/etcray/semaphores/one/waiters/", sort="create", descending=True).kvs[0]
        local.find_lease(waiter.lease).revoke()
        assert "is lost" in str(waiting.exception(20))


def test_a_barrier_releases_round_after_round(kv):
    barrier = kv.barrier("step", 3)

    def take_part(_):
        with barrier:
            indexes = [barrier.wait() for _ in range(2)]
        return [*indexes, barrier.wait()]

    with ThreadPoolExecutor(3) as pool:
        rounds = zip(*pool.map(take_part, range(3)), strict=True)
    assert [sorted(indexes) for indexes in rounds] == [[0, 1, 2]] * 3
    with pytest.raises(PreconditionError, match="parties=3, not 2"):
        kv.barrier("step", 2).wait()


@pytest.mark.parametrize("fate", ["died", "failed with OSError", "was reset"])
def test_a_participant_that_does_not_arrive_is_an_error_for_the_others(kv, fate):
    barrier = kv.barrier("step", 2)
    with ThreadPoolExecutor(1) as pool:
        barrier.__enter__()
        (own,) = kv.get_prefix("/etcray/barriers/step/live/")
        other = pool.submit(barrier.wait)
        wait_for(lambda: kv.get("/etcray/barriers/step/arrivals") is not None)
        if fate == "died":
            kv.find_lease(own.lease).revoke()
        elif fate == "was reset":
            barrier.reset()
        if fate != "failed with OSError":
            other.exception(20)
        barrier.__exit__(OSError, OSError(), None)
        with pytest.raises(BarrierBrokenError, match=fate):
            other.result(20)


def test_a_barrier_times_out_and_stays_broken_until_it_is_reset(local):
    barrier = local.barrier("b", 2, join_timeout=0.05)
    with pytest.raises(BarrierBrokenError, match="only 1 of 2 participants joined"):
        barrier.wait()
    with pytest.raises(BarrierBrokenError, match="only 1 of 2"):
        barrier.wait(0)
    barrier.reset()
    with pytest.raises(BarrierBrokenError, match="timed out after 0 s"):
        barrier.wait(0)


def test_every_handle_pickles(local):
    for client in (local, AsyncClient(local.endpoints)):
        handles = (
            client.dict("/d/", "pickle"),
            client.counter("c"),
            client.state("s", "pickle"),
            client.semaphore("p", 3, ttl=4, timeout=5),
            client.barrier("b", 2, ttl=3, join_timeout=4),
            client.queue("q", "pickle", ttl=3, max_attempts=4, retry_delay=5, keep_revisions=6),
        )
        for handle, copy in zip(handles, pickle.loads(pickle.dumps(handles)), strict=True):
            assert (type(copy), copy._arguments) == (type(handle), handle._arguments)
            assert copy._client.endpoints == client.endpoints
