"""What is assembled by hand must be what protobuf writes, and what it can read."""

from __future__ import annotations

import operator

import pytest
from hypothesis import given
from hypothesis import strategies as st
from librt.strings import BytesWriter

from etcray_storage.proto.kv_pb2 import KeyValue
from etcray_storage.proto.rpc_pb2 import (
    DeleteRangeResponse,
    LeaseKeepAliveRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    ResponseHeader,
    ResponseOp,
    TxnResponse,
    WatchCreateRequest,
    WatchRequest,
)
from etcray_storage.protocol import wire

INT64 = st.one_of(
    st.integers(0, 300), st.integers(-(1 << 63), (1 << 63) - 1), st.sampled_from([127, 128, 16383, 16384])
)

BEGINNINGS = st.sampled_from([b"\x08", b"\x0a\x03\x0a\x01", b"\x0a\x04\x0a\x02", b"\x0a\x07\x0a\x02k1\x12"])
ANYTHING = st.binary(max_size=12)
ANYTHING = st.binary(max_size=12)


@given(INT64, INT64, INT64, INT64, st.binary(max_size=300), st.binary(max_size=300))
def test_key_value_is_what_protobuf_writes(
    create: int, mod: int, version: int, lease: int, key: bytes, value: bytes
) -> None:
    message = KeyValue(
        key=key, create_revision=create, mod_revision=mod, version=version, value=value, lease=lease
    )
    assert KeyValue.FromString(wire.key_value(key, create, mod, version, value, lease)) == message
    if key and create and mod and version:
        assert wire.key_value(key, create, mod, version, value, lease) == message.SerializeToString()


EDGES = [1, 127, 128, (1 << 14) - 1, 1 << 14, (1 << 21) - 1, 1 << 21, (1 << 28) - 1, 1 << 28]


@pytest.mark.slow
@given(
    st.sampled_from(EDGES) | st.integers(1, 1 << 30),
    st.sampled_from(EDGES) | st.integers(1, 1 << 30),
    st.sampled_from(EDGES) | st.integers(1, 1 << 15),
    st.sampled_from([0, 0, 1, 1 << 62]),
    st.sampled_from([1, 127, 128, 16383, 16384]),
    st.sampled_from([0, 1, 127, 128, 16383, 16384]),
)
def test_a_pair_of_the_store_is_what_protobuf_writes(
    one: int, other: int, version: int, lease: int, key_bytes: int, value_bytes: int
) -> None:
    create, mod = min(one, other), max(one, other)
    key, value = b"k" * key_bytes, b"v" * value_bytes
    message = KeyValue(
        key=key, create_revision=create, mod_revision=mod, version=version, value=value, lease=lease
    )
    assert wire.key_value(key, create, mod, version, value, lease) == message.SerializeToString()


@pytest.mark.parametrize("n", [0, 1, 127, 128, 16383, 16384, 1 << 21, 1 << 28, (1 << 64) - 1])
def test_varint_is_what_protobuf_writes(n: int) -> None:
    assert wire.varint_field(1, n) == ResponseHeader(cluster_id=n).SerializeToString()


def test_header_in_front_of_a_body_makes_a_response() -> None:
    pairs = [wire.key_value(b"k%d" % n, 2, 3, 2, b"v", 0) for n in range(3)]
    body = wire.range_response(pairs, True, 9)
    response = RangeResponse.FromString(wire.response_header(1 << 63, 5, 7, 2) + body)
    assert response.header == ResponseHeader(cluster_id=1 << 63, member_id=5, revision=7, raft_term=2)
    assert [kv.key for kv in response.kvs] == [b"k0", b"k1", b"k2"]
    assert (response.more, response.count) == (True, 9)
    assert body == RangeResponse(kvs=response.kvs, more=True, count=9).SerializeToString()


def test_response_bodies_are_what_protobuf_writes() -> None:
    pair = wire.key_value(b"k", 2, 3, 2, b"v", 0)
    message = KeyValue.FromString(pair)
    assert wire.put_response(None) == b""
    assert wire.put_response(pair) == PutResponse(prev_kv=message).SerializeToString()
    assert (
        wire.delete_range_response(2, [pair, pair])
        == DeleteRangeResponse(deleted=2, prev_kvs=[message, message]).SerializeToString()
    )
    inner = wire.bytes_field(2, wire.revision_header(5))
    response = TxnResponse.FromString(wire.txn_response(True, [inner]))
    assert response == TxnResponse(
        succeeded=True, responses=[ResponseOp(response_put=PutResponse(header=ResponseHeader(revision=5)))]
    )


def test_an_empty_header_is_present() -> None:
    assert TxnResponse.FromString(wire.EMPTY_HEADER).HasField("header")


SIZES = st.sampled_from([1, 2, 127, 128, 129, 255, 256, 16383, 16384, 16385])


@given(SIZES, SIZES)
def test_a_plain_put_is_read_without_protobuf(key_bytes: int, value_bytes: int) -> None:
    request = PutRequest(key=b"k" * key_bytes, value=b"v" * value_bytes)
    is_short = key_bytes < 128 and value_bytes < 16384
    assert wire.plain_put(request.SerializeToString()) == (2 + key_bytes if is_short else 0)


