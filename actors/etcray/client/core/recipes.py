# etcray: pure
"""The protocols of locks and elections, as generators of `steps`.

The keys are those of etcd's Go package `concurrency`, so its users, such as `etcdctl lock` and `elect`, share
the queue with this client:

1. Each contender puts the key `name/<lease in hexadecimal>` with its lease, unless the key exists.
2. The contender whose key was created first holds the lock, or leads. The key's create revision is the place
   in the queue, and the fencing token: it grows from holder to holder.
3. Each of the others waits for the deletion of the newest key that is older than its own, and then reads
   its own key and the older ones. So a release wakes only one waiter.
4. Releasing is deleting the key, which the end of the lease does as well.

Every step is idempotent, so a request without a response is sent again.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from etcray.client.compare import Condition, CreateRevision
from etcray.client.core import calls
from etcray.client.core.leases import OwnedLease, note_seen
from etcray.client.core.loans import Loan
from etcray.client.core.requests import Delete, DeleteOptions, Operation, Put, Range, RangeOptions, TxnParts
from etcray.client.core.steps import Context, Steps, Wait
from etcray.client.errors import LeaseLostError, NotLeaderError
from etcray.client.results import KeyValue, RangeResult, TxnResult
from etcray.client.values import Data, prefix_end, to_bytes
from etcray_storage.errors import Code

WATCH_SECONDS_MAX: Final = 86_400.0
"""The limit of one wait. It is long because a watch survives an outage, while the read after it would
fail."""


@dataclass(frozen=True, slots=True)
class Place:
    """A place in a queue. It is kept as long as the key exists."""

    prefix: bytes
    key: bytes
    lease_id: int
    create_revision: int
    revision: int
    """A revision of the store at which this place was first in the queue."""

    @property
    def is_taken(self) -> Condition:
        """A transaction condition that holds while the key exists."""
        return CreateRevision(self.key) == self.create_revision


class PlaceHolder:
    """The state of a held lock or leadership, for both clients."""

    def __init__(self, name: Data) -> None:
        self.name = name
        self._place: Place | None = None

    @property
    def _held(self) -> Place:
        assert self._place is not None, f"{self.name!r} is not held by this instance"
        return self._place

    @property
    def place(self) -> Place:
        note_seen(self._held.lease_id)
        return self._held

    @property
    def key(self) -> bytes:
        """The key that exists while the lock or leadership is held."""
        return self.place.key

    @property
    def fencing_token(self) -> int:
        """The key's create revision, which increases with each new holder."""
        return self._held.create_revision

    @property
    def revision(self) -> int:
        """The store's revision at which the lock or leadership was acquired."""
        return self._held.revision

    @property
    def is_held(self) -> Condition:
        """A transaction condition that holds only while the lock or leadership is still held."""
        return self._held.is_taken


# --- locks ------------------------------------------------------------------------------------


def acquire(
    context: Context, name: Data, source: OwnedLease | Loan, timeout: float | None
) -> Steps[Place | None]:
    """Wait for the lock, with a session's lease or a loan; None after `timeout` seconds. A caller that does
    not get it has to `leave`. Raises LeaseLostError."""
    deadline = context.deadline(None if timeout is None else max(0.0, timeout))
    if isinstance(source, Loan):
        entered = yield from source.begin(lambda: source.send(_enter(name, source.lease, b"")))
        return (yield from _await_turn(context, entered, source.lease, deadline))
    return (yield from _await_turn(context, (yield _enter(name, source, b"")), source, deadline))


def leave(name: Data, lease_id: int) -> calls.Call[bool]:
    """Release the lock, or leave its queue, and return whether the key existed. No other client uses this
    key, so the call may be repeated."""
    call = replace(calls.delete(_place_key(name, lease_id), None, DeleteOptions()), writes=False)
    return calls.mapped(call, lambda answer: answer.deleted > 0)


# --- elections --------------------------------------------------------------------------------


def campaign(context: Context, name: Data, lease: OwnedLease, value: Data) -> Steps[Place | None]:
    """Wait until elected. Raises LeaseLostError."""
    entered: _Entered = yield _enter(name, lease, to_bytes(value))
    if entered.value != to_bytes(value):
        yield from proclaim(entered.place, value)
    return (yield from _await_turn(context, entered, lease, context.deadline(None)))


