# etcray: pure
"""The protocols of locks and elections, as generators of `steps`.

The keys are those of etcd's Go package `concurrency`, so its users, such as `etcdctl lock` and `elect`, share
the queue with this client:

1. Each contender puts the key `name/<lease in hexadecimal>` with its lease, unless the key exists. A
   lock's value names the process (`lock_holders`), and an election's is the user's.
2. The contender whose key was created first holds the lock, or leads. The key's create revision is the place
   in the queue, and the fencing token: it grows from holder to holder.
3. Each of the others waits for the deletion of the newest key that is older than its own, and then reads
   its own key and the older ones. So a release wakes only one waiter.
4. Releasing is deleting the key, which the end of the lease does as well.

etcd's package takes every key below `name/` for a contender, and so waits for ordinary keys and for the locks
of longer names. This client skips those. Both wait for every real contender, so they exclude each other.

Every step is idempotent, so a request without a response is sent again.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from etcray.client.compare import Condition, CreateRevision
from etcray.client.core import calls
from etcray.client.core.holder_lease import HolderLease
from etcray.client.core.leases import OwnedLease
from etcray.client.core.requests import Delete, DeleteOptions, Operation, Put, Range, RangeOptions, TxnParts
from etcray.client.core.steps import Context, Steps, Wait
from etcray.client.core.watching import WatchEvent
from etcray.client.errors import CompactedError, LeaseLostError, NotLeaderError
from etcray.client.results import KeyValue, RangeResult, TxnResult
from etcray.client.values import Data, prefix_end, to_bytes
from etcray_storage.errors import Code
from etcray_storage.protocol import deadlines

WATCH_SECONDS_MAX: Final = 86_400.0
"""The limit of one wait. It is long because a watch survives an outage, while the read after it would
fail."""

PEEK_KEYS: Final = 8
"""The keys that a request reads at one end of a queue. If none is a contender, the whole prefix is read."""
PAGE_KEYS: Final = 500

_GENERATED_LEASE_ID: Final = re.compile(rb"[0-9a-f]{8,16}")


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
    def place(self) -> Place:
        assert self._place is not None, f"{self.name!r} is not held by this instance"
        return self._place

    @property
    def key(self) -> bytes:
        """The key that exists while the lock or leadership is held."""
        return self.place.key

    @property
    def fencing_token(self) -> int:
        """The key's create revision, which increases with each new holder."""
        return self.place.create_revision

    @property
    def revision(self) -> int:
        """The store's revision at which the lock or leadership was acquired."""
        return self.place.revision

    @property
    def is_held(self) -> Condition:
        """A transaction condition that holds only while the lock or leadership is still held."""
        return self.place.is_taken


# --- locks ------------------------------------------------------------------------------------


def acquire(
    context: Context, name: Data, source: OwnedLease | HolderLease, holder: bytes, timeout: float | None
) -> Steps[Place | None]:
    """Wait for the lock, with a session's lease or its own; None after `timeout` seconds. A caller that does
    not get it has to `leave`. Raises LeaseLostError."""
    deadline = context.deadline(None if timeout is None else max(0.0, timeout))
    if isinstance(source, HolderLease):
        entered = yield from source.begin(lambda: source.send(_enter(name, source.lease, holder)))
        return (yield from _await_turn(context, entered, source.lease, deadline))
    return (yield from _await_turn(context, (yield _enter(name, source, holder)), source, deadline))


def leave(name: Data, lease_id: int) -> calls.PreparedCall[bool]:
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


def resign(place: Place) -> calls.PreparedCall[TxnResult]:
    """Give up the leadership. It is no error if the key is already gone."""
    return _transaction(place.is_taken, [Delete(place.key)], [])


def leader(name: Data) -> Steps[tuple[KeyValue | None, int]]:
    """The oldest contender, if there is one, and the revision of the read."""
    prefix = _prefix(name)
    options = RangeOptions(prefix=True, sort="create", descending=False, limit=PEEK_KEYS)
    while True:
        found: RangeResult = yield calls.range(prefix, None, options)
        with suppress(CompactedError):
            contenders = yield from _contenders(prefix, found, found.revision)
            return min(contenders, key=_position, default=None), found.revision


