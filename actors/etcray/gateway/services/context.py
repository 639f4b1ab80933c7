# etcray: compiled
"""What every etcd service of a gateway needs: the dispatcher, the cluster's name and the header."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Final, final

from etcray.gateway.auth.callers import Callers
from etcray.gateway.auth.readers import Readers
from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.gateway.dispatch.proposals import Reply
from etcray.gateway.dispatch.tickets import AnswerStream, Ticket
from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.unary_call import Responder
from etcray.gateway.http.messages import HttpRequest
from etcray.gateway.request_limits import LIMITS
from etcray_storage.errors import NO_LEADER, REQUEST_TOO_LARGE, EtcdError, error_by_number
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import By, PermissionCheck, ReadKind, Right, encode_auth
from etcray_storage.protocol.types import NOBODY as NO_MEMBER
from etcray_storage.protocol.types import ClusterId, MemberId, Term

SERVER_VERSION = "3.7.1"
"""The etcd version whose API is served. Clients use it to decide which features are available."""
CLUSTER_VERSION = "3.7.0"
STORAGE_VERSION = "3.7.0"
ANYBODY: Final[By] = ("", 0, 0, 0)
"""An anonymous user."""


@final
class ServiceContext:
    """Shared by the services of one gateway."""

    __slots__ = (
        "_header",
        "_header_end",
        "_header_member",
        "_header_revision",
        "_header_start",
        "_header_term",
        "callers",
        "cluster_id",
        "defragmented",
        "dispatcher",
        "endpoints",
        "place",
        "readers",
    )

    def __init__(
        self,
        cluster_id: ClusterId,
        dispatcher: Dispatcher,
        endpoints: list[str],
        callers: Callers | None = None,
    ) -> None:
        self.cluster_id = cluster_id
        self.dispatcher = dispatcher
        self.callers = callers or Callers(dispatcher)
        self.readers = Readers(dispatcher)
        self.endpoints = endpoints
        """The client URLs of all gateways, by their indexes; replaced as a whole when they change."""
        self.place = 0
        """The index of this gateway's URL in `endpoints`."""
        self.defragmented: dict[MemberId, tuple[MemberId, int]] = {}
        """For each member, the port of its last defragmentation request and its compact revision at that
        time."""
        self._header_member = MemberId(-1)
        """The member that answered last. It rarely changes, so the constant parts of its header are
        cached.
        """
        self._header_term = Term(-1)
        self._header_start = b""
        self._header_end = b""
        self._header_revision = -1
        self._header = b""
        """The header of the last answer. Renewals and reads that were answered together share it."""

    def answer(self, reply: Reply) -> bytes:
        """The response message: header and body."""
        if reply.member != self._header_member or reply.term != self._header_term:
            self._header_member, self._header_term = reply.member, reply.term
            self._header_start = wire.varint_field(1, self.cluster_id) + wire.varint_field(2, reply.member)
            self._header_end = wire.varint_field(4, reply.term)
            self._header_revision = -1
        if reply.revision != self._header_revision:
            self._header_revision = reply.revision
            self._header = wire.header_around(self._header_start, reply.revision, self._header_end)
        return self._header + reply.body

    def admit(self, call: CallInfo) -> Awaitable[None] | None:
        """Identify the caller, and refuse a call that requires a leader while there is none."""
        if call.credential is not None and not self.callers.knows(call):
            return self._identify(call)
        return self._require_leader() if call.wants_leader else None

    async def _identify(self, call: CallInfo) -> None:
        await self.callers.identify(call)
        if call.wants_leader:
            await self._require_leader()

    async def _require_leader(self) -> None:
        if not await self.dispatcher.has_leader():
            raise error_by_number(NO_LEADER.number)

    async def caller_of(self, request: HttpRequest) -> By | None:
        """Identify the user of a plain request by token or certificate; None if anonymous. Raises EtcdError
        if the members have to be asked and do not answer.
        """
        call = CallInfo(request.target, request.headers, None, request.peer)
        if not self.callers.knows(call):
            await self.callers.identify(call)
        return call.by

    def may(
        self, by: By | None, right: Right, key: bytes = b"", range_end: bytes = b""
    ) -> asyncio.Future[Reply]:
        """Check a permission outside a command or read. The future fails with an EtcdError if it is denied.
        Without a known leader any member answers, so that operators can inspect a broken cluster.
        """
        question = encode_auth(PermissionCheck(right, key, range_end))
        is_led = self.dispatcher.router.leader != NO_MEMBER
        return self.dispatcher.read(ReadKind.MAY, question, by or ANYBODY, serializable=not is_led)

    async def demand(self, call: CallInfo, right: Right) -> None:
        """Raises EtcdError if the caller lacks this right."""
        if self.dispatcher.router.leader == NO_MEMBER:
            await self.dispatcher.has_leader()  # and find it
        await self.may(call.by, right)


@final
class ResponseTicket(Ticket):
    """The ticket of a call that returns the cluster's reply unchanged."""

    __slots__ = ("_answer", "_context")

    def __init__(self, context: ServiceContext, answer: Responder) -> None:
        self._context = context
        self._answer = answer

    def is_over(self) -> bool:
        return self._answer.is_over()

    def answered(self, reply: Reply) -> None:
        self._answer.respond(self._context.answer(reply))

    def failed(self, error: EtcdError) -> None:
        self._answer.fail(error)

    def stream(self, reply: Reply) -> AnswerStream | None:
        return self._answer.stream(self._context.answer(reply))


def check_size(request: bytes) -> None:
    """Refuse a request that is too large for the log."""
    if len(request) > LIMITS.request_bytes:
        raise error_by_number(REQUEST_TOO_LARGE.number)