def proclaim(place: Place, value: Data) -> Steps[int]:
    """Change the leader's value, and return the revision. Raises NotLeaderError if the key is gone."""
    put = Put(place.key, value, lease=place.lease_id)
    answer: TxnResult = yield _transaction(place.is_taken, [put], [])
    if not answer.succeeded:
        raise NotLeaderError(Code.FAILED_PRECONDITION, "election: not leader")
    return answer.revision


def resign(place: Place) -> calls.Call[TxnResult]:
    """Give up the leadership. It is no error if the key is already gone."""
    return _transaction(place.is_taken, [Delete(place.key)], [])


def leader(name: Data) -> calls.Call[RangeResult]:
    """The oldest key is the leader's."""
    return calls.range(
        _prefix(name), None, RangeOptions(prefix=True, sort="create", descending=False, limit=1)
    )


def await_leader(name: Data) -> Steps[tuple[KeyValue, int]]:
    """The current leader, or the next one if there is none, and a revision at which it led."""
    prefix = _prefix(name)
    while not (found := (yield leader(name))).kvs:
        end = prefix_end(prefix)
        if puts := (yield Wait(prefix, end, found.revision, WATCH_SECONDS_MAX, lambda e: not e.is_delete)):
            return puts[0].kv, puts[0].revision
    return found.kvs[0], found.revision


# --- what both are made of --------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Entered:
    place: Place
    value: bytes
    is_first: bool
    before: KeyValue | None
    """The newest of the older keys, if it is known."""


def _prefix(name: Data) -> bytes:
    return to_bytes(name) + b"/"


def _place_key(name: Data, lease_id: int) -> bytes:
    return _prefix(name) + b"%x" % lease_id


def _transaction(
    condition: Condition, then: Iterable[Operation], otherwise: Iterable[Operation]
) -> calls.Call[TxnResult]:
    """An idempotent transaction, which may therefore be resent."""
    parts = TxnParts().compare(condition).then(*then).otherwise(*otherwise)
    return replace(calls.txn(parts.request()), writes=False)


def _enter(name: Data, lease: OwnedLease, value: bytes) -> calls.Call[_Entered]:
    """Put our key, or find the one that we put before."""
    prefix, key = _prefix(name), _place_key(name, lease.id)
    oldest, newest = (
        Range(prefix, prefix=True, sort="create", descending=descending, limit=1)
        for descending in (False, True)
    )

    def read(answer: TxnResult) -> _Entered:
        other = calls.first(answer.responses[0])
        place = Place(prefix, key, lease.id, answer.revision, answer.revision)
        if answer.succeeded:
            return _Entered(place, value, other is None, other)
        (ours,) = answer.responses[1].kvs
        return _Entered(replace(place, create_revision=ours.create_revision), ours.value, other == ours, None)

    put = Put(key, value, lease=lease)
    return calls.mapped(_transaction(CreateRevision(key) == 0, [newest, put], [oldest, Range(key)]), read)


def _await_turn(
    context: Context, entered: _Entered, lease: OwnedLease, deadline: float
) -> Steps[Place | None]:
    """Wait until no older key is left; None at the deadline."""
    place, before, revision = entered.place, entered.before, entered.place.revision
    if entered.is_first:
        return place
    older = Range(
        place.prefix,
        prefix=True,
        sort="create",
        descending=True,
        limit=1,
        max_create_revision=place.create_revision - 1,
    )
    while True:
        if before is not None:
            if (left := deadline - context.clock()) <= 0:
                return None
            seconds = min(left, WATCH_SECONDS_MAX)
            yield Wait(before.key, None, revision, seconds, lambda event: event.is_delete, lease)
            if lease._is_lost:
                raise lease.loss()
        answer: TxnResult = yield _transaction(place.is_taken, [older], [])
        if not answer.succeeded:
            raise LeaseLostError(Code.NOT_FOUND, f"lease {place.lease_id:x} was lost while waiting")
        before, revision = calls.first(answer.responses[0]), answer.revision
        if before is None:
            return replace(place, revision=revision)
