"""What every carrier has to do, with real members behind it."""

from __future__ import annotations

import asyncio
import os
from contextlib import closing
from pathlib import Path

import pytest

from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.protocol.spec import member_actor_name
from etcray.runtime import ray_runtime, state_file
from etcray.transport.link import MemberUnreachableError
from etcray.transport.memory import MemoryAddress
from etcray.transport.ray import RayAddress
from etcray.transport.selection import transport_of
from etcray_bench import failures
from etcray_storage.protocol.commands import Batch, encode_batch
from tests.cluster.writers import wait_until_healed
from tests.member.local_cluster import LocalCluster, put_batch, range_request, value_of
from tests.transport.stream_cluster import StreamCluster
from tests.waiting import wait_for

SECONDS = 30.0


class InProcess:
    def __init__(self, cluster):
        self._cluster = cluster
        self.spec = cluster.spec

    def address(self, member):
        running = self._cluster.board.members[member]
        return running.status().stream or MemoryAddress(running.answer)

    def end(self, member):
        self._cluster.stop(member)

    def bring_back(self, member):
        self._cluster.start(member)


class OnRay:
    def __init__(self, cluster, directory):
        self._cluster = cluster
        self.spec = state_file.load(directory / cluster.name, cluster.name)
        self._ended = 0

    def _report(self, member):
        return next(one for one in self._cluster.status().members if one.id == member)

    def _handle(self, member):
        return ray_runtime.find_actor(member_actor_name(self.spec.name, self._report(member).name))

    def address(self, member):
        return RayAddress(self._handle(member), self._report(member).ray_node)

    def end(self, member):
        self._ended = self._report(member).process_id
        failures.kill(self._ended)

    def bring_back(self, member):
        def is_back():
            report = self._report(member)
            return (report.ready and report.process_id not in (0, self._ended)) or None

        wait_for(is_back, "its next process")


ON_RAY = pytest.param("ray", marks=pytest.mark.cluster(shared=True))


@pytest.fixture(scope="module", params=["memory", "direct", ON_RAY])
def members(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp(request.param)
    if request.param == "ray":
        cluster = request.getfixturevalue("shared_cluster")
        status = wait_until_healed(cluster, cluster.status())
        yield OnRay(cluster, Path(status.members[0].data_directory).parents[1])
    else:
        with (LocalCluster if request.param == "memory" else StreamCluster)(directory) as cluster:
            yield InProcess(cluster)


@pytest.fixture(autouse=True)
def own_run_directory():
    """The members outlive a test, and so does the directory of their sockets."""


@pytest.fixture
def links(members):
    carrier = transport_of(members.spec)
    made = {one.id: carrier.link(one.id, members.address(one.id)) for one in members.spec.members}
    yield made
    for link in made.values():
        link.close()


def status(link):
    return api.decode_status(link.call(Kind.STATUS, b"", SECONDS))


def put(links, key, value):
    session = int.from_bytes(os.urandom(7))

    def propose(batch):
        replies = (link.call(Kind.PROPOSE, encode_batch(batch), SECONDS) for link in links.values())
        return any(api.decode_propose_reply(reply).answer is not None for reply in replies) or None

    wait_for(lambda: propose(Batch(session, 0, 0, b"", [])), "a session")
    wait_for(lambda: propose(put_batch(session, 1, {key: value})), "a put")


def wait_for_value(link, key, value):
    def has_it():
        reply = link.call(Kind.READ, range_request(key, linearizable=False), SECONDS)
        return value_of(api.decode_read_reply(reply)) == value or None

    wait_for(has_it, "the value at this member")


@pytest.mark.slow
def test_a_call_reaches_the_member_that_is_meant(links):
    assert [status(link).member for link in links.values()] == list(links)
    assert all(link.is_local() for link in links.values())


@pytest.mark.parametrize("size", [1, 96 * 1024, 1_400_000])
def test_requests_envelopes_and_answers_arrive_whole(links, size):
    value = os.urandom(size)
    put(links, b"key", value)
    for link in links.values():
        wait_for_value(link, b"key", value)


@pytest.mark.parametrize(
    "kind", [Kind.PROPOSE, Kind.READ, Kind.WATCH, Kind.HASH_KV, Kind.MESSAGES, Kind.PROOF]
)
def test_a_call_that_makes_no_sense_fails_and_the_member_goes_on(links, kind):
    link = next(iter(links.values()))
    before = status(link).incarnation
    with pytest.raises(MemberUnreachableError):
        link.call(kind, b"\xc1" * 20, SECONDS)
    assert status(link).incarnation == before


def test_a_call_that_waits_holds_up_no_other(members, links):
    put(links, b"watched", b"old")
    member = next(iter(links))
    wait_for_value(links[member], b"watched", b"old")
    poll = api.encode(api.WatchPoll(status(links[member]).revision, False, 1_000, 10.0))

    async def watch_and_ask():
        with closing(transport_of(members.spec).async_link(member, members.address(member))) as link:
            watching = asyncio.ensure_future(link.call(Kind.WATCH, poll))
            cancelled = asyncio.ensure_future(link.call(Kind.WATCH, poll))
            statuses = await asyncio.gather(*(link.call(Kind.STATUS, b"") for _ in range(20)))
            assert {api.decode_status(one).member for one in statuses} == {member}
            assert not watching.done()
            cancelled.cancel()
            await asyncio.to_thread(put, links, b"watched", b"new")
            return api.decode_watch_events(await watching)

    assert asyncio.run(watch_and_ask()).keys == [b"watched"]


def test_a_closed_link_calls_nobody(members, links):
    member, link = next(iter(links.items()))
    link.close()
    with pytest.raises(MemberUnreachableError, match="closed"):
        status(link)

    async def call_closed():
        link = transport_of(members.spec).async_link(member, members.address(member))
        link.close()
        await link.call(Kind.STATUS, b"")

    with pytest.raises(MemberUnreachableError, match="closed"):
        asyncio.run(call_closed())


@pytest.mark.slow
def test_calls_to_an_ended_member_fail_and_reach_its_next_process(members, links):
    member, link = next(iter(links.items()))
    before = status(link).incarnation
    members.end(member)
    with pytest.raises(MemberUnreachableError):
        status(link)
    put({other: one for other, one in links.items() if other != member}, b"meanwhile", b"written")
    members.bring_back(member)
    link.redirect(members.address(member))
    assert status(link).incarnation > before
    wait_for_value(link, b"meanwhile", b"written")
