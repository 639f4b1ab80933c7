# etcray: pure, compiled
"""Tracks the leader, and decides where each batch is sent and when it is retried.

This module does no I/O. The caller passes the time, asks for `sends(now)`, performs them, and reports each
result.

Proposals, linearizable reads and lease renewals go to the leader. Serializable reads go to a member on this
host if it is up to date, otherwise to the leader, and without a leader to one member for as long as it
answers. Sending a batch twice is harmless: reads change nothing, a lease may be renewed twice, and the state
machine applies a batch once. So the rules are simple:

- The first answer counts, even if it is to an older attempt.
- After NOT_LEADER or a failed call, the batch goes to the next known leader.
- After `SILENCE_SECONDS` without a reply, the caller polls all members (`should_probe`). If another member
  leads in a higher term, the batch goes there without waiting for the old call.
- Polls cost the members as much as batches do, so a slow cluster must not get more of them. The silence
  threshold follows recent round times, and polls become rarer the longer nothing moves.
- A status lists the calls that its member is working on. That counts as progress, so a slow call is never
  resent.
- A call to the leader without progress for `RESEND_SECONDS` counts as lost, and is resent.

A serializable read has a floor: the highest revision that the gateway had returned when the read was sent. An
answer below it is dropped, and the read goes to the next member. An older answer is accepted only when no
member has reached the floor for `CATCH_UP_SECONDS`, as after the loss of a majority.

A leader is accepted only in a term at least as high as the last one seen. That prevents this race:

1. A leads in term 4 and is cut off. The gateway learns that B leads in term 5.
2. A does not know that, and still answers a poll with "I lead in term 4".
3. The gateway sends everything back to A, and hangs until A steps down.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Final, NamedTuple

from etcray_storage.types import NOBODY, MemberId, Term

REQUEST_SECONDS: Final = 7.0
"""The timeout of a write, and of a read while no member works on reads: etcd's 5 s plus twice its election
timeout.
"""
SILENCE_SECONDS: Final = 0.25
"""A healthy round takes some milliseconds; after this much silence something is wrong or stuck."""
SILENCE_SECONDS_MAX: Final = 1.0
"""When rounds are slow, the threshold is twice their time, up to this. It must be below `RESEND_SECONDS`."""
PROBE_INTERVAL_SECONDS: Final = 0.05
PROBE_INTERVAL_SECONDS_MAX: Final = 0.5
PROBE_DELAY_SHARE: Final = 0.125
"""The interval between polls is this share of the time for which polling has gone on."""
RESEND_SECONDS: Final = 2.0
SENT_BYTES_PER_SECOND_MIN: Final = 2 * 1024 * 1024
"""The timeout of a large call grows by its transfer time at this rate."""
BEHIND_SECONDS: Final = 0.25
"""A lagging member on this host is avoided for this long, by when it has learnt of the latest commit."""
AWAY_SECONDS: Final = 5.0
"""A member on this host that did not answer is avoided for this long."""
CATCH_UP_SECONDS: Final = 2.0
"""How long reads wait for a member that has the gateway's highest revision: enough for an election."""
PAUSE_SECONDS: Final = 0.02
"""The pause before a batch is resent to the member that refused it as busy, or as not the leader."""
NEVER: Final = -1e18


class Lane(Enum):
    """The kind of a batch, which determines the member that may answer it."""

    PROPOSE = "propose"
    READ_LINEARIZABLE = "read from the leader"
    READ_SERIALIZABLE = "read from any member"
    KEEP_ALIVE = "renew leases at the leader"


class Send(NamedTuple):
    """One call that the caller has to make now."""

    batch_id: int
    attempt: int
    lane: Lane
    member: MemberId
    data: bytes


