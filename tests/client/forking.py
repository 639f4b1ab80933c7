"""Programs that fork while their clients are in use: `python -m tests.client.forking PROGRAM ENDPOINT`.

Each runs in a process of its own, because a test's process has threads of others, too. They run at the same
time, and each has keys of its own.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import multiprocessing
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from typing import Final

import pytest

from etcray.client import (
    AsyncClient,
    Client,
    EtcrayError,
    InvalidRequestError,
    LeaseLostError,
    LockLostError,
)

CHILD_SECONDS_MAX: Final = 60.0


class Child:
    """A forked process that does this work, and then ends: as a program does, with all that Python does then,
    or `at_once`, as the workers of a pool do."""

    def __init__(self, work: Callable[[], None], *, at_once: bool = False) -> None:
        self.id = os.fork()
        if self.id == 0:
            status = 1
            try:
                work()
                gc.collect()
                status = 0
            except BaseException:
                traceback.print_exc()
            if at_once:
                os._exit(status)
            sys.exit(status)

    def join(self) -> None:
        """Fails if the work did, or does not end."""
        until = time.monotonic() + CHILD_SECONDS_MAX
        while time.monotonic() < until:
            ended, status = os.waitpid(self.id, os.WNOHANG)
            if ended:
                assert os.waitstatus_to_exitcode(status) == 0, "the child failed"
                return
            time.sleep(0.01)
        self.kill()
        raise AssertionError("the child hangs")

    def kill(self) -> None:
        os.kill(self.id, 9)
        os.waitpid(self.id, 0)


def use(kv: Client, name: str) -> None:
    """Everything that a client can do."""
    with kv.watch(name) as watch, kv.lock(f"{name}-lock") as lock:
        kv.put(name, "1")
        assert next(iter(watch)).value == b"1"
        lock.check()
        with kv.election(f"{name}-election") as election:
            election.campaign(name)
            assert kv.txn().compare(election.is_held).commit().succeeded


def busy(kv: Client) -> None:
    """Children are forked while calls are under way, while events arrive and while leases are renewed."""
    is_over = threading.Event()

    def call() -> None:
        while not is_over.is_set():
            kv.put("busy", "")

    threads = [threading.Thread(target=call) for _ in range(4)]
    with kv.session(ttl=2) as session, kv.watch("busy") as watch, kv.watch("quiet") as quiet:
        for thread in threads:
            thread.start()
        for number in range(5):
            next(iter(watch))
            Child(lambda number=number: use(kv, f"child-{number}")).join()  # type: ignore[misc]
        session.check()
        is_over.set()
        for thread in threads:
            thread.join()
        kv.put("quiet", "it goes on")
        assert next(iter(quiet)).value == b"it goes on"
    use(kv, "parent")


def belongings(kv: Client) -> None:
    """What a parent has is not its child's, whatever the child does with it, and however it ends."""
    lock, election, lease = kv.lock("lock"), kv.election("election"), kv.lease(60)
    lock.acquire()
    election.campaign("parent")
    with kv.session() as session, kv.watch("events") as watch:
        kv.put("events", "1")

        def touch() -> None:
            expect(LockLostError, lock.check)
            for refused in (
                lock.release,
                election.resign,
                election.close,
                lambda: election.campaign("child"),
                lambda: election.proclaim("child"),
                session.check,
                session.close,
                lease.revoke,
                lease.keep_alive,
                lambda: kv.lock("with its parent's session", session=session).acquire(),
            ):
                expect(LeaseLostError, refused)
            assert lock.lost.is_set()
            assert session.lost.wait()
            expect(InvalidRequestError, watch.next_batch)
            expect(InvalidRequestError, lambda: next(watch))
            watch.cancel()
            leader = election.leader()
            assert leader is not None
            assert leader.text == "parent"

        Child(touch).join()
        session.check()
        assert next(watch).value == b"1"
    assert lease.time_to_live().ttl > 0
    assert kv.txn().compare(lock.is_held, election.is_held).commit().succeeded
    lock.release()
    election.close()


