# etcray: pure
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
  threshold follows recent round times and the batch's size. Polls become rarer the longer nothing moves, and
  the longer they take.
- A status lists the calls that its member is working on. That counts as progress, so a slow call is never
  resent.
- A call to the leader without progress for `RESEND_SECONDS` counts as lost, and is resent.

In a cluster with many gateways, the batches for a busy leader go to a relay instead (`relays`). The relay
finds the leader and resends to it, so the gateway polls only the relay, and late. After a refusal, a failed
call or `REROUTE_SECONDS` without progress, the batch goes to the next relay. A relayed batch that is not
answered within the silence threshold is hedged: a copy goes to the leader. If that copy is answered first,
the relay was at fault, and is avoided. So no state of a relay delays a request for longer than that.

The first attempt of a linearizable batch is an `api.CheckedRead`, once the leader has named its quorum: those
followers are asked for their terms in parallel, and the leader's reply is held until all have confirmed it.
If one does not, the batch is resent as a plain read, and so are all batches for `UNCHECKED_SECONDS`.

A serializable read has a floor: the highest revision that the gateway had returned when the read was sent. An
answer below it is dropped, and the read goes to the next member. An older answer is accepted only when no
member has reached the floor for `CATCH_UP_SECONDS`, as after the loss of a majority.

A leader is accepted only in a term at least as high as the last one seen. That prevents this race:

1. A leads in term 4 and is cut off. The gateway learns that B leads in term 5.
2. A does not know that, and still answers a poll with "I lead in term 4".
3. The gateway sends everything back to A, and hangs until A steps down.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import Final, NamedTuple

from etcray.gateway.dispatch.relays import Relays
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray_storage.protocol.types import NOBODY, MemberId, Term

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
PROBE_PAUSE_FACTOR: Final = 5.0
"""See `pause_after_poll`."""
RESEND_SECONDS: Final = 2.0
REROUTE_SECONDS: Final = 1.4
"""A silent call is resent after RESEND_SECONDS. This shorter time applies if relays offer another way to the
leader, and no poll has shown that the call arrived."""
SENT_BYTES_PER_SECOND_MIN: Final = 2 * 1024 * 1024
"""A large call counts as silent only after its transfer time at this rate."""
BEHIND_SECONDS: Final = 0.25
"""A lagging member on this host is avoided for this long, by when it has learnt of the latest commit."""
AWAY_SECONDS: Final = 5.0
"""A member on this host that did not answer is avoided for this long."""
CATCH_UP_SECONDS: Final = 2.0
"""How long reads wait for a member that has the gateway's highest revision: enough for an election."""
PAUSE_SECONDS: Final = 0.02
"""The pause before a batch is resent to the member that refused it as busy, or as not the leader."""
RELAYED_BYTES_MAX: Final = 64 * 1024
"""A larger batch goes to the leader itself: its bytes cost more than its call."""
CHECK_SECONDS: Final = 0.05
"""How long the leader's reply to a checked read waits for the followers' terms."""
UNCHECKED_SECONDS: Final = 5.0
NEVER: Final = -1e18


def pause_after_poll(seconds: float) -> float:
    """How long a member is not polled after it took this long to answer a poll. Without a pause, the polls of
    many gateways take the CPU time that an overloaded member needs to answer its peers."""
    return min(PROBE_PAUSE_FACTOR * max(0.0, seconds - PROBE_INTERVAL_SECONDS), SILENCE_SECONDS_MAX)


class BatchType(Enum):
    """The kind of a batch, which determines the member that may answer it."""

    PROPOSE = "propose"
    READ_LINEARIZABLE = "read from the leader"
    READ_SERIALIZABLE = "read from any member"
    KEEP_ALIVE = "renew leases at the leader"


class Send(NamedTuple):
    """One call that the caller has to make now."""

    batch_id: int
    attempt: int
    type: BatchType
    member: MemberId
    data: bytes
    kind: Kind = Kind.READ
    """RELAY, CHECKED_READ, TERM, or the kind for the batch's type."""


def _kind_of(batch_type: BatchType) -> Kind:
    if batch_type is BatchType.PROPOSE:
        return Kind.PROPOSE
    return Kind.KEEP_ALIVE if batch_type is BatchType.KEEP_ALIVE else Kind.READ


