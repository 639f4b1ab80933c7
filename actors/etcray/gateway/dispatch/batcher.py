# etcray: pure, compiled
"""The batching that reads and lease renewals share. Both are safe to repeat.

A lost batch is simply resent to the member that `BatchRouter` chooses. Requests accumulate while batches are
in flight, as proposals do. The caller passes the time.

A request waits as long as its client does, provided that members answer or work on requests of its kind. It
times out only if they have not for `BatchRouter.request_seconds`, as when there is no leader.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Generic, NamedTuple, TypeVar

from etcray.gateway.dispatch.batch_policy import FURTHER_READS_MIN, BatchPolicy
from etcray.gateway.dispatch.proposals import Result, is_never_over, timed_out
from etcray.gateway.dispatch.routing import NEVER, SILENCE_SECONDS, BatchRouter, BatchType
from etcray_storage.errors import REQUEST_TOO_MANY_REQUESTS, error_by_number
from etcray_storage.protocol.limits import PENDING_BYTES_MAX


class BatchedRequest:
    __slots__ = ("deadline", "size", "ticket")

    def __init__(self, ticket: Any, deadline: float, size: int) -> None:
        self.ticket = ticket
        self.deadline = deadline
        self.size = size
        """The size of its request."""


Asked = TypeVar("Asked", bound=BatchedRequest)


class Flight(NamedTuple):
    """One batch that is not answered."""

    batch: list[Any]
    sent_at: float


class RequestBatcher(Generic[Asked]):
    """The unanswered requests of one kind. Subclasses implement `encode_call`."""

    def __init__(
        self,
        router: BatchRouter,
        batch_type: BatchType,
        *,
        pending_max: int,
        batch_max: int,
        in_flight_max: int,
    ) -> None:
        self._router = router
        self._type = batch_type
        self._pending_max = pending_max
        self.policy = BatchPolicy(
            further_min=FURTHER_READS_MIN, batch_max=batch_max, in_flight_max=in_flight_max
        )
        self._pending: deque[Asked] = deque()
        self._in_flight: dict[int, Flight] = {}
        """By batch id."""
        self._unanswered = 0
        self._waiting_bytes = 0
        self._served_at = NEVER
        """When a batch was last answered, or known to be worked on."""
        self.is_over: Callable[[Any], bool] = is_never_over
        """Whether the client of a ticket has left."""
        self.batch_count = 0
        self.count = 0

    def encode_call(self, batch: list[Asked], call: int) -> bytes:
        """Encode a batch as a call with this id."""
        raise NotImplementedError

    def needs_leader(self, batch: list[Asked]) -> bool:
        """Whether only the leader itself can answer this batch, and no relay."""
        return False

    @property
    def pending_count(self) -> int:
        return len(self._pending) + self._unanswered

    @property
    def unsent_count(self) -> int:
        return len(self._pending)

    def ask(self, question: Asked) -> None:
        """Queue a request. Raises `EtcdError` if too many wait."""
        waiting_bytes = self._waiting_bytes + question.size
        if self.pending_count >= self._pending_max or waiting_bytes > PENDING_BYTES_MAX:
            raise error_by_number(REQUEST_TOO_MANY_REQUESTS.number)
        self._waiting_bytes = waiting_bytes
        self._pending.append(question)

    def is_asking(self, batch_id: int) -> bool:
        """Whether this is an unanswered batch of this queue."""
        return batch_id in self._in_flight

    def advance(self, now: float) -> None:
        """Pass the batches that are due to the router."""
        while self._pending and self.policy.may_send(
            now, pending=len(self._pending), in_flight=len(self._in_flight)
        ):
            count = min(len(self._pending), self.policy.batch_max)
            batch = [self._pending.popleft() for _ in range(count)]
            first: BatchedRequest = batch[0]
            if now - (first.deadline - self._router.request_seconds) >= SILENCE_SECONDS:
                batch = self._still_wanted(batch)
                if not batch:
                    continue
            call = self._router.next_call()
            needs_leader = self._router.relays.is_used and self.needs_leader(batch)
            batch_id = self._router.add(self._type, self.encode_call(batch, call), call, needs_leader)
            self._in_flight[batch_id] = Flight(batch, now)
            self._unanswered += len(batch)
            self.batch_count += 1
            self.count += len(batch)

    def _still_wanted(self, batch: list[Asked]) -> list[Asked]:
        """Drop the requests whose clients have left. After an overload nearly all have."""
        wanted: list[Asked] = []
        for question in batch:
            if self.is_over(question.ticket):
                self._waiting_bytes -= question.size
            else:
                wanted.append(question)
        return wanted

    def take(self, now: float, batch_id: int, answers: int) -> list[Asked]:
        """Return the first `answers` requests of a batch, and queue the others again. Empty if the batch was
        already answered.
        """
        flight = self._in_flight.pop(batch_id, None)
        if flight is None:
            return []
        batch: list[Asked] = flight.batch
        assert 0 < answers <= len(batch), f"{answers} answers for {len(batch)} requests"
        self._served_at = now
        self._router.measure_round(now, batch_id)
        if answers < len(batch):
            self._pending.extendleft(reversed(batch[answers:]))
            self._unanswered -= len(batch) - answers
            self.count -= len(batch) - answers
            batch = batch[:answers]
        self._release(batch)
        self.policy.answered(
            now,
            sent_at=flight.sent_at,
            count=len(batch),
            pending=len(self._pending),
            unanswered=self._unanswered,
        )
        return batch

    def tick(self, now: float) -> list[Result]:
        """Return timeouts for expired requests. A batch in flight is abandoned once all of its requests have
        expired.
        """
        for batch_id in self._in_flight:
            self._served_at = max(self._served_at, self._router.worked_at(batch_id))
        if now - self._served_at < self._router.request_seconds:
            return []
        expired: list[Asked] = []
        while self._pending and self._pending[0].deadline <= now:
            expired.append(self._pending.popleft())
        self._waiting_bytes -= sum(question.size for question in expired)
        for batch_id, (batch, _sent_at) in list(self._in_flight.items()):
            if batch[-1].deadline <= now:
                del self._in_flight[batch_id]
                self._router.remove(batch_id)
                self._release(batch)
                expired += batch
        return [timed_out(question.ticket) for question in expired]

    def _release(self, batch: list[Asked]) -> None:
        self._unanswered -= len(batch)
        self._waiting_bytes -= sum(question.size for question in batch)
