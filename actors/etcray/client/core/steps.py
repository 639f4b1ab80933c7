# etcray: pure
"""The building blocks of all protocols: steps, retries, and transactions that are applied exactly once.

A protocol is a generator. It yields a `PreparedCall`, `Pause`, `Wait` or `Keep` and is sent the result.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Generator, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import unquote

from etcray.client.compare import Condition, Value
from etcray.client.core import calls
from etcray.client.core.leases import OwnedLease
from etcray.client.core.requests import Delete, Nested, Operation, Put, Range, TxnParts
from etcray.client.core.watching import WatchEvent
from etcray.client.errors import (
    AccessDeniedError,
    EtcrayError,
    ExhaustedError,
    NotAnsweredError,
    NotFoundError,
    UnavailableError,
)
from etcray.client.results import KeyValue, LeaseResult, OperationResult, RangeResult, TxnResult
from etcray.client.values import prefix_end
from etcray_storage import errors as store
from etcray_storage.errors import Code
from etcray_storage.proto import rpc_pb2
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.own_keys import OWN_PREFIX, SHARED_RECEIPTS, receipt_key

T = TypeVar("T")
AnOperation = TypeVar("AnOperation", bound=Operation)

VALUE_BYTES_MAX: Final = 1 * MIB
"""Leaves room for keys, and for base64 in a queue item, within etcd's request limit of 1.5 MiB."""
TXN_OPS_MAX: Final = 128
"""etcd's default limit of operations in a transaction. For a nested transaction, the length of its parent's
longest list is subtracted from the limit."""
BATCH_ITEMS_MAX: Final = 100
"""The most items in one transaction."""
GROUPED_ITEMS_MAX: Final = 1_000
"""The most items in one transaction whose operations are `grouped`."""
NAMES_PAGE_KEYS: Final = 100
"""The keys in one read of `object_names`."""
RETRY_TIMEOUTS: Final = 6
"""A request is retried for this many times the client's timeout."""
RETRY_PAUSE_SECONDS: Final = 0.05
RECEIPT_LEASE_USE_SECONDS: Final = 60
"""A client attaches receipts to one lease for this long, and then takes a new one."""
GRANT_PAUSE_SECONDS: Final = 0.005
GRANT_PAUSES_MAX: Final = 200
"""A request waits this often for the lease that another request has asked for, and then asks for its own."""
LACKING_SECONDS: Final = 60.0
"""A store that lacks a feature is asked again after this long, because it may have been upgraded."""
WAIT_SECONDS_MAX: Final = 60.0
"""A waiter reads again after this long: etcd may drop a delete event at the compacted revision."""

_SHARED_RECEIPTS_FEATURE: Final = "shared receipts"
"""A store lacks this if it refuses the client's writes below `SHARED_RECEIPTS`."""


@dataclass(frozen=True, slots=True)
class Pause:
    seconds: float


class Alarm:
    """Ends a `Wait` early, from any thread. Each side writes its field before it reads the other's, so a ring
    is never missed."""

    def __init__(self) -> None:
        self.has_rung = False
        self.listener: Callable[[], None] | None = None

    def ring(self) -> None:
        self.has_rung = True
        if (listener := self.listener) is not None:
            listener()


@dataclass(frozen=True, slots=True)
class Wait:
    """A step that returns the first relevant events in a key range after a revision. It returns no events
    after `seconds`, when `lease` is lost or `alarm` rings, and may do so at any other time. `is_relevant` is
    called once for each event, in order. `seconds_left` is asked between batches, and can end it sooner."""

    key: bytes
    range_end: bytes | None
    after_revision: int
    seconds: float
    is_relevant: Callable[[WatchEvent], bool] = lambda event: True
    lease: OwnedLease | None = None
    alarm: Alarm | None = None
    deletes_only: bool = False
    seconds_left: Callable[[], float] = lambda: float("inf")


@dataclass(frozen=True, slots=True)
class Keep:
    """A step that returns an `OwnedLease`, which the client keeps alive."""

    granted: LeaseResult
    deadline: float
    has_standby: bool = False
    """Set it only if no guarantee depends on the lease's local deadline; see `standby`."""


