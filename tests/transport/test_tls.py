"""Members on several hosts that speak TLS: what is said goes over TCP here, and nobody else can take part."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.runtime.authority import found
from etcray.transport.direct.async_link import AsyncDirectLink
from etcray.transport.direct.handshake import credentials_of
from etcray.transport.direct.member_calls import MemberCalls
from etcray.transport.direct.sockets import dial
from etcray.transport.direct.tls import TlsSocket
from etcray.transport.link import MemberUnreachableError
from etcray_storage.protocol.types import MemberId
from tests.waiting import wait_for

from .stream_cluster import SpreadCluster


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SpreadCluster]:
    """One member."""
    with SpreadCluster(tmp_path_factory.mktemp("alone"), nodes=1) as cluster:
        cluster.leader()
        yield cluster


def only_member(cluster: SpreadCluster) -> MemberId:
    (member,) = cluster.board.members
    return member


@pytest.mark.slow
def test_members_agree_and_bring_each_other_snapshots(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray.member.storage.LOG_CATCH_UP_ENTRIES", 5)
    with SpreadCluster(tmp_path) as cluster:
        cluster.open_session(1)
        lagging = next(m for m in cluster.board.members if m != cluster.leader().spec.id)
        cluster.stop(lagging)
        for number in range(1, 31):
            cluster.put(1, number, b"%d" % (number % 7), bytes(100_000))
        leader = cluster.leader()
        opened = leader._opened
        assert opened is not None
        wait_for(lambda: opened.storage.log.base_index > 20 or None, "a log that has forgotten")
        cluster.start(lagging)
        assert len(cluster.wait_until_equal()) == 7


def test_calls_of_any_size_come_through(alone: SpreadCluster) -> None:
    member = only_member(alone)
    address = alone.address(member)
    assert address is not None
    credentials = credentials_of(alone.spec)
    with closing(MemberCalls(credentials, member, "history", lambda: address)) as calls:
        for _ in range(3):  # on one connection
            assert api.decode_status(calls.call(Kind.STATUS, b"", 5)).member == member
        assert len(calls._idle) == 1

    async def ask() -> list[bytes]:
        channel = AsyncDirectLink(credentials, member, address)
        statuses = await asyncio.gather(*(channel.call(Kind.STATUS, b"") for _ in range(20)))
        channel.close()
        return statuses

    assert {api.decode_status(status).member for status in asyncio.run(ask())} == {member}


@pytest.mark.slow
def test_strangers_are_refused(alone: SpreadCluster) -> None:
    member = only_member(alone)
    address = alone.address(member)
    assert address is not None
    ours = credentials_of(alone.spec)
    with closing(dial(address, ours, member, "member", 30.0)) as connection:
        assert isinstance(connection, TlsSocket)
    # 1. Who knows the token, but speaks no TLS, or shows a certificate of somebody else's.
    for authority in (None, found("another")):
        with pytest.raises(MemberUnreachableError):
            dial(address, msgspec.structs.replace(ours, authority=authority), member, "member", 2.0)
    # 2. Who has the certificate, but not the token.
    with pytest.raises(MemberUnreachableError):
        dial(address, msgspec.structs.replace(ours, key=bytes(32)), member, "member", 30.0)
    # 3. Whoever only listens hears nothing.
    with (
        socket.create_connection((address.host, address.port), timeout=0.3) as listening,
        pytest.raises(TimeoutError),
    ):
        listening.recv(1)