def _transfer_seconds(data: bytes) -> float:
    return max(0, len(data) - RELAYED_BYTES_MAX) / SENT_BYTES_PER_SECOND_MIN


class _Check:
    """The state of a checked read."""

    __slots__ = ("followers", "replied_at", "reply", "term")

    def __init__(self, term: Term, followers: tuple[MemberId, ...]) -> None:
        self.term = term
        self.followers = set(followers)
        """The followers that have not confirmed the term yet."""
        self.reply: tuple[Send, api.ReadReply] | None = None
        self.replied_at = 0.0


class _Batch:
    __slots__ = (
        "attempt", "call", "check", "data", "floor", "hedges", "is_hedged", "is_relayed", "may_relay",
        "member", "not_before", "number", "sent_at", "type", "worked_at",
    )  # fmt: skip

    def __init__(
        self, number: int, batch_type: BatchType, data: bytes, floor: int, call: int, may_relay: bool
    ) -> None:
        self.number = number
        self.may_relay = may_relay
        self.check: _Check | None = None
        self.is_relayed = False
        """Whether the newest attempt went to a relay."""
        self.is_hedged = False
        """Whether the leader was sent a copy of the newest attempt."""
        self.hedges = 0
        self.call = call
        self.floor = floor
        self.type = batch_type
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
        """Seconds since the newest attempt was sent, or since its last reported progress, less its transfer
        time."""
        return now - max(self.sent_at, self.worked_at) - _transfer_seconds(self.data)


