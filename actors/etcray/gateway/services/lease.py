# etcray: compiled
"""etcdserverpb.Lease: leases, which end when nobody renews them.

A grant without an id gets a random one here, before it enters the log, because applying an entry must
not draw random numbers. Renewals of all streams travel together (`keep_alives`); on one stream they are
answered in the order in which they came, and the next are sent before the first are answered, because
one client may renew thousands of leases on one stream.
"""

from __future__ import annotations

import asyncio
import math
import random
from typing import Final, final

from etcray.gateway.dispatch.leader_guard import LeaderGuard
from etcray.gateway.dispatch.proposals import Reply
from etcray.gateway.dispatch.tickets import Ticket
from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.direct_stream import Responses, StreamSession
from etcray.gateway.grpc.framing import parse_message
from etcray.gateway.grpc.router import Router
from etcray.gateway.services.context import ServiceContext
from etcray_storage.errors import LEASE_TTL_TOO_LARGE, EtcdError, error_by_number
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol import limits
from etcray_storage.protocol.commands import By, CommandKind, ReadKind
from etcray_storage.protocol.wire import plain_lease

KEEP_ALIVES_PER_STREAM_MAX: Final = 1_024
"""Renewals of one stream that wait for their answer; above it the stream is not read from."""


_LEASE_ID_MAX: Final = (1 << 63) - 1


class LeaseService:
    def __init__(self, context: ServiceContext, rng: random.Random) -> None:
        self._context = context
        self._dispatcher = context.dispatcher
        self._rng = rng
        self._guard = LeaderGuard(context.dispatcher)

    def register(self, router: Router) -> None:
        router.unary("/etcdserverpb.Lease/LeaseGrant", self.grant)
        router.unary("/etcdserverpb.Lease/LeaseRevoke", self.revoke)
        router.unary("/etcdserverpb.Lease/LeaseTimeToLive", self.time_to_live)
        router.unary("/etcdserverpb.Lease/LeaseLeases", self.leases)
        router.direct_stream("/etcdserverpb.Lease/LeaseKeepAlive", self._keep_alive)

    async def grant(self, request: bytes, call: CallInfo) -> bytes:
        """As in etcd, no lease is shorter than an election: renewals have to wait for a leader."""
        message = parse_message(rpc.LeaseGrantRequest, request)
        if message.TTL > limits.LEASE_TTL_SECONDS_MAX:
            raise error_by_number(LEASE_TTL_TOO_LARGE.number)
        message.ID = message.ID or self._rng.randint(1, _LEASE_ID_MAX)
        message.TTL = max(message.TTL, math.ceil(1.5 * self._dispatcher.election_seconds))
        request = message.SerializeToString()
        return self._context.answer(await self._dispatcher.propose(CommandKind.LEASE_GRANT, request, call.by))

    async def revoke(self, request: bytes, call: CallInfo) -> bytes:
        parse_message(rpc.LeaseRevokeRequest, request)
        return self._context.answer(
            await self._dispatcher.propose(CommandKind.LEASE_REVOKE, request, call.by)
        )

    async def time_to_live(self, request: bytes, call: CallInfo) -> bytes:
        parse_message(rpc.LeaseTimeToLiveRequest, request)
        return await self._read(ReadKind.LEASE_TIME_TO_LIVE, request, call.by)

    async def leases(self, request: bytes, call: CallInfo) -> bytes:
        parse_message(rpc.LeaseLeasesRequest, request)
        return await self._read(ReadKind.LEASE_LEASES, request, call.by)

    async def _read(self, kind: ReadKind, request: bytes, by: By | None) -> bytes:
        """Read from the leader, which alone tracks lease expiry."""
        return self._context.answer(await self._dispatcher.read(kind, request, by, serializable=False))

    def _keep_alive(self, call: CallInfo, responses: Responses) -> StreamSession:
        """Answer each request in order. The first error ends the stream."""
        guard = self._guard if call.wants_leader else None
        return _Renewals(self._context, responses, guard, call)


@final
class _Renewal(Ticket):
    """One renewal. Its response waits here until all earlier ones are sent."""

    __slots__ = ("_renewals", "answer", "error", "is_answered")

    def __init__(self, renewals: _Renewals) -> None:
        self._renewals = renewals
        self.is_answered = False
        self.answer = b""
        self.error: EtcdError | None = None

    def is_over(self) -> bool:
        return self._renewals.is_over

    def answered(self, reply: Reply) -> None:
        self.answer = self._renewals.context.answer(reply)
        self.is_answered = True
        self._renewals.on_answered()

    def failed(self, error: EtcdError) -> None:
        self.error = error
        self.is_answered = True
        self._renewals.on_answered()


@final
class _Renewals(StreamSession):
    def __init__(
        self, context: ServiceContext, responses: Responses, guard: LeaderGuard | None, call: CallInfo
    ) -> None:
        self.context = context
        self._responses = responses
        self._guard = guard
        self._by = call.by
        self._session = call.session
        self._waiting: list[_Renewal] = []
        """The renewals without a response, oldest first. Responses are sent in this order."""
        self._is_responding = False
        """A call of `_respond` is scheduled."""
        self._has_ended = False
        self._error: EtcdError | None = None
        """Sent after the responses to all earlier requests."""
        self.is_over = False
        if guard is not None:
            guard.enter(responses.fail)

    def is_busy(self) -> bool:
        is_full = len(self._waiting) >= KEEP_ALIVES_PER_STREAM_MAX
        return is_full or self._has_ended or self._responses.is_behind()

    def take(self, request: bytes) -> None:
        self.context.callers.use(self._session)
        renewal = _Renewal(self)
        try:
            lease = plain_lease(request) or parse_message(rpc.LeaseKeepAliveRequest, request).ID
            self.context.dispatcher.submit_keep_alive(lease, renewal, self._by)
        except EtcdError as error:
            self._error = error
            self.requests_ended()
            return
        self._waiting.append(renewal)

    def requests_ended(self) -> None:
        self._has_ended = True
        if not self._waiting:
            self._respond()

    def on_answered(self) -> None:
        """Respond to the renewals that have a result. Results that arrive together are sent together."""
        if len(self._waiting) == 1:
            self._respond()
        elif not self._is_responding:
            self._is_responding = True
            asyncio.get_running_loop().call_soon(self._respond)

    def _respond(self) -> None:
        """Send the responses that are next in order."""
        self._is_responding = False
        if self.is_over:
            return
        was_busy = self.is_busy()
        waiting = self._waiting
        answers: list[bytes] = []
        taken = 0
        for renewal in waiting:
            if not renewal.is_answered:
                break
            taken += 1
            if renewal.error is not None:
                self._error, self._has_ended = renewal.error, True
                taken = len(waiting)
                break
            answers.append(renewal.answer)
        del waiting[:taken]
        if self._has_ended and not waiting and self._error is None:
            self._responses.end(answers)
            return
        if answers:
            self._responses.send(answers)
        if self._has_ended and not waiting and self._error is not None:
            self._responses.fail(self._error)
        elif was_busy and not self.is_busy():
            self._responses.go_on()

    def responses_taken(self) -> None:
        self._responses.go_on()

    def over(self) -> None:
        self.is_over = True
        if self._guard is not None:
            self._guard.leave(self._responses.fail)
        self._waiting.clear()
