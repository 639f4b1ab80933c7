# etcray: pure
"""gRPC over HTTP/2 (RFC 9113), the client's side of one connection. Pure: bytes in, bytes out, and the time
is an argument.

It knows what no code and no text of an error says reliably: how far a call came that failed (`Reach`). No
server has acted on it if there was no connection, if a part of the request has not left, if the server
refused the stream, or if it said goodbye before it came to it.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable
from typing import Final
from urllib.parse import unquote

import hpack

from etcray.client.errors import CallError, Reach
from etcray.protocol import http2_frames as frames
from etcray.protocol.http2_frames import Fault
from etcray_storage.errors import Code
from etcray_storage.limits import KIB, MIB

Metadata = tuple[tuple[str, str], ...]

STREAM_WINDOW_BYTES: Final = 8 * MIB
"""So much of one call's answer may be on its way, or wait for whoever takes its messages."""
CONNECTION_WINDOW_BYTES: Final = 64 * MIB
HEADER_BLOCK_BYTES_MAX: Final = 64 * KIB
HEADER_TABLE_BYTES_MAX: Final = 4 * KIB
"""What both ends begin with."""
FIELDS_KEPT_MAX: Final = 256
"""Blocks of header fields whose meaning is remembered."""
PING_SECONDS: Final = 10.0
"""A server that says nothing for so long while a call is open is asked whether it is there."""
PING_ANSWER_SECONDS: Final = 5.0
_PREFIX_BYTES: Final = 5
"""Of a message: whether it is compressed, and its length."""
_read_head: Final = struct.Struct(">HBBBI").unpack_from

_CODES: Final = {int(code): code for code in Code}
_RESET_CODES: Final = {
    frames.REFUSED_STREAM: Code.UNAVAILABLE,
    frames.CANCEL: Code.CANCELED,
    frames.ENHANCE_YOUR_CALM: Code.RESOURCE_EXHAUSTED,
}
"""What gRPC makes of the reasons for which a stream is reset; all others are Internal."""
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
"""What it makes of HTTP's, which proxies answer with; all others are Unknown."""


def nobody() -> None:
    pass


class Call:
    """One call: what has not left of its requests, and what has come of its answer."""

    def __init__(self, path: str, metadata: Metadata = ()) -> None:
        self.path = path
        self.metadata = metadata
        self.number = 0
        """Of its stream; 0 before it has one."""
        self.window = 0
        """What the server still takes of this call."""
        self.unsent: deque[memoryview] = deque()
        self.is_asked = False
        """There are no further requests."""
        self.is_answered = False
        """The answer has begun."""
        self.incoming = bytearray()
        """The beginning of a message."""
        self.messages: deque[bytes] = deque()
        """To be taken with `Http2.take`."""
        self.kept_bytes = 0
        """Of `messages`."""
        self.received_bytes = 0
        """The server was not told yet that it may send as many more."""
        self.is_over = False
        """No further message comes."""
        self.failure: CallError | None = None
        """Why it is over, unless the server says that all is well."""
        self.changed: Callable[[], None] = nobody
        """Called when there is something new; set by the shell."""

    @property
    def reach(self) -> Reach:
        """If it ends now, without a word of the server's."""
        return Reach.OPEN if self.number and not self.unsent else Reach.NOBODY


