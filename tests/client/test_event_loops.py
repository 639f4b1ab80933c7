"""One asyncio client in several event loops: in turn, as with `asyncio.run`, and in threads, as with Ray's
concurrency groups."""

from __future__ import annotations

import asyncio
import gc
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psutil
import pytest

from etcray.client import AsyncClient, Client, InvalidRequestError, WatchCancelledError
from etcray.protocol.spec import ClientAuth
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for


async def use_everything(kv, name):
    async with kv.watch(name) as watch, kv.lock("loops/lock"):
        await asyncio.gather(kv.put(name, "1"), kv.counter("loops").add())
        assert (await anext(watch)).value == b"1"


def connections_to(address):
    port = int(address.rpartition(":")[2])
    return sum(bool(one.raddr) and one.raddr.port == port for one in psutil.Process().net_connections())


def test_loops_in_turn_each_connect_and_leave_no_socket(gateway):
    gc.collect()
    kv, before = AsyncClient(gateway.address), connections_to(gateway.address)
    for number in range(3):
        asyncio.run(use_everything(kv, f"loops/{number}"))
        assert connections_to(gateway.address) <= before


def test_loops_in_threads_share_a_client_that_logs_in():
    with ServingGateway(client_auth=ClientAuth(bcrypt_cost=4)) as gateway, ThreadPoolExecutor(3) as pool:
        with Client(gateway.address) as root:
            root.auth.add_role("root")
            root.auth.add_user("root", "secret")
            root.auth.grant_role("root", "root")
            root.auth.enable()
        kv, start = AsyncClient(gateway.address, 30, user="root", password="secret"), threading.Barrier(3)

        async def work(name):
            start.wait()
            await asyncio.gather(*(use_everything(kv, f"loops/{name}{number}") for number in range(2)))

        list(pool.map(lambda name: asyncio.run(work(name)), "abc"))
        assert asyncio.run(kv.counter("loops").get()) == 6


def test_the_next_loop_renews_the_leases_of_a_closed_one(gateway):
    kv = AsyncClient(gateway.address)

    async def grant():
        lease = await kv.lease(60)
        await lease.keep_alive()
        return lease

    async def renewed():
        await kv.get("any")
        while lease.deadline == due:
            await asyncio.sleep(0.01)
        await lease.revoke()

    lease = asyncio.run(grant())
    lease.deadline = due = time.monotonic() + 15  # as if most of its TTL had passed
    asyncio.run(asyncio.wait_for(renewed(), 14))
    assert not lease.lost.is_set()


def test_a_watch_is_read_in_its_own_loop_and_ended_from_any(gateway):
    kv = AsyncClient(gateway.address)
    for end in (lambda watch: watch.cancel(), lambda _: asyncio.run(kv.close())):
        watch = kv.watch("loops/quiet")
        with ThreadPoolExecutor(1) as pool:
            reader = pool.submit(asyncio.run, watch.next_batch(30))
            wait_for(lambda watch=watch: watch._state.was_created)
            with pytest.raises(InvalidRequestError, match="another event loop"):
                asyncio.run(watch.next_batch())
            end(watch)
            with pytest.raises(WatchCancelledError):
                reader.result()


@pytest.mark.parametrize("ended_by", ["close", "the end of the loop"])
def test_a_connection_that_waits_for_the_preface_is_closed_too(ended_by):
    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as accepted:
        listener.setblocking(False)
        kv = AsyncClient(f"127.0.0.1:{listener.getsockname()[1]}", 30)

        async def connect():
            loop, call = asyncio.get_running_loop(), asyncio.create_task(kv.get("any"))
            peer = accepted.enter_context((await loop.sock_accept(listener))[0])
            assert await loop.sock_recv(peer, 1)
            call.cancel()
            if ended_by == "close":
                await kv.close()
            return peer

        gc.disable()  # a collection would close the socket, too
        accepted.callback(gc.enable)
        peer = asyncio.run(connect())
        peer.settimeout(5)
        while peer.recv(4096):
            pass


@pytest.mark.parametrize("turns", range(5))
def test_a_close_from_another_loop_leaves_no_socket_however_soon_the_first_loop_ends(gateway, turns):
    gc.collect()
    kv, before = AsyncClient(gateway.address), connections_to(gateway.address)

    async def use():
        await kv.get("any")
        with ThreadPoolExecutor(1) as pool:
            pool.submit(asyncio.run, kv.close()).result()
        for _ in range(turns):
            await asyncio.sleep(0)

    asyncio.run(use())
    assert connections_to(gateway.address) <= before


@pytest.mark.parametrize("turns", range(5))
def test_a_close_during_the_shutdown_of_another_loop_leaves_no_task(gateway, turns):
    kv = AsyncClient(gateway.address)
    with asyncio.Runner() as runner, ThreadPoolExecutor(1) as pool:
        loop = runner.get_loop()
        runner.run(kv.get("any"))
        pool.submit(asyncio.run, kv.close()).result()
        for _ in range(turns):
            loop.call_soon(loop.stop)
            loop.run_forever()
        assert not asyncio.all_tasks(loop)
