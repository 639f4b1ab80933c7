"""Each member is found at a client URL of its own, however many gateways there are."""

from __future__ import annotations

from typing import Any, NamedTuple

import grpc
import msgspec
import pytest

from etcray.gateway.services.client_urls import deal, front_of
from etcray.protocol import member as api
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import CommandKind, MemberPublish, encode_member_command
from etcray_storage.protocol.types import NOBODY, MemberId
from tests.gateway import json_calls
from tests.gateway.grpc_calls import put, unary
from tests.gateway.local_member import MEMBER_ID, LocalMember
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for

A, B, C = (MemberId(number) for number in (3, 2, 1))


@pytest.mark.parametrize(
    ("gateways", "expected"),
    [
        (1, [[A, B, C]]),
        (2, [[A, C], [B]]),
        (3, [[A], [B], [C]]),
        (5, [[A], [B], [C], [A], [B]]),
    ],
)
def test_members_are_dealt_out_by_name(gateways: int, expected: list[list[MemberId]]) -> None:
    assert deal([("c", C), ("a", A), ("", MemberId(9)), ("b", B)], gateways) == expected
    assert deal([("", C)], gateways) == [[]] * gateways


def test_gateway_that_is_shared_stands_for_the_leader() -> None:
    assert front_of([A, B], B) == B
    assert front_of([A, B], C) == front_of([A, B], NOBODY) == A


class Follower:
    """Another member, which has what the leader has."""

    def __init__(self, leader: LocalMember, member: MemberId) -> None:
        self._leader = leader
        self.id = member
        self.defragmented = 0
        self.stale_statuses = 0
        """For this many more statuses, it has not applied any compaction."""
        self.was_stale = False
        """At its last defragmentation."""

    call = LocalMember.call

    def __getattr__(self, name: str) -> Any:
        return getattr(self._leader, name)

    async def status(self) -> bytes:
        status = api.decode_status(await self._leader.status())
        if self.stale_statuses:
            self.stale_statuses -= 1
            status = msgspec.structs.replace(status, compact_revision=-1)
        return api.encode(msgspec.structs.replace(status, member=self.id, role="follower"))

    async def defragment(self) -> bytes:
        self.defragmented += 1
        self.was_stale = self.stale_statuses > 0
        return await self._leader.defragment()


class Pair(NamedTuple):
    gateway: ServingGateway
    other: MemberId
    follower: Follower


def join(gateway: ServingGateway, name: str) -> Follower:
    """Add a member that has started."""
    request = rpc.MemberAddRequest(peerURLs=[f"http://{name}:7"])
    added = rpc.MemberAddResponse.FromString(ask(gateway.address, "Cluster/MemberAdd", request))
    follower = Follower(gateway.member, MemberId(added.member.ID))
    publish = encode_member_command(MemberPublish(follower.id, name, ("http://published",)))

    async def introduce() -> None:
        dispatcher = gateway.server.dispatcher
        await dispatcher.propose(CommandKind.MEMBER_PUBLISH, publish)
        dispatcher.set_links({**dispatcher._links, follower.id: follower})

    gateway.run(introduce())
    return follower


@pytest.fixture
def pair(gateway: ServingGateway) -> Pair:
    """A gateway that a leader and a follower share."""
    follower = join(gateway, "solo2")
    return Pair(gateway, follower.id, follower)


def ask(address: str, method: str, request: Any) -> bytes:
    with grpc.insecure_channel(address) as channel:
        answer: bytes = unary(channel, f"/etcdserverpb.{method}")(request.SerializeToString(), timeout=10)
    return answer


def listed(address: str) -> dict[int, str]:
    """Where each member is found: HOST:PORT."""
    response = rpc.MemberListResponse.FromString(ask(address, "Cluster/MemberList", rpc.MemberListRequest()))
    return {member.ID: ",".join(member.clientURLs).removeprefix("http://") for member in response.members}


def who_answers(address: str) -> int:
    response = rpc.StatusResponse.FromString(ask(address, "Maintenance/Status", rpc.StatusRequest()))
    return response.header.member_id


def test_each_member_is_asked_for_itself(pair: Pair) -> None:
    gateway, other, _follower = pair
    urls = listed(gateway.address)
    assert urls[MEMBER_ID] == gateway.address
    assert urls == listed(urls[other]), "ports stay as they are"
    assert {member: who_answers(address) for member, address in urls.items()} == {
        member: member for member in urls
    }
    status = json_calls.ok(urls[other], "maintenance/status", {})
    assert status["header"]["member_id"] == str(other)


