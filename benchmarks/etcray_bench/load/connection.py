# etcray: compiled
"""One HTTP/2 connection: many logical clients share it, each with one call under way, and streams stay open.

A load generator shares two cores with what it measures, so every microsecond that it spends counts against
the server. There are no tasks or futures: when an answer is complete, the client's next request goes into the
same write as all others that this read made possible.
"""

from __future__ import annotations

import asyncio
from collections import deque
from time import perf_counter
from typing import Final, Protocol, cast

import hpack
from librt.strings import BytesWriter, read_i32_be, write_i32_be
from mypy_extensions import i64, mypyc_attr

from etcray.protocol import http2_frames as frames
from etcray_bench.load.errors import LoadError

CREDIT_RENEWED_BYTES: Final = 2**26
"""The server gets new credit for the connection, or for a stream that stays open, after so many bytes."""
STREAM_NUMBER_MAX: Final = frames.STREAM_MAX - 2**24
"""A connection is closed after this stream ID, which leaves IDs for the calls that start meanwhile."""
GRPC_PREFIX_BYTES: Final = 5
"""The prefix of a gRPC message: the compression flag and the length."""
SHORT_MESSAGE_BYTES_MAX: Final = frames.FRAME_BYTES_MAX - GRPC_PREFIX_BYTES
"""The largest message that fits into one frame."""
HEADER_TABLE_BYTES_MAX: Final = 4096
"""The initial size of the HPACK table."""


@mypyc_attr(allow_interpreted_subclasses=True)
class LoadCall:
    """A call that waits for one response. It can be reused after `answered` or `failed`."""

    __slots__ = ("parts", "started")

    def __init__(self) -> None:
        self.started = 0.0
        """When its request was handed over, by perf_counter."""
        self.parts: list[bytes] = []
        """The DATA payloads of the response so far."""

    def answered(self, message: bytes, now: float) -> None:
        """Handle the response, which was read at `now`. May start the next call."""
        raise NotImplementedError

    def failed(self, error: str, now: float) -> None:
        """Handle a failure. `error` is the server's message followed by `(status N)`, or describes the
        connection's fate. May start another call, unless the connection is lost."""
        raise NotImplementedError


class Reader(Protocol):
    """Receives the messages of one stream in order. `now` is when they were read from the socket."""

    def received(self, message: bytes, now: float) -> None: ...


class OpenStream:
    """A long-lived stream. Its messages are queued here while the send window is exhausted."""

    __slots__ = ("_connection", "credit", "number", "reader", "received_bytes", "rest", "waiting")

    def __init__(self, connection: Connection, number: int, reader: Reader, credit: int) -> None:
        self._connection = connection
        self.number = number
        self.reader = reader
        self.credit = credit
        self.received_bytes: i64 = 0
        """Bytes received since the last WINDOW_UPDATE for this stream."""
        self.rest = b""
        """The beginning of a message whose end was not received yet."""
        self.waiting: deque[bytes] = deque()

    def send(self, message: bytes) -> None:
        """Send a message in the write of this event loop iteration."""
        if len(self.waiting) or not self._connection.send_now(self, message):
            self.waiting.append(message)
            self._connection.send_waiting(self)

    def received(self, payload: bytes, now: float) -> None:
        if self.rest:
            payload = self.rest + payload
        at: i64 = 0
        end: i64 = len(payload)
        while end - at >= GRPC_PREFIX_BYTES:
            start = at + GRPC_PREFIX_BYTES
            after = start + (i64(read_i32_be(payload, at + 1)) & 0xFFFFFFFF)
            if after > end:
                break
            self.reader.received(payload[start:after], now)
            at = after
        self.rest = payload[at:]


class _Upload:
    """A request that is sent as far as the windows of its stream and of the connection allow."""

    __slots__ = ("body", "credit", "sent_bytes")

    def __init__(self, message: bytes, credit: int) -> None:
        self.body = b"\0" + len(message).to_bytes(4, "big") + message
        self.credit = credit
        self.sent_bytes = 0