class _Batch:
    __slots__ = (
        "attempt", "call", "data", "floor", "lane", "member", "not_before", "number", "sent_at", "worked_at",
    )  # fmt: skip

    def __init__(self, number: int, lane: Lane, data: bytes, floor: int, call: int) -> None:
        self.number = number
        self.call = call
        self.floor = floor
        self.lane = lane
        self.data = data
        """Byte-identical in every attempt."""
        self.member = NOBODY
        """The target of the newest attempt; NOBODY while it waits to be sent."""
        self.attempt = 0
        self.sent_at = 0.0
        self.worked_at = NEVER
        """When a member last said that it is working on it."""
        self.not_before = 0.0

    def silence(self, now: float) -> float:
        """Seconds since the newest attempt was sent, or since its last reported progress."""
        return now - max(self.sent_at, self.worked_at)


class Delivery:
    """The unanswered batches, and what is known about the leader."""

    def __init__(self, members: Iterable[MemberId], first_call: int = 0) -> None:
        """`first_call`: random, so that the calls of two gateways have different ids."""
        self._first_call = first_call
        self.request_seconds = REQUEST_SECONDS
        """The timeout of a request. It is raised if the election timeout is long."""
        self._members: tuple[MemberId, ...] = tuple(sorted(members))
        self._batches: dict[int, _Batch] = {}
        self._waiting: dict[int, _Batch] = {}
        """The batches that wait to be sent, in order."""
        self.next_number = 1
        """The number of the next batch."""
        self.leader: MemberId = NOBODY
        self.term: Term = Term(0)
        """The highest term known to have had a leader. `leader` is that leader, or NOBODY."""
        self._preferred: MemberId = self._members[0] if self._members else NOBODY
        self._suspected: dict[MemberId, Term] = {}
        """Leaders whose call failed, with their term. Other members' claims that they lead in it are
        ignored.
        """
        self._probe_not_before = 0.0
        self._probing_since: float | None = None
        self._silence_seconds = SILENCE_SECONDS
        self.resend_count = 0
        self.beside: frozenset[MemberId] = frozenset()
        """The members on this gateway's own host."""
        self._near: MemberId = NOBODY
        """The local member that answers serializable reads now."""
        self._near_not_before = 0.0
        self.highest_revision = 0
        """The highest revision that this gateway has returned to any client."""
        self._awaited_floor = 0
        self._awaited_until = 0.0
        """The floor that reads wait for, or 0, and when they stop waiting."""

    def set_members(self, members: Sequence[MemberId]) -> None:
        self._members = tuple(sorted(members))
        if self._preferred not in self._members:
            self._preferred = self._members[0] if self._members else NOBODY
        if self.leader not in self._members:
            self.leader = NOBODY
        for batch in self._batches.values():
            if batch.member != NOBODY and batch.member not in self._members:
                self._put_back(batch, 0.0)

    # --- batches ----------------------------------------------------------------------------------

    def next_call(self) -> int:
        """An id for the batch that is added next."""
        return self._first_call + self.next_number

    def add(self, lane: Lane, data: bytes, call: int = 0) -> int:
        """Add a batch and return its number. `call`: its id in `MemberStatus.working_on`."""
        number = self.next_number
        self.next_number += 1
        batch = _Batch(number, lane, data, self.highest_revision, call)
        self._batches[number] = batch
        self._waiting[number] = batch
        return number

    def attempts(self, number: int) -> int:
        return self._batches[number].attempt

    def sent_at(self, number: int) -> float:
        """When its newest attempt was sent."""
        return self._batches[number].sent_at

    def worked_at(self, number: int) -> float:
        """When a member last said that it is working on it."""
        return self._batches[number].worked_at

    def remove(self, number: int) -> None:
        """Forget a batch that was answered or abandoned. Late reports about it are ignored."""
        self._batches.pop(number, None)
        self._waiting.pop(number, None)

    def is_open(self, number: int) -> bool:
        return number in self._batches

    def sends(self, now: float) -> list[Send]:
        """Return the calls to make now, and mark their batches as in flight."""
        if not self._waiting:
            return []
        self._near = self._choose_near(now)
        sends: list[Send] = []
        for batch in list(self._waiting.values()):
            member = self._addressee(batch.lane)
            if member == NOBODY or now < batch.not_before:
                continue
            del self._waiting[batch.number]
            if batch.attempt:
                self.resend_count += 1
            batch.attempt += 1
            batch.member = member
            batch.sent_at = now
            sends.append(Send(batch.number, batch.attempt, batch.lane, member, batch.data))
        return sends

    def _addressee(self, lane: Lane) -> MemberId:
        """Choose the member. Serializable reads prefer a local member, and then the leader. The leader has
        applied every write that it answered, so a client reads its own writes, as at an etcd member.
        """
        if lane is Lane.READ_SERIALIZABLE:
            if self.leader == NOBODY:
                return self._preferred
            if self._near != NOBODY:
                return self._near
        return self.leader

    def _choose_near(self, now: float) -> MemberId:
        if not self.beside or now < self._near_not_before or self.leader in self.beside:
            return NOBODY
        return min((member for member in self._members if member in self.beside), default=NOBODY)

    def _leave_near(self, now: float, seconds: float) -> None:
        self._near = NOBODY
        self._near_not_before = now + seconds

    def _put_back(self, batch: _Batch, not_before: float) -> None:
        batch.member = NOBODY
        batch.not_before = not_before
        self._waiting[batch.number] = batch

    # --- results of sends -------------------------------------------------------------------------

    def answered(self, number: int, member: MemberId, leader: MemberId, term: Term) -> None:
        """Record the final answer to a batch."""
        self.heard(member, leader, term)
        self.remove(number)

    def measure_round(self, now: float, number: int) -> None:
        """Update the silence threshold; call it before `answered`. Resent batches are not measured."""
        batch = self._batches.get(number)
        if batch is not None and batch.attempt == 1:
            allowed = max(SILENCE_SECONDS, 2 * (now - batch.sent_at), 0.75 * self._silence_seconds)
            self._silence_seconds = min(allowed, SILENCE_SECONDS_MAX)

    def refused(self, now: float, send: Send, leader: MemberId, term: Term) -> None:
        """Handle NOT_LEADER: resend to the leader that the member names, or to the next one found."""
        if self.leader == send.member and term >= self.term:
            self.leader = NOBODY  # a member knows best that it does not lead
        self.heard(send.member, leader, term)
        self._again(now, send, PAUSE_SECONDS if self._addressee(send.lane) == send.member else 0.0)

    def busy(self, now: float, send: Send) -> None:
        self._again(now, send, PAUSE_SECONDS)

    def behind(self, now: float, send: Send, revision: int) -> bool:
        """Check the answer to a serializable read against its floor. Returns True if the read is resent.
        `revision` is 0 if the answer has none.
        """
        batch = self._batches.get(send.batch_id)
        if batch is None or not revision:
            return False
        if revision >= batch.floor:
            if revision >= self._awaited_floor:
                self._awaited_floor = 0
            return False
        if self.leader not in (NOBODY, send.member):
            self._leave_near(now, BEHIND_SECONDS)
            self._again(now, send, 0.0)
            return True
        if batch.floor > self._awaited_floor:
            self._awaited_floor, self._awaited_until = batch.floor, now + CATCH_UP_SECONDS
        if now >= self._awaited_until:
            return False
        self._rotate()
        self._again(now, send, PAUSE_SECONDS)
        return True

    def returned(self, revision: int) -> int:
        """Record that a client was given this revision. Returns the highest so far."""
        if revision > self.highest_revision:
            self.highest_revision = revision
        return self.highest_revision

    def working(self, now: float, member: MemberId, calls: Sequence[int]) -> None:
        """A member's status says that it is working on these calls."""
        for batch in self._batches.values():
            if batch.member == member and batch.call in calls:
                batch.worked_at = now

    def unreachable(self, now: float, send: Send) -> None:
        """The call failed. Whether the member received it is unknown."""
        self._suspect(send.member)
        if send.member == self._near:
            self._leave_near(now, AWAY_SECONDS)
        pause = PAUSE_SECONDS if self._addressee(send.lane) == send.member else 0.0
        self._again(now, send, pause)

    def member_died(self, member: MemberId) -> None:
        """Resend the member's batches without waiting for their calls: the supervisor saw its process end."""
        self._suspect(member)
        for batch in list(self._batches.values()):
            if batch.member == member:
                self._put_back(batch, 0.0)

    def _again(self, now: float, send: Send, pause: float) -> None:
        batch = self._batches.get(send.batch_id)
        if batch is not None and batch.attempt == send.attempt and batch.member == send.member:
            self._put_back(batch, now + pause)

    def _suspect(self, member: MemberId) -> None:
        if self.leader == member:
            self.leader = NOBODY
            self._suspected[member] = self.term
        if self._preferred == member:
            self._rotate()

    def _rotate(self) -> None:
        if self._members:
            position = self._members.index(self._preferred) if self._preferred in self._members else -1
            self._preferred = self._members[(position + 1) % len(self._members)]

    # --- the leader -------------------------------------------------------------------------------

    def heard(self, member: MemberId, leader: MemberId, term: Term) -> None:
        """Record a member's claim about the leader of a term. A term without a leader is ignored: a member
        that is cut off from its peers may stay a candidate in a high term for ever. A leader whose call
        failed is accepted again only on its own claim.
        """
        if leader not in self._members or term < self.term:
            return
        if term == self.term and self.leader != NOBODY:
            return
        if leader == member:
            self._suspected.pop(leader, None)
        elif self._suspected.get(leader, Term(-1)) >= term:
            return
        self.term = term
        if leader != self.leader:
            self.leader = leader
            self._redirect()

    def _redirect(self) -> None:
        """Resend to a new leader the batches that are in flight to another member."""
        for batch in self._batches.values():
            if batch.lane is Lane.READ_SERIALIZABLE or batch.member == NOBODY:
                continue
            if batch.member != self._addressee(batch.lane):
                self._put_back(batch, 0.0)

    def should_probe(self, now: float) -> bool:
        """Whether the caller should poll all members' status now. True starts the interval to the next
        poll.
        """
        if now < self._probe_not_before:
            return False
        if not any(self._is_stuck(batch, now) for batch in self._batches.values()):
            self._probing_since = None
            return False
        if self._probing_since is None or now > self._probe_not_before + PROBE_INTERVAL_SECONDS_MAX:
            self._probing_since = now
        interval = max(PROBE_INTERVAL_SECONDS, PROBE_DELAY_SHARE * (now - self._probing_since))
        self._probe_not_before = now + min(interval, PROBE_INTERVAL_SECONDS_MAX)
        return True

    def _is_stuck(self, batch: _Batch, now: float) -> bool:
        if batch.member == NOBODY:
            is_retried_read = batch.lane is Lane.READ_SERIALIZABLE and batch.attempt > 0
            return is_retried_read or self._addressee(batch.lane) == NOBODY
        if batch.lane is Lane.READ_SERIALIZABLE and batch.worked_at < batch.sent_at:
            # The status has to be back before `tick` acts.
            return batch.silence(now) >= self._silence_seconds / 3
        return batch.silence(now) >= self._silence_seconds

    def tick(self, now: float) -> None:
        """Resend the batches whose calls have been silent for too long."""
        for batch in self._batches.values():
            if batch.member == NOBODY:
                continue
            silence = batch.silence(now) - len(batch.data) // SENT_BYTES_PER_SECOND_MIN
            timeout = self._silence_seconds if batch.worked_at < batch.sent_at else RESEND_SECONDS
            if batch.lane is Lane.READ_SERIALIZABLE and silence >= timeout:
                self._suspect(batch.member)
                if batch.member == self._near:
                    self._leave_near(now, AWAY_SECONDS)
                self._put_back(batch, 0.0)
            elif silence >= RESEND_SECONDS:
                self._put_back(batch, 0.0)

    def next_wakeup(self, now: float) -> float | None:
        """When to call `tick` and `should_probe` again; None without batches."""
        return now + PROBE_INTERVAL_SECONDS if self._batches else None