Steps = Generator[calls.PreparedCall[Any] | Pause | Wait | Keep, Any, T]


class SpareLease(NamedTuple):
    """The lease of a dropped queue handle that held no item. It expires unless it is taken; see `spares`."""

    purpose: tuple[bytes, int]
    """The queue's prefix, and the handle's `ttl`."""
    granted: LeaseResult
    deadline: float


@dataclass(slots=True)
class KnownWindow:
    """The window of a limiter's key that has refused a call; see `objects.rate_limits`."""

    window: bytes
    offset_ms: float
    """The most by which the store's clock is ahead of `Context.clock`."""
    recheck_at: float


@dataclass(slots=True)
class Waiters:
    """The callers of one process that wait for one key and period of a limiter."""

    asking: set[int] = field(default_factory=set)
    """Those whose requests have no answer yet."""
    longest: tuple[float, int] | None = None
    """Since when the longest has waited without a turn, and its number."""
    quickest: tuple[int, float] = (0, float("-inf"))
    """The store's time in the recent answer that was read soonest, and when it was read."""
    spaced_until: float = 0.0
    """Until then new turns are taken to be in the future, where earlier turns space them."""


class Receipts:
    """What the clients of one store and user share within a process, so that a client that each Ray task
    receives anew takes no lease of its own."""

    def __init__(self) -> None:
        self.numbers = itertools.count(1)
        self.free_slots: list[int] = []
        """Receipt slots that are not in use. The total number of slots is the peak of concurrent
        transactions."""
        self.lease = (0, 0.0)
        """The id of the receipts' lease, and the time until which new receipts are attached to it."""
        self.used_lease = 0
        """The newest of those leases that may have a key."""
        self.is_granting = False
        self.is_permitted = False
        """Whether the login is known to have the permission for `SHARED_RECEIPTS`."""
        self.lacks_until: dict[str, float] = {}
        """For each of etcray's own features that the store lacks: when to try it again."""
        self.deadline_leases: dict[tuple[int, int], int] = {}
        """The leases that keys with a TTL share in such a store; see `expiry`."""
        self.known_windows: dict[tuple[bytes, int], KnownWindow] = {}
        self.waiters: dict[tuple[bytes, int], Waiters] = {}
        """Both are by a limiter's key and period."""
        self.turn_delay: tuple[float, float] | None = None
        """How many seconds after their turns the waiters of limiters have started, and when that was."""
        self.swapping: dict[bytes, object] = {}
        """For each limiter's key, the caller that compares and swaps it now."""
        self.spare_leases: dict[int, SpareLease] = {}
        self.fresh_puts: dict[bytes, tuple[bytes, int, float]] = {}
        """By a record's key: the name of an item that was just put, the revision, and the time."""
        self.unrevoked: set[int] = set()
        """Leases of failed acquires, which may have a key because the store did not answer."""


class Context:
    """What the objects of one client share. Threads need no lock: each change is one atomic operation."""

    def __init__(
        self,
        timeout: float,
        clock: Callable[[], float],
        wall_ns: Callable[[], int],
        rng: random.Random,
        receipts: Receipts | None = None,
        has_login: bool = False,
    ) -> None:
        self.has_login = has_login
        self.timeout = timeout
        self.retry_seconds = timeout * RETRY_TIMEOUTS
        self.clock = clock
        self.wall_ns = wall_ns
        self.random = rng
        self.receipts = receipts or Receipts()
        self.numbers = self.receipts.numbers
        self.lone_calls: dict[Hashable, object] = {}
        """For each kind of call, the one that has found no other; see `aio.batching`."""

    def lacks(self, feature: str) -> bool:
        lacking = self.receipts.lacks_until
        return feature in lacking and self.clock() < lacking[feature]

    def note_lack(self, feature: str) -> None:
        self.receipts.lacks_until[feature] = self.clock() + LACKING_SECONDS

    def deadline(self, timeout: float | None) -> float:
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout must be None or at least 0 seconds, not {timeout!r}")
        return float("inf") if timeout is None else self.clock() + timeout


