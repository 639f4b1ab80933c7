# etcray: pure, compiled
"""Batches of reads: linearizable ones to the leader, serializable ones to any member.

A linearizable batch is answered at a point of the log after it arrived at the leader or the relay, so each
read sees every write that was answered before the read was submitted.
"""

from __future__ import annotations

from typing import Any, Final, final

from etcray.gateway.dispatch.batcher import BatchedRequest, RequestBatcher
from etcray.gateway.dispatch.proposals import DeferredBody, Result
from etcray.gateway.dispatch.routing import BatchRouter, BatchType
from etcray.gateway.dispatch.slow_requests import OldestRequest
from etcray.protocol import member as api
from etcray.protocol.tuning import DEFAULT_TUNING, Tuning
from etcray_storage.errors import error_by_number
from etcray_storage.protocol.commands import ReadKind, inner_kinds
from etcray_storage.protocol.limits import READS_PENDING_MAX

ANSWER_BYTES: Final = 4 * 1024 * 1024
"""Batches are sized so that their answers total about this much, judging by the last one. An answer of 50 MB
would block both member and gateway.
"""


@final
class _Read(BatchedRequest):
    __slots__ = ("kind", "request")

    def __init__(self, kind: ReadKind, request: bytes, ticket: Any, deadline: float) -> None:
        super().__init__(ticket, deadline, len(request))
        self.kind = kind
        self.request = request


@final
class Reads(RequestBatcher[_Read]):
    """The reads of one sort, linearizable or serializable, that are not answered yet."""

    def __init__(self, router: BatchRouter, *, linearizable: bool, tuning: Tuning = DEFAULT_TUNING) -> None:
        super().__init__(
            router,
            BatchType.READ_LINEARIZABLE if linearizable else BatchType.READ_SERIALIZABLE,
            pending_max=READS_PENDING_MAX,
            batch_max=tuning.gateway_read_batch_requests,
            in_flight_max=tuning.gateway_read_batches_in_flight,
        )
        self._linearizable = linearizable
        self._batch_max = tuning.gateway_read_batch_requests

    def submit(self, now: float, kind: ReadKind, request: bytes, ticket: Any) -> None:
        """Take a validated read. Raises `EtcdError` when too many wait already."""
        self.ask(_Read(kind, request, ticket, now + self._router.request_seconds))

    def encode_call(self, batch: list[_Read], call: int) -> bytes:
        requests = [read.request for read in batch]
        return api.encode(
            api.ReadRequest(self._linearizable, bytes([read.kind for read in batch]), requests, call, True)
        )

    def needs_leader(self, batch: list[_Read]) -> bool:
        """Only the leader knows how much time a lease has left."""
        kinds = inner_kinds(bytes([read.kind for read in batch]), [read.request for read in batch])
        return ReadKind.LEASE_TIME_TO_LIVE in kinds

    def oldest(self, batch_id: int) -> OldestRequest | None:
        """Return the oldest read of an unanswered batch, or None."""
        flight = self._in_flight.get(batch_id)
        if flight is None:
            return None
        read: _Read = flight.batch[0]
        submitted_at = read.deadline - self._router.request_seconds
        return OldestRequest(read.kind, read.request, submitted_at, flight.sent_at, len(flight.batch))

    def answered(self, now: float, batch_id: int, reply: api.ReadReply) -> list[Result]:
        """A member answered; a second answer to the same batch changes nothing."""
        batch = self.take(now, batch_id, len(reply.errors))
        if not batch:
            return []
        self._router.answered(batch_id, reply.member, reply.leader, reply.term)
        if self._linearizable and reply.member == self._router.leader:
            self._router.quorum = reply.quorum
        member, term, revisions, bodies = reply.member, reply.term, reply.revisions, reply.bodies
        answer_bytes = sum(map(len, bodies))
        fitting = ANSWER_BYTES * len(bodies) // max(answer_bytes, 1)
        self.policy.batch_max = min(max(fitting, 1), self._batch_max)
        results: list[Result] = []
        for at, number in enumerate(reply.errors):
            error = error_by_number(number) if number else None
            results.append(Result(batch[at].ticket, error, revisions[at], bodies[at], member, term))
        if reply.held is not None:
            for at, number in reply.held.items():
                results[at].held = DeferredBody(
                    number, batch[at].kind, batch[at].request, not self._linearizable
                )
        return results
