# etcray: pure
"""The protocol of a semaphore.

    waiters/LEASE   one per waiter or holder; its create revision is its ticket
    tail            the lease of the newest waiter
    granted         the ticket that was served last
    holders/N       one per permit in use, N below `permits`

1. A newcomer creates its key and overwrites `tail` in one transaction. The previous value of `tail` names
   its predecessor, so nobody lists the waiters.
2. It watches only that predecessor's key, until `granted` has reached the predecessor's ticket. If the
   predecessor dies or gives up instead, one sorted range finds the next older waiter.
3. The first waiter alone watches `holders/`, and creates a free key there. There are only `permits` such
   keys, so the limit holds whatever happens to the order.
4. Revoking the lease releases the permit. Every step may be repeated.
"""

from __future__ import annotations

from dataclasses import dataclass

from etcray.client.compare import CreateRevision, Version
from etcray.client.core import calls, steps
from etcray.client.core.leases import OwnedLease
from etcray.client.core.requests import Put, Range
from etcray.client.core.steps import WAIT_SECONDS_MAX, Context, Steps, Wait, as_range, when
from etcray.client.errors import LockTimeoutError, PreconditionError
from etcray.client.objects.counters import count_in
from etcray.client.results import PutResult, RangeResult
from etcray.client.values import prefix_end
from etcray_storage.errors import Code


@dataclass(frozen=True, slots=True)
class Held:
    key: bytes
    fencing_token: int


@dataclass(frozen=True, slots=True)
class _Waiter:
    key: bytes
    ticket: int


def acquire(context: Context, prefix: bytes, permits: int, lease: OwnedLease, deadline: float) -> Steps[Held]:
    """Raises LockTimeoutError, LeaseLostError or PreconditionError; the caller then revokes the lease."""
    me, before = yield from _enter(context, prefix, lease)
    holders = prefix + b"holders/"
    while True:
        own, granted, predecessor, held = yield from steps.read(
            context,
            Range(me.key),
            Range(prefix + b"granted"),
            Range((before or me).key),
            Range(holders, prefix=True),
        )
        if lease._is_lost or not own.kvs:
            raise lease.loss()
        for pair in held:
            if pair.lease == lease.id:  # the answer to `_take` was lost
                return Held(pair.key, pair.create_revision)
            if count_in(pair) != permits:
                raise PreconditionError(
                    Code.FAILED_PRECONDITION,
                    f"{prefix.decode()} is in use with permits={count_in(pair)}, not {permits}: "
                    "use that number, or change it while nobody holds a permit",
                )
        served = count_in(calls.first(granted))
        if before is not None and served >= before.ticket:
            before = None
        if before is not None and not predecessor.kvs:
            before = yield from _next_older(context, prefix, served, me)
        elif before is None and len(held) < permits:
            if taken := (yield from _take(context, prefix, permits, lease, me, held)):
                return taken
        elif (left := deadline - context.clock()) <= 0:
            raise LockTimeoutError(Code.DEADLINE_EXCEEDED, f"no permit of {prefix.decode()} was free in time")
        else:
            key, end = (holders, prefix_end(holders)) if before is None else (before.key, None)
            yield Wait(key, end, own.revision, min(left, WAIT_SECONDS_MAX), lease=lease)


def _enter(context: Context, prefix: bytes, lease: OwnedLease) -> Steps[tuple[_Waiter, _Waiter | None]]:
    """The new waiter and its predecessor."""
    name = b"%x" % lease.id
    key = prefix + b"waiters/" + name
    joining = (Put(key, b"waiting", lease=lease), Put(prefix + b"tail", name, prev_kv=True))
    answer, _ = yield from steps.commit(
        context, when(CreateRevision(key) == 0).then(*joining).otherwise(Range(key))
    )
    if not answer.succeeded:  # the first answer was lost, and the previous tail with it
        me = _Waiter(key, as_range(answer.responses[0]).kvs[0].create_revision)
        return me, (yield from _next_older(context, prefix, 0, me))
    tail = answer.responses[1]
    assert isinstance(tail, PutResult), f"a put was answered with {tail!r}"
    last = tail.prev_kv
    before = None if last is None else _Waiter(prefix + b"waiters/" + last.value, last.mod_revision)
    return _Waiter(key, answer.revision), before


def _next_older(context: Context, prefix: bytes, served: int, me: _Waiter) -> Steps[_Waiter | None]:
    older = Range(
        prefix + b"waiters/",
        prefix=True,
        min_create_revision=served + 1,
        max_create_revision=me.ticket - 1,
        sort="create",
        descending=True,
        limit=1,
    )
    (found,) = yield from steps.read(context, older)
    return _Waiter(found.kvs[0].key, found.kvs[0].create_revision) if found.kvs else None


def _take(
    context: Context, prefix: bytes, permits: int, lease: OwnedLease, me: _Waiter, held: RangeResult
) -> Steps[Held | None]:
    used = {pair.key for pair in held}
    free = next(key for number in range(permits) if (key := prefix + b"holders/%d" % number) not in used)
    taking = when(Version(me.key) == 1, CreateRevision(free) == 0).then(
        Put(free, b"%d" % permits, lease=lease),
        Put(me.key, b"holding", lease=lease),  # wakes the successor
        Put(prefix + b"granted", b"%d" % me.ticket),
    )
    answer, _ = yield from steps.commit(context, taking)
    return Held(free, answer.revision) if answer.succeeded else None
