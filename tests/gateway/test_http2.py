"""HTTP/2 by the letter of RFC 9113: what is permitted works, and a mistake ends what it has to end."""

from __future__ import annotations

import json
import struct

import pytest
from httpunk._httpunk import H2FrameGoAway, H2FrameHeaders, H2FrameRstStream, H2FrameWindowUpdate

from etcray.gateway.http.http2 import BLOCK_BYTES_MAX, BLOCK_FRAMES_MAX, WINDOW_CHANGES_MAX
from etcray.gateway.http.http2_streams import CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES
from etcray.protocol.header_compression import LIST_BYTES_MAX
from etcray.protocol.http2_frames import (
    COMPRESSION_ERROR,
    ENHANCE_YOUR_CALM,
    FLOW_CONTROL_ERROR,
    FRAME_SIZE_ERROR,
    NO_ERROR,
    PROTOCOL_ERROR,
    STREAM_CLOSED,
)
from etcray_storage.errors import Code
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol import limits
from tests.gateway.grpc_calls import KV, put
from tests.gateway.raw_http2 import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PADDED,
    PING,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    WITH_PRIORITY,
    RawHttp2,
    header_block,
)
from tests.gateway.serving import ServingGateway

HEAD = {
    ":method": "POST",
    ":scheme": "http",
    ":path": KV + "Put",
    ":authority": "test",
    "content-type": "application/grpc",
    "te": "trailers",
}
Frame = tuple[int, int, int, bytes]
"""Kind, flags, stream, payload."""


def framed(message: bytes) -> bytes:
    return b"\0" + struct.pack(">I", len(message)) + message


def setting(name: int, value: int) -> bytes:
    return struct.pack(">HI", name, value)


PUT = framed(rpc.PutRequest(key=b"http2", value=b"1").SerializeToString())
RANGE = framed(rpc.RangeRequest(key=b"http2").SerializeToString())


