# etcray: pure
"""The protocols of a queue that keep no state: putting, acknowledging, recovery and administration."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final
from urllib.parse import unquote

from msgspec.structs import replace

from etcray.client.compare import Condition, ModRevision
from etcray.client.objects import codecs, steps
from etcray.client.objects.errors import FencedError
from etcray.client.objects.queue_items import (
    CONSUMER_GONE,
    QUEUES,
    SECOND_NS,
    DeadLetter,
    Item,
    Layout,
    QueueStats,
    encode_item,
    id_in,
    item_in,
    move,
    time_in,
)
from etcray.client.objects.steps import BATCH_ITEMS_MAX, Context, Pause, Steps, as_txn
from etcray.client.requests import Delete, Operation, Put, Range, TxnParts
from etcray.client.results import KeyValue
from etcray.client.values import prefix_end
from etcray_storage.errors import Code

JOIN_POLL_SECONDS: Final = 0.2


def put(context: Context, layout: Layout, items: Iterable[tuple[bytes, bytes]]) -> Steps[None]:
    """Keys and values, one transaction per batch."""
    for batch in steps.batches(items, lambda item: len(item[0]) + len(item[1])):
        yield from steps.once(context, layout.prefix, [], [Put(key, value) for key, value in batch])


def settle(
    context: Context,
    layout: Layout,
    deliveries: Sequence[tuple[bytes, int]],
    operations: Sequence[Operation],
    conditions: Sequence[Condition],
) -> Steps[bool]:
    """Delete active keys, given with their revisions, together with `operations`. False if a condition
    does not hold. Raises FencedError if one of the items is no longer this delivery's."""
    guards = [*(ModRevision(key) == revision for key, revision in deliveries), *conditions]
    writes = steps.grouped([*(Delete(key) for key, _ in deliveries), *operations], len(guards))
    if (yield from steps.once(context, layout.prefix, guards, writes)).succeeded:
        return True
    found = yield from steps.read(context, *(Range(key, keys_only=True) for key, _ in deliveries))
    for (key, revision), now in zip(deliveries, found, strict=True):
        if not now.kvs or now.kvs[0].mod_revision != revision:
            raise FencedError(
                Code.FAILED_PRECONDITION,
                f"message {id_in(key).decode()} was already settled, or returned to the queue because the "
                "consumer's lease expired; nothing was written",
            )
    return False


def move_all(
    context: Context, pairs: Iterable[KeyValue], target: Callable[[KeyValue], tuple[bytes, bytes]]
) -> Steps[int]:
    """Returns how many were moved; after a lost answer, that includes those that others moved."""
    moved = 0
    for batch in steps.batches(pairs, lambda pair: 3 * len(pair.key) + len(pair.value)):
        moves = TxnParts().then(*(move(pair, *target(pair)) for pair in batch))
        answer, is_resent = yield from steps.commit(context, moves)
        moved += sum(is_resent or as_txn(response).succeeded for response in answer.responses)
    return moved


def _move_prefix(
    context: Context, prefix: bytes, target: Callable[[KeyValue], tuple[bytes, bytes]]
) -> Steps[int]:
    """One pass in key order."""
    start, moved = prefix, 0
    while True:
        (page,) = yield from steps.read(context, Range(start, prefix_end(prefix), limit=BATCH_ITEMS_MAX))
        moved += yield from move_all(context, page, target)
        if not page.more:
            return moved
        start = page.kvs[-1].key + b"\0"


def recover(context: Context, layout: Layout) -> Steps[None]:
    """Take back the items of dead consumers, which can claim no more."""

    def target(pair: KeyValue) -> tuple[bytes, bytes]:
        item = item_in(pair)
        if item is None:
            return layout.dead + id_in(pair.key), pair.value
        return layout.after_failure(pair.key, item, CONSUMER_GONE, None)

    owners, consumers = yield from steps.read(
        context, Range(layout.owners, prefix=True), Range(layout.consumers, prefix=True)
    )
    for name in sorted({id_in(pair.key) for pair in owners} - {id_in(pair.key) for pair in consumers}):
        yield from _move_prefix(context, layout.active + name + b"/", target)
        yield from steps.commit(context, TxnParts().then(Delete(layout.owners + name)))


