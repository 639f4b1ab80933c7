"""Every answer says whose it is, of which term and revision, whoever answered before."""

from __future__ import annotations

import asyncio
import random

import pytest

from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.gateway.dispatch.proposals import Reply
from etcray.gateway.services.context import ServiceContext
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.proto.rpc_pb2 import RangeResponse, ResponseHeader
from etcray_storage.protocol.commands import CommandKind
from etcray_storage.protocol.types import ClusterId, MemberId, Term
from tests.gateway.grpc_calls import call, put
from tests.gateway.local_member import MEMBER_ID, LocalMember
from tests.gateway.serving import ServingGateway
from tests.gateway.watch_calls import WatchConversation

REVISIONS = (0, 1, 2, 127, 128, 16_383, 16_384, 2_097_151, 2_097_152, 1 << 40)


def test_headers_are_those_of_each_reply() -> None:
    async def story() -> None:
        dispatcher = Dispatcher({}, random.Random(1))
        context = ServiceContext(ClusterId(0x1234), dispatcher, [])
        body = RangeResponse(count=3)
        for member, term in ((1, 1), (1, 300), (1 << 63, 300), (1, 1)):
            for revision in (*REVISIONS, *reversed(REVISIONS)):
                reply = Reply(revision, body.SerializeToString(), MemberId(member), Term(term))
                header = ResponseHeader(
                    cluster_id=0x1234, member_id=member, revision=revision, raft_term=term
                )
                assert RangeResponse.FromString(context.answer(reply)) == RangeResponse(
                    header=header, count=3
                )
        await dispatcher.stop()

    asyncio.run(story())


def revision_of(gateway: ServingGateway, method: str, request: bytes = b"") -> int:
    """Every response has its header in the first field."""
    return rpc.DefragmentResponse.FromString(
        call(gateway, f"/etcdserverpb.{method}", request)
    ).header.revision


def serve_by(gateway: ServingGateway, member: LocalMember) -> None:
    gateway.call(lambda: gateway.server.dispatcher.set_links({MEMBER_ID: member}))


def write_elsewhere(gateway: ServingGateway) -> None:
    """As through another gateway."""

    async def write() -> None:
        other = Dispatcher({MEMBER_ID: gateway.member}, random.Random(2))
        await other.propose(CommandKind.PUT, rpc.PutRequest(key=b"a").SerializeToString())
        await other.stop()

    gateway.run(write())


@pytest.mark.parametrize("told_by", ["put", "status", "watch"])
def test_status_does_not_go_back_when_only_a_lagging_member_is_left(
    gateway: ServingGateway, monkeypatch: pytest.MonkeyPatch, told_by: str
) -> None:
    monkeypatch.setattr("etcray.gateway.dispatch.routing.CATCH_UP_SECONDS", 0.1)
    if told_by == "put":
        assert put(gateway, "a").header.revision == 2
    elif told_by == "status":
        write_elsewhere(gateway)
        assert revision_of(gateway, "Maintenance/Status") == 2
    else:
        with WatchConversation(gateway.address) as watch:
            watch.created(b"a")
            write_elsewhere(gateway)
            assert watch.next().header.revision == 2
    lagging = LocalMember()
    lagging.leaderless = True
    serve_by(gateway, lagging)
    gateway.call(lambda: gateway.server.dispatcher.member_died(MEMBER_ID))
    status = rpc.StatusResponse.FromString(call(gateway, "/etcdserverpb.Maintenance/Status", b""))
    assert (status.header.revision, status.raftAppliedIndex) == (2, 1)
    stale = rpc.RangeRequest(key=b"a", serializable=True).SerializeToString()
    assert revision_of(gateway, "KV/Range", stale) == 1, "old data is served, and under its own revision"


@pytest.mark.parametrize(
    ("method", "request_", "lags_in"),
    [
        ("KV/Range", rpc.RangeRequest(key=b"a", serializable=True), "read"),
        ("Maintenance/Hash", rpc.HashRequest(), "status"),
        ("Maintenance/HashKV", rpc.HashKVRequest(), "status"),
    ],
    ids=["Range", "Hash", "HashKV"],
)
def test_answers_with_data_wait_for_a_member_that_catches_up(
    gateway: ServingGateway, method: str, request_, lags_in: str
) -> None:
    put(gateway, "a")
    lagging = LocalMember()
    answer = getattr(lagging, lags_in)

    async def answer_and_catch_up(*arguments: bytes) -> bytes:
        old = await answer(*arguments)
        calls.append(old)
        if len(calls) == 3:
            for batch in gateway.member.proposals:
                lagging.apply(batch)
        return old

    calls = []
    setattr(lagging, lags_in, answer_and_catch_up)
    serve_by(gateway, lagging)
    assert revision_of(gateway, method, request_.SerializeToString()) == 2


def test_keep_alives_and_cancelled_watches_do_not_go_back(gateway: ServingGateway) -> None:
    with WatchConversation(gateway.address) as watch:
        watch_id = watch.created(b"a").watch_id
        gateway.call(lambda: gateway.server.dispatcher.router.returned(9))
        watch.cancel(watch_id)
        assert watch.next().header.revision == 9
    assert (
        revision_of(gateway, "Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=1).SerializeToString()) == 9
    )
