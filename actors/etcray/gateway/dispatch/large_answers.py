"""Fetches large answers in pieces, and passes them on at the client's pace.

A member does not put a large body into its reply. It holds it (`held_answers`) and names a number.
The gateway asks for the size, which a gRPC message begins with, and then for one piece after the other. It
fetches the next piece while the client reads the last one, so a response of any size takes two pieces of
memory here. Each piece is an ordinary call, and other requests pass between them.

Callers that need the body whole, such as the JSON API, reserve its size first.

When the member is lost:
- before the client has any of it, the read is simply made again;
- later, a range is read again at its revision, which gives the same bytes, and continues where it was;
- the answer to a transaction or a write cannot be continued, and ends with "request timed out, possibly due
  to connection lost", as it does when an etcd member is lost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final, Protocol

import msgspec

from etcray.gateway.dispatch.budget import Budget
from etcray.gateway.dispatch.proposals import DeferredBody, Reply, Result
from etcray.gateway.dispatch.routing import RESEND_SECONDS, SILENCE_SECONDS
from etcray.gateway.dispatch.tickets import AnswerStream, FutureTicket, Ticket
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.support.tick_clock import TickClock
from etcray.transport.link import AsyncLink, MemberUnreachableError
from etcray_storage import errors
from etcray_storage.errors import Code, EtcdError, error_by_number
from etcray_storage.proto.rpc_pb2 import RangeRequest
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import By, ReadKind, decode_by_user, encode_auth
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.types import MemberId

STREAMED_BYTES_MAX: Final = 256 * MIB
"""Pieces of all responses that one gateway streams. Further responses wait."""
WHOLE_BYTES_MAX: Final = 256 * MIB
"""Bodies that one gateway collects whole. Further ones wait, and a larger one is collected alone."""
LARGE_ANSWERS_MAX: Final = 1_024
"""Large answers that one gateway transfers or queues. A further read fails with "too many requests"."""
PIECE_CALLS_MAX: Final = 3
"""Calls for pieces in flight. The response that is due first goes first: under overload some finish in time,
instead of all too late."""
DUE_BYTES_PER_SECOND: Final = 50 * MIB
"""A response is due when it would be complete at this rate. So a smaller one overtakes it, but only for a
bounded time. One whose size is unknown is due when it asks, so that responses which wait for a member's
memory do not starve the one that holds it."""
MESSAGE_BYTES_MAX: Final = 2**31 - 1 - 64
"""gRPC's largest message, less a header."""
STALLED_SECONDS: Final = 60.0
"""A client that does not read one piece in this time loses its response: it holds memory that others need."""
ATTEMPTS_MAX: Final = 5
"""The limit on attempts to fetch one piece, and on attempts to deliver one answer."""
PAUSE_SECONDS: Final = 0.05
"""The pause after a call that failed or found the member busy. It is also the interval between checks for
clients that have left.
"""

_REVISION_FIELD: Final = 4


class Host(Protocol):
    """The part of `dispatcher.Dispatcher` that this module uses."""

    clock: TickClock

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]: ...

    def link(self, member: MemberId) -> AsyncLink | None: ...

    def returned(self, revision: int) -> None: ...

    async def status_of(self, member: MemberId, seconds: float) -> api.MemberStatus | None: ...

    def submit_read(
        self, kind: ReadKind, request: bytes, ticket: Ticket, by: By | None = None, *, serializable: bool
    ) -> None: ...


class _LostError(Exception):
    """The member is gone, or no longer holds the body."""


class _Transfer:
    def __init__(self, ticket: Ticket, reply: Reply, held: DeferredBody) -> None:
        self.ticket = ticket
        self.reply = Reply(reply.revision, b"", reply.member, reply.term)
        self.held = held
        self.member = reply.member
        self.size = 0
        self.due_at: float | None = None
        """Set once the size is known."""
        self.offset = 0
        """The offset of the next piece."""
        self.stream: AnswerStream | None = None
        """The client's response stream. None until streaming has begun."""