def object_prefix(kind: str, name: str) -> bytes:
    """Slashes are escaped, so no object's keys lie inside another's prefix."""
    if not isinstance(name, str) or not name:
        raise ValueError(f"name must be a non-empty str, not {name!r}")
    return f"/etcray/{kind}/{name.replace('%', '%25').replace('/', '%2F')}/".encode()


def positive(name: str, number: int) -> int:
    if not isinstance(number, int) or number < 1:
        raise ValueError(f"{name} must be an integer of at least 1, not {number!r}")
    return number


def batches(
    things: Iterable[T],
    size_of: Callable[[T], int],
    bytes_max: int = VALUE_BYTES_MAX,
    items_max: int = BATCH_ITEMS_MAX,
) -> Iterator[list[T]]:
    """Split into lists that each fit one transaction."""
    batch: list[T] = []
    size = 0
    for thing in things:
        added = size_of(thing)
        if batch and (len(batch) == items_max or size + added > bytes_max):
            yield batch
            batch, size = [], 0
        batch.append(thing)
        size += added
    if batch:
        yield batch


def large_batches(operations: Iterable[AnOperation]) -> Iterator[list[AnOperation]]:
    """Split into lists that each fit one transaction once they are `grouped`."""
    return batches(operations, lambda one: one.message.ByteSize(), items_max=GROUPED_ITEMS_MAX)


def when(*conditions: Condition) -> TxnParts:
    return TxnParts().compare(*conditions)


def as_range(result: OperationResult) -> RangeResult:
    assert isinstance(result, RangeResult), f"a range was answered with {result!r}"
    return result


def as_txn(result: OperationResult) -> TxnResult:
    assert isinstance(result, TxnResult), f"a transaction was answered with {result!r}"
    return result


def attempts(
    context: Context,
    call_for: Callable[[bool], calls.PreparedCall[T]],
    is_final: Callable[[EtcrayError], bool] = lambda _: False,
) -> Steps[tuple[T, bool]]:
    """Send with retries. Returns the response, and whether an earlier copy of the request may have been
    applied; `call_for` gets that flag too. Once it is set, every failure becomes NotAnsweredError."""
    deadline = context.clock() + context.retry_seconds
    is_resent = False
    while True:
        call = call_for(is_resent)
        try:
            return (yield call), is_resent
        except EtcrayError as error:
            # etcd up to 3.5 reports its own timeouts with the code Unknown.
            is_open = isinstance(error, NotAnsweredError) or (
                error.code is Code.UNKNOWN and error.message.startswith("context ")
            )
            is_resent = is_resent or (is_open and call.writes)
            if not (is_open or _is_temporary(error)) or is_final(error) or context.clock() >= deadline:
                if is_resent and not isinstance(error, NotAnsweredError):
                    raise NotAnsweredError(error.code, error.message) from error
                raise
        yield Pause(RETRY_PAUSE_SECONDS * context.random.uniform(0.5, 1.5))


def _is_temporary(error: EtcrayError) -> bool:
    if isinstance(error, ExhaustedError):
        return error.message == store.REQUEST_TOO_MANY_REQUESTS.message
    return isinstance(error, UnavailableError) and error.is_passing


def send(context: Context, call: calls.PreparedCall[T]) -> Steps[T]:
    """Send, with retries, a request that does no harm if it is applied twice, or late."""
    return (yield from attempts(context, lambda _: call))[0]


def repeatable(call: calls.PreparedCall[T]) -> calls.PreparedCall[T]:
    """Mark a write as safe to resend: its errors mean the same after an unanswered attempt."""
    return replace(call, writes=False)


def commit(context: Context, parts: TxnParts) -> Steps[tuple[TxnResult, bool]]:
    """Commit like `send`, and also return whether an earlier copy of the request may have been applied."""
    call = calls.txn(parts.request())
    return (yield from attempts(context, lambda _: call))


def read(context: Context, *ranges: Range) -> Steps[list[RangeResult]]:
    """Read all ranges at one revision."""
    answer, _ = yield from commit(context, TxnParts().then(*ranges))
    return [as_range(response) for response in answer.responses]


