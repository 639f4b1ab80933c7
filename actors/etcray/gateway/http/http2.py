# etcray: compiled
"""The server's side of an HTTP/2 connection (RFC 9113), without socket I/O. It knows nothing of etcd.

All frames of a read are processed in one loop. A request costs one object, the `Stream`, which the
application makes; identical request heads are parsed once (`header_compression`). HTTP/2's windows bound a
client's data, and `Stream.consume` opens them again.

A stream error is answered with RST_STREAM. A connection error is a `Fault`, and is answered with GOAWAY.

A SETTINGS frame is acknowledged before any frame that relies on it: gRPC's C core counts a wider window only
from the acknowledgement on, and fails a stream whose DATA comes earlier. The last stream id of a GOAWAY never
exceeds that of an earlier one: the client may have retried those requests elsewhere.
"""

from __future__ import annotations

from typing import Final, final

from librt.strings import read_i64_be
from mypy_extensions import i64, mypyc_attr

from etcray.gateway.http.http2_streams import (
    CONNECTION_WINDOW_BYTES,
    STREAM_WINDOW_BYTES,
    Http2Writer,
    RateLimit,
    Stream,
)
from etcray.gateway.http.messages import ConnectionWriter, Exchange, HttpRequest, HttpResponse
from etcray.gateway.http.request_head import HeadCache, RequestHead, is_trailers
from etcray.protocol import http2_frames as frames
from etcray.protocol.header_compression import LIST_BYTES_MAX, Fields, HeaderDecoder, HeaderError
from etcray.protocol.http2_frames import Fault

STREAMS_PER_CONNECTION_MAX: Final = 4_096
"""Concurrent HTTP/2 streams of one connection. etcd's default has no bound; a bound is what keeps
one client from filling the gateway's memory, and HTTP/2 clients queue by themselves above it."""


HEADS_KEPT_MAX: Final = 256
BLOCK_BYTES_MAX: Final = 2 * LIST_BYTES_MAX
"""The encoded size of one request's header block."""
BLOCK_FRAMES_MAX: Final = 64
"""CONTINUATION frames in one header block. Without a limit, empty frames could go on for ever."""
WINDOW_CHANGES_MAX: Final = 1_000
"""Changes of SETTINGS_INITIAL_WINDOW_SIZE in `RATE_SECONDS`: each is work for every stream. gRPC's C core
changes it whenever its estimate of the bandwidth moves."""
_LAST_PING: Final = b"goodbye!"
"""The acknowledgement of this ping shows that the client has read the first GOAWAY."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Application:
    """The handler of a server's requests."""

    def stream_opened(self, head: RequestHead, connection: Http2, number: int) -> Stream:
        """Create the stream for a new request."""
        raise NotImplementedError

    async def plain_request(self, request: HttpRequest) -> HttpResponse:
        raise NotImplementedError

    def find_exchange(self, request: HttpRequest) -> Exchange | HttpResponse:
        """Return the call for a WebSocket request, or an error response."""
        raise NotImplementedError

    def hold(self, count: int) -> bool:
        """Reserve memory for the body of a plain request, until it is answered. Returns False, and reserves
        nothing, if the gateway's budget would be exceeded.
        """
        raise NotImplementedError

    def let_go(self, count: int) -> None:
        """Release bytes that `hold` has reserved."""
        raise NotImplementedError


