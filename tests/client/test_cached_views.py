"""Cached views of both clients, against etcray and etcd."""

from __future__ import annotations

import asyncio
import pickle
import random
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from etcray.client import (
    AccessDeniedError,
    AsyncClient,
    CacheTooLargeError,
    Client,
    Delete,
    EtcrayError,
    NotAnsweredError,
    Put,
    StaleCacheError,
    cache,
)
from etcray.client.core import caching, watching
from etcray.protocol.spec import ClientAuth
from etcray_bench.etcd import EtcdCluster, free_ports
from tests.addons.migration.support import Proxy
from tests.client.conftest import bare
from tests.etcd_tools import distributions, require_etcd
from tests.gateway.served_members import ServedByCalls
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for

HOUR = 3_600
ETCDS = {found.version: found.etcd for found in distributions() if found.etcd}


class Foreign(Client):
    """A client that acts as that of another process: the copies are not told of its writes."""

    def _call(self, call):
        def attempt(endpoint, seconds):
            return self._channels.call(endpoint, call.method, call.request, seconds)

        return call.read_answer(self._repeat(attempt, writes=call.writes))


class Network(Proxy):
    """While `flows` is cleared, responses are held back. `reconnect` breaks the current connections."""

    def __init__(self, address):
        self.flows = threading.Event()
        self.flows.set()
        super().__init__(address)
        self.drops_answer = lambda: not self.flows.wait(60)

    def reconnect(self, address=None):
        self.is_cut = True
        self.flows.set()
        wait_for(lambda: not any(thread.is_alive() for thread in self._threads[1:]), "closed connections")
        if address is not None:
            self._server = ("127.0.0.1", int(address.rpartition(":")[2]))
        self.is_cut = False


def copy_threads():
    return [thread for thread in threading.enumerate() if thread.name == "etcray-cache"]


@pytest.fixture(autouse=True)
def loads(monkeypatch):
    """The prefix of each load. All copies end with the test."""
    prefixes, load = [], caching.Mirror.load
    monkeypatch.setattr(
        caching.Mirror, "load", lambda self, send: (prefixes.append(self._prefix), load(self, send))
    )
    yield prefixes
    for copy in [*cache._copies._running.values()]:
        copy.stop()
    wait_for(lambda: not copy_threads(), "the end of the copies' threads")


@pytest.fixture
def other(server):
    with Foreign(server) as client:
        client.delete("", prefix=True)
        yield client


def texts(result):
    return {pair.key_text: pair.text for pair in result}


# --- the model --------------------------------------------------------------------------------


@pytest.fixture(scope="module", params=["members", *ETCDS])
def store(request, tmp_path_factory):
    """An endpoint, and a function that changes the leader behind it."""
    directory = tmp_path_factory.mktemp("store")
    if request.param == "members":
        with ServedByCalls(directory) as served:
            yield served.endpoint, served.change_leader
    else:
        with EtcdCluster(directory, members=1, binary=ETCDS[request.param]) as etcd:
            yield etcd.endpoints[0], lambda: None


class Model:
    """Writes to the store, and remembers the state of the prefix at each revision."""

    def __init__(self, rng, prefix, revision):
        self.rng, self.prefix, self.revision = rng, prefix, revision
        self.states = {revision: {}}

    def write(self, client):
        """One transaction. Returns whether it was to the prefix."""
        rng, state, operations = self.rng, dict(self.states[self.revision]), [Put("elsewhere", "")]
        for key in (self.prefix + name for name in rng.sample("abcdef", rng.choice([0, 1, 1, 2, 5]))):
            if rng.random() < 0.35:
                operations.append(Delete(key))
                state.pop(key, None)
            else:
                state[key] = str(self.revision)
                operations.append(Put(key, state[key]))
        self.revision += 1
        self.states[self.revision] = state  # before the write, for concurrent readers
        assert client.txn().then(*operations).commit().revision == self.revision
        return len(operations) > 1

    def check(self, view, at_least):
        result = view.get_prefix()
        assert texts(result) == self.states[result.revision]
        assert result.revision >= at_least
        return result.revision


