# etcray: compiled
"""The streams of an HTTP/2 connection, and its output.

Everything written in one loop iteration is sent in one write. A response that fits the client's windows is
framed at once. The rest waits in its stream's queue, and streams take turns, a frame each.

The caller bounds each stream's queue by awaiting `Stream.drained`. Framed output is bounded because reading
pauses while a client does not read, so its pings and resets cannot pile up replies.
"""

from __future__ import annotations

import asyncio
from typing import Final, final

from librt.strings import BytesWriter, write_i32_be, write_i64_be
from mypy_extensions import i64, mypyc_attr

from etcray.gateway.http.messages import ConnectionWriter
from etcray.protocol import http2_frames as frames
from etcray.protocol.header_compression import ResponseEncoder
from etcray_storage.protocol import limits

Headers = list[tuple[str, str]]

STREAM_WINDOW_BYTES: Final = 1 * limits.MIB
CONNECTION_WINDOW_BYTES: Final = 8 * limits.MIB
FRAMED_BYTES_MAX: Final = 400 * limits.KIB
"""Framed bytes that may wait for the socket. More is framed when they have been sent."""
GRPC_SUCCESS: Final[Headers] = [("grpc-status", "0")]
"""The trailers of a successful call, which are kept in the client's HPACK table."""
_PREFIX_BYTES: Final = 5
"""The prefix of a gRPC message: the compression flag and the length."""
FAULTS_MAX: Final = 1024
"""Stream errors that the client of one connection may cause in `RATE_SECONDS`."""
RATE_SECONDS: Final = 10.0


@final
class RateLimit:
    """Allows at most `count_max` events in each period of `RATE_SECONDS`. A limit on the total would sooner
    or later end every connection that stays open for months."""

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._count = 0
        self._period_end = 0.0

    def allows(self, now: float) -> bool:
        """Count an event, and return whether it is within the limit."""
        if not self._count or now >= self._period_end:
            self._count, self._period_end = 0, now + RATE_SECONDS
        self._count += 1
        return self._count <= self._count_max


@mypyc_attr(allow_interpreted_subclasses=True)
class Stream:
    """One HTTP/2 stream. A subclass implements the first three methods to receive the request; the others
    send the response. Only `drained` waits. After the client has left they do nothing.
    """

    __slots__ = (
        "_connection",
        "_drained",
        "body_bytes",
        "closed",
        "number",
        "offset",
        "queue",
        "receive_window",
        "released_bytes",
        "request_ended",
        "send_window",
        "trailers",
        "unconsumed_bytes",
    )

    def __init__(self, connection: Http2Writer, number: int) -> None:
        self._connection = connection
        self._drained: asyncio.Future[None] | None = None
        self.number = number
        self.closed = False
        """The answer is complete, or the client left."""
        self.request_ended = connection.opens_whole
        self.body_bytes: i64 = -1
        """The request bytes still expected; negative without a content-length."""
        self.receive_window: i64 = STREAM_WINDOW_BYTES
        self.unconsumed_bytes: i64 = 0
        """Received, and not consumed."""
        self.released_bytes: i64 = 0
        """Consumed bytes that no WINDOW_UPDATE has returned yet."""
        self.send_window: i64 = connection.stream_window
        self.queue: list[bytes] | None = None
        """Data that waits for the flow-control windows."""
        self.offset: i64 = 0
        """Bytes of `queue[0]` that are framed already."""
        self.trailers: Headers | None = None
        """Sent once the queue is empty."""

    def data_received(self, data: bytes) -> None:
        raise NotImplementedError

    def end_received(self) -> None:
        raise NotImplementedError

    def abandoned(self) -> None:
        """Called when the client has reset the stream, or its connection has closed."""
        raise NotImplementedError

    def respond(self, message: bytes) -> None:
        """Send the whole response of a successful unary gRPC call."""
        if not self.closed:
            self._connection.respond(self, message)

    def send_head(self, headers: Headers, *, status: int = 200, end: bool = False) -> None:
        if not self.closed:
            self._connection.send_head(self, status, headers, end)

    def send_data(self, data: bytes) -> None:
        assert self.trailers is None, f"stream {self.number}: data after trailers"
        if not self.closed and data:
            if self.queue is None:
                if self._connection.send_at_once(self, data):
                    return
                self.queue = [data]
            else:
                self.queue.append(data)
            self._connection.push(self)

    def send_trailers(self, trailers: Headers) -> None:
        if not self.closed:
            self.trailers = trailers
            self._connection.push(self)

    def reset(self, code: int = frames.CANCEL) -> None:
        if not self.closed:
            self._connection.reset(self, code)

    def consume(self, count: int) -> None:
        """Return this many processed bytes to the client's window."""
        if not self.closed:
            self._connection.consumed(self, count)

    async def drained(self) -> None:
        """Return once everything sent so far fits the client's windows, or the client left."""
        if self.queue and not self.closed:
            if self._drained is None:
                self._drained = asyncio.get_running_loop().create_future()
            await asyncio.shield(self._drained)

    def on_drained(self) -> None:
        """Called by the connection when the queue is empty or discarded."""
        self.queue = None
        if self._drained is not None:
            if not self._drained.done():
                self._drained.set_result(None)
            self._drained = None