class LargeAnswers:
    """The transfers of large answers in one gateway."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.streamed = Budget(STREAMED_BYTES_MAX)
        self.whole = Budget(WHOLE_BYTES_MAX)
        self._calls = Budget(PIECE_CALLS_MAX)
        self._transfers: dict[_Transfer, asyncio.Task[None]] = {}
        self._dropped: dict[MemberId, list[int]] = {}
        """Held bodies that are not wanted any more; their members have not been told yet."""
        self._is_tending = False

    @property
    def count(self) -> int:
        return len(self._transfers)

    def fetch(self, ticket: Ticket, reply: Result, held: DeferredBody) -> None:
        """Settle the ticket with a reply whose body its member holds."""
        if ticket.is_over():
            self._drop(reply.member, held)
        elif isinstance(ticket, FutureTicket) and ticket.takes_held:
            ticket.answered(reply)
        elif len(self._transfers) >= LARGE_ANSWERS_MAX and held.kind is not None:  # a write has happened
            self._drop(reply.member, held)
            ticket.failed(error_by_number(errors.REQUEST_TOO_MANY_REQUESTS.number))
        else:
            transfer = _Transfer(ticket, reply, held)
            task = self._transfers[transfer] = self._host.start(self._run(transfer))
            task.add_done_callback(lambda _: self._finished(transfer))
            self._begin_tending()

    async def events_of(self, reply: api.HistoryReply) -> api.HistoryReply | None:
        """Fetch the events that the member holds, and return the reply with them; None if they are lost. They
        are collected instead of streamed, because a watch response contains whole revisions.
        """
        nobody = FutureTicket(asyncio.get_running_loop().create_future())
        transfer = _Transfer(nobody, Reply(0, b"", reply.member, reply.term), DeferredBody(reply.held))
        transfer.size = reply.held_bytes
        place, count = 0, 1
        try:
            async with self.whole.take(reply.held_bytes):
                while place < count:
                    fetched = await self._ask(transfer, place)
                    piece = api.decode_event_piece(fetched.data)
                    reply.revisions.extend(piece.revisions)
                    reply.keys.extend(piece.keys)
                    reply.events.extend(piece.events)
                    reply.previous.extend(piece.previous)
                    place, count = place + 1, fetched.size
                    transfer.offset += len(fetched.data)
        except _LostError:
            return None
        finally:
            self._drop(transfer.member, transfer.held)
        return reply

    def stop(self) -> None:
        """Answer all with an error."""
        self._is_tending = True  # no task is started from now on
        for transfer, task in self._transfers.items():
            _fail(transfer, error_by_number(errors.STOPPED.number))
            task.cancel()

    def _finished(self, transfer: _Transfer) -> None:
        del self._transfers[transfer]
        self._drop(transfer.member, transfer.held)

    # --- one answer -------------------------------------------------------------------------------

    async def _run(self, transfer: _Transfer) -> None:
        try:
            for _ in range(ATTEMPTS_MAX):
                with suppress(_LostError):
                    await self._deliver(transfer)
                    return
                if await self._read_again(transfer):
                    return
            raise _connection_lost()
        except EtcdError as error:
            _fail(transfer, error)

    async def _deliver(self, transfer: _Transfer) -> None:
        async with self.streamed.take(2 * api.PIECE_BYTES, rank=-transfer.offset):
            measured = await self._ask(transfer, -1)
            if transfer.stream is None:
                self._begin(transfer, measured)
            elif measured.size != transfer.size:
                raise _LostError
            if transfer.stream is not None:
                await self._stream(transfer, transfer.stream)
                return
        async with self.whole.take(transfer.size):
            pieces = []
            while transfer.offset < transfer.size:
                pieces.append((await self._ask(transfer, transfer.offset)).data)
                transfer.offset += len(pieces[-1])
            # Joining many bytes objects releases the GIL.
            transfer.reply.body = await asyncio.to_thread(b"".join, pieces)
            if not transfer.ticket.is_over():
                transfer.ticket.answered(transfer.reply)

    def _begin(self, transfer: _Transfer, measured: api.PieceReply) -> None:
        if measured.size > MESSAGE_BYTES_MAX:
            text = f"grpc: trying to send message larger than max ({measured.size} vs. {2**31 - 1})"
            raise EtcdError(Code.RESOURCE_EXHAUSTED, text)
        transfer.size, transfer.offset = measured.size, 0
        transfer.reply.revision = max(transfer.reply.revision, measured.revision)
        self._host.returned(transfer.reply.revision)
        transfer.stream = transfer.ticket.stream(transfer.reply)
        if transfer.stream is not None:
            transfer.stream.begin(transfer.size)

    async def _stream(self, transfer: _Transfer, stream: AnswerStream) -> None:
        while transfer.offset < transfer.size:
            piece = (await self._ask(transfer, transfer.offset)).data
            if not await self._is_read(transfer, stream):
                return
            stream.write(piece)
            transfer.offset += len(piece)
        if await self._is_read(transfer, stream):
            stream.end()

    async def _is_read(self, transfer: _Transfer, stream: AnswerStream) -> bool:
        """Wait until the client has read what was written. Returns False if it has left, or is stalled."""
        try:
            await self._host.clock.within(STALLED_SECONDS, stream.drained())
        except TimeoutError:
            stream.abort()
        return not transfer.ticket.is_over()

    async def _read_again(self, transfer: _Transfer) -> bool:
        """Repeat the read after its member was lost. Returns True if the reply had the whole body and the
        ticket is completed. Raises EtcdError.
        """
        held, stream = transfer.held, transfer.stream
        self._drop(transfer.member, held)
        if held.kind is None:
            raise _connection_lost()
        request = held.request if stream is None else _at_revision(held, transfer.reply.revision)
        future: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        serializable = held.serializable and stream is None  # the leader surely has the revision
        self._host.submit_read(held.kind, request, FutureTicket(future, True), serializable=serializable)
        try:
            reply = await future
        except EtcdError as error:
            if stream is None:
                raise
            raise _connection_lost() from error
        assert isinstance(reply, Result)
        if reply.held is not None:
            transfer.held, transfer.member = held._replace(number=reply.held.number), reply.member
            if stream is None:
                transfer.reply = Reply(reply.revision, b"", reply.member, reply.term)
            return False
        if transfer.ticket.is_over():
            return True
        if stream is None:
            transfer.ticket.answered(reply)
        elif len(reply.body) == transfer.size:
            stream.write(reply.body[transfer.offset :])
            stream.end()
        else:
            raise _connection_lost()
        return True

    # --- calls ------------------------------------------------------------------------------------

    async def _ask(self, transfer: _Transfer, offset: int) -> api.PieceReply:
        """Fetch the piece at an offset, or only the size for -1, with retries. Raises _LostError or
        EtcdError.
        """
        request = api.encode(api.PieceRequest(transfer.held.number, offset))
        failures = 0
        while failures < ATTEMPTS_MAX:
            now = self._host.clock()
            if transfer.size and transfer.due_at is None:
                transfer.due_at = now + transfer.size / DUE_BYTES_PER_SECOND
            async with self._calls.take(1, rank=now if transfer.due_at is None else transfer.due_at):
                reply = await self._call(transfer.member, transfer.held.number, request)
            if transfer.ticket.is_over():
                raise asyncio.CancelledError
            if reply is None:
                failures += 1
            elif reply.error and transfer.held.kind is not None:  # a write's response counts as lost
                raise error_by_number(reply.error)
            elif reply.outcome is api.Outcome.NOT_LEADER:
                break
            elif reply.size >= 0:
                return reply
            if reply is None or reply.outcome is api.Outcome.BUSY:
                await asyncio.sleep(PAUSE_SECONDS)
        raise _LostError

    async def _call(self, member: MemberId, number: int, request: bytes) -> api.PieceReply | None:
        """None if the call failed or was lost. Raises _LostError if the member does not answer at all."""
        link, clock = self._host.link(member), self._host.clock
        if link is None:
            raise _LostError
        call = asyncio.ensure_future(link.call(Kind.PIECE, request))
        worked_at = clock()
        try:
            while clock() - worked_at < RESEND_SECONDS:
                if (await asyncio.wait((call,), timeout=SILENCE_SECONDS))[0]:
                    return api.decode_piece_reply(call.result())
                status = await self._host.status_of(member, RESEND_SECONDS)
                if call.done():
                    return api.decode_piece_reply(call.result())
                if status is None:
                    raise _LostError
                if number in status.working_on:
                    worked_at = clock()
            return None
        except MemberUnreachableError:
            return None
        finally:
            call.cancel()

    # --- all answers ------------------------------------------------------------------------------

    def _drop(self, member: MemberId, held: DeferredBody) -> None:
        self._dropped.setdefault(member, []).append(held.number)
        self._begin_tending()

    def _begin_tending(self) -> None:
        if not self._is_tending:
            self._is_tending = True
            self._host.start(self._tend())

    async def _tend(self) -> None:
        """Cancel transfers whose clients have left, and tell members which bodies to keep and to drop."""
        kept_at = self._host.clock()
        while self._transfers or self._dropped:
            await asyncio.sleep(PAUSE_SECONDS)
            kept: dict[MemberId, list[int]] = {}
            for transfer, task in self._transfers.items():
                if transfer.ticket.is_over():
                    task.cancel()
                kept.setdefault(transfer.member, []).append(transfer.held.number)
            if self._host.clock() - kept_at >= api.HELD_SECONDS / 4:
                kept_at = self._host.clock()
            else:
                kept.clear()
            dropped, self._dropped = self._dropped, {}
            for member in kept.keys() | dropped.keys():
                request = api.PieceRequest(keep=kept.get(member, []), drop=dropped.get(member, []))
                self._host.start(self._tell(member, api.encode(request)))
        self._is_tending = False

    async def _tell(self, member: MemberId, request: bytes) -> None:
        """Send a keep or drop request. If it is lost, the member drops the bodies after `HELD_SECONDS`."""
        link = self._host.link(member)
        if link is not None:
            with suppress(MemberUnreachableError, TimeoutError):
                await self._host.clock.within(RESEND_SECONDS, link.call(Kind.PIECE, request))


def _fail(transfer: _Transfer, error: EtcdError) -> None:
    if not transfer.ticket.is_over():
        transfer.ticket.failed(error)


def _connection_lost() -> EtcdError:
    return error_by_number(errors.TIMEOUT_DUE_TO_CONNECTION_LOST.number)


def _at_revision(held: DeferredBody, revision: int) -> bytes:
    """The same range, at the revision at which it was read. Raises EtcdError for any other read."""
    by = decode_by_user(held.request) if held.kind is ReadKind.AS_USER else None
    kind, request = (held.kind, held.request) if by is None else (by.kind, by.request)
    if kind != ReadKind.RANGE:
        raise _connection_lost()
    if RangeRequest.FromString(request).revision <= 0:
        request += wire.varint_field(_REVISION_FIELD, revision)  # the last occurrence of a field counts
    return request if by is None else encode_auth(msgspec.structs.replace(by, request=request))