def works(client: RawHttp2) -> None:
    """The next stream is answered."""
    stream = client.open(KV + "Put")
    client.send_data(stream, PUT)
    assert client.receive_status(stream) == 0


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        ([(DATA, 0, 1, PUT)], PROTOCOL_ERROR),
        ([(DATA, 0, 0, PUT)], PROTOCOL_ERROR),
        ([(HEADERS, END_HEADERS, 2, header_block(HEAD))], PROTOCOL_ERROR),
        ([(HEADERS, END_HEADERS, 0, header_block(HEAD))], PROTOCOL_ERROR),
        ([(HEADERS, END_HEADERS, 1, b"\xbe")], COMPRESSION_ERROR),
        ([(HEADERS, END_HEADERS | PADDED, 1, b"\x09abc")], PROTOCOL_ERROR),
        ([(HEADERS, END_HEADERS | WITH_PRIORITY, 1, b"abc")], PROTOCOL_ERROR),
        ([(HEADERS, 0, 1, b""), (PING, 0, 0, b"12345678")], PROTOCOL_ERROR),
        ([(HEADERS, 0, 1, b""), (CONTINUATION, END_HEADERS, 3, b"")], PROTOCOL_ERROR),
        ([(HEADERS, 0, 1, b""), *[(CONTINUATION, 0, 1, b"")] * (BLOCK_FRAMES_MAX + 1)], ENHANCE_YOUR_CALM),
        (
            [
                (HEADERS, 0, 1, b""),
                *[(CONTINUATION, 0, 1, b"\x88" * 16_000)] * (BLOCK_BYTES_MAX // 16_000 + 1),
            ],
            ENHANCE_YOUR_CALM,
        ),
        ([(CONTINUATION, END_HEADERS, 1, b"")], PROTOCOL_ERROR),
        ([(PRIORITY, 0, 0, b"12345")], PROTOCOL_ERROR),
        ([(RST_STREAM, 0, 1, b"\0\0\0\x08")], PROTOCOL_ERROR),
        ([(RST_STREAM, 0, 1, b"\0")], FRAME_SIZE_ERROR),
        ([(SETTINGS, 0, 1, b"")], PROTOCOL_ERROR),
        ([(SETTINGS, 0, 0, b"12345")], FRAME_SIZE_ERROR),
        ([(SETTINGS, 1, 0, setting(4, 1))], FRAME_SIZE_ERROR),
        ([(SETTINGS, 0, 0, setting(4, 2**31))], FLOW_CONTROL_ERROR),
        ([(SETTINGS, 0, 0, setting(5, 100))], PROTOCOL_ERROR),
        ([(SETTINGS, 0, 0, setting(4, 10 + n % 2)) for n in range(WINDOW_CHANGES_MAX)], ENHANCE_YOUR_CALM),
        ([(PUSH_PROMISE, 0, 1, b"")], PROTOCOL_ERROR),
        ([(PING, 0, 0, b"1234567")], FRAME_SIZE_ERROR),
        ([(WINDOW_UPDATE, 0, 0, b"\0\0\0\0")], PROTOCOL_ERROR),
        ([(WINDOW_UPDATE, 0, 0, b"\x7f\xff\xff\xff")], FLOW_CONTROL_ERROR),
        ([(WINDOW_UPDATE, 0, 1, b"\0\0\0\x01")], PROTOCOL_ERROR),
        ([(77, 0, 0, b"x" * 16_385)], FRAME_SIZE_ERROR),
    ],
)
def test_mistake_after_which_nothing_can_be_trusted_ends_the_connection(
    shared_gateway: ServingGateway, sent: list[Frame], code: int
) -> None:
    with RawHttp2(shared_gateway.port) as client:
        for frame in sent:
            client.send(*frame)
        while not isinstance(received := client.receive(), H2FrameGoAway):
            pass
        assert received.error_code == code
        with pytest.raises((EOFError, ConnectionResetError)):
            client.receive()


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        ([(HEADERS, END_HEADERS, 1, header_block({**HEAD, "Name": "x"}))], PROTOCOL_ERROR),
        ([(HEADERS, END_HEADERS, 1, header_block({**HEAD, "te": "gzip"}))], PROTOCOL_ERROR),
        ([(HEADERS, END_HEADERS, 1, header_block({**HEAD, "connection": "close"}))], PROTOCOL_ERROR),
        ([(HEADERS, END_HEADERS, 1, header_block({**HEAD, ":status": "200"}))], PROTOCOL_ERROR),
        ([(HEADERS, END_HEADERS, 1, header_block({**HEAD, ":path": ""}))], PROTOCOL_ERROR),
        ([(HEADERS, END_HEADERS, 1, header_block(HEAD) + header_block({":path": "/"}))], PROTOCOL_ERROR),
        ([(HEADERS, END_HEADERS, 1, header_block({**HEAD, "content-length": "x"}))], PROTOCOL_ERROR),
        (
            [
                (HEADERS, END_HEADERS, 1, header_block({**HEAD, "content-length": "5"})),
                (DATA, END_STREAM, 1, PUT),
            ],
            PROTOCOL_ERROR,
        ),
        (
            [
                (HEADERS, END_HEADERS, 1, header_block({**HEAD, "content-length": "500"})),
                (DATA, END_STREAM, 1, PUT),
            ],
            PROTOCOL_ERROR,
        ),
        (
            [(HEADERS, END_HEADERS, 1, header_block(HEAD)), (HEADERS, END_HEADERS, 1, header_block(HEAD))],
            PROTOCOL_ERROR,
        ),
        (
            [(HEADERS, END_HEADERS, 1, header_block(HEAD)), (WINDOW_UPDATE, 0, 1, b"\0\0\0\0")],
            PROTOCOL_ERROR,
        ),
        (
            [(HEADERS, END_HEADERS, 1, header_block(HEAD) + b"\x84" * (LIST_BYTES_MAX // 32))],
            FRAME_SIZE_ERROR,
        ),
    ],
)
def test_mistake_of_one_stream_ends_that_stream(
    shared_gateway: ServingGateway, sent: list[Frame], code: int
) -> None:
    with RawHttp2(shared_gateway.port) as client:
        client.next_stream = 3
        for frame in sent:
            client.send(*frame)
        while not isinstance(received := client.receive(), H2FrameRstStream):
            pass
        assert (received.stream_id, received.error_code) == (1, code)
        works(client)


def test_data_behind_the_end_is_refused(gateway: ServingGateway) -> None:
    gateway.member.busy = True
    with RawHttp2(gateway.port) as client:
        stream = client.open(KV + "Put")
        client.send_data(stream, PUT)
        client.send_data(stream, PUT)
        while not isinstance(frame := client.receive(), H2FrameRstStream):
            pass
        assert (frame.stream_id, frame.error_code) == (stream, STREAM_CLOSED)
        gateway.member.busy = False
        works(client)


def test_head_may_be_padded_have_a_priority_and_come_in_pieces(shared_gateway: ServingGateway) -> None:
    block = header_block(HEAD)
    with RawHttp2(shared_gateway.port) as client:
        client.next_stream = 3
        start = b"\x02" + b"\0\0\0\0\x10" + block[:5] + b"\0\0"
        client.send(HEADERS, PADDED | WITH_PRIORITY, 1, start)
        client.send(CONTINUATION, 0, 1, block[5:9])
        client.send(CONTINUATION, END_HEADERS, 1, block[9:])
        client.send(PRIORITY, 0, 1, b"\0\0\0\0\x10")
        client.send(77, 0, 1, b"unknown")
        client.send(DATA, PADDED, 1, b"\x03" + PUT + b"\0\0\0")
        client.send(HEADERS, END_HEADERS | END_STREAM, 1, header_block({"trailer": "1"}))
        assert client.receive_status(1) == 0
        works(client)


def test_same_bytes_mean_something_else_when_the_table_has_changed(shared_gateway: ServingGateway) -> None:
    path, content_type = (KV + "Put").encode(), b"application/grpc"
    first = b"\x83\x86\x44" + bytes([len(path)]) + path + b"\x5f" + bytes([len(content_type)]) + content_type
    by_reference = b"\x83\x86\xbf\xbe"
    with RawHttp2(shared_gateway.port) as client:
        for stream, block in ((1, first), (3, by_reference), (5, by_reference)):
            client.send(HEADERS, END_HEADERS, stream, block)
            client.send_data(stream, PUT)
            assert client.receive_status(stream) == 0
        client.send(HEADERS, END_HEADERS, 7, by_reference + b"\x40\x01a\x01b")
        client.send_data(7, PUT)
        assert client.receive_status(7) == 0
        client.send(HEADERS, END_HEADERS, 9, by_reference)
        frame = client.receive()
        assert isinstance(frame, H2FrameRstStream), (
            "the fields are in the wrong order now, and no path is there"
        )


def test_answer_before_the_request_ended_tells_the_client_to_stop(shared_gateway: ServingGateway) -> None:
    with RawHttp2(shared_gateway.port) as client:
        stream = client.open(KV + "Nothing")
        assert client.receive_status(stream) == 12
        frame = client.receive()
        assert isinstance(frame, H2FrameRstStream)
        assert (frame.stream_id, frame.error_code) == (stream, NO_ERROR)
        client.send_data(stream, PUT)
        works(client)


def test_plain_body_that_is_too_large_is_read_to_its_end_and_then_refused(
    shared_gateway: ServingGateway,
) -> None:
    """curl takes an answer for a failure that comes while it still sends."""
    piece = b"x" * (STREAM_WINDOW_BYTES // 2)
    with RawHttp2(shared_gateway.port) as client:
        stream = client.open("/v3/kv/put", content_type="application/json")
        for _ in range(limits.HTTP_BODY_BYTES_MAX // len(piece) + 2):
            client.send_data(stream, piece, end=False)
            while not (
                isinstance(frame := client.receive(), H2FrameWindowUpdate) and frame.stream_id == stream
            ):
                assert not isinstance(frame, H2FrameHeaders | H2FrameRstStream)
        client.send_data(stream, b"")
        assert json.loads(client.receive_body(stream))["code"] == Code.RESOURCE_EXHAUSTED


def test_window_of_the_connection_comes_back_whatever_became_of_the_data(
    shared_gateway: ServingGateway,
) -> None:
    half = framed(b"x" * 1_000_000)[:500_000]
    with RawHttp2(shared_gateway.port) as client:
        for _ in range(2 * CONNECTION_WINDOW_BYTES // len(half)):
            stream = client.open(KV + "Put")
            client.send_data(stream, half, end=False)
            client.send(RST_STREAM, 0, stream, b"\0\0\0\x08")
            works(client)


def test_answer_that_waits_for_its_window_does_not_hold_up_others(shared_gateway: ServingGateway) -> None:
    put(shared_gateway, "http2", b"v" * 100_000)
    with RawHttp2(shared_gateway.port, initial_window=1000) as client:
        slow = client.open(KV + "Range")
        client.send_data(slow, RANGE)
        works(client)
        client.send(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1_000_000))
        client.send(SETTINGS, 0, 0, setting(4, 1_000_000))
        while not (isinstance(frame := client.receive(), H2FrameHeaders) and frame.end_stream):
            pass
        assert frame.stream_id == slow
