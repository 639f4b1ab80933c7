"""etcdserverpb.Cluster and the rest of Maintenance: as a real etcd answers, message by message."""

from __future__ import annotations

import asyncio
from typing import Any

import grpc
import pytest

from etcray.gateway.dispatch.dispatcher import PROBE_SECONDS_MAX
from etcray.gateway.services.cluster import new_member_id
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.types import ClusterId, Index, MemberId
from tests.gateway import json_calls
from tests.gateway.grpc_calls import call, refusal, unary
from tests.gateway.local_member import CLUSTER_ID, MEMBER_ID, LocalMember
from tests.gateway.serving import ServingGateway
from tests.recorded import answers_of_etcd

CLUSTER = "/etcdserverpb.Cluster/"
MAINTENANCE = "/etcdserverpb.Maintenance/"
UNKNOWN_ID = 0x77


def add(gateway: ServingGateway, url: str, *, learner: bool = False) -> rpc.MemberAddResponse:
    request = rpc.MemberAddRequest(peerURLs=[url], isLearner=learner)
    return rpc.MemberAddResponse.FromString(call(gateway, CLUSTER + "MemberAdd", request.SerializeToString()))


def listed(gateway: ServingGateway) -> list[rpc.Member]:
    request = rpc.MemberListRequest(linearizable=True).SerializeToString()
    response = rpc.MemberListResponse.FromString(call(gateway, CLUSTER + "MemberList", request))
    assert response.header.revision == 0
    return list(response.members)


def test_learner_is_added_caught_up_promoted_and_removed(gateway: ServingGateway) -> None:
    response = add(gateway, "http://127.0.0.1:7", learner=True)
    new = response.member
    assert (response.header.cluster_id, response.header.revision) == (CLUSTER_ID, 0)
    assert (new.name, list(new.peerURLs), list(new.clientURLs)) == ("", ["http://127.0.0.1:7"], [])
    assert new.isLearner
    assert listed(gateway) == list(response.members)
    solo = next(member for member in response.members if member.ID == MEMBER_ID)
    assert solo.clientURLs == [f"http://{gateway.address}"]
    promote = rpc.MemberPromoteRequest(ID=new.ID).SerializeToString()
    assert refusal(gateway, CLUSTER + "MemberPromote", promote)[1].endswith("in sync with leader")
    gateway.member.matched[MemberId(new.ID)] = Index(1_000)
    promoted = rpc.MemberPromoteResponse.FromString(call(gateway, CLUSTER + "MemberPromote", promote))
    assert not any(member.isLearner for member in promoted.members)
    update = rpc.MemberUpdateRequest(ID=new.ID, peerURLs=["http://127.0.0.1:8"]).SerializeToString()
    call(gateway, CLUSTER + "MemberUpdate", update)
    assert [list(m.peerURLs) for m in listed(gateway) if m.ID == new.ID] == [["http://127.0.0.1:8"]]
    remove = rpc.MemberRemoveRequest(ID=new.ID).SerializeToString()
    removed = rpc.MemberRemoveResponse.FromString(call(gateway, CLUSTER + "MemberRemove", remove))
    assert [member.ID for member in removed.members] == [MEMBER_ID]
    assert refusal(gateway, CLUSTER + "MemberRemove", remove)[0] == grpc.StatusCode.NOT_FOUND


def test_change_of_members_is_alone_in_its_batch_among_writes(gateway: ServingGateway) -> None:
    """The member itself asserts it."""
    puts = [rpc.PutRequest(key=b"k%d" % n).SerializeToString() for n in range(40)]
    learner = rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:7"], isLearner=True).SerializeToString()
    with grpc.insecure_channel(gateway.address) as channel:
        waiting = []
        for number, request in enumerate(puts):
            waiting.append(unary(channel, "/etcdserverpb.KV/Put").future(request, timeout=10))
            if number == 20:
                waiting.append(unary(channel, CLUSTER + "MemberAdd").future(learner, timeout=10))
        for each in waiting:
            assert each.result()
    assert len(listed(gateway)) == 2


def test_ids_differ_by_time_and_fit_every_integer() -> None:
    ids = {new_member_id(ClusterId(1), ("http://a:1",), time_ns) for time_ns in range(1_000)}
    assert len(ids) == 1_000
    assert all(0 < id_ < 1 << 63 for id_ in ids)