@pytest.mark.slow
def test_a_view_is_the_state_at_one_revision_through_faults(store, make_client, monkeypatch, is_long, loads):
    endpoint, change_leader = store
    monkeypatch.setattr(watching, "WATCH_QUEUE_EVENTS_MAX", 4)  # so that the watch pauses, and falls behind
    monkeypatch.setattr(caching, "PAGE_KEYS_FIRST", 1)
    for seed in range(12 if is_long else 1):
        with ExitStack() as stack:
            network, foreign = (
                stack.enter_context(Network(endpoint)),
                stack.enter_context(Foreign(endpoint, 30)),
            )
            own, prefix = make_client(endpoint, 30), f"model/{seed}/"
            rng = random.Random(f"{seed} {type(bare(own)).__name__}")
            model = Model(
                rng, prefix, foreign.txn().then(Delete(prefix, prefix=True), Put("x", "")).commit().revision
            )
            view = make_client(network.address, 30).cached(prefix, max_staleness=rng.choice([0.3, HOUR]))
            stack.callback(view.close)
            done = threading.Event()

            def read_on(model=model, view=view, done=done):
                seen = 0
                while not done.wait(0.004):
                    seen = model.check(view, seen)

            reader = stack.enter_context(ThreadPoolExecutor(1)).submit(read_on)
            stack.callback(done.set)
            loads.clear()
            run_steps(model, view, own, foreign, network, change_leader)
            done.set()
            reader.result()
            assert len(loads) > 1


def run_steps(model, view, own, foreign, network, change_leader):
    steps = 30 * ["foreign"] + 12 * ["own", "sync"] + 3 * ["backlog", "disconnect"] + ["failover"]
    model.rng.shuffle(steps)
    seen = model.check(view, 0)
    for step in steps:
        if step == "foreign":
            model.write(foreign)
        elif step == "own" and model.write(own):
            seen = model.revision
        elif step == "sync":
            seen = view.sync()
            assert seen == model.revision
        elif step == "failover":
            change_leader()
        elif step in ("backlog", "disconnect"):
            network.flows.clear()
            for _ in range(8):
                model.write(foreign)
            foreign.compact(model.revision)
            network.flows.set() if step == "backlog" else network.reconnect()
        seen = model.check(view, seen)
    model.check(view, view.sync())


# --- single guarantees ------------------------------------------------------------------------


@pytest.mark.slow
def test_a_paused_watch_misses_no_delete_at_the_compacted_revision(store, make_client, monkeypatch):
    """Older releases of etcd lose that event (etcd-io/etcd 18089)."""
    endpoint, _ = store
    monkeypatch.setattr(watching, "WATCH_QUEUE_EVENTS_MAX", 1)
    take, is_held, watches = cache._SingleStreamWatch.take, threading.Event(), set()

    def take_unless_held(watch):
        watches.add(watch._state)
        return None if is_held.is_set() else take(watch)

    monkeypatch.setattr(cache._SingleStreamWatch, "take", take_unless_held)
    with Foreign(endpoint, 30) as foreign:
        foreign.delete("paused/", prefix=True)
        view = make_client(endpoint, 30).cached("paused/", max_staleness=HOUR)
        is_held.set()
        view.sync()
        foreign.put("paused/a", "1")
        wait_for(lambda: any(one._batches for one in [*watches]), "a full queue")
        revision = foreign.txn().then(Delete("paused/a"), Put("paused/b", "2")).commit().revision
        wait_for(lambda: any(one.phase is watching.Phase.PAUSED for one in [*watches]), "a paused watch")
        foreign.compact(revision, physical=True)
        is_held.clear()
        view.sync()
        assert texts(view.get_prefix()) == {"paused/b": "2"}
        view.close()


def test_hits_send_nothing_and_the_watch_keeps_them_current(client, other, monkeypatch, loads):
    other.put("p/a", "1")
    view = client.cached("p/", max_staleness=HOUR)
    assert view.get("p/a") == other.get("p/a")
    monkeypatch.setattr(caching.Mirror, "probe", None)
    client.put("elsewhere", "")
    other.txn().then(Delete("p/a"), Put("p/b/1", "2"), Put("p/c", "3")).commit()
    wait_for(lambda: view.get(b"p/a") is None, "the event")
    assert texts(view.get_prefix("p/b/")) == {"p/b/1": "2"}
    assert loads == [b"p/"]
    with pytest.raises(ValueError, match="does not start with the cached prefix 'p/'"):
        view.get("q")


def test_a_cached_dictionary_shows_its_own_writes_and_no_receipts(other, server, loads):
    with Client(server) as kv:
        config = pickle.loads(pickle.dumps(kv.dict("config/").cached(max_staleness=HOUR)))
        config["model"] = {"layers": 4}
        config["model"]["layers"] = 0
        assert config["model"] == {"layers": 4}
        for count in range(1, 4):
            config.modify("count", lambda old: old + 1, default=0)
            assert config["count"] == count
        assert config.pop("model") == {"layers": 4}
        assert (dict(config.items()), len(config), "model" in config) == ({"count": 3}, 1, False)
        lease = kv.lease(60)
        other.put("config/leased", "1", lease=lease.id)
        config.sync()
        assert list(config) == ["count", "leased"]
        lease.revoke()
        assert list(config) == ["count"]
    assert loads == [b"config/"]