def await_leader(name: Data) -> Steps[tuple[KeyValue, int]]:
    """The current leader, or the next one if there is none, and a revision at which it led."""
    prefix = _prefix(name)

    def is_campaign(event: WatchEvent) -> bool:
        return not event.is_delete and _is_contender(prefix, event.kv)

    while True:
        found, revision = yield from leader(name)
        if found is not None:
            return found, revision
        if puts := (yield Wait(prefix, prefix_end(prefix), revision, WATCH_SECONDS_MAX, is_campaign)):
            return puts[0].kv, puts[0].revision


# --- what both are made of --------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Entered:
    place: Place
    value: bytes
    is_first: bool
    before: KeyValue | None
    """The newest of the older contenders, if it is known."""


def _prefix(name: Data) -> bytes:
    return to_bytes(name) + b"/"


def _place_key(name: Data, lease_id: int) -> bytes:
    return _prefix(name) + b"%x" % lease_id


def _is_contender(prefix: bytes, pair: KeyValue) -> bool:
    """Whether the key is named after its lease; some of etcd's clients write that in decimal. A leader that
    resumes with a new lease keeps its key, so a name that looks like another lease's counts too."""
    rest = pair.key[len(prefix) :]
    return (
        pair.lease != 0
        and not deadlines.is_deadline(pair.lease)
        and (
            rest in (b"%x" % pair.lease, b"%d" % pair.lease)
            or _GENERATED_LEASE_ID.fullmatch(rest) is not None
        )
    )


def _position(pair: KeyValue) -> int:
    return pair.create_revision


def _contenders(prefix: bytes, peeked: RangeResult, revision: int) -> Steps[list[KeyValue]]:
    """The contenders among the keys at one end of a queue. If other keys hide them, all contenders at the
    `revision` of that read. Raises CompactedError."""
    found = [pair for pair in peeked.kvs if _is_contender(prefix, pair)]
    start, more = prefix, peeked.more and not found
    while more:
        options = RangeOptions(revision=revision, limit=PAGE_KEYS)
        page: RangeResult = yield calls.range(start, prefix_end(prefix), options)
        found += (pair for pair in page.kvs if _is_contender(prefix, pair))
        if more := page.more:
            start = page.kvs[-1].key + b"\0"
    return found


def _transaction(
    condition: Condition, then: Iterable[Operation], otherwise: Iterable[Operation]
) -> calls.PreparedCall[TxnResult]:
    """An idempotent transaction, which may therefore be resent."""
    parts = TxnParts().compare(condition).then(*then).otherwise(*otherwise)
    return replace(calls.txn(parts.request()), writes=False)


def _enter(name: Data, lease: OwnedLease, value: bytes) -> calls.PreparedCall[_Entered]:
    """Put our key, or find the one that we put before."""
    prefix, key = _prefix(name), _place_key(name, lease.id)
    oldest = Range(prefix, prefix=True, sort="create", descending=False, limit=1)
    newest = Range(prefix, prefix=True, sort="create", descending=True, limit=PEEK_KEYS)

    def read(answer: TxnResult) -> _Entered:
        peeked: RangeResult = answer.responses[0]
        place = Place(prefix, key, lease.id, answer.revision, answer.revision)
        if answer.succeeded:
            before = next((pair for pair in peeked.kvs if _is_contender(prefix, pair)), None)
            return _Entered(place, value, before is None and not peeked.more, before)
        (ours,) = answer.responses[1].kvs
        place = replace(place, create_revision=ours.create_revision)
        return _Entered(place, ours.value, calls.first(peeked) == ours, None)

    put = Put(key, value, lease=lease)
    return calls.mapped(_transaction(CreateRevision(key) == 0, [newest, put], [oldest, Range(key)]), read)


def _await_turn(
    context: Context, entered: _Entered, lease: OwnedLease, deadline: float
) -> Steps[Place | None]:
    """Wait until no older contender is left; None at the deadline."""
    place, before, revision = entered.place, entered.before, entered.place.revision
    if entered.is_first:
        return place
    older = Range(
        place.prefix,
        prefix=True,
        sort="create",
        descending=True,
        limit=PEEK_KEYS,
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
        before, revision = None, answer.revision
        try:
            contenders = yield from _contenders(place.prefix, answer.responses[0], revision)
        except CompactedError:
            continue
        ahead = (pair for pair in contenders if pair.create_revision < place.create_revision)
        before = max(ahead, key=_position, default=None)
        if before is None:
            return replace(place, revision=revision)
