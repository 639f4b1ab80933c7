# etcray: pure, compiled
"""The client side of one gRPC connection over HTTP/2 (RFC 9113). Pure: bytes in, bytes out, and the time is
an argument.

It tracks how far a failed call got (`Reach`), which status codes and messages do not tell reliably. No server
has acted on a call if there was no connection, if part of the request was not sent, if the server refused the
stream, or if its GOAWAY excluded the stream.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import unquote

from etcray.client.errors import CallError, Reach
from etcray.protocol import http2_frames as frames
from etcray.protocol.header_compression import HeaderDecoder, HeaderError, RequestEncoder
from etcray.protocol.http2_frames import Fault
from etcray_storage.errors import Code
from etcray_storage.protocol.limits import KIB, MIB

Metadata = tuple[tuple[str, str], ...]

STREAM_WINDOW_BYTES: Final = 8 * MIB
"""The most of one call's response that may be in flight or buffered."""
CONNECTION_WINDOW_BYTES: Final = 64 * MIB
HEADER_BLOCK_BYTES_MAX: Final = 64 * KIB
FIELDS_KEPT_MAX: Final = 256
"""Decoded header blocks that are cached."""
PING_SECONDS: Final = 10.0
"""A server is pinged after this much silence during calls, and no more often: etcd punishes that."""
PING_ANSWER_SECONDS: Final = 5.0
FRESH_SECONDS: Final = 5.0
"""A client that is new to an idle connection uses it only if the server has sent something this recently."""
HANDSHAKE_VALID_SECONDS: Final = 60.0
"""A new client does not use an older TLS connection: a certificate may have been revoked, or have expired."""
_PREFIX_BYTES: Final = 5
"""The prefix of a gRPC message: the compression flag and the length."""
_read_head: Final = struct.Struct(">HBBBI").unpack_from

HTTP_STATUS: Final = "HTTP status"
"""Begins the message of a call that was answered with an HTTP error, as by a proxy."""
_CODES: Final = {int(code): code for code in Code}
_RESET_CODES: Final = {
    frames.REFUSED_STREAM: Code.UNAVAILABLE,
    frames.CANCEL: Code.CANCELED,
    frames.ENHANCE_YOUR_CALM: Code.RESOURCE_EXHAUSTED,
}
"""gRPC's status for each RST_STREAM error code; any other is Internal."""
_HTTP_CODES: Final = {
    "400": Code.INTERNAL,
    "401": Code.UNAUTHENTICATED,
    "403": Code.PERMISSION_DENIED,
    "404": Code.UNIMPLEMENTED,
    "429": Code.UNAVAILABLE,
    "502": Code.UNAVAILABLE,
    "503": Code.UNAVAILABLE,
    "504": Code.UNAVAILABLE,
}
"""gRPC's status for each HTTP status, as a proxy may send; any other is Unknown."""


def no_listener() -> None:
    pass


class Http2Call:
    """One call, with its unsent requests and its received responses."""

    def __init__(self, path: str, metadata: Metadata = (), plain_method: str = "") -> None:
        self.plain_method = plain_method
        """The method of a request that is not gRPC. Its response is `headers`, and all of `incoming`."""
        self.headers: dict[str, str] = {}
        self.path = path
        self.metadata = metadata
        self.number = 0
        """The stream ID; 0 until the stream is opened."""
        self.window = 0
        """The stream's send window in bytes."""
        self.unsent: deque[memoryview] = deque()
        self.is_half_closed = False
        """Whether the last request has been queued."""
        self.is_endless = False
        """Whether it is a stream without a timeout."""
        self.is_answered = False
        """Whether the response headers have arrived."""
        self.incoming = bytearray()
        """An incomplete response message."""
        self.messages: deque[bytes] = deque()
        """Complete response messages. Remove them with `Http2.take`."""
        self.kept_bytes = 0
        """The total size of `messages`."""
        self.received_bytes = 0
        """Received bytes for which no WINDOW_UPDATE has been sent yet."""
        self.is_over = False
        """Whether the call has ended."""
        self.failure: CallError | None = None
        """The error that ended the call; None after status OK."""
        self.changed: Callable[[], None] = no_listener
        """Called after a new message and at the end. The connection's owner sets it."""

    @property
    def reach(self) -> Reach:
        """How far the call got, if it ends now without a status from the server."""
        return Reach.UNKNOWN if self.number and not self.unsent else Reach.NOT_RECEIVED

    def check(self) -> None:
        """Raises a copy of the failure, if any. The original would form a cycle with its traceback."""
        failure = self.failure
        if failure is not None:
            raise CallError(*failure.args)