class BatchRouter:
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
        self._hedges: list[Send] = []
        """The copies that wait to be sent to the leader."""
        self.next_number = 1
        """The number of the next batch."""
        self.leader: MemberId = NOBODY
        self.term: Term = Term(0)
        """The highest term known to have had a leader. `leader` is that leader, or NOBODY."""
        self._preferred: MemberId = self._members[0] if self._members else NOBODY
        self._suspected: dict[MemberId, Term] = {}
        """Leaders that failed or refused a call, with their term. Other members' claims that they lead in it
        are ignored.
        """
        self._probe_not_before = 0.0
        self._probing_since: float | None = None
        self._silence_seconds = SILENCE_SECONDS
        self.resend_count = 0
        self.on_new_leader: Callable[[], None] = lambda: None
        self.applied_at = NEVER
        """When the leader was last seen to apply entries while it had a batch of this gateway."""
        self._applied_index = 0
        self.relays = Relays()
        self.quorum: tuple[MemberId, ...] = ()
        """The followers that the leader has last named for checked reads."""
        self._check_not_before = 0.0
        self.local_members: frozenset[MemberId] = frozenset()
        """The members on this gateway's own host."""
        self._near: MemberId = NOBODY
        """The local member, or else the relay, that answers serializable reads now."""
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
                self._requeue(batch, 0.0)

    # --- batches ----------------------------------------------------------------------------------

    def next_call(self) -> int:
        """An id for the batch that is added next."""
        return self._first_call + self.next_number

    def add(self, batch_type: BatchType, data: bytes, call: int = 0, needs_leader: bool = False) -> int:
        """Add a batch and return its number. `call`: its id in `MemberStatus.working_on`. `needs_leader`: a
        relay cannot serve it."""
        number = self.next_number
        self.next_number += 1
        may_relay = (
            not needs_leader
            and batch_type is not BatchType.READ_SERIALIZABLE
            and len(data) <= RELAYED_BYTES_MAX
        )
        batch = _Batch(number, batch_type, data, self.highest_revision, call, may_relay)
        self._batches[number] = batch
        self._waiting[number] = batch
        return number

    def attempts(self, number: int) -> int:
        """How often the batch was sent, including hedges."""
        batch = self._batches[number]
        return batch.attempt + batch.hedges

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
        sends, self._hedges = self._hedges, []
        if not self._waiting:
            return sends
        relay = self.relay()
        self._near = self._choose_near(now, relay)
        is_relaying = relay != NOBODY and self.relays.should_relay(now, self.leader)
        for batch in list(self._waiting.values()):
            batch.is_relayed, batch.is_hedged = batch.may_relay and is_relaying, False
            member = relay if batch.is_relayed else self._target(batch.type)
            if member == NOBODY or now < batch.not_before:
                continue
            del self._waiting[batch.number]
            if batch.attempt:
                self.resend_count += 1
            batch.attempt += 1
            batch.member = member
            batch.sent_at = now
            kind, data = _kind_of(batch.type), batch.data
            if batch.is_relayed:
                kind, data = Kind.RELAY, api.encode(api.RelayRequest(kind, batch.call, data))
            elif batch.type is BatchType.READ_LINEARIZABLE and batch.attempt == 1 and self._may_check(now):
                batch.check = _Check(self.term, self.quorum)
                kind, data = Kind.CHECKED_READ, api.encode(api.CheckedRead(self.term, self.quorum, data))
            sends.append(Send(batch.number, batch.attempt, batch.type, member, data, kind))
            if kind is Kind.CHECKED_READ:
                sends += [Send(batch.number, 1, batch.type, one, b"", Kind.TERM) for one in self.quorum]
        return sends

    def _may_check(self, now: float) -> bool:
        return bool(self.quorum) and now >= self._check_not_before

    def relay(self) -> MemberId:
        """The member that serves this gateway in place of the leader; NOBODY if there is none."""
        return self.relays.choose(self._members, self.leader)

    def _target(self, batch_type: BatchType) -> MemberId:
        """Choose the member. Serializable reads prefer a local member, and then the leader. The leader has
        applied every write that it answered, so a client reads its own writes, as at an etcd member.
        """
        if batch_type is BatchType.READ_SERIALIZABLE:
            if self.leader == NOBODY:
                return self._preferred
            if self._near != NOBODY:
                return self._near
        return self.leader

    def _choose_near(self, now: float, relay: MemberId) -> MemberId:
        if now < self._near_not_before:
            return NOBODY
        if not self.local_members or self.leader in self.local_members:
            return relay
        return min((member for member in self._members if member in self.local_members), default=relay)

    def _leave_near(self, now: float, seconds: float) -> None:
        self._near = NOBODY
        self._near_not_before = now + seconds

    def _requeue(self, batch: _Batch, not_before: float) -> None:
        batch.member = NOBODY
        batch.not_before = not_before
        self._waiting[batch.number] = batch

    # --- results of sends -------------------------------------------------------------------------

    def observe_answer(self, now: float, send: Send, load: api.LeaderLoad | None) -> None:
        """Record which call was answered, for the choice of a relay. Call it before `answered`."""
        batch = self._batches.get(send.batch_id)
        if batch is None or not batch.may_relay or not self.relays.is_used:
            return
        if batch.is_hedged and send.kind is not Kind.RELAY and batch.member != NOBODY:
            self.relays.failed(now, batch.member)
        if load is not None:
            self.relays.observe(now, load, now - batch.sent_at)

    def answered(self, number: int, member: MemberId, leader: MemberId, term: Term) -> None:
        """Record the final answer to a batch."""
        self.observe_leader(member, leader, term)
        self.remove(number)

    def checked_reply(
        self, now: float, send: Send, reply: api.ReadReply
    ) -> tuple[Send, api.ReadReply] | None:
        """Record the leader's answer to a CHECKED_READ. Returns it if it may be used now."""
        batch = self._batches.get(send.batch_id)
        if batch is None or batch.check is None:
            return None
        batch.check.reply, batch.check.replied_at = (send, reply), now
        return None if batch.check.followers else batch.check.reply

    def checked_term(self, now: float, send: Send, term: int | None) -> tuple[Send, api.ReadReply] | None:
        """Record a follower's answer to TERM, or None if that call failed. Returns the leader's answer if it
        may be used now."""
        batch = self._batches.get(send.batch_id)
        if batch is None or batch.check is None:
            return None
        if term is None or term > batch.check.term:
            self._give_up_check(now, batch)
            return None
        batch.check.followers.discard(send.member)
        return None if batch.check.followers else batch.check.reply

    def _give_up_check(self, now: float, batch: _Batch) -> None:
        batch.check = None
        self._check_not_before = now + UNCHECKED_SECONDS
        if batch.attempt == 1:
            self._requeue(batch, 0.0)

    def measure_round(self, now: float, number: int) -> None:
        """Update the silence threshold; call it before `answered`. Resent batches are not measured."""
        batch = self._batches.get(number)
        if batch is not None and batch.attempt == 1:
            allowed = max(SILENCE_SECONDS, 2 * (now - batch.sent_at), 0.75 * self._silence_seconds)
            self._silence_seconds = min(allowed, SILENCE_SECONDS_MAX)

    def refused(self, now: float, send: Send, leader: MemberId, term: Term) -> None:
        """Handle NOT_LEADER: resend to the leader that the member names, or to the next one found."""
        if send.kind is Kind.RELAY:
            self.relays.failed(now, send.member, is_refusal=True)
            if leader == NOBODY and term >= self.term:
                self.leader = NOBODY
            self.observe_leader(send.member, leader, term)
            self._again(now, send, PAUSE_SECONDS)
            return
        if self.leader == send.member and term >= self.term:
            # A member knows best that it does not lead. Its followers name it until they time out.
            self.leader, self._suspected[send.member] = NOBODY, self.term
            if leader == NOBODY:  # it may be cut off
                self.relays.failed(now, send.member, is_refusal=True)
        self.observe_leader(send.member, leader, term)
        self._again(now, send, PAUSE_SECONDS if self._target(send.type) == send.member else 0.0)

    def busy(self, now: float, send: Send) -> None:
        """Handle BUSY: resend after a pause. A large batch waits longer, because even refusing it takes the
        leader's time."""
        self._again(now, send, PAUSE_SECONDS + _transfer_seconds(send.data))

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

    def polled(self, now: float, status: api.MemberStatus) -> None:
        """Record a member's reply to a status poll."""
        self.working(now, status.member, status.working_on)
        if status.role == "leader" and status.applied_index > self._applied_index:
            self._applied_index = status.applied_index
            if any(batch.call in status.working_on for batch in self._batches.values()):
                self.applied_at = now
        self.observe_leader(status.member, status.leader, status.term)
        if status.leader != NOBODY and not status.stall:
            self.relays.has_leader(now, status.member)

    def unreachable(self, now: float, send: Send) -> None:
        """The call failed. Whether the member received it is unknown."""
        if send.kind is Kind.TERM:
            self.checked_term(now, send, None)
            return
        self.relays.failed(now, send.member)
        self._suspect(send.member)
        if send.member == self._near:
            self._leave_near(now, AWAY_SECONDS)
        pause = PAUSE_SECONDS if self._target(send.type) == send.member else 0.0
        self._again(now, send, pause)

    def member_died(self, member: MemberId, now: float = 0.0) -> None:
        """Resend the member's batches without waiting for their calls: the supervisor saw its process end."""
        self.relays.failed(now, member)
        self._suspect(member)
        for batch in list(self._batches.values()):
            if batch.member == member:
                self._requeue(batch, 0.0)

    def _again(self, now: float, send: Send, pause: float) -> None:
        batch = self._batches.get(send.batch_id)
        if batch is not None and batch.attempt == send.attempt and batch.member == send.member:
            self._requeue(batch, now + pause)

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

    def observe_leader(self, member: MemberId, leader: MemberId, term: Term) -> None:
        """Record a member's claim about the leader of a term. A term without a leader is ignored: a member
        that is cut off from its peers may stay a candidate in a high term for ever. A leader that failed or
        refused a call is accepted again only on its own claim.
        """
        if leader not in self._members or term < self.term:
            return
        if term == self.term and self.leader != NOBODY:
            return
        if leader == member:
            self._suspected.pop(leader, None)
        elif self._suspected.get(leader, Term(-1)) >= term:
            return
        if term > self.term:
            self.relays.elected(leader)
        self.term = term
        if leader != self.leader:
            self.leader, self.quorum = leader, ()
            self._redirect()
            self.on_new_leader()

    def _redirect(self) -> None:
        """Resend to a new leader the batches that are in flight to another member."""
        for batch in self._batches.values():
            if batch.type is BatchType.READ_SERIALIZABLE or batch.member == NOBODY or batch.is_relayed:
                continue
            if batch.member != self._target(batch.type):
                self._requeue(batch, 0.0)

    def should_probe(self, now: float) -> bool:
        """Whether the caller should poll the status of `probe_targets` now. True starts the interval to the
        next poll.
        """
        if now < self._probe_not_before:
            return False
        if not any(self._is_stuck(batch, now) for batch in self._batches.values()):
            self._probing_since = None
            return False
        if self._probing_since is None or now > self._probe_not_before + PROBE_INTERVAL_SECONDS_MAX:
            self._probing_since = now
        interval = max(PROBE_INTERVAL_SECONDS, PROBE_DELAY_SHARE * (now - self._probing_since))
        self._probe_not_before = now + max(
            min(interval, PROBE_INTERVAL_SECONDS_MAX), self.relays.pause_seconds
        )
        return True

    def probe_targets(self, now: float) -> Sequence[MemberId]:
        """The members to poll: all, unless a leader has been seen and only calls to relays are stuck."""
        silent = {batch.member for batch in self._batches.values() if self._is_stuck(batch, now)}
        if not self.relays.is_used or not self.term or NOBODY in silent or self.leader in silent:
            return self._members
        return sorted(silent)

    def probe_request(self, now: float) -> bytes:
        """The request of a poll. Followers tell a leader that it is sought: see `member.watchdog`."""
        is_sought = any(
            batch.member in (NOBODY, self.leader) and self._is_stuck(batch, now)
            for batch in self._batches.values()
            if batch.type is not BatchType.READ_SERIALIZABLE
        )
        return api.SEEKS_LEADER if is_sought else b""

    def due_checks(self, now: float) -> list[MemberId]:
        """The avoided relays whose status the caller has to poll now. Call it regularly, even when idle."""
        return self.relays.due_checks(now, self._members)

    def _is_stuck(self, batch: _Batch, now: float) -> bool:
        if batch.member == NOBODY:
            if batch.may_relay and self.relay() != NOBODY:
                return False
            is_retried_read = batch.type is BatchType.READ_SERIALIZABLE and batch.attempt > 0
            return is_retried_read or self._target(batch.type) == NOBODY
        if batch.is_relayed:
            # A gateway that has never seen a leader has to find one before it can hedge.
            hedge_seconds = self._silence_seconds + self.relays.pause_seconds
            return batch.silence(now) >= (SILENCE_SECONDS_MAX if self.term else hedge_seconds)
        if batch.type is BatchType.READ_SERIALIZABLE and batch.worked_at < batch.sent_at:
            # The status has to be back before `tick` acts.
            return batch.silence(now) >= self._silence_seconds / 3
        return batch.silence(now) >= self._silence_seconds

    def tick(self, now: float) -> None:
        """Resend the batches whose calls have been silent for too long."""
        for batch in self._batches.values():
            check = batch.check
            if check is not None and check.reply is not None and now >= check.replied_at + CHECK_SECONDS:
                self._give_up_check(now, batch)
            if batch.member == NOBODY:
                continue
            silence = batch.silence(now)
            timeout = self._silence_seconds if batch.worked_at < batch.sent_at else RESEND_SECONDS
            if batch.type is BatchType.READ_SERIALIZABLE and silence >= timeout:
                self._suspect(batch.member)
                if batch.member == self._near:
                    self._leave_near(now, AWAY_SECONDS)
                self._requeue(batch, 0.0)
            elif silence >= self._lost_seconds(batch):
                self.relays.failed(now, batch.member)
                self._requeue(batch, 0.0)
            elif batch.is_relayed and not batch.is_hedged and self.leader not in (NOBODY, batch.member):
                self._hedge_if_due(now, batch)

    def _lost_seconds(self, batch: _Batch) -> float:
        if self.relays.is_used and batch.may_relay and batch.worked_at < batch.sent_at:
            return min(RESEND_SECONDS, REROUTE_SECONDS + self.relays.pause_seconds)
        return RESEND_SECONDS

    def _hedge_if_due(self, now: float, batch: _Batch) -> None:
        """The more gateways there are, the later they hedge, so that a slow leader does not get all calls."""
        if now >= batch.sent_at + self._silence_seconds + self.relays.pause_seconds:
            batch.is_hedged = True
            batch.hedges += 1
            self.resend_count += 1
            kind = _kind_of(batch.type)
            self._hedges.append(Send(batch.number, batch.attempt, batch.type, self.leader, batch.data, kind))

    def next_wakeup(self, now: float) -> float | None:
        """When to call `tick` and `should_probe` again; None without batches."""
        return now + PROBE_INTERVAL_SECONDS if self._batches else None
