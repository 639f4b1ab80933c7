"""A simple token is valid at every gateway for as long as it is used at one. Time is simulated."""

from __future__ import annotations

import asyncio
import queue
import random
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from etcray.gateway.auth import callers, token_uses
from etcray.gateway.server import GatewayServer
from etcray.member.leases import token_table
from etcray.member.leases.token_table import TokenTable
from etcray.protocol import member as api
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.types import ClusterId, MemberId
from tests.gateway import local_member
from tests.gateway.json_calls import b64, post
from tests.gateway.local_member import CLUSTER_ID, MEMBER_ID, LocalMember
from tests.gateway.serving import ServingGateway
from tests.gateway.test_auth import CHEAP, as_user, populate
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

TTL = CHEAP.token_ttl_seconds
LATE = TTL + callers.REPORT_SECONDS_MAX + 1
"""By then an idle token has expired."""
INVALID = "etcdserver: invalid auth token"


class Gateways:
    """Gateways of one cluster with a leader and a follower, and root's token."""

    def __init__(self, first: ServingGateway) -> None:
        self.skipped = 0.0
        self.first = first
        self.leader, self.follower = first.member, LocalMember()
        self.follower.leaderless = True
        self.channels = {MEMBER_ID: self.leader, MemberId(MEMBER_ID + 1): self.follower}
        self.servers: dict[str, GatewayServer] = {}
        self.token = populate(first)

    def clock(self) -> float:
        return time.monotonic() + self.skipped

    def open(self) -> str:
        async def start() -> str:
            rng = random.Random(len(self.servers) + 2)
            server = GatewayServer(ClusterId(CLUSTER_ID), self.channels, [], rng, client_auth=CHEAP)
            server.context.callers.clock = self.clock
            server.context.callers.wall_clock = lambda: time.time() + self.skipped
            address = f"127.0.0.1:{await server.open('127.0.0.1', 0)}"
            self.servers[address] = server
            return address

        return self.first.run(start())

    def get(self, address: str) -> str:
        """OK, or the error."""
        answer = post(address, "kv/range", {"key": b64(b"a")}, Authorization=self.token)
        return "OK" if answer.status == 200 else answer.fields["message"]

    def skip(self, seconds: float) -> None:
        """Once the gateways' reports have arrived."""

        def is_reporting() -> bool:
            return any("TokenUses" in repr(task.get_coro()) for task in asyncio.all_tasks())

        wait_for(lambda: not self.first.call(is_reporting))
        self.skipped += seconds


@pytest.fixture
def gateways(monkeypatch: pytest.MonkeyPatch) -> Iterator[Gateways]:
    with ServingGateway(client_auth=CHEAP) as first:
        made = Gateways(first)
        monkeypatch.setattr(local_member, "time", SimpleNamespace(monotonic=made.clock))
        yield made
        for server in made.servers.values():
            first.run(server.stop(0.0))


def test_a_token_in_use_is_valid_everywhere_and_an_idle_one_nowhere(gateways: Gateways) -> None:
    busy, idle = gateways.open(), gateways.open()
    assert gateways.get(idle) == "OK"
    for _ in range(4):
        gateways.skip(TTL - 30)
        assert gateways.get(busy) == "OK"
    gateways.skip(TTL - 30)
    assert gateways.get(idle) == "OK"  # it has expired in this one's cache
    gateways.skip(TTL - 30)
    assert gateways.get(gateways.open()) == "OK"  # this one has never seen it
    gateways.skip(LATE)
    assert [gateways.get(address) for address in (busy, idle, gateways.open())] == [INVALID] * 3


def test_a_token_that_was_never_used_expires(gateways: Gateways) -> None:
    gateways.skip(LATE)
    address = gateways.open()
    assert [gateways.get(address) for _ in range(2)] == [INVALID] * 2  # asking about it is no use of it


