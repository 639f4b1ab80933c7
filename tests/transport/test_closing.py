"""A gateway's way to a member leaves no connection behind, at whichever moment it is closed."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import pytest

from etcray.protocol.methods import Kind
from etcray.transport.direct import async_link as gateway_stream
from etcray.transport.direct.handshake import credentials_of
from etcray.transport.link import MemberUnreachableError
from tests.member.local_cluster import range_request

from .stream_cluster import StreamCluster, address_of


@pytest.fixture
def made(monkeypatch: pytest.MonkeyPatch) -> list:
    """All connections."""
    made = []

    class Noted(gateway_stream._Connection):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            made.append(self)

    monkeypatch.setattr(gateway_stream, "_Connection", Noted)
    return made


def test_a_call_that_is_awaited_late_takes_the_connection_that_is_there(tmp_path: Path, made: list) -> None:
    async def call_twice():
        channel = gateway_stream.AsyncDirectLink(credentials, member, address_of(cluster.spec, member))
        late = channel.call(Kind.READ, range_request(b"key", linearizable=False))
        await channel.call(Kind.STATUS, b"")
        await late
        channel.close()

    with StreamCluster(tmp_path, nodes=1) as cluster:
        member, credentials = cluster.leader().spec.id, credentials_of(cluster.spec)
        asyncio.run(call_twice())
    assert [connection.is_cut for connection in made] == [True]


def test_it_may_be_closed_in_each_turn_of_dialling(tmp_path: Path, made: list) -> None:
    async def close_after(turns: int):
        channel = gateway_stream.AsyncDirectLink(credentials, member, address_of(cluster.spec, member))
        call = asyncio.ensure_future(channel.call(Kind.STATUS, b""))
        for _ in range(turns):
            time.sleep(0.002)  # so that the member has mostly answered by the next turn
            await asyncio.sleep(0)
        channel.close()
        (outcome,) = await asyncio.gather(call, return_exceptions=True)
        assert all(connection.is_cut for connection in made), turns
        return outcome

    with StreamCluster(tmp_path, nodes=1) as cluster:
        member, credentials = cluster.leader().spec.id, credentials_of(cluster.spec)
        turns = 0
        while not isinstance(outcome := asyncio.run(close_after(turns)), bytes):
            assert isinstance(outcome, MemberUnreachableError), turns
            turns += 1
        assert turns > 5
