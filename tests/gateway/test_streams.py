"""Streaming calls both ways, over an echo service of the test's own."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from typing import Any

import grpc
import grpc.aio
import pytest
from httpunk._httpunk import H2FrameRstStream

from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.direct_stream import Responses, StreamSession
from etcray.gateway.grpc.unary_call import Responder
from etcray.protocol.http2_frames import FLOW_CONTROL_ERROR, WINDOW_UPDATE
from etcray_bench import failures
from etcray_storage.errors import Code, EtcdError
from etcray_storage.protocol import limits
from tests.gateway.grpc_calls import refusal
from tests.gateway.raw_http2 import RawHttp2
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for

ECHO = "/test.Echo/Echo"
DIRECT_ECHO = "/test.Echo/DirectEcho"
CRASH = "/test.Echo/Crash"
CRASH_DIRECTLY = "/test.Echo/CrashDirectly"
BOTH = pytest.mark.parametrize("method", [ECHO, DIRECT_ECHO])
"""By a handler in a task of its own, and by one that has none."""


class EchoService:
    """Sends every message back; "fail" ends the call with an error, "hold" reads no further."""

    def __init__(self) -> None:
        self.running = 0
        self.taken = 0

    async def echo(self, requests: AsyncIterator[bytes], _call: CallInfo) -> AsyncGenerator[bytes, None]:
        self.running += 1
        try:
            async for message in requests:
                self.taken += 1
                if message == b"fail":
                    raise EtcdError(Code.OUT_OF_RANGE, "50% of it failed: \u00e9")
                if message == b"hold":
                    await asyncio.get_running_loop().create_future()
                yield message
        finally:
            self.running -= 1

    async def crash(self, request: bytes, _call: CallInfo) -> bytes:
        raise ZeroDivisionError(f"a defect, met with {len(request)} bytes")

    def crash_directly(self, request: bytes, _answer: Responder) -> None:
        raise ZeroDivisionError(f"a defect, met with {len(request)} bytes")


class DirectEcho(StreamSession):
    """The same, without a task."""

    def __init__(self, service: EchoService, responses: Responses) -> None:
        self._service = service
        self._responses = responses
        self._holds = False
        service.running += 1

    def is_busy(self) -> bool:
        return self._holds or self._responses.is_behind()

    def take(self, request: bytes) -> None:
        self._service.taken += 1
        if request == b"fail":
            raise EtcdError(Code.OUT_OF_RANGE, "50% of it failed: \u00e9")
        if request == b"crash":
            raise ZeroDivisionError("a defect")
        self._holds = request == b"hold"
        if not self._holds:
            self._responses.send([request])

    def requests_ended(self) -> None:
        self._responses.end()

    def responses_taken(self) -> None:
        self._responses.go_on()

    def over(self) -> None:
        self._service.running -= 1


@pytest.fixture
def service(gateway: ServingGateway) -> Iterator[EchoService]:
    service = EchoService()
    gateway.server._router.stream(ECHO, service.echo)
    gateway.server._router.direct_stream(DIRECT_ECHO, lambda _call, to: DirectEcho(service, to))
    gateway.server._router.unary(CRASH, service.crash)
    gateway.server._router.direct(CRASH_DIRECTLY, service.crash_directly)
    yield service
    wait_for(lambda: service.running == 0)


def echo(channel: Any, method: str) -> Any:
    return channel.stream_stream(method, request_serializer=None, response_deserializer=None)(timeout=20)


@BOTH
@pytest.mark.usefixtures("service")
def test_messages_flow_both_ways_at_once(gateway: ServingGateway, method: str) -> None:
    async def run() -> None:
        options = [("grpc.max_receive_message_length", -1)]
        async with grpc.aio.insecure_channel(gateway.address, options=options) as channel:
            call = echo(channel, method)
            for size in (0, 1, 1000, 100_000, limits.GRPC_RECEIVE_BYTES_MAX):
                await call.write(b"x" * size)
                assert len(await call.read()) == size
            await call.done_writing()
            assert not await call.read()
            assert await call.code() == grpc.StatusCode.OK

    asyncio.run(run())


@BOTH
@pytest.mark.usefixtures("service")
def test_failed_stream_has_a_status_with_any_text(gateway: ServingGateway, method: str) -> None:
    async def run() -> None:
        async with grpc.aio.insecure_channel(gateway.address) as channel:
            call = echo(channel, method)
            await call.write(b"first")
            assert await call.read() == b"first"
            await call.write(b"fail")
            assert await call.code() == grpc.StatusCode.OUT_OF_RANGE
            assert await call.details() == "50% of it failed: \u00e9"

    asyncio.run(run())


@BOTH
def test_client_that_leaves_ends_the_handler(
    gateway: ServingGateway, service: EchoService, method: str
) -> None:
    async def run() -> None:
        async with grpc.aio.insecure_channel(gateway.address) as channel:
            call = echo(channel, method)
            await call.write(b"first")
            await call.read()
            assert service.running == 1
            call.cancel()

    asyncio.run(run())
    wait_for(lambda: service.running == 0)


@BOTH
def test_client_that_is_faster_than_the_handler_is_held_back(
    gateway: ServingGateway, service: EchoService, method: str
) -> None:
    message = b"\0\0\0\x40\0" + b"x" * 0x4000
    with RawHttp2(gateway.port) as client:
        stream = client.open(method)
        client.send_data(stream, b"\0\0\0\0\x04hold", end=False)
        wait_for(lambda: service.taken == 1)
        window = 1 << 20
        for _ in range(window // len(message) - 1):
            client.send_data(stream, message, end=False)
        router = gateway.server._router
        wait_for(lambda: gateway.call(lambda: router.incomplete_bytes) == 0)
        assert service.taken == 1


@BOTH
def test_client_that_ignores_its_window_loses_its_stream_and_no_other(
    gateway: ServingGateway, service: EchoService, method: str
) -> None:
    message = b"\0\0\0\x3e\0" + b"x" * 0x3E00
    with RawHttp2(gateway.port) as client:
        for taken in range(1, 20):  # each holds half a stream's window or more: together, the connection's
            stream = client.open(method)
            client.send_data(stream, b"\0\0\0\0\x04hold", end=False)
            wait_for(lambda taken=taken: service.taken == taken)  # type: ignore[misc]
            for _ in range(3 * limits.MIB // len(message)):
                client.send_data(stream, message, end=False)
            while not isinstance(frame := client.receive(), H2FrameRstStream):
                pass
            assert (frame.stream_id, frame.error_code) == (stream, FLOW_CONTROL_ERROR)
            wait_for(lambda: service.running == 0)


@pytest.mark.usefixtures("service")
@pytest.mark.parametrize("method", [CRASH, CRASH_DIRECTLY, DIRECT_ECHO])
def test_defect_in_a_handler_is_told_to_the_log_and_the_client(
    gateway: ServingGateway, caplog: pytest.LogCaptureFixture, method: str
) -> None:
    failures.expect("internal_error", matching="a defect")
    code, text = refusal(gateway, method, b"crash")
    assert code == grpc.StatusCode.INTERNAL
    assert "ZeroDivisionError" in text
    assert "a defect" in caplog.text


@pytest.mark.usefixtures("service")
def test_client_that_does_not_read_is_not_answered_without_bound(
    gateway: ServingGateway, service: EchoService
) -> None:
    """One answer waits for its window, and the other requests for that one."""
    message = b"\0" + (1000).to_bytes(4, "big") + b"x" * 1000
    with RawHttp2(gateway.port, initial_window=4 * len(message)) as client:
        stream = client.open(DIRECT_ECHO)
        for _ in range(20):
            client.send_data(stream, message, end=False)
        wait_for(lambda: service.taken == 5)
        client.send(WINDOW_UPDATE, 0, stream, (len(message)).to_bytes(4, "big"))
        wait_for(lambda: service.taken == 6)
        client.send(WINDOW_UPDATE, 0, stream, (15 * len(message)).to_bytes(4, "big"))
        wait_for(lambda: service.taken == 20)
