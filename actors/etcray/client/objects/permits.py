# etcray: pure
"""The protocol of a semaphore.

    holders/N      one per permit in use, N below `permits`; its value is `permits`
    clients/N      names the process that has `holders/N` (`lock_holders`), and lives as long as that key
    waiters/NAME   one per waiter, with version 1; its create revision is its ticket; it names the process
    tail           the name of the newest waiter
    granted        the ticket that was served last

1. If nobody waits, a newcomer creates a free key in `holders/`. There are only `permits` such keys, so the
   limit holds whatever happens to the order. Otherwise the same transaction makes it a waiter.
2. A waiter in a short queue knows all waiters ahead of it, and follows them and the holders with one watch.
3. A waiter in a long queue watches only its predecessor, which the previous value of `tail` names, until
   `granted` has reached that ticket. If the predecessor gives up instead, a sorted range finds the next one.
4. The first waiter exchanges its key for a free one in `holders/`. Deleting that releases the permit.

All values in `holders/` are compared with `permits`, so the holder's name needs a key of its own.

Every step may be repeated. A waiter knows its predecessor only by its name, so no name is used twice.
Clients up to 3668e8d9 kept their key in `waiters/`, with version 2, while they held a permit. Such a key
stays in the store until its lease ends, so only keys with version 1 count as waiters.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from etcray.client.compare import Condition, CreateRevision, Lease, Value, Version
from etcray.client.core import calls, steps
from etcray.client.core.holder_lease import HolderLease
from etcray.client.core.requests import Delete, Nested, Operation, Put, Range, TxnParts
from etcray.client.core.steps import WAIT_SECONDS_MAX, Context, Steps, Wait, when
from etcray.client.core.watching import WatchEvent
from etcray.client.errors import EtcrayError, LockTimeoutError, PreconditionError
from etcray.client.objects.counters import count_in
from etcray.client.results import KeyValue, PutResult, TxnResult
from etcray.client.values import prefix_end
from etcray_storage.errors import TOO_MANY_OPS, Code

TRIED_KEYS_MAX: Final = 16
"""One transaction tries this many keys in `holders/`. Each is a level of nesting, which protobuf limits."""
SHORT_QUEUE_MAX: Final = 8
WAITER_GROUPS: Final = 64
"""A waiter's name begins with a random group. The store reads every key of a range that it compares, so a
newcomer compares one group first. In a long queue that fails, and the other waiters are not read."""


@dataclass(frozen=True, slots=True)
class Held:
    key: bytes
    fencing_token: int
    own: HolderLease

    def release(self) -> Steps[bool]:
        """False if the permit was lost with its lease."""
        return self.own.end()


def _client_key(holder_key: bytes) -> bytes:
    prefix, _, number = holder_key.rpartition(b"holders/")
    return prefix + b"clients/" + number


def acquire(
    context: Context, prefix: bytes, permits: int, own: HolderLease, holder: bytes, deadline: float
) -> Steps[Held]:
    """Raises LockTimeoutError, LeaseLostError or PreconditionError; the caller then aborts `own`."""
    return _Applicant(context, prefix, permits, own, holder).acquire(deadline)


def _innermost(answer: TxnResult) -> Sequence[Any]:
    while isinstance(answer.responses[0], TxnResult):
        answer = answer.responses[0]
    return answer.responses


class _Applicant:
    """One call of `acquire`. What it knows of the others only decides when it tries; the store checks."""

    def __init__(
        self, context: Context, prefix: bytes, permits: int, own: HolderLease, holder: bytes
    ) -> None:
        self._context, self._prefix, self._permits, self._own = context, prefix, permits, own
        self._holder = holder
        self._holders, self._waiters = prefix + b"holders/", prefix + b"waiters/"
        self._granted = prefix + b"granted"
        self._key = b""
        self._ticket = self._revision = 0
        self._has_low_limit = False
        """Whether the store has refused a transaction because of its `--max-txn-ops`."""
        self._used: set[bytes] = set()
        """The keys in `holders/`."""
        self._ahead: set[bytes] | None = None
        """The keys of all waiters ahead of this one; None if they are unknown."""
        self._before: KeyValue | None = None
        """The predecessor, which matters while `_ahead` is None."""

    def acquire(self, deadline: float) -> Steps[Held]:
        own = self._own
        held = yield from self._learn((yield from own.begin(self._enter)))
        # With enough permits for all, those ahead have probably taken theirs by now.
        if held is None and self._ahead and len(self._used) + len(self._ahead) < self._permits:
            held = yield from self._take()
        while held is None:
            if self._has_turn():
                held = yield from self._take()
            elif (left := deadline - self._context.clock()) <= 0:
                with suppress(EtcrayError):  # the caller tries again
                    yield from own.end()
                message = f"no permit of {self._prefix.decode()} was free in time"
                raise LockTimeoutError(Code.DEADLINE_EXCEEDED, message)
            elif (yield self._wait(min(left, WAIT_SECONDS_MAX))) and not own.lease._is_lost:
                held = yield from self._take()
            else:
                held = yield from self._learn((yield from self._read()))
        return held

    # --- requests ---------------------------------------------------------------------------------

    def _enter(self) -> Steps[TxnResult]:
        lease = self._own.lease
        group = self._context.random.randrange(WAITER_GROUPS)
        name = b"%d-%x-%d" % (group, lease.id, next(self._context.numbers))
        self._key = self._waiters + name
        holds_none, state = Lease(self._holders, prefix=True) != lease, self._state()
        joining = when(CreateRevision(self._key) == 0, holds_none).otherwise(*state)
        joining.then(Put(self._prefix + b"tail", name, prev_kv=True))
        joining.then(Put(self._key, self._holder, lease=lease), *state)
        nobody_waits = [Version(self._waiters + start, prefix=True) != 1 for start in (b"0-", b"")]
        return self._try_keys([*nobody_waits, holds_none], TRIED_KEYS_MAX, [], [Nested(joining)])

    def _take(self) -> Steps[Held | None]:
        if self._ahead and self._has_low_limit:
            return (yield from self._learn((yield from self._read())))
        if self._ahead is not None:
            is_next = [Version(key) != 1 for key in sorted(self._ahead)]
        else:
            assert self._before is not None, "a waiter in a long queue has a predecessor"
            is_next = [Value(self._granted) == b"%d" % self._before.create_revision]
        answer = yield from self._try_keys(
            [Version(self._key) == 1, *is_next],
            TRIED_KEYS_MAX if self._ahead is None else len(self._ahead) + 1,
            [Delete(self._key), Put(self._granted, b"%d" % self._ticket)],
            self._state(),
        )
        return (yield from self._learn(answer))

    def _try_keys(
        self, conditions: list[Condition], count: int, also: list[Operation], otherwise: Sequence[Operation]
    ) -> Steps[TxnResult]:
        """If the conditions hold, create the first free one of `count` keys in `holders/`."""
        if not self._has_low_limit:
            try:
                return (yield from self._own.send(self._trial(conditions, count, also, otherwise)))
            except EtcrayError as error:
                if error.message != TOO_MANY_OPS.message:
                    raise
            self._has_low_limit = True
        return (yield from self._own.send(self._trial(conditions, 1, also, otherwise)))

    def _trial(
        self, conditions: list[Condition], count: int, also: list[Operation], otherwise: Sequence[Operation]
    ) -> calls.PreparedCall[TxnResult]:
        value, lease = b"%d" % self._permits, self._own.lease
        sample = self._context.random.sample(
            range(self._permits), min(self._permits, len(self._used) + count)
        )
        keys = sorted((self._holders + b"%d" % number for number in sample), key=self._used.__contains__)
        trying = otherwise
        for key in reversed(keys[:count]):
            naming = Put(_client_key(key), self._holder, lease=lease)
            taking = [Put(key, value, lease=lease), naming, *also, Range(key)]
            trying = [Nested(when(CreateRevision(key) == 0).then(*taking).otherwise(*trying))]
        # A comparison of values fails if there is no key, so an unused semaphore needs its own branch.
        if_unused = when(CreateRevision(self._holders, prefix=True) == 0, *conditions)
        if_unused.then(*taking).otherwise(*otherwise)
        parts = when(Value(self._holders, prefix=True) == value, *conditions)
        return calls.txn(parts.then(*trying).otherwise(Nested(if_unused)).request())

    def _state(self) -> list[Range]:
        return [
            *([Range(self._before.key)] if self._before else []),
            Range(self._key),
            Range(self._granted),
            Range(self._waiters, prefix=True, limit=SHORT_QUEUE_MAX),
            Range(self._holders, prefix=True),
        ]

    def _read(self) -> Steps[TxnResult]:
        return (yield from steps.commit(self._context, TxnParts().then(*self._state())))[0]

    # --- what the answers and events say ----------------------------------------------------------

    def _learn(self, answer: TxnResult) -> Steps[Held | None]:
        """Returns the permit if this applicant has it. Otherwise it then knows whom to wait for."""
        while True:
            responses, lease = _innermost(answer), self._own.lease
            if lease._is_lost:
                raise lease.loss()
            for pair in responses[-1]:
                if pair.lease == lease.id:
                    return Held(pair.key, pair.create_revision, self._own)
            own, granted, waiters, holders = responses[-4:]
            if not own.kvs:
                raise lease.loss()
            self._check_permits(holders.kvs)
            self._ticket, self._revision = own.kvs[0].create_revision, answer.revision
            self._used = {pair.key for pair in holders}
            if not waiters.more:
                self._ahead = {p.key for p in waiters if p.version == 1 and p.create_revision < self._ticket}
                return None
            if (yield from self._find_predecessor(responses[0], count_in(calls.first(granted)))):
                return None
            answer = yield from self._read()

    def _find_predecessor(self, first: Any, served: int) -> Steps[bool]:
        """`first` is the put of `tail`, or the read of `_before` if there is one. Returns False if it is
        still unknown whether the predecessor waits."""
        if self._ahead == set():
            return True
        if is_from_tail := isinstance(first, PutResult):
            tail = first.prev_kv
            key = self._waiters + (tail.value if tail else b"")
            self._before = replace(tail, key=key, create_revision=tail.mod_revision) if tail else None
        elif self._before is None or (not first.kvs and served < self._before.create_revision):
            older = Range(
                self._waiters,
                prefix=True,
                min_create_revision=served + 1,
                max_create_revision=self._ticket - 1,
                sort="create",
                descending=True,
                limit=1,
            )
            self._before = calls.first((yield from steps.read(self._context, older))[0])
        is_first = self._before is None or served >= self._before.create_revision
        self._ahead = set() if is_first else None
        return is_first or not is_from_tail

    def _check_permits(self, holders: Sequence[KeyValue]) -> None:
        for pair in holders:
            if count_in(pair) != self._permits:
                raise PreconditionError(
                    Code.FAILED_PRECONDITION,
                    f"{self._prefix.decode()} is in use with permits={count_in(pair)}, not {self._permits}: "
                    "use that number, or change it while nobody holds a permit",
                )

    def _has_turn(self) -> bool:
        return self._ahead == set() and len(self._used) < self._permits

    def _wait(self, seconds: float) -> Wait:
        lease = self._own.lease
        if self._ahead is None and self._before is not None:
            return Wait(self._before.key, None, self._revision, seconds, lease=lease)
        end = prefix_end(self._waiters if self._ahead else self._holders)
        return Wait(self._holders, end, self._revision, seconds, self._follow, lease)

    def _follow(self, event: WatchEvent) -> bool:
        """Note the event, and return whether to try now."""
        if event.key.startswith(self._holders):
            (self._used.discard if event.is_delete else self._used.add)(event.key)
        elif self._ahead:
            self._ahead.discard(event.key)
        return event.key == self._key or self._has_turn()