@pytest.mark.parametrize("own_port_first", [True, False])
def test_whoever_goes_from_url_to_url_has_each_member_rewritten_once(
    pair: Pair, own_port_first: bool
) -> None:
    gateway, other, follower = pair
    addresses = [gateway.address, listed(gateway.address)[other]]
    if own_port_first:
        addresses.reverse()
    for address in addresses:
        ask(address, "Maintenance/Defragment", rpc.DefragmentRequest())
    assert (follower.defragmented, gateway.member.defragmented) == (1, 2), "the follower's are counted twice"
    put(gateway, "there", b"1")
    ask(gateway.address, "KV/Compact", rpc.CompactionRequest(revision=2))
    ask(addresses[1], "Maintenance/Defragment", rpc.DefragmentRequest())
    assert follower.defragmented == 2


@pytest.mark.parametrize("own_port_first", [True, False])
def test_a_follower_applies_the_compaction_before_it_is_defragmented(pair, own_port_first):
    gateway, other, follower = pair
    addresses = [gateway.address, listed(gateway.address)[other]]
    if own_port_first:
        addresses.reverse()
    put(gateway, "there", b"1")
    ask(gateway.address, "KV/Compact", rpc.CompactionRequest(revision=2))
    follower.stale_statuses = 3
    for address in addresses:
        ask(address, "Maintenance/Defragment", rpc.DefragmentRequest())
        assert (follower.defragmented, follower.was_stale) == (1, False)


def test_a_follower_that_stays_behind_is_defragmented_as_it_is(pair, monkeypatch):
    gateway, _, follower = pair
    monkeypatch.setattr("etcray.gateway.services.maintenance.CATCH_UP_SECONDS", 0.1)
    put(gateway, "there", b"1")
    ask(gateway.address, "KV/Compact", rpc.CompactionRequest(revision=2))
    follower.stale_statuses = 1_000_000
    ask(gateway.address, "Maintenance/Defragment", rpc.DefragmentRequest())
    assert (follower.defragmented, follower.was_stale) == (1, True)


def test_everything_is_served_at_the_port_of_a_member(pair: Pair) -> None:
    gateway, other, _ = pair
    address = listed(gateway.address)[other]
    put(gateway, "there", b"1")
    answer = rpc.RangeResponse.FromString(ask(address, "KV/Range", rpc.RangeRequest(key=b"there")))
    assert answer.kvs[0].value == b"1"
    assert json_calls.ok(address, "kv/range", {"key": json_calls.b64(b"there")})["count"] == "1"
    assert json_calls.request(address, "GET", "/health").status == 200


def test_member_that_does_not_answer_is_not_stood_in_for(pair: Pair) -> None:
    gateway, other, _ = pair
    address = listed(gateway.address)[other]
    gateway.call(lambda: gateway.server.dispatcher.set_links({MEMBER_ID: gateway.member}))
    with pytest.raises(grpc.RpcError) as caught:
        who_answers(address)
    assert caught.value.code() == grpc.StatusCode.UNAVAILABLE
    assert who_answers(gateway.address) == MEMBER_ID


def test_port_of_a_removed_member_is_closed(pair: Pair) -> None:
    gateway, other, _ = pair
    address = listed(gateway.address)[other]
    assert json_calls.request(address, "GET", "/version").status == 200
    ask(gateway.address, "Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=other))

    def is_closed() -> bool:
        try:
            json_calls.request(address, "GET", "/version")
        except ConnectionRefusedError:
            return True
        except OSError:
            return False  # it was about to be closed
        return False

    wait_for(is_closed)


def test_gateway_for_each_member_needs_no_further_port(pair: Pair) -> None:
    gateway, other, follower = pair
    own, elsewhere = f"http://{gateway.address}", "http://127.0.0.1:1"
    context = gateway.server.context
    for endpoints, place, member in (([own, elsewhere], 0, MEMBER_ID), ([elsewhere, own], 1, other)):
        context.endpoints, context.place = endpoints, place
        urls = listed(gateway.address)
        assert urls[member] == gateway.address
        assert set(urls.values()) == {gateway.address, "127.0.0.1:1"}
        assert who_answers(gateway.address) == member
    ask(gateway.address, "Maintenance/Defragment", rpc.DefragmentRequest())
    assert follower.defragmented == 1


def test_two_that_share_one_of_several_gateways_do_not_stand_in_for_each_other(
    gateway: ServingGateway,
) -> None:
    """The leader, "solo", has the other gateway."""
    first, second = join(gateway, "a"), join(gateway, "z")
    context = gateway.server.context
    context.endpoints = [f"http://{gateway.address}", "http://127.0.0.1:1"]
    urls = listed(gateway.address)
    assert (urls[first.id], urls[MEMBER_ID]) == (gateway.address, "127.0.0.1:1")
    assert (who_answers(gateway.address), who_answers(urls[second.id])) == (first.id, second.id)
    ask(gateway.address, "Maintenance/Defragment", rpc.DefragmentRequest())
    assert (first.defragmented, second.defragmented) == (1, 1)
    gateway.call(lambda: gateway.server.dispatcher.set_links({MEMBER_ID: gateway.member, second.id: second}))
    with pytest.raises(grpc.RpcError):
        who_answers(gateway.address)
