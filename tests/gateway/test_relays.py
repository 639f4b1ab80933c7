"""Many gateways in front of real members, with the calls to each member counted."""

from __future__ import annotations

import asyncio
import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from etcray import Client
from etcray.gateway.dispatch.relays import Relays
from etcray.gateway.dispatch.tickets import FutureTicket
from etcray.gateway.server import GatewayServer
from etcray.member.consensus import merging
from etcray.protocol.methods import Kind
from etcray.protocol.spec import Timing
from etcray.protocol.tuning import RELAY_ABOVE_GATEWAYS
from etcray.testing.loop_thread import LoopThread
from etcray.transport.link import Links, MemberUnreachableError
from etcray.transport.memory import MemoryAddress
from etcray.transport.selection import transport_of
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.proto.rpc_pb2 import WatchCreateRequest, WatchResponse
from etcray_storage.protocol.commands import CommandKind, ReadKind
from tests.member.local_cluster import LocalCluster, make_spec
from tests.transport.stream_cluster import StreamCluster, address_of
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

GATEWAYS = RELAY_ABOVE_GATEWAYS + 4


class CountedLink:
    def __init__(self, cluster, member, link):
        self._cluster, self._member, self._link = cluster, member, link

    async def call(self, kind, request):
        self._cluster.calls[self._member, kind] += 1
        if (self._member, kind) in self._cluster.unknown:
            raise MemberUnreachableError("this call fails")
        return await self._link.call(kind, request)


class Gateways:
    """`calls` counts the calls of all gateways by member and kind."""

    def __init__(self, directory):
        super().__init__(directory, spec=make_spec(directory, 3, Timing(heartbeat_ms=100, election_ms=3_000)))
        self.calls, self.unknown = Counter(), set()
        self.servers, self.endpoints, self._links = [], [], []
        self._loop = LoopThread()
        self.run = self._loop.run
        self.leader()
        self.run(self._open())

    async def _open(self):
        for index in range(GATEWAYS):
            links = Links(transport_of(self.spec).async_link)
            links.set_addresses({member: self.address_for_gateway(member) for member in self.board.members})
            counted = {member: CountedLink(self, member, link) for member, link in links.by_member.items()}
            server = GatewayServer(self.spec.cluster_id, counted, [], random.Random(index))
            server.dispatcher.set_gateways(GATEWAYS, index)
            await server.dispatcher.statuses(30)
            self.endpoints.append(f"127.0.0.1:{await server.open('127.0.0.1', 0)}")
            self.servers.append(server)
            self._links.append(links)
        self.calls.clear()

    def calls_to_leader(self):
        leader = self.leader().spec.id
        return {kind: count for (member, kind), count in self.calls.items() if member == leader}

    def never_hedge(self):
        """On a busy machine a relay may be late, and gateways would call the leader too."""
        for server in self.servers:
            server.dispatcher.router.relays.pause_seconds = 60.0

    def relay(self):
        return self.servers[0].dispatcher.router.relay()

    def put_at_all(self, prefix):
        async def put():
            request = rpc.PutRequest(value=b"v")
            replies = []
            for index, server in enumerate(self.servers):
                request.key = b"%s%d" % (prefix, index)
                replies.append(server.dispatcher.propose(CommandKind.PUT, request.SerializeToString()))
            return [reply.revision for reply in await asyncio.gather(*replies)]

        return self.run(put())

    async def _close(self):
        await asyncio.gather(*(server.stop(0.1) for server in self.servers))
        for links in self._links:
            links.close()

    def __exit__(self, *exception):
        self.run(self._close())
        try:
            super().__exit__(*exception)
        finally:
            self._loop.close()


class ByCalls(Gateways, LocalCluster):
    def address_for_gateway(self, member):
        def answer(kind, request):
            if member not in self.board.members:
                raise MemberUnreachableError("the member is stopped")
            return self.board.members[member].answer(kind, request)

        return MemoryAddress(answer)


class BySockets(Gateways, StreamCluster):
    def address_for_gateway(self, member):
        return address_of(self.spec, member)


@pytest.fixture(autouse=True)
def busy_leader(monkeypatch):
    """Without the leader's reports, gateways always relay. `tests/simulation/test_relays.py` has reports."""
    monkeypatch.setattr(Relays, "observe", lambda *_: None)


