# etcray: pure
"""Keeps queues from filling the store, and lets workers empty them when it is full.

A queue is a protocol on ordinary keys (`etcray.client.objects.queue_items`), so a write is judged by the keys
that its chosen branch adds and deletes. There are three kinds:

- A *move* turns items into at most as many items or records, of about the same size: a claim, a split, an
  acknowledgement, a failure. It always passes, as do consumers' own keys and whatever does not grow. So a
  backlog grows only by the errors of its items.
- Other *work* deletes an item too, but adds more: a large result, or several items for the next stage. It
  passes up to `WORKERS_FACTOR`. A nearly empty queue takes it even on a full store, or else a full stage
  could never feed the next.
- Any other write is a *producer's*. It passes up to `PRODUCERS_FACTOR`, and within all quotas.

The *room* is what all keys leave of `FILLED_PERCENT` of the quota. A queue may grow until its weight is some
factor times the room, as with the dynamic thresholds of a switch's buffer. So a queue always leaves room for
smaller ones, and together they stay below that share. As with etcd's quota, the write that crosses a limit
still passes.

The rule applies from cluster version QUEUE_SPACE on, and a change needs a new version. It never overrides a
NOSPACE alarm that is for a disk, or that a user raised.
"""

from __future__ import annotations

from dataclasses import dataclass
from heapq import nlargest
from operator import itemgetter
from typing import Final

from etcray_storage import errors
from etcray_storage.errors import NoRoomError, error_by_number
from etcray_storage.machine.alarms import Alarms
from etcray_storage.machine.plain import PUT, PlainTxn
from etcray_storage.machine.quotas import Quotas
from etcray_storage.machine.version import Version
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.freeable import FIELD_BYTES
from etcray_storage.mvcc.memory.queue_use import ITEM_WEIGHT, PACKS, queue_of, weight
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.rpc_pb2 import TxnRequest
from etcray_storage.protocol import versions
from etcray_storage.protocol.limits import KIB
from etcray_storage.protocol.own_keys import QUEUES, RECEIPTS, count_in
from etcray_storage.protocol.sliding_window import WINDOW_BYTES_MAX

FILLED_PERCENT: Final = 80
OTHERS_PERCENT_MAX: Final = 75
"""Other keys count with at most this share of the quota, so that they cannot lock out every queue."""
PRODUCERS_FACTOR: Final = 2
WORKERS_FACTOR: Final = 8
"""A queue that is alone in the store reaches these factors at 53 % and at 71 % of the quota."""
NEARLY_EMPTY_DIVISOR: Final = 64
"""A queue is nearly empty if its weight is at most the quota divided by this."""
OVERDRAFT_FACTOR: Final = 2
"""Beyond this many times a quota, only moves pass."""
FINISHED_GROWTH_MAX: Final = 1 * KIB
RETURNED_GROWTH_MAX: Final = 64 * KIB
"""What a move may add for each item that it deletes, and for each that it puts back, as with an error."""
CONSUMER_KEYS_MAX: Final = 65_536
"""The most keys in each of a queue's `_CONSUMER_FOLDERS` that pass for free."""
LEASES_MAX: Final = 131_072
"""A full store grants leases up to this number, because consumers and receipts need them."""
FULL_QUEUES_MAX: Final = 10
"""The most full queues that a member reports."""

Writes = dict[bytes, int | None]
"""The size of each new value, by key; None for a deletion."""

_DEAD: Final = b"dead/"
_ITEM_FOLDERS: Final = frozenset((b"ready/", b"scheduled/", b"active/", _DEAD))
_CONSUMER_FOLDERS: Final = frozenset((b"consumers/", b"owners/", b"throttle/", RECEIPTS))
_OTHERS: Final = b""
"""Stands in for a queue, for the keys that belong to none."""


@dataclass(slots=True)
class _Effect:
    """What a write does to some keys."""

    growth: int = 0
    taken: int = 0
    """The items that it deletes."""
    returned: int = 0
    """The items that it puts."""
    added: int = 0
    """The new items and records, without dead letters: those can cause no further work."""

    @property
    def allowance(self) -> int:
        return self.taken * FINISHED_GROWTH_MAX + min(self.taken, self.returned) * RETURNED_GROWTH_MAX

    @property
    def is_move(self) -> bool:
        return self.added <= self.taken and self.growth <= self.allowance

    def count(self, key: bytes, folder: bytes, before: int, after: int) -> None:
        self.growth += weight(key, after) - weight(key, before)
        if bool(before) == bool(after) or folder == PACKS:
            return
        if folder not in _ITEM_FOLDERS:
            self.added += bool(after)
        elif before:
            self.taken += count_in(key)
        else:
            self.returned += count_in(key)
            self.added += 0 if folder == _DEAD else count_in(key)


def _due_records(writes: Writes) -> set[bytes]:
    """The keys of the records that hold the due times of the delayed items without ids in this write."""
    puts = (key for key, size in writes.items() if size is not None and b"/scheduled/" in key)
    return {queue_of(key) + b"tasks/1/" + key.rpartition(b"/")[2] for key in puts}


def puts_into_queue(request: PlainTxn | TxnRequest) -> bool:
    """Whether any branch puts a key of a queue."""
    if isinstance(request, PlainTxn):
        return any(
            puts_into_queue(one.nested) if one.nested else one.kind == PUT and one.key.startswith(QUEUES)
            for one in request.success + request.failure
        )
    return any(
        puts_into_queue(one.request_txn)
        if one.HasField("request_txn")
        else one.request_put.key.startswith(QUEUES)
        for one in (*request.success, *request.failure)
    )