def test_a_read_is_as_new_as_any_event_that_the_process_has_seen(client, other, monkeypatch):
    """The copy's own watch is held back until a reader asks for a confirmation."""
    monkeypatch.setattr(cache._CacheLoader, "advance", cache._CacheLoader._wait)
    view = client.cached("p/", max_staleness=HOUR)
    assert view.get("p/a") is None
    with client.watch("p/", prefix=True) as watch:
        for number in range(6):
            other.delete("p/a") if number % 2 else other.put("p/a", str(number))
            (event,) = watch.next_batch(30).events
            assert view.get("p/a") == (None if event.is_delete else event.kv)


def test_a_cached_dictionary_is_as_new_as_its_watch(other, server, monkeypatch):
    monkeypatch.setattr(cache._CacheLoader, "advance", cache._CacheLoader._wait)
    with Client(server) as kv, kv.dict("d/").watch() as changes:
        config = kv.dict("d/").cached(max_staleness=HOUR)
        assert not config
        other.dict("d/")["model"] = 1
        assert next(changes).value == config["model"] == 1


def test_a_view_is_confirmed_behind_a_proxy_that_drops_progress_requests(gateway, tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [require_etcd(), "grpc-proxy", "start", "--endpoints", gateway.address, "--data-dir", tmp_path]
    command += ["--listen-addr", address, "--advertise-client-url", address]
    with ExitStack() as stack:
        stack.callback(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)).kill)
        other, kv = stack.enter_context(Foreign(gateway.address)), stack.enter_context(Client(address, 20))
        view = kv.cached("behind/")
        for number in range(3):
            other.put("behind/a", str(number))
            assert other.put("elsewhere", "").revision == view.sync()
            assert view.get("behind/a").text == str(number)


def test_a_write_without_an_answer_is_visible_if_it_was_applied(gateway):
    with Network(gateway.address) as events, Proxy(gateway.address) as lossy, Client(lossy.address) as kv:
        view = Client(events.address, timeout=0.5).cached("lost/", max_staleness=HOUR)
        wait_for(lambda: is_served(view))
        kv.get("connects")
        events.flows.clear()
        with Foreign(gateway.address) as direct:
            lossy.drops_answer = lambda: direct.get("lost/a") is not None
            with pytest.raises(NotAnsweredError):
                kv.put("lost/a", "1")
        assert not is_served(view)
        events.flows.set()
        wait_for(lambda: is_served(view))
        assert view.get("lost/a").text == "1"


def is_served(view):
    with suppress(StaleCacheError):
        view.get_prefix()
        return True
    return False


def test_tasks_with_their_own_clients_and_event_loops_load_once(other, server, loads):
    other.put("p/a", "1")
    sent = pickle.dumps(AsyncClient(server).dict("p/").cached())

    async def task():
        config = pickle.loads(sent)
        async with config._client:
            return await asyncio.gather(config.get("a"), config.snapshot())

    assert [asyncio.run(task()) for _ in range(3)] == 3 * [[1, {"a": 1}]]
    view = Client(server).cached("p/", max_staleness=1)
    assert (view.get("p/a").text, loads) == ("1", [b"p/"])
    view.close()
    assert (view.get("p/a").text, loads) == ("1", 2 * [b"p/"])


def test_a_stale_view_raises_or_waits_for_the_store(make_client, gateway):
    with Network(gateway.address) as network, Foreign(gateway.address) as foreign:
        foreign.put("stale/a", "old")
        patient = make_client(network.address, 60)
        raising = patient.cached("stale/", max_staleness=0.2, when_stale="raise")
        waiting, lenient = (
            patient.cached("stale/", max_staleness=0.2),
            patient.cached("stale/", max_staleness=HOUR),
        )
        assert [view.get("stale/a").text for view in (raising, waiting, lenient)] == 3 * ["old"]
        network.flows.clear()
        foreign.put("stale/a", "new")
        wait_for(lambda: not is_served(raising), "the staleness limit")
        with pytest.raises(StaleCacheError, match=r"'stale/' is older than 0\.2 s"):
            raising.get("stale/a")
        with pytest.raises(StaleCacheError, match=r"not brought up to date in 0\.1 s"):
            make_client(network.address, 0.1).cached("stale/").sync()
        assert lenient.get("stale/a").text == "old"
        threading.Timer(0.05, network.flows.set).start()
        assert waiting.get("stale/a").text == "new"
        wait_for(lambda: is_served(raising), "recovery")
        # A probe that is under way when the network goes would be retried for the client's whole timeout.
        for view in (raising, waiting, lenient):
            view.close()
        wait_for(lambda: not copy_threads(), "the end of the copies' threads")