def read_groups(context: Context, groups: Sequence[Sequence[Range]]) -> Steps[list[list[RangeResult]]]:
    """Read each group at one revision, with as many groups in a request as fit."""
    size = TXN_OPS_MAX // max(map(len, groups), default=1)
    found: list[list[RangeResult]] = []
    for start in range(0, len(groups), size):
        some = groups[start : start + size]
        results = iter((yield from read(context, *itertools.chain(*some))))
        found += [list(itertools.islice(results, len(group))) for group in some]
    return found


def get(context: Context, key: bytes) -> Steps[KeyValue | None]:
    return calls.first((yield from send(context, calls.range(key, None, {}))))


def object_names(context: Context, folder: bytes) -> Steps[list[str]]:
    """The names of all objects in the folder that have a key. Small objects share a read, and each read skips
    the rest of the object in which the last one ended."""
    found: list[str] = []
    start = folder
    while True:
        (page,) = yield from read(
            context, Range(start, prefix_end(folder), limit=NAMES_PAGE_KEYS, keys_only=True)
        )
        parts = [pair.key[len(folder) :].partition(b"/") for pair in page.kvs]
        found += map(unquote, dict.fromkeys(name for name, slash, _ in parts if name and slash))
        if not page.more:
            return found
        name, slash, _ = parts[-1]
        start = prefix_end(folder + name + slash) if slash else page.kvs[-1].key + b"\0"


def delete_object(context: Context, prefix: bytes) -> Steps[None]:
    """Delete an object's keys except its receipts, which a retry in progress needs. Receipts sort before all
    letters."""
    return delete_once(context, prefix, [Delete(prefix + b"a", prefix_end(prefix))])


def delete_once(context: Context, prefix: bytes, deletes: Sequence[Delete]) -> Steps[None]:
    """A full store refuses the receipt. It refuses new keys too, so a repetition finds none to delete."""
    try:
        yield from once(context, prefix, [], deletes)
    except ExhaustedError:
        yield from commit(context, TxnParts().then(*deletes))


def kept_lease(context: Context, ttl: int, *, has_standby: bool = False) -> Steps[OwnedLease]:
    while True:
        asked_at = context.clock()
        granted = yield from send(context, calls.grant_lease(ttl, 0))
        # The TTL counts from the first attempt. After a slow grant, too little of it may be left to renew.
        if context.clock() - asked_at < granted.ttl / 2:
            break
        asked_at = context.clock()
        if (yield from send(context, calls.keep_alive(granted.id))).ttl > 0:
            break
    lease: OwnedLease = yield Keep(granted, asked_at + granted.ttl, has_standby)
    return lease


def revoke(context: Context, lease: OwnedLease) -> Steps[bool]:
    """Revoke the lease. Returns False if it had expired, or another client had revoked it."""
    lease.check_process()
    has_ended, was_released = lease.has_ended(context.clock()), lease.is_released
    lease.is_abandoned = lease.is_released = True
    try:
        yield from send(context, replace(calls.revoke_lease(lease.id), writes=True))
    except NotFoundError:
        return was_released and not has_ended
    except NotAnsweredError as error:
        if error.code is not Code.NOT_FOUND:  # else the copy without an answer may have revoked it
            raise
    return not has_ended


@dataclass(frozen=True, slots=True)
class Applied:
    succeeded: bool
    revision: int
    responses: tuple[OperationResult, ...] | None
    """The responses are None if the reply was lost, and the outcome is known from the receipt."""


def once(
    context: Context,
    prefix: bytes,
    conditions: Sequence[Condition],
    then: Iterable[Operation],
    otherwise: Sequence[Range] = (),
) -> Steps[Applied]:
    """A transaction that takes effect once, however often it has to be sent.

    It also writes a receipt: a key that only this client uses, with a growing sequence number and the
    outcome. A copy that finds its number there, or a later one, changes nothing. Receipts expire with a
    lease, after which a late copy fails because that lease is missing. `then` is iterated anew for each copy.
    """
    return with_receipt(context, prefix, partial(_commit_once, context, conditions, then, otherwise))


class Receipt(NamedTuple):
    key: bytes
    sequence: bytes
    lease: int