class QueueSpace:
    """It has no state of its own."""

    def __init__(self, store: Store, alarms: Alarms, quotas: Quotas, version: Version) -> None:
        self._store = store
        self._use = store.queues
        self._alarms = alarms
        self._quotas = quotas
        self._version = version

    def is_crowded(self) -> bool:
        """Whether any queue may have reached the producers' limit."""
        return self._exceeds(self._use.weight, PRODUCERS_FACTOR)

    def full_queues(self) -> tuple[bytes, ...]:
        """The prefixes of the largest queues that have reached the producers' limit. Any thread may ask."""
        if not self.is_crowded():
            return ()
        largest = nlargest(FULL_QUEUES_MAX, self._use.weights.copy().items(), key=itemgetter(1))
        return tuple(queue for queue, own in largest if self._exceeds(own, PRODUCERS_FACTOR))

    def is_in_force(self) -> bool:
        """Whether `check` replaces the usual checks of space, for a write that may put a key of a queue."""
        alarms = self._alarms
        if self._version.value < versions.QUEUE_SPACE or (alarms.no_space and not alarms.is_only_quota):
            return False
        return alarms.no_space or self._quotas.limits_queues or self.is_crowded()

    def may_grant(self, leases: int) -> bool:
        """Whether to grant one more lease in spite of NOSPACE. Nothing says who asks for it."""
        return self._use.weight > 0 and leases < LEASES_MAX and self.is_in_force()

    def check(self, writes: Writes) -> None:
        """Raises NoRoomError, or NO_SPACE if other keys are the reason."""
        whole, effects = _Effect(), dict[bytes, _Effect]()
        growths: dict[bytes, int] = {}
        due_records = _due_records(writes)
        for key, value_bytes in writes.items():
            queue = queue_of(key) if key.startswith(QUEUES) else _OTHERS
            folder = key[len(queue) : key.find(b"/", len(queue)) + 1] if queue else b""
            if folder in _CONSUMER_FOLDERS and self._is_free(key, queue, folder, value_bytes or 0):
                continue
            pair = self._store.index.pair(key)
            before = pairs.size(pair)
            after = 0 if value_bytes is None else len(key) + value_bytes + FIELD_BYTES
            if pair and value_bytes is not None:
                after = before + value_bytes - pairs.value_size(pair)
            growths[key] = after - before
            folder = PACKS if key in due_records else folder  # both only say where an item is
            whole.count(key, folder, before, after)
            effects.setdefault(queue, _Effect()).count(key, folder, before, after)
        others = effects.pop(_OTHERS, None)
        if others is not None:
            self._check_others(writes, others, whole, list(effects))
        if whole.is_move:
            return
        for queue, effect in effects.items():
            if not effect.is_move and not self._has_room(queue, effect, growths, is_work=whole.taken > 0):
                raise NoRoomError(queue)

    def _is_free(self, key: bytes, queue: bytes, folder: bytes, value_bytes: int) -> bool:
        """Whether this key of a consumer or a receipt is small, and one of few."""
        start = queue + folder
        return (
            len(key) - len(start) <= ITEM_WEIGHT
            and value_bytes <= WINDOW_BYTES_MAX
            and (queue in self._use.weights or not self._is_overdrawn())
            and self._store.index.count(start, start[:-1] + b"0") < CONSUMER_KEYS_MAX
        )

    def _check_others(self, writes: Writes, others: _Effect, whole: _Effect, queues: list[bytes]) -> None:
        """On a full store, work may write other keys in the space that it frees. Their own quotas hold."""
        puts = [(key, n) for key, n in writes.items() if n is not None and not key.startswith(QUEUES)]
        is_small = others.growth <= whole.allowance or whole.growth <= 0
        is_paid = whole.taken > 0 and (whole.is_move or (is_small and not self._is_overdrawn()))
        if puts and self._alarms.no_space and not is_paid:
            raise error_by_number(errors.NO_SPACE.number)
        self._quotas.check(puts, unless_over=queues if is_paid else [])

    def _has_room(self, queue: bytes, effect: _Effect, growths: dict[bytes, int], *, is_work: bool) -> bool:
        """An item that multiplies in its own queue counts as growth, whatever it frees. Else each refusal
        would pay for the next attempt, with the traceback that it adds to the item for free."""
        multiplies = effect.returned > effect.taken > 0
        for prefix, used, limit in self._quotas.all:
            if queue.startswith(prefix) or prefix.startswith(queue):
                growth = sum(one for key, one in growths.items() if key.startswith(prefix))
                grows = growth > 0 or (multiplies and queue.startswith(prefix))
                if grows and used + growth > limit * (OVERDRAFT_FACTOR if is_work else 1):
                    return False
        own = self._use.weights.get(queue, 0)
        if is_work and own <= self._quotas.store_bytes // NEARLY_EMPTY_DIVISOR:
            return not self._is_overdrawn()
        factor = WORKERS_FACTOR if is_work else PRODUCERS_FACTOR
        return not (self._alarms.no_space or self._exceeds(own, factor))

    def _exceeds(self, own: int, factor: int) -> bool:
        quota, use = self._quotas.store_bytes, self._use
        others = min(self._store.current_bytes - use.stored, quota * OTHERS_PERCENT_MAX // 100)
        return quota > 0 and own > factor * (quota * FILLED_PERCENT // 100 - others - use.weight)

    def _is_overdrawn(self) -> bool:
        used = self._store.current_bytes - self._use.stored + self._use.weight
        return 0 < self._quotas.store_bytes * OVERDRAFT_FACTOR < used