def forget_ended(calls: dict[Http2Call, Any]) -> None:
    """Remove the calls that are over. Other threads may use `calls` meanwhile. A weak dictionary would not
    do, because a compiled class has no weak references."""
    for call in calls.copy():
        if call.is_over:
            calls.pop(call, None)


class Http2:
    """One connection. Bytes to send accumulate in `out`."""

    def __init__(self, authority: str, now: float, scheme: str = "http") -> None:
        self.out = bytearray(frames.PREFACE)
        self.has_preface = False
        """Whether the server's first SETTINGS have arrived, so that calls can start."""
        self._authority, self._scheme = authority, scheme
        self._rest = b""
        """An incomplete frame."""
        self._calls: dict[int, Http2Call] = {}
        self._calls_max = frames.STREAM_MAX
        self._waiting: deque[Http2Call] = deque()
        """Calls that wait for a free stream."""
        self._stalled: dict[int, Http2Call] = {}
        """Calls that wait for a send window."""
        self._next_number = 1
        self._is_leaving = False
        """The server takes no further calls."""
        self._window = self._stream_window = frames.WINDOW_BYTES
        self._received_bytes = 0
        self._encoder = RequestEncoder()
        self._heads: dict[tuple[str, Metadata], bytes] = {}
        """Encoded request headers, valid until the encoder's HPACK table changes."""
        self._decoder = HeaderDecoder()
        self._fields: dict[bytes, dict[str, str]] = {}
        """Decoded response headers, valid until the decoder's HPACK table changes."""
        self._block, self._block_flags = b"", 0
        """An incomplete header block, and the flags of its first frame."""
        self._opened_at = now
        self._silent_since = now
        """When bytes last arrived, or the first call began after an idle time."""
        self._is_awaited = False
        """Whether a call has begun since bytes last arrived."""
        self._was_given_up = False
        """Whether such a call was cancelled. The next one then pings without waiting for a long silence."""
        self._last_ping_at = now - PING_SECONDS
        self._pinged_at: float | None = None
        """When the unanswered ping was sent."""
        first = {frames.ENABLE_PUSH: 0, frames.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES}
        self.out += frames.settings(first)
        self._write_number(frames.WINDOW_UPDATE, 0, CONNECTION_WINDOW_BYTES - frames.WINDOW_BYTES)

    @property
    def is_usable(self) -> bool:
        """Calls can begin here."""
        return self.has_preface and not self._is_leaving

    @property
    def is_idle(self) -> bool:
        """Whether no call and no ping is under way."""
        return not self._calls and self._pinged_at is None

    @property
    def is_done(self) -> bool:
        """Whether no call is running, and none can start."""
        return self._is_leaving and not self._calls

    def admit_client(self, now: float) -> None:
        """Call this before a client's first call. It takes the connection out of use if a new one is safer.

        An unused connection may have been lost without a sign. A write into it would get no answer, whereas a
        new connection fails before the write is sent."""
        may_be_lost = not self._calls and (self._was_given_up or now - self._silent_since > FRESH_SECONDS)
        if may_be_lost or (self._scheme == "https" and now - self._opened_at > HANDSHAKE_VALID_SECONDS):
            self.retire()

    def retire_if_unused(self, now: float) -> None:
        if not self._calls and now - self._silent_since > PING_SECONDS:
            self.retire()

    def retire(self) -> None:
        """Begin no more calls. Those that have a stream go on."""
        self._leave(frames.STREAM_MAX, "the connection is being replaced")

    # --- calls ------------------------------------------------------------------------------------

    def begin(self, call: Http2Call, now: float) -> None:
        """Start a call. If no stream is free, its requests are buffered until one is."""
        assert self.is_usable, "no call can begin here"
        if not self._calls and not self._is_awaited:
            self._silent_since = now
        self._is_awaited = True
        self._waiting.append(call)
        self._open_waiting()
        # The watch streams of many clients must leave room for calls.
        half = self._calls_max / 2
        may_be_full = call.is_endless and len(self._calls) > half
        if may_be_full and sum(other.is_endless for other in self._calls.values()) > half:
            self._leave(frames.STREAM_MAX, "the connection has too many streams")

    def send(self, call: Http2Call, message: bytes, *, is_last: bool) -> None:
        assert not call.is_half_closed, f"a request of {call.path} behind the last one"
        call.is_half_closed = is_last
        if not call.is_over:
            prefix = b"" if call.plain_method else b"\0" + len(message).to_bytes(4, "big")
            call.unsent.append(memoryview(prefix + message))
            if call.number:
                self._send_unsent(call)

    def take(self, call: Http2Call) -> bytes:
        """Remove the call's next message, which must exist."""
        message = call.messages.popleft()
        call.kept_bytes -= len(message)
        if not call.is_over:
            self._return_credit(call)
        return message

    def cancel(
        self, call: Http2Call, code: Code = Code.CANCELED, reason: str = "the call was cancelled"
    ) -> None:
        """Cancel a call whose caller no longer waits."""
        if self._is_awaited and not call.is_over:
            self._was_given_up = True
        self._reset(call, CallError(code, reason, call.reach))

    def abandon(self, call: Http2Call) -> None:
        """Fail a call whose client was closed."""
        self._reset(call, CallError(Code.UNAVAILABLE, "the client was closed", call.reach))

    def abandon_all(self) -> None:
        for call in [*self._waiting, *self._calls.values()]:
            self.abandon(call)

    def lose(self, reason: str) -> None:
        """Fail all calls, because the connection has ended."""
        self._is_leaving = True
        for call in [*self._calls.values(), *self._waiting]:
            self._end(call, CallError(Code.UNAVAILABLE, reason, call.reach))

    def check_keepalive(self, now: float) -> float:
        """Ping a silent server. Returns the seconds until the next check. Raises `Fault` if the ping has
        timed out. Only bytes from the server end a silence: calls may time out and begin during it."""
        if self._pinged_at is None:
            if not self._calls:
                return PING_SECONDS
            left = (self._last_ping_at if self._was_given_up else self._silent_since) + PING_SECONDS - now
            if left > 0.0:
                return left
            self._pinged_at = self._last_ping_at = now
            self.out += frames.frame(frames.PING, 0, 0, bytes(8))
        left = self._pinged_at + PING_ANSWER_SECONDS - now
        if left <= 0.0:
            raise Fault(frames.NO_ERROR, "the server stopped responding")
        return left

    def _open_waiting(self) -> None:
        while self._waiting and len(self._calls) < self._calls_max and self.is_usable:
            call = self._waiting.popleft()
            if not call.is_over:
                call.number, call.window = self._next_number, self._stream_window
                self._next_number += 2
                self._calls[call.number] = call
                self.out += frames.frame(frames.HEADERS, frames.END_HEADERS, call.number, self._head(call))
                self._send_unsent(call)
                if self._next_number >= frames.STREAM_MAX:
                    self._leave(call.number, "the connection has run out of stream IDs")

    def _head(self, call: Http2Call) -> bytes:
        block = self._heads.get((call.path, call.metadata))
        if block is None:
            fields = [(":method", call.plain_method or "POST"), (":scheme", self._scheme)]
            fields += [(":path", call.path), (":authority", self._authority)]
            if not call.plain_method:
                fields += [("te", "trailers"), ("content-type", "application/grpc")]
            block = self._encoder.encode([*fields, *call.metadata])
            if self._encoder.is_steady:
                self._heads[call.path, call.metadata] = block
            else:
                self._heads.clear()
        return block

    def _send_unsent(self, call: Http2Call) -> None:
        """Send as much of the call's requests as the windows allow."""
        unsent = call.unsent
        while unsent:
            room = min(self._window, call.window, frames.FRAME_BYTES_MAX)
            if room <= 0:
                self._stalled[call.number] = call
                return
            piece = bytes(unsent[0][:room])
            unsent[0] = unsent[0][room:]
            if not unsent[0]:
                unsent.popleft()
            self._window -= len(piece)
            call.window -= len(piece)
            flags = frames.END_STREAM if call.is_half_closed and not unsent else 0
            self.out += frames.frame(frames.DATA, flags, call.number, piece)

    def _reset(self, call: Http2Call, failure: CallError) -> None:
        if call.number in self._calls:
            self._write_number(frames.RST_STREAM, call.number, frames.CANCEL)
        self._end(call, failure)

    def _end(self, call: Http2Call, failure: CallError | None) -> None:
        if not call.is_over:
            self._calls.pop(call.number, None)
            self._stalled.pop(call.number, None)
            call.is_over, call.failure = True, failure
            call.changed()
            self._open_waiting()

    # --- incoming frames --------------------------------------------------------------------------

    def received(self, data: bytes, now: float) -> None:
        """Process received bytes. Raises `Fault` on a protocol error; the connection is then unusable."""
        self._silent_since, self._pinged_at = now, None
        self._is_awaited = self._was_given_up = False
        data = self._rest + data
        at = 0
        while len(data) - at >= frames.FRAME_HEAD_BYTES:
            high, low, kind, flags, number = _read_head(data, at)
            if not self.has_preface and kind not in (frames.SETTINGS, frames.GOAWAY):
                raise Fault(frames.PROTOCOL_ERROR, "the endpoint does not speak gRPC")
            start = at + frames.FRAME_HEAD_BYTES
            after = start + (high << 8 | low)
            if after - start > frames.FRAME_BYTES_MAX:
                raise Fault(frames.FRAME_SIZE_ERROR, f"frame too large: {after - start} bytes")
            if after > len(data):
                break
            if not self.has_preface and kind == frames.GOAWAY:
                raise Fault(frames.NO_ERROR, data[start + 8 : after].decode(errors="replace"))
            self._take_frame(kind, flags, number & frames.STREAM_MAX, data[start:after])
            at = after
        self._rest = data[at:]

    def _take_frame(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        if kind == frames.DATA:
            self._take_data(flags, number, payload)
        elif kind == frames.HEADERS:
            block = _without_padding(flags, payload)
            self._take_block(flags, number, block[5:] if flags & frames.WITH_PRIORITY else block)
        elif kind == frames.CONTINUATION:
            self._take_block(flags | self._block_flags, number, self._block + payload)
        elif kind == frames.RST_STREAM:
            self._take_reset(number, frames.number(payload))
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            self._take_settings(payload)
        elif kind == frames.PING and not flags & frames.ACK:
            self.out += frames.frame(frames.PING, frames.ACK, 0, payload)
        elif kind == frames.GOAWAY:
            self._take_goaway(payload)
        elif kind == frames.WINDOW_UPDATE:
            self._take_credit(number, frames.number(payload))

    def _take_data(self, flags: int, number: int, payload: bytes) -> None:
        self._received_bytes += len(payload)
        if self._received_bytes >= CONNECTION_WINDOW_BYTES // 2:
            self._write_number(frames.WINDOW_UPDATE, 0, self._received_bytes)
            self._received_bytes = 0
        call = self._calls.get(number)
        if call is None:
            return  # it was cancelled
        call.received_bytes += len(payload)
        call.incoming += _without_padding(flags, payload)
        while len(call.incoming) >= _PREFIX_BYTES and not call.plain_method:
            end = _PREFIX_BYTES + int.from_bytes(call.incoming[1:_PREFIX_BYTES], "big")
            if call.incoming[0]:
                raise Fault(frames.PROTOCOL_ERROR, "unexpected compressed message")
            if len(call.incoming) < end:
                break
            message = bytes(memoryview(call.incoming)[_PREFIX_BYTES:end])
            del call.incoming[:end]
            call.messages.append(message)
            call.kept_bytes += len(message)
            call.changed()
        if flags & frames.END_STREAM:
            self._end(call, None if call.plain_method else _failure_in({}))
        else:
            self._return_credit(call)

    def _return_credit(self, call: Http2Call) -> None:
        """Send a WINDOW_UPDATE if one is due. Messages that were not taken yet do not count."""
        done_bytes = call.received_bytes - call.kept_bytes
        if done_bytes >= STREAM_WINDOW_BYTES // 2:
            self._write_number(frames.WINDOW_UPDATE, call.number, done_bytes)
            call.received_bytes -= done_bytes

    def _take_block(self, flags: int, number: int, block: bytes) -> None:
        if not flags & frames.END_HEADERS:
            self._block, self._block_flags = block, flags
            if len(block) > HEADER_BLOCK_BYTES_MAX:
                raise Fault(frames.ENHANCE_YOUR_CALM, "header block too large")
            return
        self._block, self._block_flags = b"", 0
        fields = self._decode(block)
        call = self._calls.get(number)
        if call is None or fields.get(":status", "").startswith("1"):
            return
        if call.plain_method:
            call.headers |= fields
        elif not call.is_answered and fields.get(":status") != "200":
            code = _HTTP_CODES.get(fields.get(":status", ""), Code.UNKNOWN)
            self._reset(call, CallError(code, f"{HTTP_STATUS} {fields.get(':status')}", Reach.UNKNOWN))
            return
        call.is_answered = True
        if flags & frames.END_STREAM:
            self._end(call, None if call.plain_method else _failure_in(fields))

    def _decode(self, block: bytes) -> dict[str, str]:
        fields = self._fields.get(block)
        if fields is None:
            try:
                fields = {name: value.decode(errors="replace") for name, value in self._decoder.decode(block)}
            except HeaderError as error:
                raise Fault(frames.COMPRESSION_ERROR, f"cannot decode headers: {error}") from error
            if self._decoder.is_too_large:
                raise Fault(frames.COMPRESSION_ERROR, "cannot decode headers: they are too large")
            if self._decoder.is_steady and len(self._fields) < FIELDS_KEPT_MAX:
                self._fields[block] = fields
            else:
                self._fields.clear()
        return fields

    def _take_reset(self, number: int, reason: int) -> None:
        call = self._calls.get(number)
        if call is not None:
            # If the response has begun, the server has read the request, whatever the error code says.
            is_refused = reason == frames.REFUSED_STREAM and not call.is_answered
            reach = Reach.NOT_RECEIVED if is_refused else call.reach
            code = _RESET_CODES.get(reason, Code.INTERNAL)
            self._end(call, CallError(code, f"the server reset the stream with error code {reason}", reach))

    def _take_settings(self, payload: bytes) -> None:
        for name, value in frames.read_settings(payload):
            if name == frames.HEADER_TABLE_SIZE:
                self._encoder.set_table_bytes(value)
                self._heads.clear()
            elif name == frames.MAX_CONCURRENT_STREAMS:
                self._calls_max = value
            elif name == frames.INITIAL_WINDOW_SIZE:
                for call in self._calls.values():
                    call.window += value - self._stream_window
                self._stream_window = value
        self.out += frames.frame(frames.SETTINGS, frames.ACK, 0, b"")
        self.has_preface = True
        self._resume()

    def _take_goaway(self, payload: bytes) -> None:
        """Handle GOAWAY. The server has not processed the streams after the one that it names."""
        last = int.from_bytes(payload[:4], "big") & frames.STREAM_MAX
        self._leave(last, f"the server sent GOAWAY: {payload[8:].decode(errors='replace')}")

    def _leave(self, last: int, reason: str) -> None:
        """Begin no more calls. Those after stream `last` fail, and are safe to retry."""
        self._is_leaving = True
        for call in [*self._calls.values(), *self._waiting]:
            if call.number == 0 or call.number > last:
                self._end(call, CallError(Code.UNAVAILABLE, reason, Reach.NOT_RECEIVED))

    def _take_credit(self, number: int, more: int) -> None:
        if number == 0:
            self._window += more
        elif number in self._calls:
            self._calls[number].window += more
        self._resume()

    def _resume(self) -> None:
        """Resume the calls that waited for a window or a stream."""
        stalled, self._stalled = self._stalled, {}
        for call in stalled.values():
            self._send_unsent(call)
        self._open_waiting()

    def _write_number(self, kind: int, number: int, value: int) -> None:
        self.out += frames.frame(kind, 0, number, value.to_bytes(4, "big"))


def _without_padding(flags: int, payload: bytes) -> bytes:
    return payload[1 : len(payload) - payload[0]] if flags & frames.PADDED and payload else payload


def _failure_in(fields: dict[str, str]) -> CallError | None:
    """The error in a response's trailers; None for status OK."""
    status = fields.get("grpc-status", "")
    if status == "0":
        return None
    if not status.isdecimal():
        return CallError(Code.INTERNAL, "the response has no gRPC status", Reach.UNKNOWN)
    return CallError(
        _CODES.get(int(status), Code.UNKNOWN), unquote(fields.get("grpc-message", "")), Reach.ANSWERED
    )