@mypyc_attr(allow_interpreted_subclasses=True)
class Connection(asyncio.Protocol):
    """Start calls once `ready` is done. When the connection is lost, all calls fail, also later ones, and
    `lost` has the reason. An exception of a stream's reader, or the end of any long-lived stream, closes the
    connection."""

    def __init__(self, endpoint: str, token: str = "") -> None:
        self._fields = [(":authority", endpoint), ("te", "trailers"), ("content-type", "application/grpc")]
        if token:
            self._fields.append(("token", token))
        self._encoder = hpack.Encoder()
        self._heads: dict[str, tuple[bytes, bytes]] = {}
        """Encoded request headers by method, valid until the HPACK table changes."""
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._pending: dict[int, LoadCall] = {}
        """Calls by stream ID, and so in the order of their start."""
        self._kept: dict[int, LoadCall] = {}
        """The calls whose stream stays open for their next request, by stream."""
        self._kept_by: dict[LoadCall, int] = {}
        """The inverse of `_kept`."""
        self._kept_bytes: dict[int, int] = {}
        """Bytes received on each of these streams since its last WINDOW_UPDATE."""
        self._streams: dict[int, OpenStream] = {}
        self._short: dict[OpenStream, None] = {}
        """Streams that have something to send and no credit."""
        self._stream = -1
        self._rest = b""
        self._out = BytesWriter()
        self._is_flush_scheduled = False
        self._parked: deque[tuple[LoadCall, str, bytes]] = deque()
        """Calls that wait for the send window or a free stream, or that need several frames."""
        self._uploads: dict[int, _Upload] = {}
        """The pending calls whose request is only partly sent, by stream."""
        self._credit: i64 = frames.WINDOW_BYTES
        self._streams_max: i64 = frames.STREAM_MAX
        self._received_bytes: i64 = 0
        self._decoder = hpack.Decoder()
        self._steady_headers: set[bytes] = set()
        self._fault: Exception | None = None
        self.is_lost = False
        self._stream_credit = frames.WINDOW_BYTES
        """The initial stream window."""
        self.ready: asyncio.Future[None] = self._loop.create_future()
        self.lost: asyncio.Future[None] = self._loop.create_future()
        for future in (self.ready, self.lost):
            # Retrieve the exception, so that asyncio does not log it as unhandled.
            future.add_done_callback(lambda done: done.cancelled() or done.exception())

    # --- the calls --------------------------------------------------------------------------------

    def begin(self, call: LoadCall, path: str, message: bytes) -> None:
        """Start a call. It is sent in the write of this event loop iteration."""
        out = self.begin_short(call, path, len(message))
        if out is not None:
            out.write(message)
            return
        call.started = perf_counter()
        self._parked.append((call, path, message))
        self._send_parked()
        self._flush_soon()

    def begin_short(self, call: LoadCall, path: str, length: int) -> BytesWriter | None:
        """As `begin`, but returns the buffer, to which the caller must at once write a message of `length`
        bytes. Returns None if the call has to wait or is too long; use `begin` then."""
        if (
            length + GRPC_PREFIX_BYTES > self._credit
            or length > SHORT_MESSAGE_BYTES_MAX
            or len(self._pending) >= self._streams_max
        ):
            return None
        call.started = perf_counter()
        stream = self._open(path)
        self._pending[stream] = call
        self._write_data_head(stream, length, frames.END_STREAM)
        self._flush_soon()
        return self._out

    def begin_next(self, call: LoadCall, path: str, message: bytes) -> None:
        """This works like `begin`, for a short message on the call's own stream, which stays open for its
        next message."""
        if len(message) + GRPC_PREFIX_BYTES > self._credit:
            self.begin(call, path, message)
            return
        stream = self._kept_by.get(call, 0)
        if not stream:
            stream = self._kept_by[call] = self._open(path)
            self._kept[stream] = call
        call.started = perf_counter()
        self._pending[stream] = call
        self._write_data_head(stream, len(message), 0)
        self._out.write(message)
        self._flush_soon()

    def expire(self, started_before: float, error: str) -> None:
        """Cancel and fail the calls that started before `started_before`."""
        late: list[tuple[int, LoadCall]] = []
        for stream, call in self._pending.items():
            if call.started >= started_before:
                break
            late.append((stream, call))
        for stream, _ in late:
            del self._pending[stream]
            self._forget(stream)
            self._out.write(frames.frame(frames.RST_STREAM, 0, stream, frames.CANCEL.to_bytes(4, "big")))
        parked = [call for call, _, _ in self._parked if call.started < started_before]
        if parked:
            self._parked = deque(item for item in self._parked if item[0].started >= started_before)
        if late:
            self._flush_soon()
        now = perf_counter()
        for call in (*(call for _, call in late), *parked):
            call.parts.clear()
            call.failed(error, now)

    def close(self) -> None:
        if not self.lost.done():
            self.lost.set_result(None)
        if self._transport is not None:
            self._transport.close()

    def _open(self, path: str) -> int:
        """Open a stream, and return its ID."""
        self._stream = stream = self._stream + 2
        start, block = self.head(path)
        out = self._out
        out.write(start)
        write_i32_be(out, stream)
        out.write(block)
        return stream

    def head(self, path: str) -> tuple[bytes, bytes]:
        """The bytes of the next HEADERS frame, before and after its stream ID."""
        known = self._heads.get(path)
        if known is not None:
            return known
        fields = [(":method", "POST"), (":scheme", "http"), (":path", path), *self._fields]
        block: bytes = self._encoder.encode(fields, huffman=False)
        head = frames.frame(frames.HEADERS, frames.END_HEADERS, 0, block)[:5], block
        if _is_indexed_only(block):
            self._heads[path] = head
        else:
            self._heads.clear()
        return head

    def _write_data_head(self, stream: int, length: int, flags: int) -> None:
        """Write a DATA frame's header and the gRPC prefix; the message follows."""
        out, sent = self._out, length + GRPC_PREFIX_BYTES
        self._credit -= sent
        write_i32_be(out, sent << 8 | frames.DATA)
        out.append(flags)
        write_i32_be(out, stream)
        out.append(0)
        write_i32_be(out, length)

    def _send_parked(self) -> None:
        """Send unfinished requests, then parked calls, as far as the windows and the stream limit allow."""
        for stream, upload in list(self._uploads.items()):
            self._send_upload(stream, upload)
        while self._parked and self._credit > 0 and len(self._pending) < self._streams_max:
            call, path, message = self._parked.popleft()
            stream = self._open(path)
            self._pending[stream] = call
            upload = self._uploads[stream] = _Upload(message, self._stream_credit)
            self._send_upload(stream, upload)

    def _send_upload(self, stream: int, upload: _Upload) -> None:
        while self._credit > 0 and upload.credit > 0:
            most = min(frames.FRAME_BYTES_MAX, int(self._credit), upload.credit)
            payload = upload.body[upload.sent_bytes : upload.sent_bytes + most]
            self._credit -= len(payload)
            upload.credit -= len(payload)
            upload.sent_bytes += len(payload)
            is_last = upload.sent_bytes == len(upload.body)
            self._out.write(frames.frame(frames.DATA, frames.END_STREAM if is_last else 0, stream, payload))
            if is_last:
                del self._uploads[stream]
                return

    def _flush_soon(self) -> None:
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        if self.is_lost:
            self._fail_all()
        elif len(self._out) and self._transport is not None:
            self._transport.write(self._out.getvalue())
            self._out.truncate(0)

    # --- streams that stay open -------------------------------------------------------------------

    def open(self, path: str, reader: Reader) -> OpenStream:
        number = self._open(path)
        stream = self._streams[number] = OpenStream(self, number, reader, self._stream_credit)
        return stream

    def send_now(self, stream: OpenStream, message: bytes) -> bool:
        """Send a message. Returns False if the window is too small."""
        size = len(message) + GRPC_PREFIX_BYTES
        assert size <= frames.FRAME_BYTES_MAX, f"a message of {size} bytes needs several frames"
        if size > stream.credit or size > self._credit:
            return False
        stream.credit -= size
        self._write_data_head(stream.number, len(message), 0)
        self._out.write(message)
        self._flush_soon()
        return True

    def send_waiting(self, stream: OpenStream) -> None:
        waiting = stream.waiting
        while waiting and self.send_now(stream, waiting[0]):
            waiting.popleft()
        if waiting:
            self._short[stream] = None
            self._flush_soon()

    # --- receiving --------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transport has the methods, but is no subclass.
        self._transport = cast(asyncio.Transport, transport)
        windows = frames.settings({frames.INITIAL_WINDOW_SIZE: frames.WINDOW_BYTES_MAX})
        more = _window_update(0, frames.WINDOW_BYTES_MAX - frames.WINDOW_BYTES)
        self._transport.write(frames.PREFACE + windows + more)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport, self.is_lost = None, True
        self._fault = lost = self._fault or error or ConnectionError("the server closed the connection")
        for future in (self.ready, self.lost):
            if not future.done():
                future.set_exception(lost)
        self._fail_all()

    def _fail_all(self) -> None:
        self._out.truncate(0)
        calls = [*self._pending.values(), *(call for call, _, _ in self._parked)]
        self._pending.clear()
        self._parked.clear()
        self._uploads.clear()
        now = perf_counter()
        for call in calls:
            call.parts.clear()
            call.failed(f"connection lost: {self._fault}", now)

    def _lose(self, fault: Exception) -> None:
        """Abort an unusable connection."""
        self._fault = self._fault or fault
        if self._transport is not None:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        now = perf_counter()
        self._is_flush_scheduled = True
        if self._rest:
            data = self._rest + data
        pending, steady = self._pending, self._steady_headers
        at: i64 = 0
        end: i64 = len(data)
        while end - at >= frames.FRAME_HEAD_BYTES:
            start = at + frames.FRAME_HEAD_BYTES
            head: int = read_i32_be(data, at)
            after = start + (head >> 8 & 0xFFFFFF)
            if after > end:
                break
            kind = head & 0xFF
            flags: i64 = data[at + 4]
            stream: int = read_i32_be(data, at + 5)
            at = after
            payload = data[start:after]
            if kind == frames.DATA:
                self._received_bytes += after - start
                call = pending.get(stream)
                if call is not None:
                    call.parts.append(payload)
                    if flags & frames.END_STREAM:
                        self._over(stream, now, "the response has no gRPC status")
                    elif self._kept:
                        self._on_kept_data(stream, call, now)
                elif stream in self._streams:
                    self._on_stream_data(self._streams[stream], payload, now)
            elif kind == frames.HEADERS:
                error = None if payload in steady else self._on_new_headers(flags, payload)
                if flags & frames.END_STREAM:
                    self._over(stream, now, error)
            else:
                self._on_control(kind, flags, stream, payload, now)
        self._rest = data[at:]
        if self._parked or self._uploads:
            self._send_parked()
        if self._received_bytes >= CREDIT_RENEWED_BYTES:
            self._out.write(_window_update(0, self._received_bytes))
            self._received_bytes = 0
        if self._stream > STREAM_NUMBER_MAX:
            self._lose(ConnectionError("the connection has run out of stream IDs"))
        self._flush()

    def _on_kept_data(self, stream: int, call: LoadCall, now: float) -> None:
        """Handle data on a reused stream, where a response ends with its message."""
        data = b"".join(call.parts)
        size = GRPC_PREFIX_BYTES + int.from_bytes(data[1:GRPC_PREFIX_BYTES], "big")
        if stream in self._kept and len(data) >= max(size, GRPC_PREFIX_BYTES):
            self._kept_bytes[stream] = self._renew(stream, self._kept_bytes.get(stream, 0) + len(data))
            del self._pending[stream]
            call.parts.clear()
            call.answered(data[GRPC_PREFIX_BYTES:], now)

    def _renew(self, stream: int, received_bytes: i64) -> i64:
        """Send a WINDOW_UPDATE for the stream if one is due. Returns the bytes that none covers yet."""
        if received_bytes < CREDIT_RENEWED_BYTES:
            return received_bytes
        self._out.write(_window_update(stream, received_bytes))
        return 0

    def _forget(self, stream: int) -> None:
        """Drop the state of a call's stream that has ended."""
        self._uploads.pop(stream, None)
        if stream in self._kept:
            del self._kept_by[self._kept.pop(stream)]
            self._kept_bytes.pop(stream, None)

    def _on_stream_data(self, stream: OpenStream, payload: bytes, now: float) -> None:
        stream.received_bytes = self._renew(stream.number, stream.received_bytes + len(payload))
        try:
            stream.received(payload, now)
        except (LoadError, ValueError) as error:
            self._lose(error)

    def _on_new_headers(self, flags: int, block: bytes) -> str | None:
        """Decode a header block that is not cached. Returns its error, if it has one."""
        assert flags & frames.END_HEADERS, "headers that span several frames are not supported"
        decoded = dict(self._decoder.decode(block, raw=True))
        if not _is_indexed_only(block):
            self._steady_headers.clear()
        status = decoded.get(b"grpc-status", b"0")
        if status != b"0":
            return f"{decoded.get(b'grpc-message', b'').decode()} (status {status.decode()})"
        if _is_indexed_only(block):
            self._steady_headers.add(block)
        return None

    def _over(self, stream: int, now: float, error: str | None) -> None:
        if self._kept or self._uploads:
            self._forget(stream)
        call = self._pending.get(stream)
        if call is None:
            if stream in self._streams:
                self._lose(
                    ConnectionError(f"a stream was ended by the server: {error or 'without an error'}")
                )
            return
        del self._pending[stream]
        parts = call.parts
        message = (parts[0] if len(parts) == 1 else b"".join(parts))[GRPC_PREFIX_BYTES:]
        parts.clear()
        if error is None:
            call.answered(message, now)
        else:
            call.failed(error, now)

    def _on_control(self, kind: int, flags: int, stream: int, payload: bytes, now: float) -> None:
        if kind == frames.PING and not flags & frames.ACK:
            self._out.write(frames.frame(frames.PING, frames.ACK, 0, payload))
        elif kind == frames.WINDOW_UPDATE:
            self._on_credit(stream, frames.number(payload))
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            self._on_settings(dict(frames.read_settings(payload)))
        elif kind == frames.RST_STREAM:
            self._over(stream, now, f"stream reset, code {frames.number(payload)}")
        elif kind == frames.GOAWAY:
            self._lose(ConnectionError(f"the server sent GOAWAY: {payload[8:]!r}"))

    def _on_credit(self, stream: int, more: int) -> None:
        if stream == 0:
            self._credit += more
        elif stream in self._streams:
            self._streams[stream].credit += more
        elif stream in self._uploads:
            self._uploads[stream].credit += more
        self._send_short()

    def _send_short(self) -> None:
        short, self._short = self._short, {}
        for waiting in short:
            self.send_waiting(waiting)

    def _on_settings(self, values: dict[int, int]) -> None:
        if frames.HEADER_TABLE_SIZE in values:
            self._encoder.header_table_size = min(values[frames.HEADER_TABLE_SIZE], HEADER_TABLE_BYTES_MAX)
            self._heads.clear()
        self._streams_max = values.get(frames.MAX_CONCURRENT_STREAMS, self._streams_max)
        more = values.get(frames.INITIAL_WINDOW_SIZE, self._stream_credit) - self._stream_credit
        self._stream_credit += more
        for stream in self._streams.values():
            stream.credit += more
        for upload in self._uploads.values():
            upload.credit += more
        self._out.write(frames.frame(frames.SETTINGS, frames.ACK, 0, b""))
        self._send_short()
        if not self.ready.done():
            self.ready.set_result(None)


def _is_indexed_only(block: bytes) -> bool:
    """Whether the block has only indexed fields, so that it can be cached until the table changes."""
    return min(block) >= 0x80


def _window_update(stream: int, more: int) -> bytes:
    return frames.frame(frames.WINDOW_UPDATE, 0, stream, more.to_bytes(4, "big"))