FIELDS = st.one_of(
    st.builds(lambda key: b"\x0a" + wire.varint(len(key)) + key, st.binary(max_size=140)),
    st.builds(lambda value: b"\x12" + wire.varint(len(value)) + value, st.binary(max_size=300)),
    st.builds(lambda n, value: bytes((0x12, n, *value)), st.integers(0, 255), st.binary(max_size=300)),
    st.builds(lambda tag, n: bytes((tag,)) + wire.varint(n), st.sampled_from([0x18, 0x20, 0x28]), INT64),
    st.binary(max_size=6),
    st.sampled_from([b"\x12\x81\x80\x00v", b"\x12\x83\x00abc", b"\x12\xff\x7f" + b"v" * 16383]),
)


@given(st.lists(FIELDS, max_size=4).map(b"".join))
def test_what_is_read_as_a_plain_put_is_one(data: bytes) -> None:
    key_end = wire.plain_put(data)
    if key_end:
        request = PutRequest.FromString(data)
        assert request == PutRequest(key=data[2:key_end], value=request.value)
        assert request.value
        assert wire.plain_value(data) == request.value
        assert wire.plain_put_keys([b"", data, data, b"", data], 1, 5) == [request.key] * 2


@given(st.sampled_from(EDGES), st.sampled_from(EDGES), st.sampled_from(EDGES))
def test_a_used_writer_makes_the_pair_that_protobuf_writes(create: int, mod: int, version: int) -> None:
    writer = BytesWriter()
    writer.write(b"another pair")
    message = KeyValue(key=b"key", create_revision=create, mod_revision=mod, version=version, value=b"value")
    pair = wire.write_key_value(writer, b"key", create, mod, version, b"value", 0)
    assert pair == message.SerializeToString()


def test_a_size_in_more_bytes_than_it_takes_is_left_to_protobuf() -> None:
    data = b"\x0a\x01k\x12\x83\x00abc"
    assert PutRequest.FromString(data) == PutRequest(key=b"k", value=b"abc")
    assert wire.plain_put(data) == 0


def test_a_number_that_is_longer_than_it_must_be_hides_nothing() -> None:
    """The size of the value says 1 in three bytes. Read as two bytes it would be 16,385, all there is."""
    rest = b"\x1a" + wire.varint(16380) + b"x" * 16380
    data = b"\x0a\x01k\x12\x81\x80\x00v" + rest
    assert PutRequest.FromString(data).value == b"v"
    assert len(data) - len(b"\x0a\x01k\x12\x81\x80") == 16385
    assert wire.plain_put(data) == 0


@given(st.binary(max_size=130), st.binary(max_size=130), st.sampled_from([0, 0, 0, 5]), st.booleans())
def test_watch_that_is_read_by_hand_says_what_protobuf_reads(
    key: bytes, range_end: bytes, start_revision: int, prev_kv: bool
) -> None:
    create = WatchCreateRequest(key=key, range_end=range_end, start_revision=start_revision, prev_kv=prev_kv)
    found = wire.plain_watch(WatchRequest(create_request=create).SerializeToString())
    is_plain = key and not start_revision and not prev_kv and create.ByteSize() < 128
    assert found == ((key, range_end) if is_plain else (b"", b""))


@given(ANYTHING | st.builds(operator.add, BEGINNINGS, ANYTHING))
def test_any_bytes_that_are_read_by_hand_say_what_protobuf_reads(data: bytes) -> None:
    key, range_end = wire.plain_watch(data)
    if key:
        create = WatchCreateRequest(key=key, range_end=range_end)
        assert WatchRequest.FromString(data) == WatchRequest(create_request=create)
    if lease := wire.plain_lease(data):
        assert LeaseKeepAliveRequest.FromString(data) == LeaseKeepAliveRequest(ID=lease)


@given(INT64)
def test_lease_that_is_read_by_hand_is_the_one_that_protobuf_reads(lease: int) -> None:
    assert wire.plain_lease(LeaseKeepAliveRequest(ID=lease).SerializeToString()) == max(0, lease)


@given(SIZES, st.booleans())
def test_a_plain_get_is_read_without_protobuf(key_bytes: int, serializable: bool) -> None:
    request = RangeRequest(key=b"k" * key_bytes, serializable=serializable)
    assert wire.plain_get(request.SerializeToString()) == (2 + key_bytes if key_bytes < 128 else 0)


OPTIONS = st.builds(lambda tag, n: bytes((tag,)) + wire.varint(n), st.sampled_from([0x18, 0x38, 0x40]), INT64)


@given(st.lists(st.one_of(FIELDS, OPTIONS, st.just(b"\x38\x01")), max_size=3).map(b"".join))
def test_what_is_read_as_a_plain_get_is_one(data: bytes) -> None:
    key_end = wire.plain_get(data)
    if key_end:
        key, serializable = data[2:key_end], key_end != len(data)
        assert key
        assert RangeRequest.FromString(data) == RangeRequest(key=key, serializable=serializable)


@given(st.binary(max_size=300))
def test_a_found_pair_is_the_whole_answer(value: bytes) -> None:
    pair = KeyValue(key=b"k", value=value)
    response = RangeResponse(kvs=[pair], count=1)
    assert wire.found_pair(pair.SerializeToString()) == response.SerializeToString()


@pytest.mark.parametrize("revision", [0, 1, 127, 128, 1 << 14, 1 << 40, (1 << 63) - 1])
def test_a_header_of_encoded_fields_is_the_same(revision: int) -> None:
    start, end = wire.varint_field(1, 1 << 63) + wire.varint_field(2, 5), wire.varint_field(4, 300)
    assert wire.header_around(start, revision, end) == wire.response_header(1 << 63, 5, revision, 300)