def test_members_of_ours_have_urls_of_their_own_kind(gateway: ServingGateway) -> None:
    assert add(gateway, "ray://etc/member4", learner=True).member.peerURLs == ["ray://etc/member4"]


def test_alarms_are_told_in_the_status_as_go_prints_them(gateway: ServingGateway) -> None:
    for member, kind in ((5, rpc.NOSPACE), (0, rpc.CORRUPT)):
        request = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=member, alarm=kind)
        call(gateway, MAINTENANCE + "Alarm", request.SerializeToString())
    status = rpc.StatusResponse.FromString(call(gateway, MAINTENANCE + "Status", b""))
    assert list(status.errors) == ["alarm:CORRUPT ", "memberID:5 alarm:NOSPACE "]


@pytest.mark.slow
def test_a_busy_member_is_waited_for(gateway: ServingGateway, monkeypatch) -> None:
    status = LocalMember.status

    async def slowly(member: LocalMember) -> bytes:
        await asyncio.sleep(PROBE_SECONDS_MAX + 0.1)
        return await status(member)

    monkeypatch.setattr(LocalMember, "status", slowly)
    assert rpc.HashKVResponse.FromString(call(gateway, MAINTENANCE + "HashKV", b"")).hash_revision == 1


def test_hash_follows_everything_hash_kv_only_keys(gateway: ServingGateway) -> None:
    def hashes() -> tuple[int, int]:
        whole = rpc.HashResponse.FromString(call(gateway, MAINTENANCE + "Hash", b""))
        keys = rpc.HashKVResponse.FromString(call(gateway, MAINTENANCE + "HashKV", b""))
        assert keys.hash_revision == keys.header.revision == whole.header.revision
        return whole.hash, keys.hash

    before = hashes()
    grant = rpc.LeaseGrantRequest(ID=5, TTL=60).SerializeToString()
    call(gateway, "/etcdserverpb.Lease/LeaseGrant", grant)
    leased = hashes()
    assert leased[0] != before[0]
    assert leased[1] == before[1]
    call(gateway, "/etcdserverpb.KV/Put", rpc.PutRequest(key=b"a").SerializeToString())
    assert hashes()[1] != before[1]


def test_defragment_reaches_the_member(gateway: ServingGateway) -> None:
    assert call(gateway, MAINTENANCE + "Defragment", b"") == b""
    assert gateway.member.defragmented == 1


def test_defragment_says_that_a_disk_has_no_room(gateway: ServingGateway) -> None:
    gateway.member.lack_of_room = "member1: no space left on device"
    found = refusal(gateway, MAINTENANCE + "Defragment", b"")
    assert found == (grpc.StatusCode.UNKNOWN, "etcray: member1: no space left on device")


# --- beside etcd's recorded answers -------------------------------------------------------------


def outcome(address: str, method: str, request: Any, attempts: int) -> tuple[Any, str]:
    """The status and text of a refusal; OK and the response, less what cannot be the same.

    etcd silently drops a change of members if it has not finished the one before, and its caller waits in
    vain, until its deadline or etcd's own: a put between them is answered when it has. Should there be no
    answer all the same, the call is made again, up to `attempts` times."""
    no_answer = (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE)
    answer: tuple[Any, str] = (grpc.StatusCode.DEADLINE_EXCEEDED, "")
    with grpc.insecure_channel(address) as channel:
        unary(channel, "/etcdserverpb.KV/Put")(rpc.PutRequest(key=b"a").SerializeToString(), timeout=30)
        for _ in range(attempts):
            try:
                body = unary(channel, f"/etcdserverpb.{method}")(
                    request.SerializeToString(), timeout=40 / attempts
                )
            except grpc.RpcError as error:
                answer = (error.code(), error.details() or "")
            else:
                return grpc.StatusCode.OK, _plain(method, body)
            if answer[0] not in no_answer:
                break
    return answer


def _plain(method: str, body: bytes) -> str:
    response: Any = getattr(rpc, method.partition("/")[2] + "Response").FromString(body)
    for member in (*getattr(response, "members", ()), getattr(response, "member", None)):
        if member is not None:
            member.ID = 1
        if member is not None and member.name:
            member.name = "solo"
            member.clientURLs[:] = ["x" for _ in member.clientURLs]
            member.peerURLs[:] = ["x" for _ in member.peerURLs]
    if hasattr(response, "members"):
        response.members.sort(key=str)
    if hasattr(response, "header"):
        response.header.Clear()
    return str(response)


