"""Clients of one process share connections, logins, threads and leases, and do not disturb each other."""

import asyncio
import pickle
import select
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from etcray.client import AccessDeniedError, AsyncClient, Client
from etcray.client.aio import channels as async_channels
from etcray.client.core import http2, lanes, sharing
from etcray.client.core.identity import Identity
from etcray.client.core.steps import object_prefix
from etcray.client.sync import channels, connection
from etcray.runtime import ray_private
from etcray.testing import LocalServer
from etcray_storage.protocol.own_keys import RECEIPTS
from tests.client.conftest import bare
from tests.waiting import wait_for


@pytest.fixture
def endpoint(local_server, monkeypatch):
    monkeypatch.setattr(sharing, "_registry", sharing._Registry())
    monkeypatch.setattr(http2, "FRESH_SECONDS", 600)
    return local_server.endpoint


@pytest.fixture
def in_worker(endpoint, monkeypatch):
    monkeypatch.setattr(sharing, "outlives_clients", lambda: True)


@pytest.fixture
def sockets(monkeypatch):
    """All that clients open from now on."""
    opened, open_socket = [], channels.open_socket

    def noted(address):
        opened.append(open_socket(address))
        return opened[-1]

    for module in (channels, async_channels):
        monkeypatch.setattr(module, "open_socket", noted)
    return opened


def test_only_the_last_close_ends_the_connection(endpoint, make_client, sockets):
    first, second = make_client(endpoint), make_client(endpoint, timeout=9)
    with second.watch("shared") as watch, second.session(ttl=3) as session:
        lease = first.lease(3)
        lease.keep_alive()
        first.close()
        second.put("shared", "value")
        assert next(watch).value == b"value"
        renewed = session.lease.deadline
        wait_for(lambda: session.lease.deadline > renewed, "a renewal")
        assert bare(lease).renewal is None
    assert all(one.fileno() >= 0 for one in sockets)
    second.close()
    assert [one.fileno() for one in sockets] == [-1] * (3 if isinstance(second, Client) else 2)


@pytest.mark.parametrize("closes", [False, True])
def test_the_tasks_of_a_worker_use_one_connection_of_each_kind(endpoint, in_worker, sockets, closes):
    async def put(kv):
        async with kv.watch("task") as watch:
            await kv.put("task", "asyncio")
            assert (await anext(watch)).value == b"asyncio"
        if closes:
            await kv.close()

    arguments = pickle.dumps((Client(endpoint), AsyncClient(endpoint)))
    for _ in range(10):
        kv, async_kv = pickle.loads(arguments)
        kv.put("task", "blocking")
        asyncio.run(put(async_kv))
        if closes:
            kv.close()
    assert len(sockets) == 2


def test_a_new_client_does_not_write_into_a_connection_that_was_silent(
    endpoint, make_client, sockets, monkeypatch
):
    monkeypatch.setattr(http2, "FRESH_SECONDS", 0)
    first, second = make_client(endpoint), make_client(endpoint)
    for client in (first, first, second, first, second):
        client.put("key", "value")
    assert [one.fileno() >= 0 for one in sockets] == [False, True]


def test_watches_of_many_clients_leave_room_for_calls(endpoint, sockets):
    with ExitStack() as stack:
        kv = stack.enter_context(Client(endpoint))
        kv._channels._connection(kv.endpoints[0], lanes.OTHER, time.monotonic() + 60)._http2._calls_max = 4
        watches = [stack.enter_context(Client(endpoint)).watch("crowded") for _ in range(6)]
        stack.enter_context(ThreadPoolExecutor()).submit(kv.put, "crowded", "value").result()
        assert [next(watch).value for watch in watches] == [b"value"] * 6
    assert len(sockets) == 2


def test_one_thread_renews_the_leases_of_all_clients(endpoint):
    before = set(threading.enumerate())
    with ExitStack() as stack:
        leases = [
            stack.enter_context(stack.enter_context(Client(endpoint)).session(3)).lease for _ in range(5)
        ]
        granted = max(lease.deadline for lease in leases)
        wait_for(lambda: all(lease.deadline > granted for lease in leases), "renewals")
        assert [one.name for one in set(threading.enumerate()) - before].count("etcray-keep-alive") == 1


@pytest.mark.slow
def test_a_login_is_shared_only_with_the_same_password(make_client, sockets, monkeypatch):
    logins, logged_in = [], Identity.logged_in
    monkeypatch.setattr(
        Identity, "logged_in", lambda self, answer: logins.append(self.user) or logged_in(self, answer)
    )
    with LocalServer() as server:
        with Client(server.endpoint) as kv:
            for user in ("root", "guest"):
                kv.auth.add_user(user, "old")
            kv.auth.grant_role("root", "root")
            kv.auth.enable()
        sockets.clear()
        roots = [make_client(server.endpoint, user="root", password="old") for _ in range(3)]
        for root in roots:
            root.put("key", "value")
        for user, password in (("guest", "old"), ("root", "wrong")):
            with pytest.raises(AccessDeniedError):
                make_client(server.endpoint, user=user, password=password).get("key")
        assert (logins, len(sockets)) == (["root", "guest"], 3)
        roots[0].auth.change_password("root", "new")
        assert roots[0].get("key")
        for outdated in (roots[1], make_client(server.endpoint, user="root", password="old")):
            with pytest.raises(AccessDeniedError):
                outdated.get("key")