@pytest.fixture(params=[ByCalls, BySockets], ids=["ray", "direct"])
def cluster(request, tmp_path):
    with request.param(tmp_path) as served:
        yield served


@pytest.fixture
def by_calls(tmp_path):
    with ByCalls(tmp_path) as served:
        yield served


def test_writes_reads_and_renewals_of_all_gateways_reach_the_leader_merged(cluster, monkeypatch):
    monkeypatch.setattr(merging, "HOLD_SECONDS_PER_CALL", 0.02)  # the same merging on a busy machine
    monkeypatch.setattr(merging, "HOLD_SECONDS_MAX", 0.2)
    cluster.never_hedge()
    cluster.put_at_all(b"first")
    before = cluster.leader().status().last_index
    revisions = [revision for _ in range(10) for revision in cluster.put_at_all(b"key")]
    assert sorted(revisions) == list(range(GATEWAYS + 2, 11 * GATEWAYS + 2))
    assert cluster.leader().status().last_index - before <= 30

    with ExitStack() as stack:
        clients = [stack.enter_context(Client(endpoint)) for endpoint in cluster.endpoints]
        for number, client in enumerate(clients):
            clients[number - 1].put("read", str(number))
            assert client.get("read").value == str(number).encode()

    async def renew():
        leases = [
            rpc.LeaseGrantRequest(ID=100 + at, TTL=100 + at).SerializeToString() for at in range(GATEWAYS)
        ]
        dispatchers = [server.dispatcher for server in cluster.servers]
        await asyncio.gather(*(dispatchers[0].propose(CommandKind.LEASE_GRANT, lease) for lease in leases))
        futures = [asyncio.get_running_loop().create_future() for _ in dispatchers]
        for at, dispatcher in enumerate(dispatchers):
            dispatcher.submit_keep_alive(100 + at, FutureTicket(futures[at]))
        return [rpc.LeaseKeepAliveResponse.FromString(reply.body) for reply in await asyncio.gather(*futures)]

    assert [(one.ID, one.TTL) for one in cluster.run(renew())] == [(100 + at,) * 2 for at in range(GATEWAYS)]
    assert cluster.calls_to_leader() == {}


def test_what_only_the_leader_can_answer_goes_to_the_leader(by_calls):
    by_calls.never_hedge()

    async def time_to_live():
        dispatcher = by_calls.servers[0].dispatcher
        await dispatcher.propose(
            CommandKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=90).SerializeToString()
        )
        request = rpc.LeaseTimeToLiveRequest(ID=7).SerializeToString()
        reply = await dispatcher.read(ReadKind.LEASE_TIME_TO_LIVE, request, serializable=False)
        return rpc.LeaseTimeToLiveResponse.FromString(reply.body).TTL

    assert 0 < by_calls.run(time_to_live()) <= 90
    with Client(by_calls.endpoints[0]) as client:
        client.put("large", b"v" * 100_000)
    calls = by_calls.calls_to_leader()
    assert (calls[Kind.READ], calls[Kind.PROPOSE]) == (1, 1)


def test_a_relay_answers_no_read_from_a_state_that_lacks_an_acknowledged_write(by_calls):
    by_calls.never_hedge()
    relay, leader = by_calls.relay(), by_calls.leader().spec.id
    by_calls.board.cut.add((leader, relay))  # the relay still reaches the leader, and gets no entries
    with Client(by_calls.endpoints[0]) as client:
        client.put("key", "new")
        reading = ThreadPoolExecutor(1).submit(client.get, "key")
        assert by_calls.dump(relay) == {}
        wait_for(lambda: by_calls.calls[relay, Kind.STATUS] or reading.done() or None, "a slow read")
        by_calls.heal()
        assert reading.result().value == b"new"


@pytest.mark.parametrize("lost", ["relay", "leader"])
def test_the_loss_of_a_member_is_a_pause_and_no_write_is_applied_twice(cluster, lost):
    cluster.put_at_all(b"first")
    member = cluster.relay() if lost == "relay" else cluster.leader().spec.id
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(lambda: [one for _ in range(10) for one in cluster.put_at_all(b"key")])
        cluster.stop(member)
        assert sorted(writing.result()) == list(range(GATEWAYS + 2, 11 * GATEWAYS + 2))
    cluster.put_at_all(b"again")
    assert cluster.relay() not in (0, member, cluster.leader().spec.id)


