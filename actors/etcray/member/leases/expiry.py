"""Lease expiry and renewal on the leader.

`lessor` has the deadlines; this module adds the thread and the locks. It learns of grants and revokes as they
are applied, before their clients are answered. Its decisions go through the log like any other change, in
batches of session 0, whose answers are not remembered.

A deposed leader can neither expire a lease nor promise a TTL that its successor does not keep:

1. A leader tracks leases only after applying an entry of its own term. By then it knows every grant,
   checkpoint and expiry that an earlier leader committed.
2. A decision enters the log only in the term in which it was made. A deposed leader may append it, but can
   never commit it.
3. A renewal is answered only if a quorum has confirmed the leadership in a round that began at most a quarter
   of an election timeout before the request arrived. A later leader is elected after that beginning. It
   restarts each lease's whole TTL, or the time in its last checkpoint, and adds an election timeout.
4. If that checkpoint is below the TTL, the renewal is not answered until a full one is applied.

So most renewals need no round of their own. As in etcd, a deposed leader may briefly renew a lease that a
client has revoked at its successor. A lease that the leader does not know always gets a new round.

No client is told that a lease has ended before that is applied: it may take the lease's keys for deleted. So
the renewal of an overdue lease proposes the expiry and waits for it, and a time to live is -1 only for a
lease that the state machine lacks.

Keys with deadlines need none of these rules. The leader only looks whether one is overdue by `cluster_time`,
and the entry's time decides.

Lock order: `_proposing`, `Applier.state`, `_lock`; or `_proposing`, then the driver's mutex.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.driver import Driver
from etcray.member.leases.lessor import NOT_LOWERED, LeaseAtStart, Lessor
from etcray.member.work import Activity, Work
from etcray.raft.errors import NotLeaderError, ProposalDroppedError
from etcray.raft.ready import Role
from etcray.support import timers
from etcray.support.waiters import Steps, Wait, Waiter, other_thread
from etcray_storage.machine.leases import EXPIRED_KEYS_MAX
from etcray_storage.machine.machine import StateMachine
from etcray_storage.proto.rpc_pb2 import LeaseTimeToLiveResponse
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    Answer,
    Batch,
    BatchAnswer,
    CommandKind,
    LeaseCheckpoint,
    LeaseExpiry,
    Payload,
    ReadKind,
    encode_batch,
    encode_lease_command,
    encode_payload,
)
from etcray_storage.protocol.types import Entry, Index, Term

LEASE_ROUND_SECONDS: Final = 0.25
"""How often the leader checks for leases that have expired or need a checkpoint."""

LEASE_EXPIRIES_PER_ROUND_MAX: Final = 1_000
"""The most leases that one entry expires. With one such entry a round, that is 4,000 a second."""

LEASE_EXPIRY_KEYS_PER_ROUND_MAX: Final = 2_500
"""The most keys that one entry's leases may have, unless it is a single lease. Applying takes about 50 ms
then, which may delay a put by as much."""

LEASE_CHECKPOINTS_PER_ROUND_MAX: Final = 1_000
"""Leases in one checkpoint; there is one such entry a round."""

BACKLOG_ROUND_SECONDS: Final = 0.02
"""The pause between rounds while more keys are overdue than one entry deletes."""

KEY_EXPIRY_RETRY_SECONDS: Final = 5.0
"""Overdue keys get one entry at a time, unless that has had no effect for this long."""

NO_TERM: Final = Term(0)

_Command = tuple[CommandKind, LeaseExpiry | LeaseCheckpoint | None]


class Renewed(NamedTuple):
    """The result of a batch of renewals."""

    revision: int
    """The store's revision at the time of the renewals."""
    ttls: list[int]
    """The granted TTL of each lease; 0 if it has ended, and its keys are deleted."""
    errors: dict[int, int]
    """By lease, the error with which the state machine has refused to end it."""


