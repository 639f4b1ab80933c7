"""However the renewals of a lease end, its holder is told, and nothing else in the process is affected."""

import asyncio
import gc
import pickle
import sys
import threading
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest

from etcray.client import AsyncClient, Client, EtcrayError, LockLostError
from etcray.client.core import task_ends
from etcray.runtime import ray_private
from tests.client.conftest import bare
from tests.waiting import wait_for


@pytest.fixture
def kv(local_server, monkeypatch):
    monkeypatch.setattr("etcray.client.core.leases.RENEWALS_PER_TTL", 1200)
    with Client(local_server.endpoint, 30) as client:
        yield client


@pytest.fixture
def worker(monkeypatch):
    """Stands for a Ray worker, in which only etcray collects garbage. Set `task` to end the running one."""
    state = SimpleNamespace(task=object())
    monkeypatch.setattr(ray_private, "running_task", lambda: state.task)
    monkeypatch.setattr(task_ends, "_keeper", task_ends._Keeper())
    monkeypatch.setattr(task_ends, "ROUND_SECONDS", 0.01)
    gc.disable()
    yield state
    gc.enable()


def await_renewal(lease):
    wait_for(lambda before=lease.deadline: lease.deadline > before, "a renewal")


FAILURES = {
    "own": lambda kv: int("x"),
    "call": lambda kv: kv.get("any", revision=2**60),
    "watch": lambda kv: kv.watch("b", "a"),
}


@pytest.mark.parametrize("failure", FAILURES)
def test_the_lock_of_a_failed_task_ends_while_the_next_task_runs(kv, worker, prefix, failure):
    def task():
        lock = kv.lock(prefix, 60)
        lock.acquire()
        events.append(lock.lost)
        FAILURES[failure](kv)
        pytest.fail("no error")

    events = []
    with suppress(ValueError, EtcrayError):
        task()
    worker.task = object()
    assert events[0].wait(30)
    assert not kv._renewer.schedule


def test_a_cycle_is_collected_only_between_tasks_and_its_callback_is_called(kv, worker):
    class Service:
        def __init__(self):
            self.session = kv.session(60, on_lost=self.stop).open()

        def stop(self):
            told.set()

    told = threading.Event()
    Service()
    worker.task = object()
    assert not told.wait(0.7)
    worker.task = None
    assert told.wait(30)


def test_a_saved_exception_keeps_its_variables_and_its_lease(kv, worker):
    def task():
        session = kv.session(60).open()
        raise ValueError(session.lease.id)

    with pytest.raises(ValueError, match=r"\d") as saved:
        task()
    worker.task = None
    wait_for(lambda: all(entry.collections for entry in task_ends._keeper._entries.copy()), "a collection")
    await_renewal(saved.traceback[-1].locals["session"].lease)


@pytest.mark.parametrize("exits", [True, False], ids=["exits", "blocks"])
def test_a_callback_does_not_stop_the_renewals_of_another_client(kv, exits):
    def on_lost():
        told.set()
        sys.exit() if exits else may_return.wait()

    told, may_return = threading.Event(), threading.Event()
    with kv.session(60) as session, Client(kv.endpoints, 30) as other:
        kv.find_lease(other.session(60, on_lost).open().lease).revoke()
        try:
            assert told.wait(30)
            await_renewal(session.lease)
            await_renewal(session.lease)
        finally:
            may_return.set()


def test_closing_a_client_reports_the_leases_that_were_not_released(kv, make_client):
    client, told = make_client(kv.endpoints, 30), []
    kept, released = client.lease(60), client.lease(60)
    kept.keep_alive(lambda: told.append("kept"))
    released.keep_alive(lambda: told.append("released"))
    released.revoke()
    client.close()
    assert (told, kept.lost.is_set(), released.lost.is_set()) == ([], True, False)
    pickle.loads(pickle.dumps(bare(kept))).check()
    kept.keep_alive()
    await_renewal(kept)
    assert not kept.lost.is_set()
    client.close()
    bare(kept).deadline = time.monotonic()
    wait_for(lambda: told == ["kept"], "the callback")


def test_a_task_is_cancelled_when_the_lock_of_its_closed_client_expires(kv, prefix):
    async def hold():
        async with AsyncClient(kv.endpoints, 30) as client, client.lock(prefix, 60) as lock:
            await client.close()
            lock._session.lease.deadline = time.monotonic()
            await asyncio.sleep(30)
            pytest.fail("not cancelled")

    with pytest.raises(LockLostError):
        asyncio.run(hold())


def test_a_lease_whose_loop_has_ended_is_reported_when_it_expires(kv):
    async def keep():
        lease = await AsyncClient(kv.endpoints, 30).lease(60)
        lease.deadline = time.monotonic() + 0.3  # as if most of its TTL had passed
        await lease.keep_alive(told.set)
        return lease

    told = threading.Event()
    lease = asyncio.run(keep())
    asyncio.run(asyncio.wait_for(lease.lost.wait(), 30))
    assert told.wait(30)
