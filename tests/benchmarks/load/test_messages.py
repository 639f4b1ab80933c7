"""Prepared bytes: what is sent is what protobuf and HPACK would have made of it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import hpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.errors import OptionsError
from etcray.protocol import http2_frames as frames
from etcray_bench.load import messages
from etcray_bench.load.connection import Connection
from etcray_bench.load.keys import KeySpace, Values
from etcray_bench.load.messages import Messages
from etcray_bench.load.options import KEYS_MAX, WRITERS_MAX, Load
from etcray_bench.load.single_key import revision_of
from etcray_storage.proto import kv_pb2, rpc_pb2

LOAD = Load(endpoints=("127.0.0.1:1",), value_bytes=300, prefix="p%/")
SPACE, VALUES = KeySpace(b"p%/"), Values(LOAD)
MADE = Messages(SPACE, VALUES)
KEY, STAMP, LEASE = 5, 1 << 32 | 7, 2**62 + 12_345
VALUE = VALUES.value(KEY, STAMP, 300)
PUT = rpc_pb2.PutRequest(key=b"p%/00000005", value=VALUE)
GET = rpc_pb2.RangeRequest(key=b"p%/00000005")


def test_single_requests_are_what_protobuf_would_have_made() -> None:
    assert rpc_pb2.PutRequest.FromString(MADE.puts[0].made(KEY, STAMP)) == PUT
    assert MADE.puts[0].length == len(MADE.puts[0].made(KEY, STAMP))
    leased = rpc_pb2.PutRequest(key=PUT.key, value=VALUE, lease=LEASE)
    assert rpc_pb2.PutRequest.FromString(messages.put(PUT.key, VALUE) + messages.attached(LEASE)) == leased
    any_get = rpc_pb2.RangeRequest(key=GET.key, serializable=True)
    for message, wanted in ((MADE.read, GET), (MADE.any_read, any_get)):
        assert rpc_pb2.RangeRequest.FromString(message.made(KEY)) == wanted
        assert message.length == len(message.made(KEY))
    page = rpc_pb2.RangeRequest(key=GET.key, range_end=b"q", limit=20, revision=9)
    assert rpc_pb2.RangeRequest.FromString(messages.get(GET.key, b"q", 20, 9)) == page
    assert rpc_pb2.WatchRequest.FromString(messages.watch(b"a", b"b", 7)) == rpc_pb2.WatchRequest(
        create_request=rpc_pb2.WatchCreateRequest(key=b"a", range_end=b"b", start_revision=7)
    )
    grant = rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=60)
    assert rpc_pb2.LeaseGrantRequest.FromString(messages.lease_grant(LEASE, 60)) == grant
    assert rpc_pb2.LeaseRevokeRequest.FromString(messages.lease_request(LEASE)).ID == LEASE
    assert rpc_pb2.LeaseKeepAliveRequest.FromString(messages.lease_request(LEASE)).ID == LEASE


def test_a_key_is_known_by_its_number() -> None:
    for key_bytes in (None, 11, 20):
        space = KeySpace(b"p%/", key_bytes)
        key = space.key(12_345_678)
        assert space.is_key(12_345_678, b"<" + key + b">", 1, 1 + len(key))
        for other in (space.key(12_345_679), b"q" + key[1:], key[:-1] + b"a"):
            assert not space.is_key(12_345_678, b"<" + other + b">", 1, 1 + len(other))


def test_transactions_are_what_protobuf_would_have_made() -> None:
    op, of = rpc_pb2.RequestOp, rpc_pb2.Compare
    put, get = op(request_put=PUT), op(request_range=GET)
    version = of(key=GET.key, target=of.VERSION, result=of.GREATER, version=-1)
    always = rpc_pb2.TxnRequest(compare=[version], success=[put, get])
    assert (
        rpc_pb2.TxnRequest.FromString(messages.put_and_get(GET.key, messages.put(GET.key, VALUE))) == always
    )
    deletion = op(request_delete_range=rpc_pb2.DeleteRangeRequest(key=GET.key))
    for revision, change, made in (
        (123, put, messages.to_put(messages.put(GET.key, VALUE))),
        (0, deletion, messages.to_delete(messages.delete(GET.key))),
    ):
        compare = of(key=GET.key, target=of.MOD, result=of.EQUAL, mod_revision=revision)
        wanted = rpc_pb2.TxnRequest(compare=[compare], success=[change], failure=[get])
        assert rpc_pb2.TxnRequest.FromString(messages.guarded(GET.key, revision, made)) == wanted


@pytest.mark.slow
@settings(deadline=None, max_examples=200)
@given(
    st.integers(min_value=0, max_value=KEYS_MAX),
    st.integers(min_value=0, max_value=WRITERS_MAX + 1),
    st.integers(min_value=0, max_value=2**32 - 1),
)
def test_puts_carry_any_key_and_stamp(key: int, writer: int, sequence: int) -> None:
    stamp = writer << 32 | sequence
    put = rpc_pb2.PutRequest.FromString(MADE.puts[0].made(key, stamp))
    assert (put.key, put.value) == (SPACE.key(key), VALUES.value(key, stamp, 300))


@settings(deadline=None, max_examples=200)
@given(st.lists(st.integers(min_value=0, max_value=2**63 - 1), min_size=4, max_size=4))
def test_a_revision_is_read_from_any_header(numbers: list[int]) -> None:
    cluster, member, revision, term = numbers
    header = rpc_pb2.ResponseHeader(
        cluster_id=cluster * 2, member_id=member * 2, revision=max(1, revision), raft_term=term
    )
    answer = rpc_pb2.PutResponse(header=header, prev_kv=kv_pb2.KeyValue(key=b"k"))
    assert revision_of(answer.SerializeToString()) == header.revision


@pytest.mark.parametrize("answer", [b"\x12\x00", b"\x0a\x00", b"\x0a\x02\x20\x05", b"\x0a\xff\x01\x18\x01"])
def test_an_answer_without_a_revision_is_refused(answer: bytes) -> None:
    with pytest.raises(ValueError, match="a response"):
        revision_of(answer)


@pytest.mark.parametrize("token", ["", "short.17", "of JSON " * 50])
def test_headers_of_any_order_of_methods_are_understood_by_hpack(token: str) -> None:
    decoder = hpack.Decoder()
    paths = [f"/service/Method{number}" for number in range(16)]

    async def run() -> None:
        connection = Connection("127.0.0.1:2379", token)
        for path in [paths[0], paths[0], paths[1], paths[0], *paths, *reversed(paths)]:
            start, block = connection.head(path)
            assert start == frames.frame(frames.HEADERS, frames.END_HEADERS, 0, block)[:5]
            assert dict(decoder.decode(block)) == {
                ":method": "POST",
                ":scheme": "http",
                ":path": path,
                ":authority": "127.0.0.1:2379",
                "content-type": "application/grpc",
                "te": "trailers",
                **({"token": token} if token else {}),
            }
        assert len(connection.head(paths[3])[1]) == (7 if token else 6)

    asyncio.run(run())


@pytest.mark.parametrize(
    ("options", "found"),
    [
        ({"workload": "putt"}, "there is no workload 'putt'"),
        ({"clients": 0}, "--clients must be from 1"),
        ({"value_bytes": 19}, "value sizes must be from 20"),
        ({"value_bytes": 50, "value_bytes_max": 40}, "not 50 to 40"),
        ({"rate": 0.0}, "--rate must be above 0"),
        ({"read_ratio": 1.5}, "--read-ratio"),
        ({"endpoints": ("localhost:http",)}, "an endpoint must be HOST:PORT, not localhost:http"),
        ({"endpoints": ("unix:/socket",)}, "an endpoint must be HOST:PORT, not 'unix:/socket'"),
        ({"endpoints": ()}, "--endpoints: no endpoint given"),
        ({"prefix": ""}, "--prefix must not be empty"),
        ({"processes": 9, "clients": 8}, "9 processes need a client each"),
        ({"workload": "watch"}, "watch needs --watchers"),
        ({"workload": "watch", "watchers": 1, "rate": 5.0}, "closed loop"),
        ({"workload": "put", "watchers": 1}, "put has no watchers"),
        ({"distribution": "latest"}, "latest is for ycsb-d"),
        ({"key_bytes": 10}, "--key-size must fit"),
        ({"keys": 5, "keys_per_range": 6}, "--keys-per-range"),
    ],
)
def test_options_that_make_no_sense_are_told(options: dict[str, object], found: str) -> None:
    make: Callable[..., Load] = Load
    with pytest.raises(OptionsError, match=found):
        make(**{"endpoints": ("127.0.0.1:1",), **options})
