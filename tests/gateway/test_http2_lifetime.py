"""The order of the HTTP/2 server's frames, and its limits on a connection that stays open for months."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Iterator
from typing import NamedTuple

import hpack
import pytest

from etcray.gateway.http.http2 import WINDOW_CHANGES_MAX, Application, Http2
from etcray.gateway.http.http2_streams import (
    CONNECTION_WINDOW_BYTES,
    FAULTS_MAX,
    RATE_SECONDS,
    STREAM_WINDOW_BYTES,
    Stream,
)
from etcray.gateway.http.peer import Peer
from etcray.protocol import http2_frames as frames
from tests.gateway.raw_http2 import header_block
from tests.gateway.test_http2 import HEAD, setting


class Frame(NamedTuple):
    kind: int
    flags: int
    stream: int
    payload: bytes


class Stalled(Stream):
    """Consumes nothing by itself."""

    def data_received(self, data: bytes) -> None:
        pass

    def abandoned(self) -> None:
        pass


class Wire(Application):
    """Socket and application of one connection, with a clock that the test moves."""

    write_paused = False
    peer = Peer()

    def __init__(self) -> None:
        self.now = 0.0
        self.streams = {}
        self.written = b""
        self.server = Http2(self, self)
        self.server.data_received(frames.PREFACE + frames.settings({}))
        self.read()

    def stream_opened(self, _head, connection, number):
        self.streams[number] = Stalled(connection, number)
        return self.streams[number]

    def write(self, data: bytes) -> None:
        self.written += data

    def close(self) -> None:
        pass

    def send(self, kind: int, flags: int, stream: int, payload: bytes) -> list[Frame]:
        """Returns the server's reaction."""
        self.server.data_received(frames.frame(kind, flags, stream, payload))
        return self.read()

    def open(self, number: int) -> Stream | None:
        self.send(frames.HEADERS, frames.END_HEADERS, number, header_block(HEAD))
        return self.streams.get(number)

    def read(self) -> list[Frame]:
        self.server.flush()
        data, self.written, found = self.written, b"", []
        while data:
            end = 9 + int.from_bytes(data[:3], "big")
            found.append(Frame(*struct.unpack(">BBI", data[3:9]), data[9:end]))
            data = data[end:]
        return found


@pytest.fixture
def wire(monkeypatch: pytest.MonkeyPatch) -> Iterator[Wire]:
    async def connect() -> Wire:
        return Wire()

    loop = asyncio.SelectorEventLoop()
    connected = loop.run_until_complete(connect())
    monkeypatch.setattr(loop, "time", lambda: connected.now)
    connected.now = 1e9
    yield connected
    loop.close()


def test_settings_are_acknowledged_before_any_frame_relies_on_them(wire: Wire) -> None:
    wire.send(frames.WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 20))
    wire.open(1).respond(bytes(frames.WINDOW_BYTES))
    wire.read()
    wider = setting(frames.INITIAL_WINDOW_SIZE, 1 << 20) + setting(frames.HEADER_TABLE_SIZE, 0)
    ack, data, trailers, *_ = wire.send(frames.SETTINGS, 0, 0, wider)
    assert ack == (frames.SETTINGS, frames.ACK, 0, b"")
    assert (data.kind, len(data.payload)) == (frames.DATA, 5)
    assert (trailers.kind, trailers.payload[0]) == (frames.HEADERS, 0x20), "the new size of the table"


def test_a_window_that_settings_made_negative_is_repaid_first(wire: Wire) -> None:
    stream = wire.open(1)
    stream.send_data(bytes(1000))
    wire.send(frames.SETTINGS, 0, 0, setting(frames.INITIAL_WINDOW_SIZE, 400))
    stream.send_data(bytes(1000))
    assert wire.send(frames.WINDOW_UPDATE, 0, 1, struct.pack(">I", 600)) == []
    assert wire.send(frames.WINDOW_UPDATE, 0, 1, struct.pack(">I", 7)) == [(frames.DATA, 0, 1, bytes(7))]


def change_window(wire: Wire, number: int) -> list[Frame]:
    return wire.send(frames.SETTINGS, 0, 0, setting(frames.INITIAL_WINDOW_SIZE, number + 1))


def send_malformed_request(wire: Wire, number: int) -> list[Frame]:
    return wire.send(frames.HEADERS, frames.END_HEADERS, 2 * number + 1, header_block({"no": "path"}))