class LeaseManager:
    """Expires and renews leases while this member leads."""

    def __init__(
        self,
        applier: Applier,
        driver: Driver,
        clock: Callable[[], float],
        time_ms: Callable[[], int],
        extend_seconds: float,
        sequences: Iterator[int],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._applier = applier
        self._driver = driver
        self._clock = clock
        self._time_ms = time_ms
        self._extend_seconds = extend_seconds
        self._on_failure = on_failure
        self._lock = threading.Lock()
        """Guards the next four attributes; held only briefly."""
        self._lessor = Lessor()
        self._term = NO_TERM
        """The term whose leases the lessor tracks."""
        self._seen_index = Index(0)
        """The lessor knows every grant and revoke up to this index."""
        self._revision = 0
        """The store's revision at `_seen_index`."""
        self._proposing = threading.Lock()
        """Held from choosing checkpoints until proposing them: a lowered checkpoint must not enter the log
        after the full one of a later renewal."""
        self._key_expiry = (NO_TERM, 0, 0.0)
        """The term, `Leases.key_expiries` and the time at which EXPIRE_KEYS was last proposed."""
        self._sequences = sequences
        """Sequence numbers for session 0. They must differ between leaders, as a renewal may wait for one."""
        self.work = Work(Activity.LEASES)
        self._closed = timers.Event()
        self._runner = threading.Thread(target=self._run, name="leases", daemon=True)

    def start(self) -> None:
        self._runner.start()

    def close(self) -> None:
        self._closed.set()
        if self._runner.is_alive():
            self._runner.join()

    # --- applied entries ----------------------------------------------------------------------
    def applied(self, entry: Entry, machine: StateMachine) -> None:
        """An entry was applied. Called in order, under `Applier.state`."""
        changed = machine.leases.take_changed()
        state = self._driver.soft_state
        if state.role is not Role.LEADER:
            return
        with self._lock:
            self._seen_index, self._revision = entry.index, machine.revision
            if self._term == state.term:
                self._learn(changed, machine)
            elif entry.term == state.term:
                self._term = state.term
                self._lessor.promote(
                    (
                        LeaseAtStart(lease, known.ttl_seconds, known.remaining_ms)
                        for lease, known in machine.leases.items()
                    ),
                    self._clock(),
                    self._extend_seconds,
                )

    def _learn(self, changed: Sequence[int], machine: StateMachine) -> None:
        for lease in changed:
            known = machine.leases.get(lease)
            if known is None:
                self._lessor.revoked(lease)
            else:
                self._lessor.granted(lease, known.ttl_seconds, self._clock())

    def _leads(self) -> bool:
        """Whether this member leads, and the lessor is of the current term. Call under `_lock`."""
        state = self._driver.soft_state
        return state.role is Role.LEADER and state.term == self._term

    # --- client requests ----------------------------------------------------------------------
    def holds_all(self, leases: Sequence[int]) -> bool:
        with self._lock:
            return self._leads() and all(map(self._lessor.holds, leases))

    def renew(self, leases: Sequence[int], timeout_seconds: float) -> Steps[Renewed | None]:
        """Renew leases, once the leadership is confirmed. None if it is lost; nothing is promised
        then. The first step never waits for `Applier.state` (`Wait.is_brief_then`), and need not: no client
        knows of an entry that is half applied."""
        with self._lock:
            if not self._leads():
                return None
            now, term, seen_index, revision = self._clock(), self._term, self._seen_index, self._revision
            granted = [self._lessor.renew(lease, now) for lease in leases]
            lowered = {
                lease: (ttl_seconds * 1000, self._lessor.lowered(lease))
                for lease, ttl_seconds in zip(leases, granted, strict=True)
                if ttl_seconds and self._lessor.lowered(lease) != NOT_LOWERED
            }
            overdue = {
                lease
                for lease, ttl_seconds in zip(leases, granted, strict=True)
                if not ttl_seconds and self._lessor.holds(lease)
            }
        if lowered:
            full = LeaseCheckpoint(list(lowered), [full_ms for full_ms, _ in lowered.values()], seen_index)
            answer = yield from self._commit((CommandKind.LEASE_CHECKPOINT, full), term, timeout_seconds)
            if answer is None:
                return None
            with self._lock:
                for lease, (_, number) in lowered.items():
                    self._lessor.raised(lease, number)
        errors: dict[int, int] = {}
        if overdue:
            for ending in (yield from self._split(sorted(overdue))):
                expiry = LeaseExpiry(ending, seen_index)
                answer = yield from self._commit((CommandKind.LEASE_EXPIRE, expiry), term, timeout_seconds)
                if answer is None:
                    return None
                revision = max(revision, answer.revisions[0])
                if answer.errors[0]:
                    errors.update(dict.fromkeys(ending, answer.errors[0]))
        return Renewed(revision, granted, errors)

    def _split(self, leases: list[int]) -> Steps[list[list[int]]]:
        """Split leases into groups that one entry may expire."""
        yield other_thread()  # this one may not wait for `Applier.state`
        with self._applier.state:
            counts = [self._applier.machine.leases.key_count(lease) for lease in leases]
        groups: list[list[int]] = []
        keys = 0
        for lease, count in zip(leases, counts, strict=True):
            keys += count
            is_full = keys > LEASE_EXPIRY_KEYS_PER_ROUND_MAX
            if not groups or is_full or len(groups[-1]) >= LEASE_EXPIRIES_PER_ROUND_MAX:
                groups.append([])
                keys = count
            groups[-1].append(lease)
        return groups

    def fill_in_remaining(self, kinds: bytes, answers: Sequence[Answer]) -> list[Answer] | None:
        """The answers with each lease's remaining TTL filled in; None if the leadership is lost."""
        with self._lock:
            if not self._leads():
                return None
            return [
                self._with_remaining(answer)
                if kind == ReadKind.LEASE_TIME_TO_LIVE and not answer.error
                else answer
                for kind, answer in zip(kinds, answers, strict=True)
            ]

    def _with_remaining(self, answer: Answer) -> Answer:
        response = LeaseTimeToLiveResponse.FromString(answer.body)
        if response.grantedTTL:
            remaining = self._lessor.remaining_seconds(response.ID, self._clock())
            response.TTL = 0 if remaining is None else int(remaining)
        elif deadlines.is_deadline(response.ID):
            left_ms = deadlines.time_ms_of(response.ID) - self._time_ms()
            response.TTL = left_ms // 1000 if left_ms > 0 else -1
        else:  # there is no such lease
            return answer
        return Answer(answer.revision, answer.error, response.SerializeToString())

    # --- expiry and checkpoints ---------------------------------------------------------------
    def _run(self) -> None:
        try:
            has_backlog = False
            while not self._closed.wait(BACKLOG_ROUND_SECONDS if has_backlog else LEASE_ROUND_SECONDS):
                self.work.begin()
                has_backlog = self.do_round()
                self.work.end(LEASE_ROUND_SECONDS)
        except BaseException as e:
            self._on_failure(e)
            raise

    def do_round(self) -> bool:
        """Propose the expiries and checkpoints that are due. Returns whether many keys are overdue."""
        with self._proposing:
            with self._applier.state, self._lock:
                if not self._leads():
                    self._lessor.demote()
                    self._term = NO_TERM
                    return False
                now, term, seen_index = self._clock(), self._term, self._seen_index
                ended = self._lessor.expired(
                    now,
                    LEASE_EXPIRIES_PER_ROUND_MAX,
                    self._applier.machine.leases.key_count,
                    LEASE_EXPIRY_KEYS_PER_ROUND_MAX,
                )
                due = self._lessor.checkpoints_due(now, LEASE_CHECKPOINTS_PER_ROUND_MAX)
                leases = self._applier.machine.leases
                overdue = len(leases.overdue_keys(self._time_ms(), EXPIRED_KEYS_MAX + 1))
                applied = term, leases.key_expiries
            commands: list[_Command] = []
            last = self._key_expiry
            if overdue and (applied != last[:2] or now > last[2] + KEY_EXPIRY_RETRY_SECONDS):
                self._key_expiry = *applied, now
                commands.append((CommandKind.EXPIRE_KEYS, None))
            if ended:
                commands.append((CommandKind.LEASE_EXPIRE, LeaseExpiry(ended, seen_index)))
            if due:
                checkpoint = LeaseCheckpoint([lease for lease, _ in due], [ms for _, ms in due], seen_index)
                commands.append((CommandKind.LEASE_CHECKPOINT, checkpoint))
            if commands:
                self._propose(commands, next(self._sequences), term)
            return overdue > EXPIRED_KEYS_MAX

    def _propose(self, commands: Sequence[_Command], sequence: int, term: Term) -> bool:
        """False if nothing entered the log. That is harmless: the lessor reports these leases again."""
        batch = Batch(
            INTERNAL_SESSION,
            sequence,
            0,
            bytes(kind for kind, _ in commands),
            [b"" if command is None else encode_lease_command(command) for _, command in commands],
        )
        try:
            self._driver.propose(encode_payload(Payload(self._time_ms(), [encode_batch(batch)])), term)
        except (NotLeaderError, ProposalDroppedError):
            return False
        return True

    def _commit(self, command: _Command, term: Term, timeout_seconds: float) -> Steps[BatchAnswer | None]:
        """Propose a command and wait until it is applied. None if that is not seen to happen."""
        batch_id = (INTERNAL_SESSION, next(self._sequences))
        waiter = self._applier.expect(batch_id)
        # held by a round, which may wait for `Applier.state`
        while not self._proposing.acquire(blocking=False):
            yield Wait(Waiter(), LEASE_ROUND_SECONDS)
        try:
            proposed = self._propose([command], batch_id[1], term)
        finally:
            self._proposing.release()
        if proposed:
            yield Wait(waiter, timeout_seconds)
            if waiter.value is not None:
                return waiter.value
        self._applier.forget(batch_id, waiter)
        return None
