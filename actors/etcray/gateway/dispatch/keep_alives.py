# etcray: pure, compiled
"""Renewals of leases, gathered over all streams of a gateway, to the leader.

A renewal changes nothing but the leader's clock for that lease. A lease that the leader does not know, or
that has ended, is answered with a TTL of 0, which is no error.
"""

from __future__ import annotations

from typing import Any, Final, final

from etcray.gateway.dispatch.batcher import BatchedRequest, RequestBatcher
from etcray.gateway.dispatch.proposals import Result
from etcray.gateway.dispatch.routing import BatchRouter, BatchType
from etcray.protocol import member as api
from etcray_storage.errors import error_by_number
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import By

KEEP_ALIVES_PENDING_MAX: Final = 100_000
"""Renewals of one gateway that wait for their answer; above it: too many requests."""

KEEP_ALIVE_BATCH_LEASES_MAX: Final = 8_192
"""Renewals in one call to the leader."""

KEEP_ALIVE_BATCHES_IN_FLIGHT_MAX: Final = 4
"""One gateway has at most this many calls with renewals in flight."""


@final
class _KeepAlive(BatchedRequest):
    __slots__ = ("by", "lease")

    def __init__(self, lease: int, by: By | None, ticket: Any, deadline: float) -> None:
        super().__init__(ticket, deadline, 0)
        self.lease = lease
        self.by = by


@final
class KeepAlives(RequestBatcher[_KeepAlive]):
    """The renewals that are not answered yet."""

    def __init__(self, router: BatchRouter) -> None:
        super().__init__(
            router,
            BatchType.KEEP_ALIVE,
            pending_max=KEEP_ALIVES_PENDING_MAX,
            batch_max=KEEP_ALIVE_BATCH_LEASES_MAX,
            in_flight_max=KEEP_ALIVE_BATCHES_IN_FLIGHT_MAX,
        )

    def submit(self, now: float, lease: int, ticket: Any, by: By | None = None) -> None:
        """Take a renewal. Raises `EtcdError` when too many wait already."""
        self.ask(_KeepAlive(lease, by, ticket, now + self._router.request_seconds))

    def encode_call(self, batch: list[_KeepAlive], call: int) -> bytes:
        leases = [keep_alive.lease for keep_alive in batch]
        by = [keep_alive.by for keep_alive in batch]
        return api.encode(api.KeepAliveRequest(leases, by if any(by) else [], {}, call))

    def answered(self, now: float, batch_id: int, reply: api.KeepAliveReply) -> list[Result]:
        """The leader answered; a second answer to the same batch changes nothing."""
        batch = self.take(now, batch_id, len(reply.ttls))
        if not batch:
            return []
        self._router.answered(batch_id, reply.member, reply.leader, reply.term)
        errors = reply.errors or [0] * len(batch)
        revision = self._router.returned(reply.revision)
        return [
            Result(
                keep_alive.ticket,
                error_by_number(error) if error else None,
                revision,
                wire.varint_field(2, keep_alive.lease) + wire.varint_field(3, ttl),
                reply.member,
                reply.term,
            )
            for keep_alive, ttl, error in zip(batch, reply.ttls, errors, strict=True)
        ]