def with_receipt(context: Context, prefix: bytes, write: Callable[[Receipt], Steps[T]]) -> Steps[T]:
    """Run `write` with a receipt whose key no other request uses meanwhile.

    The receipt stays out of a user's prefix, unless a permission or a quota refuses it elsewhere. A prefix
    that contains `SHARED_RECEIPTS` keeps its own, because a transaction cannot both clear and write a key.

    `write` runs again only after a refusal, which means that no copy of its request can be applied: after an
    unanswered copy, `attempts` raises NotAnsweredError instead. So all copies that count have one receipt."""
    is_of_user = not (prefix.startswith(OWN_PREFIX) or SHARED_RECEIPTS.startswith(prefix))
    if not is_of_user or not (yield from _may_share(context)):
        return (yield from _with_receipt_in(context, prefix, write))
    sent: list[Receipt] = []

    def noting(receipt: Receipt) -> Steps[T]:
        sent.append(receipt)
        return write(receipt)

    try:
        return (yield from _with_receipt_in(context, SHARED_RECEIPTS, noting))
    except (AccessDeniedError, ExhaustedError) as error:
        if not sent or not (yield from _may_be_refused(context, sent[-1], error)):
            raise
    result = yield from _with_receipt_in(context, prefix, write)
    context.note_lack(_SHARED_RECEIPTS_FEATURE)  # only now is it certain that the receipt was the reason
    context.receipts.is_permitted = False
    return result


def _may_share(context: Context) -> Steps[bool]:
    """A login asks first, with a deletion that never runs. If it tried the write itself, a lost refusal would
    leave that write's outcome unknown."""
    if context.lacks(_SHARED_RECEIPTS_FEATURE):
        return False
    if context.has_login and not context.receipts.is_permitted:
        key = receipt_key(SHARED_RECEIPTS, 0, 0)
        try:
            yield from send(
                context, repeatable(calls.txn(when().then(Range(key)).otherwise(Delete(key)).request()))
            )
        except AccessDeniedError as error:
            if error.code is not Code.PERMISSION_DENIED:
                raise
            context.note_lack(_SHARED_RECEIPTS_FEATURE)
            return False
        context.receipts.is_permitted = True
    return True


def _may_be_refused(context: Context, receipt: Receipt, error: EtcrayError) -> Steps[bool]:
    """Whether the receipt may be what the store refused. etcd applies the write that exceeds its quota, and
    reports NO_SPACE all the same."""
    if error.message != store.NO_SPACE.message:
        return error.code is Code.PERMISSION_DENIED
    stored = yield from get(context, receipt.key)
    return stored is None or stored.value < receipt.sequence


def _with_receipt_in(context: Context, prefix: bytes, write: Callable[[Receipt], Steps[T]]) -> Steps[T]:
    """Run `write`, and once more with a new lease if the receipt's lease may be why it was refused."""
    receipts = context.receipts
    try:
        slot = receipts.free_slots.pop()
    except IndexError:
        slot = next(context.numbers)
    try:
        lease = yield from _receipt_lease(context)
        try:
            return (yield from _with_lease(context, prefix, lease, slot, write))
        except NotFoundError:  # nothing was applied; the missing lease may be that of the receipts
            pass
        except AccessDeniedError:  # a put needs the permission to write every key of its lease
            if lease == receipts.lease[0] != receipts.used_lease:
                raise
        if lease == receipts.lease[0]:
            receipts.lease = (0, 0.0)
        return (yield from _with_lease(context, prefix, (yield from _receipt_lease(context)), slot, write))
    finally:
        receipts.free_slots.append(slot)


def _with_lease(
    context: Context, prefix: bytes, lease: int, slot: int, write: Callable[[Receipt], Steps[T]]
) -> Steps[T]:
    receipt = Receipt(receipt_key(prefix, lease, slot), b"%016d" % next(context.numbers), lease)
    receipts, may_be_applied = context.receipts, True
    try:
        return (yield from write(receipt))
    except AccessDeniedError:
        may_be_applied = False
        raise
    finally:
        if may_be_applied and lease == receipts.lease[0]:
            receipts.used_lease = lease