class Http2:
    """One connection. What has to leave collects in `out`."""

    def __init__(self, authority: str, now: float, scheme: str = "http") -> None:
        self.out = bytearray(frames.PREFACE)
        self.is_greeted = False
        """The server has said what it takes: calls can begin."""
        self._authority, self._scheme = authority, scheme
        self._rest = b""
        """The beginning of a frame."""
        self._calls: dict[int, Call] = {}
        self._calls_max = frames.STREAM_MAX
        self._waiting: deque[Call] = deque()
        """For a stream to become free."""
        self._stalled: dict[int, Call] = {}
        """They wait for a window."""
        self._next_number = 1
        self._is_leaving = False
        """The server takes no further calls."""
        self._window = self._stream_window = frames.WINDOW_BYTES
        self._received_bytes = 0
        self._encoder = hpack.Encoder()
        self._heads: dict[tuple[str, Metadata], bytes] = {}
        """Blocks that mean the same until the server's table changes."""
        self._decoder = hpack.Decoder()
        self._fields: dict[bytes, dict[str, str]] = {}
        """The same for our table."""
        self._block, self._block_flags = b"", 0
        """Header fields whose end has not come, and how they began."""
        self._heard_at = now
        self._pinged_at: float | None = None
        """Without an answer."""
        first = {frames.ENABLE_PUSH: 0, frames.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES}
        self.out += frames.settings(first)
        self._write_number(frames.WINDOW_UPDATE, 0, CONNECTION_WINDOW_BYTES - frames.WINDOW_BYTES)

    @property
    def is_usable(self) -> bool:
        """Calls can begin here."""
        return self.is_greeted and not self._is_leaving

    @property
    def is_idle(self) -> bool:
        """No call is under way."""
        return not self._calls

    @property
    def is_done(self) -> bool:
        """Nothing is under way, and nothing can begin."""
        return self._is_leaving and not self._calls

    # --- calls ------------------------------------------------------------------------------------

    def begin(self, call: Call, now: float) -> None:
        """Whatever is sent with it before there is a stream for it follows then."""
        assert self.is_usable, "no call can begin here"
        if not self._calls:
            self._heard_at, self._pinged_at = now, None
        self._waiting.append(call)
        self._open_waiting()

    def send(self, call: Call, message: bytes, *, is_last: bool) -> None:
        assert not call.is_asked, f"a request of {call.path} behind the last one"
        call.is_asked = is_last
        if not call.is_over:
            call.unsent.append(memoryview(b"\0" + len(message).to_bytes(4, "big") + message))
            if call.number:
                self._send_unsent(call)

    def take(self, call: Call) -> bytes:
        """The call's next message; there is one."""
        message = call.messages.popleft()
        call.kept_bytes -= len(message)
        if not call.is_over:
            self._return_credit(call)
        return message

    def cancel(self, call: Call) -> None:
        """Nobody waits for it any more."""
        self._reset(call, CallError(Code.CANCELED, "the call was cancelled", call.reach))

    def lose(self, reason: str) -> None:
        """The connection has ended."""
        self._is_leaving = True
        for call in [*self._calls.values(), *self._waiting]:
            self._end(call, CallError(Code.UNAVAILABLE, reason, call.reach))

    def look_after_silence(self, now: float) -> float:
        """Ask a silent server whether it is there. Returns after how many seconds to look again. Raises
        `Fault` if it has not answered."""
        if not self._calls:
            return PING_SECONDS
        left = self._heard_at + PING_SECONDS - now
        if left > 0.0:
            return left
        if self._pinged_at is None:
            self._pinged_at = now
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

    def _head(self, call: Call) -> bytes:
        block = self._heads.get((call.path, call.metadata))
        if block is None:
            fields = [(":method", "POST"), (":scheme", self._scheme), (":path", call.path)]
            fields += [
                (":authority", self._authority),
                ("te", "trailers"),
                ("content-type", "application/grpc"),
            ]
            block = self._encoder.encode([*fields, *call.metadata], huffman=False)
            if _is_steady(block):
                self._heads[call.path, call.metadata] = block
            else:
                self._heads.clear()
        return block

    def _send_unsent(self, call: Call) -> None:
        """As far as the windows allow."""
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
            flags = frames.END_STREAM if call.is_asked and not unsent else 0
            self.out += frames.frame(frames.DATA, flags, call.number, piece)

    def _reset(self, call: Call, failure: CallError) -> None:
        if call.number in self._calls:
            self._write_number(frames.RST_STREAM, call.number, frames.CANCEL)
        self._end(call, failure)

    def _end(self, call: Call, failure: CallError | None) -> None:
        if not call.is_over:
            self._calls.pop(call.number, None)
            self._stalled.pop(call.number, None)
            call.is_over, call.failure = True, failure
            call.changed()
            self._open_waiting()

    # --- frames that come -------------------------------------------------------------------------

    def received(self, data: bytes, now: float) -> None:
        """Raises `Fault` if it cannot be understood: then the connection is of no use."""
        self._heard_at, self._pinged_at = now, None
        data = self._rest + data
        at = 0
        while len(data) - at >= frames.FRAME_HEAD_BYTES:
            high, low, kind, flags, number = _read_head(data, at)
            if not self.is_greeted and kind not in (frames.SETTINGS, frames.GOAWAY):
                raise Fault(frames.PROTOCOL_ERROR, "the endpoint does not speak gRPC")
            start = at + frames.FRAME_HEAD_BYTES
            after = start + (high << 8 | low)
            if after - start > frames.FRAME_BYTES_MAX:
                raise Fault(frames.FRAME_SIZE_ERROR, f"frame too large: {after - start} bytes")
            if after > len(data):
                break
            if not self.is_greeted and kind == frames.GOAWAY:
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
            self._take_goodbye(payload)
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
        while len(call.incoming) >= _PREFIX_BYTES:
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
            self._end(call, CallError(Code.INTERNAL, "the response has no gRPC status", Reach.OPEN))
        else:
            self._return_credit(call)

    def _return_credit(self, call: Call) -> None:
        """But for messages that are still here."""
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
        if not call.is_answered and fields.get(":status") != "200":
            code = _HTTP_CODES.get(fields.get(":status", ""), Code.UNKNOWN)
            self._reset(call, CallError(code, f"HTTP status {fields.get(':status')}", Reach.OPEN))
            return
        call.is_answered = True
        if flags & frames.END_STREAM:
            self._end(call, _failure_in(fields))

    def _decode(self, block: bytes) -> dict[str, str]:
        fields = self._fields.get(block)
        if fields is None:
            try:
                fields = {str(name): str(value) for name, value in self._decoder.decode(block)}
            except hpack.HPACKError as error:
                raise Fault(frames.COMPRESSION_ERROR, f"cannot decode headers: {error}") from error
            if _is_steady(block) and len(self._fields) < FIELDS_KEPT_MAX:
                self._fields[block] = fields
            else:
                self._fields.clear()
        return fields

    def _take_reset(self, number: int, reason: int) -> None:
        call = self._calls.get(number)
        if call is not None:
            # An answer that was begun tells that the request was not refused, whatever is said of it later.
            is_refused = reason == frames.REFUSED_STREAM and not call.is_answered
            reach = Reach.NOBODY if is_refused else call.reach
            code = _RESET_CODES.get(reason, Code.INTERNAL)
            self._end(call, CallError(code, f"the server reset the stream with error code {reason}", reach))

    def _take_settings(self, payload: bytes) -> None:
        for name, value in frames.read_settings(payload):
            if name == frames.HEADER_TABLE_SIZE:
                self._encoder.header_table_size = min(value, HEADER_TABLE_BYTES_MAX)
                self._heads.clear()
            elif name == frames.MAX_CONCURRENT_STREAMS:
                self._calls_max = value
            elif name == frames.INITIAL_WINDOW_SIZE:
                for call in self._calls.values():
                    call.window += value - self._stream_window
                self._stream_window = value
        self.out += frames.frame(frames.SETTINGS, frames.ACK, 0, b"")
        self.is_greeted = True
        self._go_on()

    def _take_goodbye(self, payload: bytes) -> None:
        """Calls behind the last one that the server names are not looked at by it."""
        last = int.from_bytes(payload[:4], "big") & frames.STREAM_MAX
        self._leave(last, f"the server sent GOAWAY: {payload[8:].decode(errors='replace')}")

    def _leave(self, last: int, reason: str) -> None:
        """Begin no more calls. Those after stream `last` fail, and are safe to retry."""
        self._is_leaving = True
        for call in [*self._calls.values(), *self._waiting]:
            if call.number == 0 or call.number > last:
                self._end(call, CallError(Code.UNAVAILABLE, reason, Reach.NOBODY))

    def _take_credit(self, number: int, more: int) -> None:
        if number == 0:
            self._window += more
        elif number in self._calls:
            self._calls[number].window += more
        self._go_on()

    def _go_on(self) -> None:
        """With what waited for a window or a stream."""
        stalled, self._stalled = self._stalled, {}
        for call in stalled.values():
            self._send_unsent(call)
        self._open_waiting()

    def _write_number(self, kind: int, number: int, value: int) -> None:
        self.out += frames.frame(kind, 0, number, value.to_bytes(4, "big"))


def _is_steady(block: bytes) -> bool:
    """Whether it is nothing but references to the table: then it means the same until that changes."""
    return min(block, default=0) >= 0x80


def _without_padding(flags: int, payload: bytes) -> bytes:
    return payload[1 : len(payload) - payload[0]] if flags & frames.PADDED and payload else payload


def _failure_in(fields: dict[str, str]) -> CallError | None:
    """What the server says at the end of an answer."""
    status = fields.get("grpc-status", "")
    if status == "0":
        return None
    if not status.isdecimal():
        return CallError(Code.INTERNAL, "the response has no gRPC status", Reach.OPEN)
    return CallError(
        _CODES.get(int(status), Code.UNKNOWN), unquote(fields.get("grpc-message", "")), Reach.SERVER
    )