@pytest.mark.parametrize("writes", [1, 3, 9], ids=["lower revision", "same revision", "higher revision"])
def test_a_restored_store_with_the_same_cluster_id_is_loaded_again(writes):
    with ServingGateway() as first, ServingGateway() as restored, Network(first.address) as network:
        with Foreign(first.address) as before, Foreign(restored.address) as after:
            for number in range(3):
                before.put(f"p/{number}", "before")
            for number in range(writes):
                after.put(f"p/{number}", "after")
            expected = after.get_prefix("p/")
        view = Client(network.address, 30).cached("p/", max_staleness=HOUR)
        assert view.get("p/2").text == "before"
        network.reconnect(restored.address)
        wait_for(lambda: view.get("p/0").text == "after", "the new load")
        assert view.get_prefix() == expected


def test_a_view_fails_over_to_another_cluster_without_mixing_them(gateway, etcd):
    with Network(gateway.address) as network, Foreign(gateway.address) as one, Foreign(etcd.endpoints) as two:
        one.put("two/first", "")
        two.put("two/second", "")
        view = Client([network.address, *etcd.endpoints], 30).cached("two/")
        assert list(texts(view.get_prefix())) == ["two/first"]
        network.is_cut = True
        view.sync()
        assert list(texts(view.get_prefix())) == ["two/second"]


def test_the_memory_limit_holds_for_loads_and_events(client, other):
    view = client.cached("p/", max_bytes=10_000)
    assert not view.get_prefix()
    other.put("p/large", bytes(10_000))
    for read in (view.sync, view.get_prefix):
        with pytest.raises(CacheTooLargeError, match="max_bytes=10,000"):
            read()
    other.put("p/large", "small")
    assert view.get("p/large").text == "small"


def test_copies_end_when_they_are_idle_or_too_many(gateway, monkeypatch, loads):
    monkeypatch.setattr(cache, "COPIES_MAX", 2)
    a, b, c = (Client(gateway.address).cached(prefix, max_staleness=0.1) for prefix in "abc")
    for view in (a, b, a, c, a, b):
        view.get_prefix()
    assert loads == [b"a", b"b", b"c", b"b"]
    monkeypatch.setattr(cache, "IDLE_SECONDS", 0)
    wait_for(lambda: not copy_threads(), "idle copies to end")
    assert not cache.known_writes.listeners


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["etcray", *ETCDS])
def test_a_view_has_only_what_its_user_may_read(kind, tmp_path):
    with ExitStack() as stack:
        if kind == "etcray":
            endpoint = stack.enter_context(ServingGateway(client_auth=ClientAuth(bcrypt_cost=4))).address
        else:
            etcd = EtcdCluster(tmp_path, members=1, binary=ETCDS[kind], options={"--bcrypt-cost": "4"})
            endpoint = stack.enter_context(etcd).endpoints[0]
        root = stack.enter_context(Foreign(endpoint, user="root", password="secret"))
        for user in ("root", "ann", "bob"):
            root.auth.add_role(user)
            root.auth.add_user(user, "secret")
            root.auth.grant_role(user, user)
        root.auth.grant_permission("ann", "read", "p/", prefix=True)
        root.auth.grant_permission("ann", "read", "p/")
        root.auth.enable()
        root.put("p/a", "1")
        view = Client(endpoint, 30, user="ann", password="secret").cached("p/", max_staleness=0.3)
        assert view.get("p/a").text == "1"
        assert root.put("elsewhere", "").revision == view.sync()
        for access in ({"user": "bob", "password": "secret"}, {"user": "ann", "password": "wrong"}, {}):
            with pytest.raises(AccessDeniedError):
                Client(endpoint, 30, **access).cached("p/").get("p/a")
        root.auth.revoke_permission("ann", "p/", prefix=True)
        for read in (view.sync, view.get_prefix):
            with pytest.raises(AccessDeniedError):
                read()


@pytest.mark.parametrize("outage", ["silent", "refusing"])
@pytest.mark.parametrize("is_loaded", [True, False], ids=["probing", "starting"])
def test_a_closed_view_does_not_wait_for_the_timeout_of_its_call(outage, is_loaded):
    with ServingGateway() as gateway, Client(gateway.address, timeout=HOUR) as client:
        view = client.cached("p/")
        if is_loaded:
            view.sync()
        gateway.member.silent, gateway.member.leaderless = outage == "silent", outage == "refusing"
        calls = gateway.call(gateway.server.counters).calls
        outcome = cache._copies.attach(client, b"p/", view._reader._options).request()
        wait_for(lambda: gateway.call(gateway.server.counters).calls > calls, "the copy's call")
        view.close()
        wait_for(lambda: not copy_threads(), "the end of the copy's thread")
        assert isinstance(outcome.result(), EtcrayError)