@pytest.mark.parametrize(("fate", "leases"), [("ack", 1), ("drop", 4), ("pickle", 4)])
def test_a_queue_handle_passes_its_lease_on_unless_that_may_hold_an_item(endpoint, prefix, fate, leases):
    def task():
        with Client(endpoint) as kv:
            message = kv.queue(prefix, ttl=60).get()
            if fate == "ack":
                message.ack()
            elif fate == "pickle":
                pickle.dumps(message)

    with Client(endpoint) as kv:
        kv.queue(prefix).put_many(range(4))
        for _ in range(4):
            task()
        assert kv.queue(prefix).stats().consumers == leases


def test_a_write_avoids_a_closed_connection_that_the_watch_of_another_client_polls(monkeypatch):
    is_polling, may_return = threading.Event(), threading.Event()

    class LatePoll:
        def register(self, *_):
            pass

        def poll(self, _):
            is_polling.set()
            may_return.wait()
            return []

    def poll():
        is_late = threading.current_thread() is not writer and not may_return.is_set()
        return LatePoll() if is_late else select.poll()

    writer = threading.current_thread()
    monkeypatch.setattr(lanes, "MAIN", lanes.OTHER)
    with LocalServer() as server, server.client() as kv, server.client().watch("/k") as events:
        monkeypatch.setattr(connection, "select", SimpleNamespace(**vars(select) | {"poll": poll}))
        try:
            with Client(server.endpoint.replace("127.0.0.1", "localhost")) as unshared:
                wait_for(lambda: unshared.put("/k", "old") and is_polling.is_set(), "the watch to poll")
            server.break_connections()
            kv.put("/k", "new")
        finally:
            may_return.set()
        assert any(event.value == b"new" for event in events)


def test_concurrent_first_writes_take_one_lease(endpoint, prefix, monkeypatch):
    monkeypatch.setattr("etcray.client.core.steps.GRANT_PAUSES_MAX", 10_000)

    async def leases_of_receipts():
        async with AsyncClient(endpoint) as kv:
            await asyncio.gather(*(kv.counter(prefix).add() for _ in range(20)))
            return {pair.lease for pair in await kv.get_prefix(object_prefix("counters", prefix) + RECEIPTS)}

    assert len(asyncio.run(leases_of_receipts())) == 1


def test_a_ray_that_does_not_name_its_task_causes_a_warning(monkeypatch):
    import ray

    monkeypatch.setattr(ray_private, "is_worker", lambda: True)
    monkeypatch.delattr(ray._raylet, "current_task_id")
    with pytest.warns(RuntimeWarning, match="release the locks of a task"):
        assert ray_private.running_task() is None


@pytest.mark.parametrize("size", [1, lanes.LARGE_BYTES])
def test_a_stuck_write_delays_no_renewal_and_a_large_one_no_other_call(
    endpoint, make_client, monkeypatch, size
):
    def send_unless_stuck(self, call):
        if call.path.endswith("/Put"):
            stuck.add(self)
        if self not in stuck:
            send(self, call)

    stuck, send = set(), http2.Http2._send_unsent
    monkeypatch.setattr(http2.Http2, "_send_unsent", send_unless_stuck)
    monkeypatch.setattr("etcray.client.core.leases.RENEWALS_PER_TTL", 1200)
    kv, writer = make_client(endpoint, 30), make_client(endpoint, 90)
    with ThreadPoolExecutor(2) as pool, kv.session(60) as session:
        pool.submit(writer.put, "stuck", bytes(size))
        wait_for(lambda: stuck)
        for _ in range(2):
            wait_for(lambda before=session.lease.deadline: session.lease.deadline > before, "a renewal")
        if size > 1:
            assert pool.submit(kv.status).result()
        monkeypatch.setattr(http2.Http2, "_send_unsent", send)
        writer.close()


def test_a_client_that_has_only_renewed_for_long_writes_into_a_new_connection(
    endpoint, make_client, sockets, monkeypatch
):
    monkeypatch.setattr("etcray.client.core.leases.RENEWALS_PER_TTL", 1200)
    kv = make_client(endpoint, 30)
    with kv.session(60) as session:
        monkeypatch.setattr(http2, "PING_SECONDS", 0.2)
        before = time.monotonic()
        wait_for(lambda: session.lease.deadline > before + 60.3, "renewals")
        kv.put("key", "value")
        assert sockets[0].fileno() == -1