def _id_batches(ids: Sequence[str]) -> Iterable[list[str]]:
    if isinstance(ids, str):
        raise TypeError(f"ids is a list of ids: pass [{ids!r}]")
    return steps.batches(dict.fromkeys(ids), len)


def retry_dead(context: Context, layout: Layout, ids: Sequence[str] | None) -> Steps[int]:
    def target(pair: KeyValue) -> tuple[bytes, bytes]:
        item = item_in(pair)
        return layout.ready + id_in(pair.key), encode_item(replace(item, attempts=0)) if item else pair.value

    if ids is None:
        return (yield from _move_prefix(context, layout.dead, target))
    moved = 0
    for batch in _id_batches(ids):
        found = yield from steps.read(context, *(Range(layout.dead + one.encode()) for one in batch))
        moved += yield from move_all(context, (pair for one in found for pair in one), target)
    return moved


def delete_dead(context: Context, layout: Layout, ids: Sequence[str] | None) -> Steps[None]:
    if ids is None:
        yield from steps.commit(context, TxnParts().then(Delete(layout.dead, prefix=True)))
    for batch in _id_batches(ids or ()):
        yield from steps.commit(context, TxnParts().then(*(Delete(layout.dead + i.encode()) for i in batch)))


def dead_letters(
    context: Context, layout: Layout, codec: codecs.Codec, limit: int
) -> Steps[list[DeadLetter]]:
    (found,) = yield from steps.read(context, Range(layout.dead, prefix=True, limit=limit))
    letters = []
    for pair in found:
        item = item_in(pair) or Item(error="the value of this key is not a queue item")
        name = id_in(pair.key).decode(errors="replace")
        letters.append(DeadLetter(name, item.attempts, item.error, item, codec))
    return letters


def stats(context: Context, layout: Layout, name: str) -> Steps[QueueStats]:
    ready, active, *counts = yield from steps.read(
        context,
        Range(layout.ready, prefix=True, limit=1, keys_only=True),
        Range(layout.active, prefix=True, limit=1, sort="mod"),
        *(Range(p, prefix=True, count_only=True) for p in (layout.scheduled, layout.dead, layout.consumers)),
    )
    delayed, dead, consumers = (found.count for found in counts)
    now = context.wall_ns() / SECOND_NS
    oldest = max(0.0, now - time_in(ready.kvs[0].key, layout.ready) / SECOND_NS) if ready.kvs else None
    slowest = item_in(active.kvs[0]) if active.kvs else None
    longest = max(0.0, now - slowest.since) if slowest else None
    return QueueStats(name, ready.count, delayed, active.count, dead, consumers, oldest, longest)


def join(context: Context, layout: Layout, timeout: float | None) -> Steps[bool]:
    deadline = context.deadline(timeout)
    unfinished = [
        Range(p, prefix=True, count_only=True) for p in (layout.ready, layout.scheduled, layout.active)
    ]
    while any(found.count for found in (yield from steps.read(context, *unfinished))):
        left = deadline - context.clock()
        if left <= 0:
            return False
        yield Pause(min(left, JOIN_POLL_SECONDS))
    return True


def names(context: Context) -> Steps[list[str]]:
    """Of all queues that have a key: one read for each."""
    found: list[str] = []
    start = QUEUES
    while True:
        (page,) = yield from steps.read(context, Range(start, prefix_end(QUEUES), limit=1, keys_only=True))
        if not page.kvs:
            return found
        name, slash, _ = page.kvs[0].key[len(QUEUES) :].partition(b"/")
        if name and slash:
            found.append(unquote(name))
        start = prefix_end(QUEUES + name + slash) if slash else page.kvs[0].key + b"\0"
