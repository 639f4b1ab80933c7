"""Gateways and other copies reach the history over the members' transports."""

import asyncio
import os
import socket
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest

from etcray.gateway.api.sql import HistoryUnreachableError
from etcray.gateway.history_channel import LinkedHistory
from etcray.history.listener import HistoryListener
from etcray.protocol.history import QueryReply, QueryRequest, decode_query_reply, encode
from etcray.protocol.methods import Kind
from etcray.protocol.spec import ClientTls, HistorySpec, NodePin, Transport
from etcray.runtime import authority
from etcray.transport.direct.tls import TlsSocket
from etcray.transport.history_calls import RESULT_PIECE_BYTES
from etcray.transport.link import MemberUnreachableError
from etcray.transport.memory import MemoryAddress
from etcray_storage.errors import ListenError
from tests.transport.stream_cluster import make_stream_spec

HOST = "127.0.0.1"
RESULT = os.urandom(3 * RESULT_PIECE_BYTES + 1)


def listening(directory, *, has_tls=False, **settings):
    spec = make_stream_spec(directory, 1)
    if has_tls:
        settings |= {"client_tls": ClientTls(cert_file="c", key_file="k"), "authority": authority.found("c")}
    member = msgspec.structs.replace(spec.members[0], pin=NodePin(hostname="here", address=HOST))
    history = HistorySpec(directory=str(directory / "history"))
    spec = msgspec.structs.replace(
        spec, members=(member,), history=history, **{"transport": Transport.DIRECT} | settings
    )
    warnings = []
    service = SimpleNamespace(
        query=lambda request: QueryReply(arrow=RESULT[: request.rows_max]),
        answer_peer=lambda request: request[::-1],
        warn=warnings.append,
    )
    return spec, HistoryListener(spec, service, HOST), warnings


def from_another_host(listener):
    found = listener.address(MemoryAddress(listener.ray_calls.answer), is_remote=True)
    if isinstance(found.address, MemoryAddress):
        return found
    return found._replace(address=msgspec.structs.replace(found.address, hostname="another"))


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"transport": Transport.RAY}, {}, {"has_tls": True}])
def test_results_arrive_whole_after_a_failed_attempt_to_connect(tmp_path, settings):
    spec, listener, _ = listening(tmp_path, **settings)
    failures = [MemberUnreachableError("not yet")]

    async def connect():
        if failures:
            raise failures.pop()
        found = from_another_host(listener)
        return found.transport(spec).async_link(found.id, found.address)

    async def run():
        with closing(LinkedHistory(connect)) as channel:
            with pytest.raises(HistoryUnreachableError, match="not yet"):
                await channel._call(Kind.STATUS, b"")
            requests = [encode(QueryRequest(query_id="q", sql="", rows_max=size)) for size in sizes]
            return await asyncio.gather(*map(channel.query, requests))

    sizes = [0, 1, RESULT_PIECE_BYTES, *[len(RESULT)] * 50]  # together more than a connection's backlog
    with closing(listener):
        replies = asyncio.run(run())
    assert [decode_query_reply(reply).arrow for reply in replies] == [RESULT[:size] for size in sizes]


def test_copies_use_tls_between_hosts_and_refuse_another_cluster(tmp_path):
    spec, listener, _ = listening(tmp_path, has_tls=True)
    other = msgspec.structs.replace(spec, authority=authority.found("other"))
    found = from_another_host(listener)
    with closing(listener), closing(found.transport(spec).link(found.id, found.address)) as link:
        assert link.call(Kind.HISTORY_PEER, RESULT, 60) == RESULT[::-1]
        assert isinstance(link._calls._idle[0], TlsSocket)
        with pytest.raises(MemberUnreachableError):
            found.transport(other).link(found.id, found.address).call(Kind.HISTORY_PEER, b"?", 60)


@pytest.mark.parametrize("has_tls", [False, True])
def test_the_history_takes_no_port_of_a_member_and_never_falls_back_from_tls(tmp_path, has_tls):
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]
    _, listener, warnings = listening(tmp_path, has_tls=has_tls, transport_ports=(port, port))
    with closing(listener):
        if has_tls:
            with pytest.raises(ListenError, match="add one to --transport-ports"):
                from_another_host(listener)
        else:
            assert isinstance(from_another_host(listener).address, MemoryAddress)
        assert listener.address(None, is_remote=False).address.unix_path
    assert len(warnings) == 1
    _, listener, warnings = listening(tmp_path, has_tls=has_tls, transport_ports=(port - 1, port))
    with closing(listener):
        assert (from_another_host(listener).address.port, warnings) == (port, [])
