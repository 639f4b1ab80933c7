"""Whoever listens hears of each request: who, from where, what, and how it went."""

from __future__ import annotations

import grpc

from etcray.gateway.audit import Answered, range_of
from etcray_storage.errors import Code
from etcray_storage.proto import rpc_pb2 as rpc
from tests.gateway.grpc_calls import KV, call, put, refusal, server_stream
from tests.gateway.json_calls import b64, post, request
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for


def test_each_request_is_told_with_its_range_and_its_end() -> None:
    told: list[Answered] = []
    with ServingGateway(listener=told.append) as gateway:
        put(gateway, "a", b"1")
        refusal(gateway, KV + "Range", rpc.RangeRequest().SerializeToString())
        post(gateway.address, "kv/range", {"key": b64(b"b"), "range_end": b64(b"c")})
        everything = rpc.RangeRequest(key=b"\0", range_end=b"\0").SerializeToString()
        with grpc.insecure_channel(gateway.address) as channel:
            pages = list(server_stream(channel, KV + "RangeStream")(everything, timeout=10))
        wait_for(lambda: len(told) == 5)
    assert [(one.method, one.key, one.range_end, one.code) for one in told] == [
        (KV + "Put", b"a", b"", Code.OK),
        (KV + "Range", b"", b"", Code.INVALID_ARGUMENT),
        (KV + "Range", b"b", b"c", Code.OK),
        (KV + "RangeStream", b"\0", b"\0", Code.OK),
        (KV + "RangeStream", b"", b"", Code.OK),
    ]
    assert {one.address for one in told} == {"127.0.0.1"}
    assert told[0].received_bytes == len(rpc.PutRequest(key=b"a", value=b"1").SerializeToString())
    assert all(one.sent_bytes > 0 and one.microseconds > 0 for one in (told[0], told[2]))
    assert told[4].sent_bytes == sum(map(len, pages))


def test_a_login_is_told_by_its_name_and_never_with_its_password() -> None:
    told: list[Answered] = []
    login = rpc.AuthenticateRequest(name="ann", password="canary").SerializeToString()
    with ServingGateway(listener=told.append) as gateway:
        refusal(gateway, "/etcdserverpb.Auth/Authenticate", login)
        put(gateway, "a")
    assert "canary" not in repr(told)


def test_a_transaction_spans_its_lowest_and_highest_key() -> None:
    inner = rpc.TxnRequest(success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"z"))])
    txn = rpc.TxnRequest(
        compare=[rpc.Compare(key=b"m")],
        failure=[rpc.RequestOp(request_txn=inner), rpc.RequestOp(request_range=rpc.RangeRequest(key=b"b"))],
    )
    assert range_of(KV + "Txn", txn.SerializeToString()) == (b"b", b"z\0")
    assert range_of(KV + "Txn", inner.SerializeToString()) == (b"z", b"")
    receipt = rpc.Compare(key=b"/etcray/receipts/.etcray/1f-1")
    once = rpc.TxnRequest(compare=[receipt], failure=[rpc.RequestOp(request_txn=inner)])
    assert range_of(KV + "Txn", once.SerializeToString()) == (b"z", b"")
    assert range_of(KV + "Txn", b"\xff") == (b"", b"")


def test_a_look_at_the_tree_is_told_with_its_prefix() -> None:
    told: list[Answered] = []
    with ServingGateway(listener=told.append) as gateway:
        request(gateway.address, "POST", "/tree", f'{{"prefix": "{b64(b"/jobs/")}"}}')
    assert [one[2:5] + one[8:] for one in told] == [("/tree", b"/jobs/", b"/jobs0", Code.OK)]


def test_nobody_listens_by_default() -> None:
    with ServingGateway() as gateway:
        call(gateway, KV + "Range", rpc.RangeRequest(key=b"a").SerializeToString())
        assert gateway.server._router.audit is None