@mypyc_attr(allow_interpreted_subclasses=True)
class Http2Writer:
    """The writing half of a connection. The reading half, a subclass, adds streams to `live`."""

    def __init__(self, owner: ConnectionWriter) -> None:
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self.live: dict[int, Stream] = {}
        """The streams whose response is incomplete, by number."""
        self.last_stream = 0
        """The number of the newest stream that the client has opened."""
        self.opens_whole = False
        """Whether the stream that is being opened has no body."""
        self.closing = False
        """Whether new streams are refused. The connection then ends with its last stream."""
        self._faults = RateLimit(FAULTS_MAX)
        self.encoder = ResponseEncoder()
        self.receive_window: i64 = CONNECTION_WINDOW_BYTES
        self._released_bytes: i64 = 0
        """Bytes to return to `receive_window`, once they are worth a WINDOW_UPDATE frame."""
        self.send_window: i64 = frames.WINDOW_BYTES
        self.stream_window: i64 = frames.WINDOW_BYTES
        """The client's initial window for each new stream."""
        self.sending: dict[int, Stream] = {}
        """Streams with something in their queue and room in their window; the next one first."""
        self.out = BytesWriter()
        self._flush_scheduled = False

    # --- frames -----------------------------------------------------------------------------------

    def _write_head(self, kind: i64, flags: i64, number: int, size: i64) -> None:
        """Write a frame header."""
        stream: i64 = number
        write_i64_be(self.out, size << 40 | kind << 32 | flags << 24 | stream >> 8)
        self.out.append(number & 0xFF)

    def _write_block(self, flags: i64, number: int, block: bytes) -> None:
        """A HEADERS frame, and CONTINUATION frames if the block is larger than a frame."""
        kind: i64 = frames.HEADERS
        while len(block) > frames.FRAME_BYTES_MAX:
            self._write_head(kind, flags, number, frames.FRAME_BYTES_MAX)
            self.out.write(block[: frames.FRAME_BYTES_MAX])
            kind, flags, block = frames.CONTINUATION, 0, block[frames.FRAME_BYTES_MAX :]
        self._write_head(kind, flags | frames.END_HEADERS, number, len(block))
        self.out.write(block)

    def write_number(self, kind: int, number: int, value: int) -> None:
        """Write a frame whose payload is one 32-bit value."""
        self.out.write(frames.frame(kind, 0, number, value.to_bytes(4, "big")))

    # --- answers ----------------------------------------------------------------------------------

    def _room(self, stream: Stream) -> i64:
        """The largest payload of the stream's next frame. mypyc compiles `min` only with two arguments."""
        room = min(self.send_window, stream.send_window)
        return room if room < frames.FRAME_BYTES_MAX else frames.FRAME_BYTES_MAX

    def respond(self, stream: Stream, message: bytes) -> None:
        """Write a successful unary response: HEADERS, DATA and trailers."""
        out = self.out
        number = stream.number
        length = len(message)
        size: i64 = length + _PREFIX_BYTES
        block = self.encoder.grpc_head()
        self._write_head(frames.HEADERS, frames.END_HEADERS, number, len(block))
        out.write(block)
        if self.sending or size > self._room(stream):
            prefix = b"\0" + length.to_bytes(4, "big")
            stream.queue = [prefix, message] if size > frames.FRAME_BYTES_MAX else [prefix + message]
            stream.trailers = GRPC_SUCCESS
            self.push(stream)
            return
        self.send_window -= size
        self._write_head(frames.DATA, 0, number, size)
        out.append(0)
        write_i32_be(out, length)
        out.write(message)
        self._end(stream, GRPC_SUCCESS)

    def send_head(self, stream: Stream, status: int, headers: Headers, end: bool) -> None:
        block = self.encoder.encode(headers, status)
        if end:
            self._end_with(stream, block)
        else:
            self._write_block(0, stream.number, block)
            self.schedule_flush()

    def send_at_once(self, stream: Stream, data: bytes) -> bool:
        """Send the data in one frame if nothing has to wait. Otherwise send nothing and return False."""
        size: i64 = len(data)
        if self.sending or size > self._room(stream) or len(self.out) >= FRAMED_BYTES_MAX:
            return False
        self.send_window -= size
        stream.send_window -= size
        self._write_head(frames.DATA, 0, stream.number, size)
        self.out.write(data)
        if not self._flush_scheduled:
            self.schedule_flush()
        return True

    def push(self, stream: Stream) -> None:
        """Send the stream's newly queued data or trailers."""
        if not stream.queue:
            if stream.trailers is not None:
                self._end(stream, stream.trailers)
        elif stream.send_window > 0:
            self.sending[stream.number] = stream
            self.send_waiting()
        self.schedule_flush()

    def send_waiting(self) -> None:
        """Frame as much queued data as the windows and the socket allow."""
        sending = self.sending
        while sending and self.send_window > 0 and len(self.out) < FRAMED_BYTES_MAX:
            number = next(iter(sending))
            stream = sending.pop(number)
            queue = stream.queue
            assert queue, f"stream {number} has nothing to send"
            data = queue[0]
            piece = data[stream.offset : stream.offset + self._room(stream)]
            self._write_head(frames.DATA, 0, number, len(piece))
            self.out.write(piece)
            self.send_window -= len(piece)
            stream.send_window -= len(piece)
            stream.offset += len(piece)
            if stream.offset == len(data):
                del queue[0]
                stream.offset = 0
            if queue:
                if stream.send_window > 0:
                    sending[number] = stream
                continue
            stream.on_drained()
            if stream.trailers is not None:
                self._end(stream, stream.trailers)

    def _end(self, stream: Stream, trailers: Headers) -> None:
        if trailers is GRPC_SUCCESS:
            self._end_with(stream, self.encoder.grpc_success())
        elif trailers:
            self._end_with(stream, self.encoder.encode(trailers))
        else:
            self._write_head(frames.DATA, frames.END_STREAM, stream.number, 0)
            self._answered(stream)

    def _end_with(self, stream: Stream, block: bytes) -> None:
        self._write_block(frames.END_STREAM, stream.number, block)
        self._answered(stream)

    def _answered(self, stream: Stream) -> None:
        if not stream.request_ended:
            self.write_number(frames.RST_STREAM, stream.number, frames.NO_ERROR)  # as grpc-go does
        self._forget(stream)
        if not self._flush_scheduled:
            self.schedule_flush()

    # --- early ends -------------------------------------------------------------------------------

    def reset(self, stream: Stream, code: int) -> None:
        self.write_number(frames.RST_STREAM, stream.number, code)
        self._forget(stream)
        self.schedule_flush()

    def fail(self, number: int, code: int) -> None:
        """Reset a stream after a stream error of the client."""
        if not self._faults.allows(self._loop.time()):
            raise frames.Fault(frames.ENHANCE_YOUR_CALM, "too many stream errors")
        self.write_number(frames.RST_STREAM, number, code)
        self.abandon(number)

    def abandon(self, number: int) -> None:
        """Drop a stream whose response will not be read."""
        stream = self.live.get(number)
        if stream is not None:
            self._forget(stream)
            stream.abandoned()

    def connection_lost(self) -> None:
        for number in list(self.live):
            self.abandon(number)

    def _forget(self, stream: Stream) -> None:
        stream.closed = True
        if stream.number in self.live:
            del self.live[stream.number]
        if self.sending:
            self.sending.pop(stream.number, None)
        stream.on_drained()
        self.give_back(stream.unconsumed_bytes)

    # --- windows of the client --------------------------------------------------------------------

    def consumed(self, stream: Stream, count: i64) -> None:
        stream.unconsumed_bytes -= count
        self.give_back(count)
        if not stream.request_ended:
            stream.released_bytes += count
            if stream.released_bytes >= STREAM_WINDOW_BYTES // 2:
                self.write_number(frames.WINDOW_UPDATE, stream.number, stream.released_bytes)
                stream.receive_window += stream.released_bytes
                stream.released_bytes = 0
                self.schedule_flush()

    def give_back(self, count: i64) -> None:
        """Release bytes of the connection's window. A WINDOW_UPDATE is sent once it at least doubles the
        client's window: a fixed threshold is never reached while stalled streams hold most of the window."""
        self._released_bytes += count
        if self._released_bytes >= self.receive_window and self._released_bytes > 0:
            self.write_number(frames.WINDOW_UPDATE, 0, self._released_bytes)
            self.receive_window += self._released_bytes
            self._released_bytes = 0
            self.schedule_flush()

    # --- the socket -------------------------------------------------------------------------------

    def schedule_flush(self) -> None:
        """Flush at the end of this loop iteration, so that its output goes into one write."""
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self.flush)

    def take_out(self) -> bytes:
        """Return and clear the framed output."""
        data = self.out.getvalue()
        self.out = BytesWriter()
        return data

    def flush(self) -> None:
        self._flush_scheduled = False
        while len(self.out) and not self._owner.write_paused:
            self._owner.write(self.take_out())
            self.send_waiting()
        if self.closing and not self.live and not len(self.out):
            self._owner.close()
