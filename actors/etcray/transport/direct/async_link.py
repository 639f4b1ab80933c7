"""The asyncio link of `direct`: one connection, with many calls in flight.

The first call dials, and so does the first call after the connection broke. Calls in flight fail when it
breaks, and new calls fail while too many are unanswered. Retrying is up to the caller.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Awaitable
from typing import Final, cast

from etcray.protocol.member import StreamAddress
from etcray.protocol.methods import Kind
from etcray.transport.direct.frames import NUMBER_MAX, Frame, FrameDecoder, FrameError, header
from etcray.transport.direct.handshake import (
    NONCE_BYTES,
    Claim,
    Credentials,
    HandshakeError,
    check_welcome,
    prove,
)
from etcray.transport.direct.sockets import DialFailure, is_here, prepare
from etcray.transport.direct.tls import context_of
from etcray.transport.link import MemberUnreachableError, failed_call
from etcray_storage.protocol.limits import (
    STREAM_ANSWER_BYTES_MAX,
    STREAM_CALLS_MAX,
    STREAM_CONNECT_SECONDS,
    STREAM_HANDSHAKE_BYTES_MAX,
)
from etcray_storage.protocol.types import MemberId

ROLE: Final = "gateway"


class AsyncDirectLink:
    """See `link.AsyncLink`."""

    def __init__(self, credentials: Credentials, member: MemberId, address: StreamAddress) -> None:
        self._credentials = credentials
        self.member: Final = member
        self._address = address
        self._failure = DialFailure()
        self.silent_host = ""
        self._connection: _Connection | None = None
        self._dialling: asyncio.Task[_Connection] | None = None
        self._newest: _Connection | None = None
        """The newest connection, including one that is still being dialled."""
        self._is_closed = False

    def redirect(self, address: StreamAddress) -> None:
        self._address = address

    @property
    def problem(self) -> str:
        return str(self._failure)

    def is_local(self) -> bool:
        return is_here(self._address)

    def close(self) -> None:
        """Calls in flight and later calls fail."""
        self._is_closed = True
        if self._newest is not None:
            self._newest.cut()

    def call(self, kind: Kind, request: bytes) -> Awaitable[bytes]:
        """On an open connection the request is written at once, without a task."""
        connection = self._connection
        if connection is None or connection.is_cut:
            return self._connect_and_call(kind, request)
        try:
            return connection.call(kind, request)
        except MemberUnreachableError as error:
            return failed_call(error)

    async def _connect_and_call(self, kind: Kind, request: bytes) -> bytes:
        return await (await self._connect()).call(kind, request)

    async def _connect(self) -> _Connection:
        """Concurrent callers share one attempt to dial. Cancelling a caller does not cancel the attempt."""
        if self._connection is not None and not self._connection.is_cut:
            return self._connection  # another call has dialled since this one was made
        if self._dialling is None:
            self._dialling = asyncio.get_running_loop().create_task(self._dial())
            self._dialling.add_done_callback(self._dialled)
        return await asyncio.shield(self._dialling)

    def _dialled(self, task: asyncio.Task[_Connection]) -> None:
        self._dialling = None
        if not task.cancelled() and task.exception() is None:
            self._connection = task.result()

    async def _dial(self) -> _Connection:
        if self._is_closed:
            raise MemberUnreachableError(f"the link to member {self.member:x} is closed")
        loop = asyncio.get_running_loop()
        address = self._address
        connection = self._newest = _Connection(self._credentials, self.member)
        try:
            async with asyncio.timeout(STREAM_CONNECT_SECONDS):
                if is_here(address):
                    await loop.create_unix_connection(lambda: connection, address.unix_path)
                elif address.port:
                    authority = self._credentials.authority
                    tls = None if authority is None else context_of(authority, listens=False)
                    await loop.create_connection(lambda: connection, address.host, address.port, ssl=tls)
                else:
                    raise MemberUnreachableError(f"{address.unix_path} does not exist")
                await connection.admitted
        except (OSError, TimeoutError) as error:
            is_silent = isinstance(error, TimeoutError) or error.errno == errno.EHOSTUNREACH
            has_answered = connection.was_made or is_here(address) or not is_silent
            self.silent_host = "" if has_answered else address.host
            connection.cut()
            self._failure.note(address, OSError(str(error)))
            raise MemberUnreachableError(f"member {self.member:x}: {error}") from error
        except BaseException:
            connection.cut()
            raise
        self._failure.note(address, None)
        self.silent_host = ""
        return connection


class _Connection(asyncio.Protocol):
    """One connection, from its handshake to its end."""

    def __init__(self, credentials: Credentials, member: MemberId) -> None:
        self._loop = asyncio.get_running_loop()
        self._credentials = credentials
        self._member = member
        self._decoder = FrameDecoder(STREAM_HANDSHAKE_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self.was_made = False
        self._challenged = b""
        self._claim = Claim(credentials.cluster, member, ROLE, os.urandom(NONCE_BYTES))
        self._number = 0
        self._calls: dict[int, asyncio.Future[bytes]] = {}
        """Unanswered calls by number, including cancelled ones."""
        self.is_cut = False
        self.admitted: asyncio.Future[None] = self._loop.create_future()
        """Done when calls may be made, or the connection ended."""

    def call(self, kind: Kind, request: bytes) -> asyncio.Future[bytes]:
        """Raises MemberUnreachableError."""
        transport = self._transport
        if self.is_cut or transport is None:
            raise MemberUnreachableError(f"the connection to member {self._member:x} broke")
        if len(self._calls) >= STREAM_CALLS_MAX:
            raise MemberUnreachableError(f"member {self._member:x} has not answered its last calls")
        number = self._number = self._number % NUMBER_MAX + 1
        future: asyncio.Future[bytes] = self._loop.create_future()
        self._calls[number] = future
        transport.writelines((header(kind, number, len(request)), request))
        return future

    def cut(self) -> None:
        """Idempotent."""
        if not self.is_cut:
            self.is_cut = True
            self._fail_all("the connection broke")
        if self._transport is not None:
            self._transport.abort()

    def _fail_all(self, why: str) -> None:
        calls, self._calls = self._calls, {}
        error = MemberUnreachableError(f"member {self._member:x}: {why}")
        for future in calls.values():
            if not future.done():
                future.set_exception(error)
        if not self.admitted.done():
            self.admitted.set_exception(error)
            self.admitted.exception()  # mark it as retrieved: it may have no waiter

    # --- what the loop calls ----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not inherit from asyncio's
        self._transport = cast(asyncio.Transport, transport)
        self.was_made = True
        if self.is_cut:
            self._transport.abort()
            return
        # Use a duplicate, because uvloop does not return a real socket object.
        descriptor = os.dup(transport.get_extra_info("socket").fileno())
        with socket.socket(fileno=descriptor) as duplicate:
            prepare(duplicate)

    def data_received(self, data: bytes) -> None:
        try:
            for frame in self._decoder.feed(data):
                if self.admitted.done():
                    self._answered(frame)
                else:
                    self._shake(frame)
        except (FrameError, HandshakeError) as error:
            self._fail_all(str(error))
            self.cut()

    def connection_lost(self, _error: Exception | None) -> None:
        self.cut()

    def _shake(self, frame: Frame) -> None:
        if not self._challenged and frame.kind == Kind.CHALLENGE:
            self._challenged = frame.payload
            proof = prove(self._credentials, frame.payload, self._claim)
            assert self._transport is not None
            self._transport.write(header(Kind.PROOF, 0, len(proof)) + proof)
        elif self._challenged and frame.kind == Kind.WELCOME:
            check_welcome(self._credentials, self._challenged, self._claim, frame.payload)
            self._decoder.payload_bytes_max = STREAM_ANSWER_BYTES_MAX
            self.admitted.set_result(None)
        else:
            raise FrameError(f"unexpected frame type {frame.kind} in the handshake")

    def _answered(self, frame: Frame) -> None:
        future = self._calls.pop(frame.number, None)
        if future is None:
            raise FrameError(f"a response to call {frame.number}, which was not made")
        if future.done():
            return  # cancelled
        if frame.kind == Kind.ANSWER:
            future.set_result(frame.payload)
        else:
            future.set_exception(MemberUnreachableError(frame.payload.decode(errors="replace")))