@pytest.mark.parametrize(
    ("act", "limit"), [(change_window, WINDOW_CHANGES_MAX), (send_malformed_request, FAULTS_MAX)]
)
def test_limits_are_rates_and_not_totals(wire: Wire, act, limit: int) -> None:
    for number in range(3 * limit):
        if number % limit == 0:
            wire.now += RATE_SECONDS
        assert frames.GOAWAY not in [frame.kind for frame in act(wire, number)]
    (last,) = act(wire, 3 * limit)
    assert (last.kind, last.payload[4:8]) == (frames.GOAWAY, struct.pack(">I", frames.ENHANCE_YOUR_CALM))


@pytest.mark.parametrize("stalled_first", [True, False])
def test_stalled_streams_do_not_take_the_rest_of_the_connection_window(
    wire: Wire, stalled_first: bool
) -> None:
    window, piece = CONNECTION_WINDOW_BYTES, bytes(frames.FRAME_BYTES_MAX)

    def upload(number: int, *, consumed: bool) -> None:
        nonlocal window
        stream = wire.streams[number]
        for _ in range(STREAM_WINDOW_BYTES // len(piece)):
            assert window >= len(piece), "the client waits for ever"
            reaction = wire.send(frames.DATA, 0, number, piece)
            if consumed:
                stream.consume(len(piece))
            updates = [frame for frame in reaction + wire.read() if frame[:3] == (frames.WINDOW_UPDATE, 0, 0)]
            window += sum(frames.number(frame.payload) for frame in updates) - len(piece)

    for number in range(1, 15, 2):
        wire.open(number)
    for _ in range(0 if stalled_first else 3):
        upload(1, consumed=True)
    for number in range(3, 15, 2):
        upload(number, consumed=False)
    for _ in range(4):
        upload(1, consumed=True)


def test_the_last_stream_id_of_goaway_never_grows(wire: Wire) -> None:
    wire.open(1)
    wire.server.shut_down()
    first, ping = wire.read()
    (second,) = wire.send(frames.PING, frames.ACK, 0, ping.payload)
    assert wire.open(3) is None
    assert wire.send(frames.PING, frames.ACK, 0, ping.payload) == []
    (third,) = wire.send(frames.PUSH_PROMISE, 0, 1, b"")
    assert [frames.number(one.payload[:4]) for one in (first, second, third)] == [frames.STREAM_MAX, 1, 1]


def test_a_client_that_sends_goaway_is_told_which_streams_are_still_served(wire: Wire) -> None:
    wire.open(1)
    assert wire.send(frames.GOAWAY, 0, 0, bytes(8)) == [(frames.GOAWAY, 0, 0, struct.pack(">II", 1, 0))]
    wire.server.shut_down()
    assert wire.read() == []


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        ((frames.DATA, 0, 2, b"x"), frames.PROTOCOL_ERROR),
        ((frames.HEADERS, frames.END_HEADERS, 2, b""), frames.PROTOCOL_ERROR),
        ((frames.RST_STREAM, 0, 2, bytes(4)), frames.PROTOCOL_ERROR),
        ((frames.WINDOW_UPDATE, 0, 2, b"\0\0\0\1"), frames.PROTOCOL_ERROR),
        ((frames.PRIORITY, 0, 5, b"x"), frames.FRAME_SIZE_ERROR),
        ((frames.GOAWAY, 0, 0, b"x"), frames.FRAME_SIZE_ERROR),
    ],
)
def test_errors_outside_of_open_streams_are_connection_errors(wire: Wire, sent, code: int) -> None:
    wire.open(3)
    (reaction,) = wire.send(*sent)
    assert (reaction.kind, reaction.payload[:8]) == (frames.GOAWAY, struct.pack(">II", 3, code))


def test_trailers_larger_than_a_frame_are_continued(wire: Wire) -> None:
    trailers = [("grpc-status", "3"), ("grpc-message", "x" * 40_000)]
    wire.open(1).send_trailers(trailers)
    *block, _reset = wire.read()
    assert [(frame.kind, frame.flags) for frame in block] == [
        (frames.HEADERS, frames.END_STREAM),
        (frames.CONTINUATION, 0),
        (frames.CONTINUATION, frames.END_HEADERS),
    ]
    assert max(len(frame.payload) for frame in block) == frames.FRAME_BYTES_MAX
    assert hpack.Decoder().decode(b"".join(frame.payload for frame in block)) == trailers
