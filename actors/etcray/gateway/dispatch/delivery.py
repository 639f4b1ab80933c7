# etcray: pure, compiled
"""Bring every batch to a member until it is answered: who leads, where to send, when to send again.

Pure: `now` is given, nothing is sent from here. The caller asks for `sends(now)`, performs them, and
reports what came of each.

Two kinds of batches: for the leader (batches of proposals, linearizable reads, renewals of
leases), and for any member (serializable reads; one member is kept as long as it answers: one on this host,
if there is one that has what the gateway has told already, or else the leader). Sending a
batch twice is harmless: reads change nothing, a lease may be renewed twice, and the state machine
applies a batch once. So the rules are simple:

- whoever answers decides; an answer to an older attempt is as good as one to the newest;
- NOT_LEADER, or a call that failed: the batch goes to the leader that is known next;
- no reply for `SILENCE_SECONDS`: the caller looks around with status polls (`should_probe`), and when
  another member leads in a higher term, the batch goes there without waiting for the old call;
- polls cost the members as much as batches do, so a slow cluster must not get more of them: the silence that
  is allowed follows the time that answers took lately, and polls become rarer the longer nothing moves;
- a status names the calls that its member is working on. That counts as a sign of life for them, so a slow
  call is never sent again;
- no sign of life for `RESEND_SECONDS` although the addressee leads: the call is lost, and is sent again.

A serializable read has a floor: the highest revision that the gateway had returned when the read left. An
answer below it is dropped, and the read goes to the next member. Only when no member has reached the floor
for `CATCH_UP_SECONDS`, as after the loss of a majority, is an older answer accepted.

The race that the rule about terms prevents: 1. A leads in term 4, is cut off, and we learn that B leads
in term 5. 2. A, which does not know, still answers a poll with "I lead in term 4". 3. Without the
rule we would send everything back to A, and hang until A steps down.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Final, NamedTuple

from etcray_storage.types import NOBODY, MemberId, Term

REQUEST_SECONDS: Final = 7.0
"""How long a write may take, and a read while no member works on reads: etcd's 5 s plus twice its election
timeout."""
SILENCE_SECONDS: Final = 0.25
"""A healthy round takes some milliseconds; after this much silence something is wrong or stuck."""
SILENCE_SECONDS_MAX: Final = 1.0
"""Where rounds are slow, twice their time is allowed, up to this. A poll has to precede `RESEND_SECONDS`."""
PROBE_INTERVAL_SECONDS: Final = 0.05
PROBE_INTERVAL_SECONDS_MAX: Final = 0.5
PROBE_DELAY_SHARE: Final = 0.125
"""The next poll comes after this share of the time for which there have been polls without a break."""
RESEND_SECONDS: Final = 2.0
SENT_BYTES_PER_SECOND_MIN: Final = 2 * 1024 * 1024
"""A large call gets as much more time to arrive as it needs at this rate."""
BEHIND_SECONDS: Final = 0.25
"""A member on this host that was behind is not asked for so long: by then it has heard what is committed."""
AWAY_SECONDS: Final = 5.0
"""The same, if it did not answer at all."""
CATCH_UP_SECONDS: Final = 2.0
"""How long reads wait for a member that has the gateway's highest revision: enough for an election."""
PAUSE_SECONDS: Final = 0.02
"""Before a batch goes again to a member that refused it: busy, or not the leader it was said to be."""
NEVER: Final = -1e18


class Lane(Enum):
    """Which call of a member a batch is for, and who may answer it."""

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
        """Where the newest attempt went; nobody while it waits to be sent."""
        self.attempt = 0
        self.sent_at = 0.0
        self.worked_at = NEVER
        """When a member last said that it is working on it."""
        self.not_before = 0.0

    def silence(self, now: float) -> float:
        """Seconds since the newest attempt left, or since its last sign of life."""
        return now - max(self.sent_at, self.worked_at)