def test_a_gateway_calls_the_leader_if_all_relays_fail(by_calls):
    by_calls.unknown |= {(member, Kind.RELAY) for member in by_calls.board.members}
    assert len(set(by_calls.put_at_all(b"key"))) == GATEWAYS
    assert by_calls.calls_to_leader()[Kind.PROPOSE] >= GATEWAYS


class Watch:
    """One watcher in a gateway's hub."""

    def __init__(self, cluster, index, key, **options):
        self._cluster, self._feed = cluster, cluster.servers[index].watches
        self.on_loop(self._open)
        wait_for(lambda: self._feed.hub.position, "the hub's position")
        self.create(key, **options)

    def _open(self):
        self._stream = self._feed.hub.open_stream(lambda: None)
        self._feed.when_ready(lambda: None)

    def on_loop(self, function):
        async def call():
            return function()

        return self._cluster.run(call())

    def create(self, key, **options):
        hub, request = self._feed.hub, WatchCreateRequest(key=key, **options)
        self.on_loop(lambda: hub.create(self._stream, request, hub.highest_revision(), 0.0))
        assert self.next().created

    def next(self):
        taken = wait_for(
            lambda: self.on_loop(lambda: self._feed.hub.take(self._stream, 1)) or None, "a response"
        )
        return WatchResponse.FromString(taken[0])

    def revisions(self, count):
        found = []
        while len(found) < count:
            found += [event.kv.mod_revision for event in self.next().events]
        return found

    def progress(self):
        self.on_loop(lambda: self._feed.hub.request_progress(self._stream))
        return self.next().header.revision

    def wait_until_filtered(self):
        wait_for(lambda: self._feed.hub.subscription.bounds or None, "a poll for the watched keys")


def test_watchers_cost_the_leader_no_call_and_those_of_other_keys_cost_none_for_a_write(cluster, monkeypatch):
    cluster.never_hedge()
    monkeypatch.setattr("etcray.gateway.watch.subscription.UPDATE_SECONDS", 0.0)
    watches = [Watch(cluster, index, b"mine%d" % index) for index in range(GATEWAYS)]
    for watch in watches:
        watch.wait_until_filtered()
    monkeypatch.setattr("etcray.gateway.watch.hub.WATCH_POLL_SECONDS", 10.0)
    monkeypatch.setattr("etcray.gateway.watch.feed.POLL_TIMEOUT_SECONDS", 60.0)
    monkeypatch.setattr("etcray.gateway.watch.feed.LAG_SECONDS_MAX", 60.0)
    assert [watch.progress() for watch in watches] == [1] * GATEWAYS
    ring = cluster.board.members[cluster.relay()]._require_open().applier.events
    wait_for(lambda: len(ring._waiting) == GATEWAYS or None, "one waiting poll of each gateway")
    cluster.calls.clear()
    last = max(max(cluster.put_at_all(b"other")) for _ in range(5))
    assert [kind for _, kind in cluster.calls if kind is Kind.WATCH] == []

    wait_for(lambda: ring._revision == last or None, "the relay to apply all writes")
    assert [watch.progress() for watch in watches] == [last] * GATEWAYS
    revisions = cluster.put_at_all(b"mine")
    assert [watch.revisions(1)[0] for watch in watches] == revisions
    assert cluster.calls_to_leader() == {}


def test_a_new_watcher_gets_the_events_and_the_compaction_that_the_filter_had_hidden(by_calls):
    watch = Watch(by_calls, 0, b"quiet")
    watch.wait_until_filtered()
    with Client(by_calls.endpoints[0]) as client:
        for value in "abc":
            client.put("busy", value)
        client.compact(3)
        watch.create(b"busy", start_revision=2)
        assert watch.next().compact_revision == 3
        watch.create(b"busy", start_revision=3)
        client.put("busy", "d")
        assert watch.revisions(3) == [3, 4, 5]


def test_watchers_lose_no_event_when_their_relay_stops_or_has_no_thread_for_their_poll(by_calls):
    watches = [Watch(by_calls, index, b"key", range_end=b"kez") for index in range(2)]
    revisions = by_calls.put_at_all(b"key")
    by_calls.stop(by_calls.relay())
    for member in by_calls.board.members.values():
        member._require_open().watching._polls = threading.BoundedSemaphore(1)
    revisions += by_calls.put_at_all(b"key")
    assert [watch.revisions(2 * GATEWAYS) for watch in watches] == [sorted(revisions)] * 2