def solo_id(address: str) -> int:
    with grpc.insecure_channel(address) as channel:
        body = unary(channel, CLUSTER + "MemberList")(b"", timeout=10)
    return int(rpc.MemberListResponse.FromString(body).members[0].ID)


def script(solo: int) -> list[tuple[str, Any]]:
    """What one member that leads answers, and then one with an unstarted learner."""
    return [
        ("Cluster/MemberAdd", rpc.MemberAddRequest()),
        ("Cluster/MemberAdd", rpc.MemberAddRequest(peerURLs=["localhost"])),
        ("Cluster/MemberAdd", rpc.MemberAddRequest(peerURLs=["http://localhost"])),
        ("Cluster/MemberAdd", rpc.MemberAddRequest(peerURLs=["http://localhost:1/path"])),
        ("Cluster/MemberAdd", rpc.MemberAddRequest(peerURLs=["ftp://localhost:1"])),
        ("Cluster/MemberAdd", rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:7", "http://"])),
        ("Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=UNKNOWN_ID)),
        ("Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=solo)),
        ("Cluster/MemberPromote", rpc.MemberPromoteRequest(ID=UNKNOWN_ID)),
        ("Cluster/MemberPromote", rpc.MemberPromoteRequest(ID=solo)),
        ("Cluster/MemberUpdate", rpc.MemberUpdateRequest(ID=UNKNOWN_ID, peerURLs=["http://127.0.0.1:7"])),
        ("Maintenance/MoveLeader", rpc.MoveLeaderRequest(targetID=UNKNOWN_ID)),
        ("Maintenance/MoveLeader", rpc.MoveLeaderRequest()),
        ("Maintenance/HashKV", rpc.HashKVRequest(revision=9_999)),
        ("Maintenance/Defragment", rpc.DefragmentRequest()),
        ("Cluster/MemberAdd", rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:7"], isLearner=True)),
        ("Cluster/MemberAdd", rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:7", "http://127.0.0.1:9"])),
        ("Cluster/MemberAdd", rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:8"], isLearner=True)),
    ]


def outcomes(address: str, attempts: int = 1) -> list[list[str]]:
    answers = [outcome(address, method, request, attempts) for method, request in script(solo_id(address))]
    return [[code.name, text] for code, text in answers]


def test_answers_and_refusals_are_those_of_etcd(gateway: ServingGateway) -> None:
    theirs = answers_of_etcd("members", lambda address: outcomes(address, attempts=8))
    ours = outcomes(gateway.address)
    for (method, request), their, our in zip(script(1), theirs, ours, strict=True):
        assert our[1] == their[1], f"{method} {request}"
        if "not enough started" not in our[1]:  # etcd sends that one as Unknown, by mistake
            assert our[0] == their[0], f"{method} {request}"


def test_json_routes_lead_to_the_same_services(gateway: ServingGateway) -> None:
    def post(path: str, fields: Any) -> Any:
        answer = json_calls.post(gateway.address, path, fields)
        return answer.status, answer.fields

    status, added = post("cluster/member/add", {"peerURLs": ["http://127.0.0.1:7"], "isLearner": True})
    assert (status, added["member"]["isLearner"]) == (200, True)
    id_ = added["member"]["ID"]
    status, refused = post("cluster/member/promote", {"ID": id_})
    assert (status, refused["code"]) == (400, 9)
    assert post("cluster/member/update", {"ID": id_, "peerURLs": ["http://127.0.0.1:8"]})[0] == 200
    assert len(post("cluster/member/list", {})[1]["members"]) == 2
    assert len(post("cluster/member/remove", {"ID": id_})[1]["members"]) == 1
    assert post("maintenance/hash", {})[1]["hash"] > 0
    assert post("maintenance/hashkv", {})[1]["hash_revision"] == "1"
    assert post("maintenance/defragment", {}) == (200, {})
    assert post("maintenance/transfer-leadership", {"targetID": str(MEMBER_ID)}) == (200, {})
    assert post("maintenance/transfer-leadership", {"targetID": "5"})[0] == 400