def expect(kind: type[EtcrayError], refused: Callable[[], object]) -> None:
    with pytest.raises(kind, match="the parent process"):
        refused()


def block(kv: Client) -> None:
    """Parent and child both come to the end of a block with a lock."""
    child = None
    try:
        with kv.lock("block") as lock:
            child = os.fork()
            if child:
                assert os.waitpid(child, 0)[1] == 0, "the child was not told that it has no lock"
                assert kv.get(lock.key) is not None, "the child has released its parent's lock"
    except LockLostError:
        assert child == 0, "the parent has lost its lock"
        os._exit(0)
    if child == 0:
        os._exit(1)


def keeping(kv: Client) -> None:
    """A child keeps the lock that it takes for longer than its lease, and hears of its end."""
    with kv.session():
        logging.disable()

        def hold() -> None:
            lock = kv.lock("child", ttl=2)
            lock.acquire()
            time.sleep(2.5)
            lock.check()
            assert kv.get(lock.key) is not None
            kv.find_lease(lock.place.lease_id).revoke()
            assert lock.lost.wait(15)

        Child(hold).join()


def pools(kv: Client) -> None:
    """Workers of a pool, which are forked one after the other, use the client that was there before."""
    kv.put("pool", "")
    context = multiprocessing.get_context("fork")
    work = [f"pool-{number}" for number in range(8)]
    with ProcessPoolExecutor(2, context) as executor:
        assert set(executor.map(put, work)) == {"worker"}
    with context.Pool(2) as pool:
        assert set(pool.map(put, work)) == {"worker"}


def put(key: str) -> str:
    assert client is not None
    client.put(key, "worker")
    pair = client.get(key)
    return "" if pair is None else pair.text


def hanging_up(_: Client) -> None:
    """A parent's connections end with the parent's client, also when a child lives on."""
    from tests.gateway.serving import ServingGateway  # a second of imports
    from tests.waiting import wait_for

    with ServingGateway() as gateway:
        kv = Client(gateway.address)
        kv.put("a", "1")
        child = Child(lambda: time.sleep(CHILD_SECONDS_MAX))
        try:
            kv.close()
            wait_for(lambda: gateway.call(gateway.server.counters).connections == 0)
        finally:
            child.kill()


def asynchronous(kv: Client) -> None:
    """A loop does not survive a fork, but its clients do: in the child they belong to the next loop."""
    shared = AsyncClient(kv.endpoints)

    async def use_in_child() -> None:
        async with shared, shared.watch("inner") as watch, shared.lock("inner-lock", ttl=2) as lock:
            await shared.put("inner", "1")
            assert (await anext(watch)).value == b"1"
            await asyncio.sleep(2.5)
            lock.check()

    async def use_in_parent() -> None:
        async with shared, shared.watch("outer") as watch, shared.lock("outer-lock", ttl=2) as lock:

            def touch() -> None:
                expect(LockLostError, lock.check)
                asyncio.run(use_in_child())

            child = Child(touch, at_once=True)
            await asyncio.to_thread(child.join)
            lock.check()
            await shared.put("outer", "1")
            assert (await anext(watch)).value == b"1"

    asyncio.run(use_in_parent())


def caching(client: Client) -> None:
    """A child's view loads a copy of its own, and the parent's goes on."""
    view = client.cached("cached/", max_staleness=3_600)
    client.put("cached/a", "parent")
    assert view.get("cached/a").text == "parent"

    def use_in_child() -> None:
        client.put("cached/a", "child")
        assert view.get("cached/a").text == "child"

    Child(use_in_child).join()
    view.sync()
    assert view.get("cached/a").text == "child"


PROGRAMS: Final = (busy, belongings, block, keeping, pools, hanging_up, asynchronous, caching)
client: Client | None = None
"""What `pools` has before it forks."""

if __name__ == "__main__":
    with Client(sys.argv[2], timeout=20.0) as client:
        {program.__name__: program for program in PROGRAMS}[sys.argv[1]](client)
