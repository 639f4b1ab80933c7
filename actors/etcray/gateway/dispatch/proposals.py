# etcray: pure, compiled
"""Batches of commands, each applied exactly once however often it is sent.

Commands accumulate while a batch is in flight. When none is, the next is sent at once, so an idle gateway
adds no delay and a busy one sends larger batches. The caller passes the time.

An encoded batch never changes: `BatchRouter` may send it to several leaders, and the state machine identifies
it by (session, sequence). Each command has a deadline, at which it is answered with a timeout. Its batch
still stays until it is answered, because only then may the state machine forget it (`Batch.acknowledged`). A
membership change is alone in its batch, because the leader gives it a special entry. A command whose client
leaves before it is batched is not sent. A deadline is postponed while the leader applies earlier entries.

Sequence 0 opens the session. If the state machine has evicted the session, after very many gateways came and
went, it refuses a batch as a whole. A batch that was sent only once was certainly not applied, and its
commands move to a new session. One that was sent twice may have been applied, and its commands get an error
that says so, like a timeout.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from itertools import takewhile
from typing import Any, Final, NamedTuple, final

from mypy_extensions import i64, mypyc_attr

from etcray.gateway.dispatch.batch_policy import FURTHER_COMMANDS_MIN, BatchPolicy
from etcray.gateway.dispatch.routing import SILENCE_SECONDS, BatchRouter, BatchType
from etcray.gateway.dispatch.slow_requests import OldestRequest
from etcray.protocol.member import call_of_batch
from etcray.protocol.tuning import DEFAULT_TUNING, Tuning
from etcray_storage.errors import (
    REQUEST_TOO_MANY_REQUESTS,
    SESSION_EXPIRED,
    TIMEOUT,
    EtcdError,
    error_by_number,
    error_of_answer,
)
from etcray_storage.protocol import commands, limits
from etcray_storage.protocol.commands import BatchAnswer, CommandKind, ReadKind
from etcray_storage.protocol.types import MemberId, Term

QUICK_ROUND_SECONDS: Final = 0.2
"""Full batches overlap only while the last one was answered this quickly. Heartbeats travel behind
entries, so megabytes in flight to members that are short of CPU would cause elections."""

PROGRESS_SECONDS: Final = 5.0
OVERLOAD_SECONDS_MAX: Final = 20.0
"""Commands get this much more time while the leader has applied entries within PROGRESS_SECONDS. They then
only wait for their turn, and a client that is told of a timeout would send the same bytes again."""


class Reply:
    """A successful answer of the cluster."""

    __slots__ = ("body", "member", "revision", "term")

    def __init__(self, revision: int, body: bytes, member: MemberId, term: Term) -> None:
        self.revision = revision
        self.body = body
        """The response message without its header."""
        self.member = member
        self.term = term


class DeferredBody(NamedTuple):
    """A response body that stays at its member, to be fetched in pieces. If it answers a read, the other
    fields describe that read.
    """

    number: int
    kind: ReadKind | None = None
    request: bytes = b""
    serializable: bool = False


def is_never_over(ticket: Any) -> bool:
    return False


@final
class Result(Reply):
    """The outcome of one command or read: a reply or an error."""

    __slots__ = ("error", "held", "ticket")

    def __init__(
        self, ticket: Any, error: EtcdError | None, revision: int, body: bytes, member: MemberId, term: Term
    ) -> None:
        super().__init__(revision, body, member, term)
        self.ticket = ticket
        self.error = error
        self.held: DeferredBody | None = None


@mypyc_attr(acyclic=True)
@final
class _Command:
    __slots__ = ("deadline", "kind", "request", "ticket")

    def __init__(self, kind: CommandKind, request: bytes, ticket: Any, deadline: float) -> None:
        self.kind = kind
        self.request = request
        self.ticket = ticket
        self.deadline = deadline


@final
class _InFlight:
    __slots__ = ("commands", "expired", "sent_at", "sequence", "session")

    def __init__(self, session: int, sequence: int, batch: list[_Command], sent_at: float) -> None:
        self.sent_at = sent_at
        self.session = session
        self.sequence = sequence
        self.commands = batch
        self.expired = 0
        """The number of leading commands that were answered with a timeout."""

    @property
    def waiting(self) -> list[_Command]:
        return self.commands[self.expired :]


class Proposals:
    """The commands of one gateway that are not answered yet."""

    def __init__(self, router: BatchRouter, rng: random.Random, tuning: Tuning = DEFAULT_TUNING) -> None:
        self._router = router
        self._tuning = tuning
        self.policy = BatchPolicy(
            further_min=FURTHER_COMMANDS_MIN,
            batch_max=tuning.gateway_batch_requests,
            in_flight_max=tuning.gateway_batches_in_flight,
        )
        self._rng = rng
        self._pending: list[_Command] = []
        self._in_flight: dict[int, _InFlight] = {}
        """By batch id."""
        self._unanswered = 0
        """Commands in `_in_flight` that wait for their answer."""
        self._waiting_bytes = 0
        """The size of all commands that are pending or in flight."""
        self._session = 0
        self._session_open = False
        self._opening: int | None = None
        """The id of the batch that opens the session."""
        self._next_sequence = 1
        self._acknowledged = 0
        """Every batch of this session up to this sequence is answered."""
        self._answered_ahead: set[int] = set()
        self._pending_bytes = 0
        """The size of the commands in `_pending`."""
        self._round_seconds = 0.0
        """How long the last batch took."""
        self.is_over: Callable[[Any], bool] = is_never_over
        """Whether the client of a ticket has left."""
        self.batch_count = 0
        self.command_count = 0

    @property
    def pending_count(self) -> int:
        return len(self._pending) + self._unanswered

    @property
    def unsent_count(self) -> int:
        return len(self._pending)

    def submit(self, now: float, kind: CommandKind, request: bytes, ticket: Any) -> None:
        """Take a validated command. Raises `EtcdError` when too many wait already."""
        waiting_bytes = self._waiting_bytes + len(request)
        if self.pending_count >= limits.PROPOSALS_PENDING_MAX or waiting_bytes > limits.PENDING_BYTES_MAX:
            raise error_by_number(REQUEST_TOO_MANY_REQUESTS.number)
        self._waiting_bytes = waiting_bytes
        self._pending_bytes += len(request)
        self._pending.append(_Command(kind, request, ticket, now + self._router.request_seconds))

    def advance(self, now: float) -> None:
        """Pass the batches that are due to the router, after opening the session if needed."""
        if not self._pending:
            return
        if not self._session_open:
            self._open_session()
            return
        while self._pending and self._may_send(now):
            if now - (self._pending[0].deadline - self._router.request_seconds) >= SILENCE_SECONDS:
                self._drop_abandoned()
            if self._pending:
                self._send_batch(now)

    def _drop_abandoned(self) -> None:
        """Drop from the next batch the commands whose clients have left. After an overload nearly all
        have.
        """
        wanted: list[_Command] = []
        looked = 0
        for command in self._pending:
            looked += 1
            if self.is_over(command.ticket):
                self._waiting_bytes -= len(command.request)
                self._pending_bytes -= len(command.request)
            else:
                wanted.append(command)
                if len(wanted) >= self._tuning.gateway_batch_requests:
                    break
        self._pending[:looked] = wanted

    def _open_session(self) -> None:
        if self._opening is None:
            self._session = self._rng.getrandbits(63) or 1
            self._next_sequence, self._acknowledged = 1, 0
            self._answered_ahead.clear()
            opening = commands.Batch(self._session, 0, 0, b"", [])
            call = call_of_batch(self._session, 0)
            self._opening = self._router.add(BatchType.PROPOSE, commands.encode_batch(opening), call)

    def _may_send(self, now: float) -> bool:
        if self._next_sequence - self._acknowledged >= limits.SESSION_ANSWERS_MAX:
            return False  # a batch is stuck, and the session can store no more answers
        if self._pending_bytes >= self._tuning.gateway_batch_bytes:  # a full batch gains nothing by waiting
            is_quick = self._round_seconds < QUICK_ROUND_SECONDS
            return len(self._in_flight) < (self._tuning.gateway_batches_in_flight if is_quick else 1)
        return self.policy.may_send(now, pending=len(self._pending), in_flight=len(self._in_flight))

    def _send_batch(self, now: float) -> None:
        pending, reconfigurations = self._pending, commands.RECONFIGURATIONS
        count: i64 = 0
        size: i64 = 0
        commands_max, bytes_max = self._tuning.gateway_batch_requests, self._tuning.gateway_batch_bytes
        for command in pending:
            alone = command.kind in reconfigurations
            if count and (alone or size + len(command.request) > bytes_max or count >= commands_max):
                break
            size += len(command.request)
            count += 1
            if alone:
                break
        batch = pending[:count]
        del pending[:count]
        self._pending_bytes -= size
        encoded = commands.encode_batch(
            commands.Batch(
                self._session,
                self._next_sequence,
                self._acknowledged,
                bytes([command.kind for command in batch]),
                [command.request for command in batch],
                True,
            )
        )
        call = call_of_batch(self._session, self._next_sequence)
        number = self._router.add(BatchType.PROPOSE, encoded, call, batch[0].kind in reconfigurations)
        self._in_flight[number] = _InFlight(self._session, self._next_sequence, batch, now)
        self._next_sequence += 1
        self._unanswered += len(batch)
        self.batch_count += 1
        self.command_count += len(batch)

    def oldest(self, batch_id: int) -> OldestRequest | None:
        """Return the oldest waiting command of an unanswered batch, or None."""
        flight = self._in_flight.get(batch_id)
        if flight is None or flight.expired == len(flight.commands):
            return None
        command = flight.commands[flight.expired]
        submitted_at = command.deadline - self._router.request_seconds
        return OldestRequest(
            command.kind, command.request, submitted_at, flight.sent_at, len(flight.commands)
        )

    def answered(
        self, now: float, batch_id: int, answer: BatchAnswer, member: MemberId, leader: MemberId, term: Term,
        held: dict[int, int] | None = None,
    ) -> list[Result]:  # fmt: skip
        """A batch was applied, or refused because its session is unknown. A second answer to the same
        batch, from an older attempt, changes nothing."""
        if not self._router.is_open(batch_id):
            return []
        if batch_id == self._opening:
            self._router.answered(batch_id, member, leader, term)
            self._opening = None
            self._session_open = True
            return []
        flight = self._in_flight[batch_id]
        attempts = self._router.attempts(batch_id)
        assert (answer.session, answer.sequence) == (flight.session, flight.sequence), (
            f"batch {flight.sequence} got the answer of {answer.sequence}"
        )
        assert len(answer.errors) == len(flight.commands), (
            f"{len(answer.errors)} answers for {len(flight.commands)} commands"
        )
        self._router.measure_round(now, batch_id)
        self._router.answered(batch_id, member, leader, term)
        del self._in_flight[batch_id]
        self._unanswered -= len(flight.commands) - flight.expired
        self._round_seconds, self._router.applied_at = now - flight.sent_at, now
        count = len(flight.commands)
        self.policy.answered(
            now, sent_at=flight.sent_at, count=count, pending=len(self._pending), unanswered=self._unanswered
        )
        is_expired = bool(answer.errors) and answer.errors[0] == SESSION_EXPIRED.number
        if is_expired:
            self._expire(flight.session)
            if attempts == 1:  # it was never applied
                self._requeue(flight)
                return []
        else:
            self._acknowledge(flight)
        results = self._results_of(flight, answer, member, term)
        if held is not None:
            for at, number in held.items():
                if at >= flight.expired:
                    results[at - flight.expired].held = DeferredBody(number)
        return results

    def _results_of(
        self, flight: _InFlight, answer: BatchAnswer, member: MemberId, term: Term
    ) -> list[Result]:
        errors, revisions, bodies = answer.errors, answer.revisions, answer.bodies
        results: list[Result] = []
        for at in range(flight.expired, len(flight.commands)):
            command = flight.commands[at]
            self._waiting_bytes -= len(command.request)
            error = error_of_answer(errors[at], bodies[at]) if errors[at] else None
            results.append(Result(command.ticket, error, revisions[at], bodies[at], member, term))
        return results

    def _acknowledge(self, flight: _InFlight) -> None:
        if flight.session != self._session:
            return
        self._answered_ahead.add(flight.sequence)
        while self._acknowledged + 1 in self._answered_ahead:
            self._acknowledged += 1
            self._answered_ahead.remove(self._acknowledged)

    def _expire(self, session: int) -> None:
        if session == self._session:
            self._session_open = False

    def _requeue(self, flight: _InFlight) -> None:
        """Put the commands of a batch that was never applied at the front of the queue."""
        self._pending = flight.waiting + self._pending
        self._pending_bytes += sum(len(command.request) for command in flight.waiting)

    def tick(self, now: float) -> list[Result]:
        """Return timeouts for the commands whose deadline has passed."""
        if now < self._router.applied_at + PROGRESS_SECONDS:
            now -= OVERLOAD_SECONDS_MAX
        expired = list(takewhile(lambda command: command.deadline <= now, self._pending))
        del self._pending[: len(expired)]
        self._pending_bytes -= sum(len(command.request) for command in expired)
        for flight in self._in_flight.values():
            while flight.expired < len(flight.commands) and flight.commands[flight.expired].deadline <= now:
                expired.append(flight.commands[flight.expired])
                flight.expired += 1
                self._unanswered -= 1
        self._waiting_bytes -= sum(len(command.request) for command in expired)
        return [timed_out(command.ticket) for command in expired]


def timed_out(ticket: Any) -> Result:
    return Result(ticket, error_by_number(TIMEOUT.number), 0, b"", MemberId(0), Term(0))
