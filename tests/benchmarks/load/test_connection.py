"""The load generator's HTTP/2 connection over a long run, against a server made of its frames."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from unittest import mock

import hpack
import pytest

from etcray.protocol import http2_frames as frames
from etcray_bench.load.connection import CREDIT_RENEWED_BYTES, SHORT_MESSAGE_BYTES_MAX, Connection, LoadCall

MESSAGE = b"\0" + SHORT_MESSAGE_BYTES_MAX.to_bytes(4, "big") + bytes(SHORT_MESSAGE_BYTES_MAX)
"""Fills one frame."""


class Socket:
    def __init__(self) -> None:
        self.written = bytearray()
        self.connection = Connection("store:2379")
        self.connection.connection_made(mock.Mock(write=self.written.extend, **{"abort.return_value": None}))
        self.connection.data_received(frames.settings({}))


class Outcomes(LoadCall):
    def __init__(self) -> None:
        super().__init__()
        self.errors = []

    def answered(self, _message: bytes, _now: float) -> None:
        self.errors.append(None)

    def failed(self, error: str, _now: float) -> None:
        self.errors.append(error)

    def received(self, _message: bytes, _now: float) -> None:
        pass


@pytest.fixture
def socket() -> Iterator[Socket]:
    async def connect() -> Socket:
        return Socket()

    with asyncio.Runner() as runner:
        yield runner.run(connect())


@pytest.mark.parametrize("kind", ["watch", "keep-alive"])
def test_a_stream_that_stays_open_gets_new_credit(socket: Socket, kind: str) -> None:
    connection, call = socket.connection, Outcomes()
    if kind == "watch":
        connection.open("/watch", call)
    for _ in range(CREDIT_RENEWED_BYTES // len(MESSAGE)):
        if kind == "keep-alive":
            connection.begin_next(call, "/keep-alive", b"")
        connection.data_received(frames.frame(frames.DATA, 0, 1, MESSAGE))
    assert frames.frame(frames.WINDOW_UPDATE, 0, 1, CREDIT_RENEWED_BYTES.to_bytes(4, "big")) in socket.written


def test_settings_widen_the_streams_that_are_open(socket: Socket) -> None:
    socket.connection.data_received(frames.frame(frames.WINDOW_UPDATE, 0, 0, (1 << 20).to_bytes(4, "big")))
    stream = socket.connection.open("/watch", Outcomes())
    for _ in range(10):
        stream.send(bytes(10_000))
    assert len(stream.waiting) == 4
    socket.connection.data_received(frames.settings({frames.INITIAL_WINDOW_SIZE: 1 << 20}))
    assert not stream.waiting


def test_a_large_request_waits_for_both_windows_and_ends_with_its_stream(socket: Socket) -> None:
    def sent_after(kind: int, stream: int, number: int) -> int:
        socket.connection.data_received(frames.frame(kind, 0, stream, number.to_bytes(4, "big")))
        return socket.written.count(b"~") + 5

    call = Outcomes()
    socket.connection.begin(call, "/put", b"~" * 200_000)
    assert sent_after(frames.WINDOW_UPDATE, 0, 1_000) == frames.WINDOW_BYTES
    assert sent_after(frames.WINDOW_UPDATE, 1, 1 << 20) == frames.WINDOW_BYTES + 1_000
    sent_after(frames.RST_STREAM, 1, frames.CANCEL)
    assert sent_after(frames.WINDOW_UPDATE, 0, 1 << 20) == frames.WINDOW_BYTES + 1_000
    assert call.errors == ["stream reset, code 8"]


def test_an_error_is_not_taken_for_the_success_that_had_its_place_in_the_table(socket: Socket) -> None:
    encoder, call = hpack.Encoder(), Outcomes()
    for number, status in enumerate(["0", "0", "14", "14"]):
        socket.connection.begin(call, "/put", b"")
        block = encoder.encode([("grpc-status", status)])
        flags = frames.END_HEADERS | frames.END_STREAM
        socket.connection.data_received(frames.frame(frames.HEADERS, flags, 2 * number + 1, block))
    assert call.errors == [None, None, " (status 14)", " (status 14)"]


def test_a_connection_ends_before_its_stream_ids_do(socket: Socket) -> None:
    socket.connection._stream = frames.STREAM_MAX - 1000
    socket.connection.data_received(b"")
    socket.connection._transport.abort.assert_called_once()
    socket.connection.connection_lost(None)
    assert "stream IDs" in str(socket.connection.lost.exception())


@pytest.mark.parametrize("size", [1, 200_000])
def test_a_call_that_begins_on_a_lost_connection_fails(size: int) -> None:
    async def run() -> list[str | None]:
        connection, call = Socket().connection, Outcomes()
        connection.connection_lost(None)
        connection.begin(call, "/put", bytes(size))
        await asyncio.sleep(0)
        return call.errors

    assert asyncio.run(run()) == ["connection lost: the server closed the connection"]