@final
class Http2(Http2Writer):
    """The reading half of an HTTP/2 connection."""

    def __init__(self, owner: ConnectionWriter, application: Application) -> None:
        super().__init__(owner)
        self.peer = owner.peer
        self.application = application
        """Handles each new stream. May be replaced."""
        self._rest = b""
        """The beginning of a frame whose end has not arrived."""
        self._is_greeted = False
        self._has_settings = False
        self._is_over = False
        """A connection error occurred, so further input is ignored."""
        self._is_shutting_down = False
        self._decoder = HeaderDecoder()
        self._heads: dict[bytes, RequestHead] = {}
        """Parsed heads by header block, valid until the HPACK table changes."""
        self._head_cache = HeadCache()
        self._block = b""
        self._block_stream = 0
        """The stream whose block of header fields is not complete; 0 if there is none."""
        self._block_flags: i64 = 0
        self._block_frames = 0
        self._window_changes = RateLimit(WINDOW_CHANGES_MAX)
        self._last_served = frames.STREAM_MAX
        """The last stream id of the newest GOAWAY."""
        first = {
            frames.MAX_CONCURRENT_STREAMS: STREAMS_PER_CONNECTION_MAX,
            frames.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
            frames.MAX_HEADER_LIST_SIZE: LIST_BYTES_MAX,
        }
        self.out.write(frames.settings(first))
        self.write_number(frames.WINDOW_UPDATE, 0, CONNECTION_WINDOW_BYTES - frames.WINDOW_BYTES)

    # --- bytes in ---------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if self._is_over:
            return
        if self._rest:
            data = self._rest + data
        try:
            self._rest = data[self._take_frames(data) :]
        except Fault as fault:
            self._end_for(fault)
        if len(self.out) or self.closing:
            self.schedule_flush()

    def _take_frames(self, data: bytes) -> i64:
        """Process all complete frames. Returns the offset of the first incomplete one."""
        at: i64 = 0
        end: i64 = len(data)
        if not self._is_greeted:
            if end < len(frames.PREFACE):
                return 0
            if not data.startswith(frames.PREFACE):
                raise Fault(frames.PROTOCOL_ERROR, "invalid connection preface")
            self._is_greeted = True
            at = len(frames.PREFACE)
        while end - at >= frames.FRAME_HEAD_BYTES:
            head: i64 = read_i64_be(data, at)
            size: i64 = head >> 40 & 0xFFFFFF
            start: i64 = at + frames.FRAME_HEAD_BYTES
            after: i64 = start + size
            if size > frames.FRAME_BYTES_MAX:
                raise Fault(frames.FRAME_SIZE_ERROR, f"frame too large: {size} bytes")
            if after > end:
                break
            kind: i64 = head >> 32 & 0xFF
            if not self._has_settings and kind != frames.SETTINGS:
                raise Fault(frames.PROTOCOL_ERROR, "the first frame must be SETTINGS")
            flags: i64 = head >> 24 & 0xFF
            number: i64 = (head << 8 | data[at + 8]) & 0x7FFFFFFF
            if kind == frames.DATA and not self._block_stream:
                self._data(flags, number, data, start, after)
            elif kind == frames.HEADERS and not self._block_stream:
                self._headers(flags, number, data[start:after])
            else:
                self._other(kind, flags, number, data[start:after])
            at = after
        return at

    def _data(self, flags: i64, number: int, data: bytes, start: i64, after: i64) -> None:
        size = after - start
        self.receive_window -= size
        if self.receive_window < 0:
            raise Fault(frames.FLOW_CONTROL_ERROR, "connection flow-control window exceeded")
        if self.receive_window < CONNECTION_WINDOW_BYTES // 2:
            self.give_back(0)  # this frame may stay unconsumed, and leave the client without a window
        stream = self.live.get(number)
        if stream is None or stream.request_ended:
            if self._is_idle(number):
                raise Fault(frames.PROTOCOL_ERROR, f"DATA on idle stream {number}")
            self.give_back(size)
            if stream is not None:
                self.fail(number, frames.STREAM_CLOSED)
            return
        stream.receive_window -= size
        stream.unconsumed_bytes += size
        if stream.receive_window < 0:
            self.fail(number, frames.FLOW_CONTROL_ERROR)
            return
        if flags & frames.PADDED:
            start, after = _without_padding(data, start, after)
            self.consumed(stream, size - (after - start))
        if stream.body_bytes >= 0:
            stream.body_bytes -= after - start
            if stream.body_bytes < 0:
                self.fail(number, frames.PROTOCOL_ERROR)
                return
        if after > start:
            stream.data_received(data[start:after])
        if flags & frames.END_STREAM:
            self._request_ended(stream)

    def _is_idle(self, number: int) -> bool:
        """Whether the client cannot have opened this stream."""
        return number & 1 == 0 or number > self.last_stream

    def _request_ended(self, stream: Stream) -> None:
        if not stream.closed:
            if stream.body_bytes > 0:
                self.fail(stream.number, frames.PROTOCOL_ERROR)
                return
            stream.request_ended = True
            stream.end_received()

    def _headers(self, flags: i64, number: int, block: bytes) -> None:
        if flags & (frames.PADDED | frames.WITH_PRIORITY):
            start: i64 = 0
            after: i64 = len(block)
            if flags & frames.PADDED:
                start, after = _without_padding(block, start, after)
            if flags & frames.WITH_PRIORITY:
                start += 5
            if start > after:
                raise Fault(frames.PROTOCOL_ERROR, "HEADERS frame too short")
            block = block[start:after]
        if flags & frames.END_HEADERS:
            self._block_received(flags, number, block)
        else:
            self._block, self._block_stream, self._block_flags = block, number, flags

    def _continuation(self, flags: i64, number: int, more: bytes) -> None:
        if number != self._block_stream or not number:
            raise Fault(frames.PROTOCOL_ERROR, "header block interrupted, or on the wrong stream")
        self._block += more
        # A frame without content counts as well: they could go on for ever.
        self._block_frames += 1
        if len(self._block) > BLOCK_BYTES_MAX or self._block_frames > BLOCK_FRAMES_MAX:
            raise Fault(frames.ENHANCE_YOUR_CALM, "header block too large")
        if flags & frames.END_HEADERS:
            block, self._block, self._block_stream, self._block_frames = self._block, b"", 0, 0
            self._block_received(self._block_flags, number, block)

    def _block_received(self, flags: i64, number: int, block: bytes) -> None:
        if number > self.last_stream:
            if number & 1 == 0:
                raise Fault(frames.PROTOCOL_ERROR, f"client stream IDs must be odd, not {number}")
            self.last_stream = number
            head = self._heads.get(block)
            if head is None:
                head = self._read_head(number, block)
                if head is None:
                    return
            self._open(number, head, flags & frames.END_STREAM != 0)
            return
        if self._is_idle(number):
            raise Fault(frames.PROTOCOL_ERROR, f"HEADERS on idle stream {number}")
        fields = self._decode(block)
        stream = self.live.get(number)
        if stream is not None:
            if stream.request_ended:
                self.fail(number, frames.STREAM_CLOSED)
            elif flags & frames.END_STREAM and is_trailers(fields):
                self._request_ended(stream)
            else:
                self.fail(number, frames.PROTOCOL_ERROR)

    def _decode(self, block: bytes) -> Fields:
        try:
            fields = self._decoder.decode(block)
        except HeaderError as error:
            raise Fault(frames.COMPRESSION_ERROR, str(error)) from error
        if not self._decoder.is_steady:
            self._heads.clear()
        return fields

    def _read_head(self, number: int, block: bytes) -> RequestHead | None:
        """Decode a request head. Returns None if the request is refused for its header fields."""
        fields = self._decode(block)
        too_large = self._decoder.is_too_large
        head = None if too_large else self._head_cache.read(fields, self._decoder.list_bytes)
        if head is None:  # as grpc-go answers it
            self.fail(number, frames.FRAME_SIZE_ERROR if too_large else frames.PROTOCOL_ERROR)
        elif self._decoder.is_steady:
            if len(self._heads) >= HEADS_KEPT_MAX:
                self._heads.clear()
            self._heads[block] = head
        return head

    def _open(self, number: int, head: RequestHead, is_whole: bool) -> None:
        if self.closing:
            return  # GOAWAY has told the client which streams are still served
        if len(self.live) >= STREAMS_PER_CONNECTION_MAX:
            self.write_number(frames.RST_STREAM, number, frames.REFUSED_STREAM)
            return
        self.opens_whole = is_whole
        stream = self.application.stream_opened(head, self, number)
        if stream.closed:
            return
        self.live[number] = stream
        stream.body_bytes = head.body_bytes
        if is_whole:
            self._request_ended(stream)

    def _other(self, kind: i64, flags: i64, number: int, payload: bytes) -> None:
        if kind == frames.CONTINUATION or self._block_stream:
            self._continuation(flags, number if kind == frames.CONTINUATION else 0, payload)
        elif kind == frames.WINDOW_UPDATE:
            self._window_update(number, frames.number(payload))
        elif kind == frames.RST_STREAM:
            frames.number(payload)
            if self._is_idle(number):
                raise Fault(frames.PROTOCOL_ERROR, f"RST_STREAM on idle stream {number}")
            self.abandon(number)
        elif kind == frames.PRIORITY:
            if not number:
                raise Fault(frames.PROTOCOL_ERROR, "PRIORITY on stream 0")
            if len(payload) != 5:
                if self._is_idle(number):  # which must not be reset
                    raise Fault(frames.FRAME_SIZE_ERROR, f"invalid PRIORITY length: {len(payload)}")
                self.fail(number, frames.FRAME_SIZE_ERROR)
        elif kind == frames.PUSH_PROMISE:
            raise Fault(frames.PROTOCOL_ERROR, "PUSH_PROMISE from a client")
        elif kind in (frames.SETTINGS, frames.PING, frames.GOAWAY):
            if number:
                raise Fault(frames.PROTOCOL_ERROR, f"frame type {kind} must be on stream 0")
            self._of_connection(kind, flags, payload)

    def _of_connection(self, kind: i64, flags: i64, payload: bytes) -> None:
        if kind == frames.GOAWAY:
            if len(payload) < 8:
                raise Fault(frames.FRAME_SIZE_ERROR, f"invalid GOAWAY length: {len(payload)}")
            self._take_no_more_streams()
        elif kind == frames.PING:
            if len(payload) != 8:
                raise Fault(frames.FRAME_SIZE_ERROR, f"invalid PING length: {len(payload)}")
            if not flags & frames.ACK:
                self.out.write(frames.frame(frames.PING, frames.ACK, 0, payload))
            elif payload == _LAST_PING and self._is_shutting_down:
                self._take_no_more_streams()
        elif not flags & frames.ACK:
            self._has_settings = True
            self._settings(frames.read_settings(payload))
            self.out.write(frames.frame(frames.SETTINGS, frames.ACK, 0, b""))
            self.send_waiting()
        elif payload:
            raise Fault(frames.FRAME_SIZE_ERROR, "SETTINGS acknowledgement with a payload")

    def _settings(self, values: list[tuple[int, int]]) -> None:
        """Apply the client's settings. Nothing is sent here, because the acknowledgement must come first."""
        window = self.stream_window
        for name, value in values:
            if name == frames.HEADER_TABLE_SIZE:
                self.encoder.set_table_bytes(value)
            elif name == frames.INITIAL_WINDOW_SIZE:
                window = value
        if window == self.stream_window:
            return
        if not self._window_changes.allows(self._loop.time()):
            raise Fault(frames.ENHANCE_YOUR_CALM, "too many changes of the initial window size")
        more = window - self.stream_window
        self.stream_window = window
        for stream in self.live.values():
            self._widen(stream, more)

    def _window_update(self, number: int, more: int) -> None:
        stream = self.live.get(number)
        if number == 0:
            self.send_window += more
            if more == 0:
                raise Fault(frames.PROTOCOL_ERROR, "WINDOW_UPDATE with an increment of 0")
            if self.send_window > frames.WINDOW_BYTES_MAX:
                raise Fault(frames.FLOW_CONTROL_ERROR, "connection flow-control window overflow")
        elif self._is_idle(number):
            raise Fault(frames.PROTOCOL_ERROR, f"WINDOW_UPDATE on idle stream {number}")
        elif stream is not None:
            if more == 0:
                self.fail(number, frames.PROTOCOL_ERROR)
            else:
                self._widen(stream, more)
        self.send_waiting()

    def _widen(self, stream: Stream, more: i64) -> None:
        stream.send_window += more
        if stream.send_window > frames.WINDOW_BYTES_MAX:
            raise Fault(frames.FLOW_CONTROL_ERROR, f"window overflow on stream {stream.number}")
        if stream.send_window <= 0:
            self.sending.pop(stream.number, None)
        elif stream.queue:
            self.sending[stream.number] = stream

    # --- ends -------------------------------------------------------------------------------------

    def _go_away(self, last_stream: int, code: int, text: str) -> None:
        self._last_served = min(self._last_served, last_stream)
        payload = self._last_served.to_bytes(4, "big") + code.to_bytes(4, "big") + text.encode()
        self.out.write(frames.frame(frames.GOAWAY, 0, 0, payload))

    def _take_no_more_streams(self) -> None:
        if not self.closing:
            self.closing = True
            self._go_away(self.last_stream, frames.NO_ERROR, "")

    def _end_for(self, fault: Fault) -> None:
        self._is_over = self.closing = True
        self._rest = b""
        self._go_away(self.last_stream, fault.code, fault.text)
        self.connection_lost()

    def shut_down(self) -> None:
        """Start a two-phase GOAWAY, so that requests in transit are still served."""
        if not self.closing and not self._is_shutting_down:
            self._is_shutting_down = True
            self._go_away(frames.STREAM_MAX, frames.NO_ERROR, "")
            self.out.write(frames.frame(frames.PING, 0, 0, _LAST_PING))
            self.schedule_flush()


def _without_padding(data: bytes, start: i64, after: i64) -> tuple[i64, i64]:
    """Return the start and end offsets of a frame's content."""
    if start < after:
        padding: i64 = data[start]
        start += 1
        if start + padding <= after:
            return start, after - padding
    raise Fault(frames.PROTOCOL_ERROR, "padding exceeds the frame's length")


def speaks_http2(opening: bytes) -> bool | None:
    """Whether a client's first bytes are the HTTP/2 preface; None if more are needed."""
    if len(opening) < len(frames.PREFACE) and frames.PREFACE.startswith(opening):
        return None
    return opening.startswith(frames.PREFACE)