class Delivery:
    """The batches under way, and what is known about the leader."""

    def __init__(self, members: Iterable[MemberId], first_call: int = 0) -> None:
        """`first_call`: random, so that the calls of two gateways have different ids."""
        self._first_call = first_call
        self.request_seconds = REQUEST_SECONDS
        """After so long a request is answered with a timeout. More where elections take longer."""
        self._members: tuple[MemberId, ...] = tuple(sorted(members))
        self._batches: dict[int, _Batch] = {}
        self._waiting: dict[int, _Batch] = {}
        """Those that are not on their way, in the order in which they are to leave."""
        self.next_number = 1
        """As long as it stays the same, nothing more has left."""
        self.leader: MemberId = NOBODY
        self.term: Term = Term(0)
        """The highest term that had a leader, as far as we heard. `leader` leads in it, or is nobody."""
        self._preferred: MemberId = self._members[0] if self._members else NOBODY
        self._suspected: dict[MemberId, Term] = {}
        """Leaders whose call failed, and in which term: no longer believed to lead it by hearsay."""
        self._probe_not_before = 0.0
        self._probing_since: float | None = None
        self._silence_seconds = SILENCE_SECONDS
        self.resend_count = 0
        self.beside: frozenset[MemberId] = frozenset()
        """The members on this gateway's own host."""
        self._near: MemberId = NOBODY
        """The one of them that answers serializable reads now, so that these need not go to another host."""
        self._near_not_before = 0.0
        self.highest_revision = 0
        """The highest that this gateway has returned to any client."""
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
        """Returns its number. `call`: its id in `MemberStatus.working_on`."""
        number = self.next_number
        self.next_number += 1
        batch = _Batch(number, lane, data, self.highest_revision, call)
        self._batches[number] = batch
        self._waiting[number] = batch
        return number

    def attempts(self, number: int) -> int:
        return self._batches[number].attempt

    def sent_at(self, number: int) -> float:
        """When its newest attempt left."""
        return self._batches[number].sent_at

    def worked_at(self, number: int) -> float:
        """When a member last said that it is working on it."""
        return self._batches[number].worked_at

    def remove(self, number: int) -> None:
        """The batch is answered, or nobody waits for it any more. Late reports about it are ignored."""
        self._batches.pop(number, None)
        self._waiting.pop(number, None)

    def is_open(self, number: int) -> bool:
        return number in self._batches

    def sends(self, now: float) -> list[Send]:
        """Everything that can leave now. Each is reported once, as under way to that member."""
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
        """Serializable reads go to the leader as well while one is known, unless a member is nearer: it has
        applied whatever it answered, so a client reads its own writes, as it does at an etcd member."""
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

    # --- what came of a send ----------------------------------------------------------------------

    def answered(self, number: int, member: MemberId, leader: MemberId, term: Term) -> None:
        """A member answered this batch for good."""
        self.heard(member, leader, term)
        self.remove(number)

    def measure_round(self, now: float, number: int) -> None:
        """Before `answered`. A batch that was sent again says nothing of how long an answer takes."""
        batch = self._batches.get(number)
        if batch is not None and batch.attempt == 1:
            allowed = max(SILENCE_SECONDS, 2 * (now - batch.sent_at), 0.75 * self._silence_seconds)
            self._silence_seconds = min(allowed, SILENCE_SECONDS_MAX)

    def refused(self, now: float, send: Send, leader: MemberId, term: Term) -> None:
        """The member does not lead (any more): on to the one that it names, or to whoever turns up."""
        if self.leader == send.member and term >= self.term:
            self.leader = NOBODY  # it must know
        self.heard(send.member, leader, term)
        self._again(now, send, PAUSE_SECONDS if self._addressee(send.lane) == send.member else 0.0)

    def busy(self, now: float, send: Send) -> None:
        self._again(now, send, PAUSE_SECONDS)

    def behind(self, now: float, send: Send, revision: int) -> bool:
        """A member answered a serializable read at this revision; 0 if the answer names none. True if that is
        below the read's floor and it is sent again."""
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
        """A client is told of this revision. Returns the highest so far."""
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
        """Whoever watches its process says so: its calls need not be waited for."""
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

    # --- who leads --------------------------------------------------------------------------------

    def heard(self, member: MemberId, leader: MemberId, term: Term) -> None:
        """Some member says who leads in which term. Only a leader's name counts, never a term alone: a
        member that is cut off from its peers, but not from us, may be a candidate in a high term for
        ever. A leader whose call failed is believed only if it says itself that it leads."""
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
        """A leader is new: whatever is on its way to another member goes there too."""
        for batch in self._batches.values():
            if batch.lane is Lane.READ_SERIALIZABLE or batch.member == NOBODY:
                continue
            if batch.member != self._addressee(batch.lane):
                self._put_back(batch, 0.0)

    def should_probe(self, now: float) -> bool:
        """Whether the caller should ask all members for their status now. Counts as done."""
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
        """Time passed: give up on silent calls."""
        for batch in self._batches.values():
            if batch.member == NOBODY:
                continue
            silence = batch.silence(now) - len(batch.data) // SENT_BYTES_PER_SECOND_MIN
            patience = self._silence_seconds if batch.worked_at < batch.sent_at else RESEND_SECONDS
            if batch.lane is Lane.READ_SERIALIZABLE and silence >= patience:
                self._suspect(batch.member)
                if batch.member == self._near:
                    self._leave_near(now, AWAY_SECONDS)
                self._put_back(batch, 0.0)
            elif silence >= RESEND_SECONDS:
                self._put_back(batch, 0.0)

    def next_wakeup(self, now: float) -> float | None:
        """When to call `tick` and `should_probe` again; nothing to do while nothing is under way."""
        return now + PROBE_INTERVAL_SECONDS if self._batches else None