def test_a_token_survives_its_gateway_together_with_a_member(gateways: Gateways) -> None:
    lost = gateways.open()
    gateways.skip(TTL - 30)
    assert gateways.get(lost) == "OK"
    gateways.skip(TTL - 30)
    gateways.first.run(gateways.servers[lost].stop(0.0))
    gateways.leader.tokens = TokenTable()
    assert gateways.get(gateways.open()) == "OK"


def test_a_silent_member_is_not_waited_for_and_silence_of_all_is_no_rejection(
    gateways: Gateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second, third = (gateways.open() for _ in range(3))
    for address in (first, second, third):
        assert gateways.get(address) == "OK"
    gateways.skip(TTL - 30)
    assert gateways.get(first) == "OK"
    gateways.skip(TTL - 30)
    gateways.follower.silent = True
    monkeypatch.setattr(token_uses, "ANSWER_SECONDS_MAX", 3_600.0)
    assert gateways.get(second) == "OK"
    monkeypatch.setattr(token_uses, "ANSWER_SECONDS_MAX", 0.05)
    monkeypatch.setattr(gateways.leader, "keep_alive", gateways.follower.keep_alive)
    assert gateways.get(third) == "etcdserver: request timed out"


@pytest.mark.parametrize(
    ("method", "message"),
    [
        ("Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=7)),
        ("Watch/Watch", rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"a"))),
    ],
    ids=["keep-alive", "watch"],
)
def test_a_request_on_an_open_stream_is_a_use(gateways: Gateways, method: str, message: Any) -> None:
    address = gateways.open()
    requests: queue.Queue[bytes | None] = queue.Queue()
    with grpc.insecure_channel(address) as channel:
        begin = channel.stream_stream(f"/etcdserverpb.{method}", None, None)
        answers = begin(iter(requests.get, None), timeout=60, **as_user(gateways.token))

        def send() -> None:
            requests.put(message.SerializeToString())
            next(answers)

        try:
            for _ in range(4):
                send()
                gateways.skip(TTL - 30)
            assert gateways.get(gateways.open()) == gateways.get(address) == "OK"
            gateways.skip(LATE)
            send()  # the stream goes on, but does not revive its token
            gateways.skip(0)
            assert gateways.get(address) == INVALID
        finally:
            requests.put(None)


def test_uses_are_reported_once_in_an_interval(gateways: Gateways, monkeypatch: pytest.MonkeyPatch) -> None:
    address = gateways.open()
    gateways.servers[address].context.callers._report_seconds = 30.0  # longer than any pause of this machine
    reports: list[float] = []
    uses = gateways.servers[address].context.callers._uses
    monkeypatch.setattr(uses, "report", lambda _token, seconds: reports.append(seconds))
    for expected in ([], [TTL + 30], [TTL + 30] * 2):
        assert [gateways.get(address) for _ in range(5)] == ["OK"] * 5
        assert reports == expected
        gateways.skip(31)


def test_a_members_table_keeps_the_latest_end_and_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(token_table, "TOKENS_MAX", 2)
    table = TokenTable()
    assert table.exchange({b"a": 10, b"b": 0}, now=0) == {b"a": 10}
    assert table.exchange({b"a": 1}, now=5) == {b"a": 5}
    assert table.exchange({b"a": 0}, now=10) == {}
    assert table.exchange({b"a": 9, b"b": 9, b"c": 9}, now=10) == {b"b": 9, b"c": 9}


def test_every_real_member_keeps_tokens_without_a_log_entry(tmp_path: Path) -> None:
    def exchange(member: Any, tokens: dict[bytes, float]) -> set[bytes]:
        return set(member.keep_alive(api.encode(api.KeepAliveRequest([], tokens=tokens))).tokens)

    with LocalCluster(tmp_path, nodes=2) as cluster:
        members = list(cluster.board.members.values())
        assert len(members) == 2
        for member in members:
            assert exchange(member, {b"a": 0}) == set()
            exchange(member, {b"a": 600})
            assert exchange(member, {b"a": 0, b"b": 0}) == {b"a"}