def _receipt_lease(context: Context) -> Steps[int]:
    receipts = context.receipts
    for _ in range(GRANT_PAUSES_MAX):
        lease, used_until = receipts.lease
        if lease and context.clock() < used_until:
            return lease
        if not receipts.is_granting:
            break
        yield Pause(GRANT_PAUSE_SECONDS)
    receipts.is_granting = True
    try:
        ttl = RECEIPT_LEASE_USE_SECONDS + 2 * int(context.retry_seconds + 1)
        lease = (yield from send(context, calls.grant_lease(ttl, 0))).id
        receipts.lease = (lease, context.clock() + RECEIPT_LEASE_USE_SECONDS)
    finally:
        receipts.is_granting = False
    return lease


def _commit_once(
    context: Context,
    conditions: Sequence[Condition],
    then: Iterable[Operation],
    otherwise: Sequence[Range],
    receipt: Receipt,
) -> Steps[Applied]:
    key, number, lease = receipt

    def call_for(is_resent: bool) -> calls.PreparedCall[TxnResult]:
        parts = when(*conditions).then(*then, Put(key, number + b"+", lease=lease)).otherwise(*otherwise)
        if is_resent:  # the first copy must not succeed after this one has reported a failure
            parts.otherwise(Put(key, number + b"-", lease=lease))
        return calls.txn(when(Value(key) > number).then(Range(key)).otherwise(Nested(parts)).request())

    answer, is_resent = yield from attempts(context, call_for)
    if answer.succeeded and not is_resent:
        context.receipts.lease = (0, 0.0)  # the next receipt gets another key
        raise NotAnsweredError(Code.ABORTED, f"another client has written this request's receipt {key!r}")
    if answer.succeeded:
        (stored,) = as_range(answer.responses[0]).kvs
        return Applied(stored.value.endswith(b"+"), stored.mod_revision, None)
    inner = as_txn(answer.responses[0])
    return Applied(inner.succeeded, answer.revision, inner.responses)


def first_of(choices: Sequence[Nested]) -> Nested:
    """Run only the first transaction whose conditions hold. None of them may have an `otherwise`."""
    first = Nested(TxnParts())
    level = first.message
    level.CopyFrom(choices[0].message)
    for choice in choices[1:]:
        level = level.request_txn.failure.add()
        level.CopyFrom(choice.message)
    return first


def outcomes(result: OperationResult) -> list[bool]:
    """Whether each transaction that `first_of` has tried succeeded."""
    tried = as_txn(result)
    return (
        [tried.succeeded]
        if tried.succeeded or not tried.responses
        else [False, *outcomes(tried.responses[0])]
    )


class IfAbsent(Nested):
    """Creates an empty key and runs the operations, unless that key exists."""

    def __init__(self, key: bytes, *operations: Operation) -> None:
        self.message = rpc_pb2.RequestOp()  # built in place, because `put_new` makes thousands
        txn = self.message.request_txn
        txn.compare.add(key=key, target=rpc_pb2.Compare.CREATE, create_revision=0)
        txn.success.add().request_put.key = key
        for operation in operations:
            txn.success.add().CopyFrom(operation.message)
        self.key = key


class Unless(Nested):
    """Runs the operations if the condition does not hold."""

    def __init__(self, condition: Condition, *operations: Operation) -> None:
        super().__init__(when(condition).otherwise(*operations))


def distinct(operations: Iterable[AnOperation]) -> list[AnOperation]:
    """Keep only the first `IfAbsent` of each key, because a transaction may not name a key in two puts."""
    kept: dict[bytes | int, AnOperation] = {}
    for number, operation in enumerate(operations):
        kept.setdefault(operation.key if isinstance(operation, IfAbsent) else number, operation)
    return list(kept.values())


def grouped(operations: Sequence[Operation], conditions: int) -> Sequence[Operation]:
    """Wrap the operations in nested transactions if there are too many for one transaction of `once`."""
    room = TXN_OPS_MAX - 1
    guarded = [one.message.request_txn for one in operations if isinstance(one, IfAbsent | Unless)]
    if own := [len(txn.success) + len(txn.failure) for txn in guarded]:
        operations, room = distinct(operations), room - max(own)
    if len(operations) < room:
        return operations
    size = max(1, room - max(conditions, TXN_OPS_MAX // 2))
    return [Nested(TxnParts().then(*operations[at : at + size])) for at in range(0, len(operations), size)]
