# etcray: pure
"""The protocols of a queue that keep no state: putting, acknowledging, recovery and administration."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import Final

from msgspec.structs import replace

from etcray.client.compare import Condition, CreateRevision, Lease, ModRevision, Version
from etcray.client.core import expiry, steps
from etcray.client.core.requests import Delete, Nested, Operation, Put, Range, TxnParts
from etcray.client.core.steps import (
    BATCH_ITEMS_MAX,
    Context,
    IfAbsent,
    Pause,
    Steps,
    Wait,
    as_range,
    as_txn,
    when,
)
from etcray.client.errors import CompactedError, ExhaustedError, NotAnsweredError
from etcray.client.many import listed
from etcray.client.objects import codecs, updates
from etcray.client.objects.errors import FencedError
from etcray.client.objects.queue_items import (
    CONSUMER_GONE,
    PACK_BYTES_MAX,
    SECOND_NS,
    DeadLetter,
    Delivery,
    Item,
    Layout,
    QueueStats,
    count_in,
    due_ns_of,
    encode_item,
    escaped,
    has_id,
    has_priority,
    id_of,
    item_in,
    level_of,
    name_in,
    packed,
    record_in,
    replacing,
    stamp,
    unpacked,
)
from etcray.client.objects.queue_settlement import Crashed, after_crash
from etcray.client.results import KeyValue, OperationResult, PutResult, RangeResult, TxnResult
from etcray.client.values import prefix_end
from etcray_storage.errors import Code
from etcray_storage.protocol.own_keys import QUEUES

RECORD_READS_MAX: Final = 25
"""The records in one read. Each may hold a result."""
FRESH_PUTS_MAX: Final = 4_096
JOIN_POLL_SECONDS: Final = 0.2
JOIN_POLLS_MAX: Final = 3
JOIN_WAIT_SECONDS: Final = 5.0


def puts_of(
    layout: Layout, items: Sequence[tuple[bytes, Item]], due_ns: int | None
) -> list[Sequence[Operation]]:
    """The operations that enqueue the items of one call. Those of each inner list must go into the same
    transaction. Items with a delay, a priority or an id are not packed."""
    if items and has_id(items[0][0]):
        return [[layout.put_unless_known(name, item, due_ns)] for name, item in _first_of_each(items)]
    if due_ns is not None or (items and has_priority(items[0][0])):
        return [layout.put_item(name, item, due_ns) for name, item in items]
    packs = steps.batches(items, lambda entry: entry[1].size, PACK_BYTES_MAX)
    return [layout.put_ready(*packed(pack)) for pack in packs]


def _first_of_each(items: Sequence[tuple[bytes, Item]]) -> list[tuple[bytes, Item]]:
    """A transaction may not write a record twice."""
    return sorted({id_of(name): (name, item) for name, item in reversed(items)}.values(), key=itemgetter(0))


def put(
    context: Context, layout: Layout, items: Sequence[tuple[bytes, Item]], due_ns: int | None
) -> Steps[list[str]]:
    """Returns the ids of the items that were not added, because the queue knew them."""
    if items and has_id(items[0][0]):
        added: set[bytes] = set()
        for some in steps.batches(_first_of_each(items), lambda entry: entry[1].size):
            added.update((yield from _put_with_ids(context, layout, dict(some), due_ns)))
        return [id_of(name) for name, _ in items if name not in added]
    entries = puts_of(layout, items, due_ns)
    for batch in steps.batches(entries, lambda puts: sum(put.message.ByteSize() for put in puts)):
        puts = [put for entry in batch for put in entry]
        applied = yield from steps.once(context, layout.prefix, [], steps.grouped(puts, 0))
        if len(items) == 1:
            note_puts(context, layout, [items[0][0]], applied)
    return []


def note_puts(context: Context, layout: Layout, names: Iterable[bytes], applied: steps.Applied) -> None:
    """Lets a `result` that follows at once start without a read; see `queue_waits`."""
    fresh, now = context.receipts.fresh_puts, context.clock()
    if len(fresh) >= FRESH_PUTS_MAX:
        fresh.clear()
    for name in names if applied.succeeded and applied.responses is not None else ():
        fresh[layout.record_key(name)] = name, applied.revision, now


def _put_with_ids(
    context: Context, layout: Layout, items: dict[bytes, Item], due_ns: int | None
) -> Steps[list[bytes]]:
    """Returns the names that were added. The store does not see that an id is free if its record is overdue,
    or has its state after its name. Such a record is deleted, and its item is sent again."""
    added: list[bytes] = []
    while items:
        puts = [layout.put_unless_known(name, item, due_ns) for name, item in items.items()]
        applied = yield from steps.once(context, layout.prefix, [], puts)
        if applied.responses is not None:
            outcomes = zip(items, applied.responses, strict=False)
            new = [name for name, one in outcomes if not as_txn(one).succeeded]
            note_puts(context, layout, new, applied)
            added += new
        freed = []
        for name, pair in (yield from _records_at(context, layout, items.keys() - added, applied.revision)):
            record = record_in(pair)
            if record.name.encode() == name:
                added.append(name)
            elif record.state == "cancelled" or (yield from expiry.is_overdue(context, pair)):
                yield from steps.commit(context, TxnParts().then(replacing(pair)))
                freed.append(name)
        items = {name: items[name] for name in freed}
    return added


def _records_at(
    context: Context, layout: Layout, names: Iterable[bytes], revision: int
) -> Steps[list[tuple[bytes, KeyValue]]]:
    """The records that a put has met or written. Later ones could be those of other puts."""
    records: list[tuple[bytes, KeyValue]] = []
    for some in steps.batches(sorted(names), len, items_max=RECORD_READS_MAX):
        try:
            found = yield from steps.read(
                context, *(Range(layout.record_key(name), revision=revision) for name in some)
            )
        except CompactedError as error:
            message = "the store was compacted before the put's outcome was read: repeat it with the same ids"
            raise NotAnsweredError(Code.ABORTED, message) from error
        records += ((name, pair) for name, one in zip(some, found, strict=True) for pair in one)
    return records


def puts_if_new(
    layout: Layout, identities: Iterable[object], items: Sequence[tuple[bytes, Item]], due_ns: int | None
) -> list[IfAbsent]:
    """The store decides on each item, so they are not packed."""
    puts = []
    for identity, (name, item) in zip(identities, items, strict=True):
        key = layout.seen_key(identity)
        if item.pickle:  # Its consumer gets the classes that the JSON leaves out.
            codecs.check_comparable(identity)
        puts.append(IfAbsent(key, Put(layout.waiting_key(name, due_ns), encode_item(item))))
    return steps.distinct(puts)


def put_new(context: Context, layout: Layout, puts: Sequence[IfAbsent]) -> Steps[int]:
    """Returns how many items were added."""
    added = 0
    for batch in steps.large_batches(puts):
        applied = yield from steps.once(context, layout.prefix, [], steps.grouped(batch, 0))
        if applied.responses is not None:
            added += sum(map(_items_added, applied.responses))
            continue
        for some in steps.batches(batch, lambda one: len(one.key)):
            found = yield from steps.read(context, *(Range(one.key) for one in some))
            added += sum(pair.create_revision == applied.revision for one in found for pair in one)
    return added


def _items_added(result: OperationResult) -> int:
    if not isinstance(result, TxnResult) or not result.succeeded:
        return 0
    return 1 if isinstance(result.responses[0], PutResult) else sum(map(_items_added, result.responses))


def clear_seen(context: Context, layout: Layout) -> Steps[None]:
    yield from steps.commit(context, TxnParts().then(Delete(layout.seen, prefix=True)))


def forget(context: Context, layout: Layout, identity: object) -> Steps[bool]:
    return (yield from updates.remove(context, layout.seen_key(identity))) is not None


def split_ready(context: Context, layout: Layout, pair: KeyValue, item: Item, size: int) -> Steps[None]:
    """Split a ready pack into packs of `size` items."""
    items = list(unpacked(pair.key, item))
    pieces = (layout.put_ready(*packed(items[at : at + size])) for at in range(0, len(items), size))
    splitting = layout.leave_ready(pair, *(put for piece in pieces for put in piece))
    yield from steps.commit(context, TxnParts().then(splitting))


def split_active(context: Context, pair: KeyValue | None) -> Steps[None]:
    """Split an active pack into single items."""
    if pair is not None and (item := item_in(pair)) is not None:
        folder = pair.key.removesuffix(name_in(pair.key))
        puts = (Put(folder + name, encode_item(one)) for name, one in unpacked(pair.key, item))
        yield from steps.commit(context, TxnParts().then(replacing(pair, *puts)))


def _keys_of(context: Context, deliveries: Sequence[Delivery]) -> Steps[list[bytes]]:
    """The keys that hold exactly these items, after splitting the packs that also hold others."""
    counts = Counter(one.pack.key for one in deliveries if one.pack is not None)
    keys: dict[bytes, None] = {}
    split: set[bytes] = set()
    for one in deliveries:
        pack = one.pack
        if pack is not None and not pack.is_split and counts[pack.key] < count_in(pack.key):
            if pack.key not in split:
                yield from split_active(context, (yield from steps.get(context, pack.key)))
                split.add(pack.key)
            pack.is_split = True
        keys[one.key if pack is None or pack.is_split else pack.key] = None
    return list(keys)


def settle(
    context: Context,
    layout: Layout,
    deliveries: Sequence[Delivery],
    operations: Sequence[Operation],
    conditions: Sequence[Condition],
) -> Steps[bool]:
    """Delete delivered items together with `operations`. False if a condition does not hold. Raises
    FencedError if one of the items is no longer this delivery's."""
    deliveries = list({one.key: one for one in deliveries}.values())
    while True:
        keys = yield from _keys_of(context, deliveries)
        guards = [*(CreateRevision(key) > 0 for key in keys), *conditions]
        writes = steps.grouped([*map(Delete, keys), *operations], len(guards))
        # Without conditions a failure is rare, and not worth a larger request.
        reads = [Range(key, keys_only=True) for key in keys] if conditions else []
        applied = yield from steps.once(context, layout.prefix, guards, writes, reads)
        if applied.succeeded:
            return True
        if reads and applied.responses is not None:
            found = [as_range(response) for response in applied.responses[: len(keys)]]
        else:
            found = yield from steps.read(context, *(Range(key, keys_only=True) for key in keys))
        gone = {key for key, now in zip(keys, found, strict=True) if not now.kvs}
        if not gone:
            return False
        for one in deliveries:
            if one.key in gone:
                raise FencedError(
                    Code.FAILED_PRECONDITION,
                    f"message {id_of(name_in(one.key))} was already settled, was cancelled, or returned to "
                    "the queue because the consumer's lease expired; nothing was written",
                )
            if one.pack is not None and one.pack.key in gone:
                one.pack.is_split = True  # perhaps by another process: try the items' own keys


def mark_alone(
    context: Context, layout: Layout, consumer: bytes, delivery: Delivery
) -> Steps[Delivery | None]:
    """Make a crash count for this item, which is in no pack. None if it is no longer this delivery's. As with
    a claim, a copy that arrives after `close` does nothing."""
    item = replace(delivery.item, policy=replace(delivery.item.policy, is_shared=False))
    is_held = when(CreateRevision(delivery.key) > 0, Version(layout.consumers + consumer) == 1)
    answer, _ = yield from steps.commit(context, is_held.then(Put(delivery.key, encode_item(item))))
    return Delivery(delivery.key, item, None) if answer.succeeded else None


def move_all(
    context: Context, pairs: Iterable[KeyValue], target: Callable[[KeyValue], Sequence[Operation]]
) -> Steps[int]:
    """Replace each pair by its `target`, and return how many were moved. After a lost response, the count
    includes pairs that other clients moved."""
    return _commit_all(context, (replacing(pair, *target(pair)) for pair in pairs))


def _commit_all(context: Context, moves: Iterable[Nested]) -> Steps[int]:
    moved = 0
    for batch in steps.batches(moves, lambda move: move.message.ByteSize()):
        answer, is_resent = yield from steps.commit(context, TxnParts().then(*batch))
        moved += sum(is_resent or as_txn(response).succeeded for response in answer.responses)
    return moved


def _move_prefix(
    context: Context, prefix: bytes, target: Callable[[KeyValue], Sequence[Operation]]
) -> Steps[int]:
    """Move the items under `prefix` as `target` says, in one pass in key order."""
    return _each_page(context, prefix, lambda page: move_all(context, page, target))


def _each_page(
    context: Context, prefix: bytes, move: Callable[[Iterable[KeyValue]], Steps[int]]
) -> Steps[int]:
    start, moved = prefix, 0
    while True:
        (page,) = yield from steps.read(context, Range(start, prefix_end(prefix), limit=BATCH_ITEMS_MAX))
        moved += yield from move(page)
        if not page.more:
            return moved
        start = page.kvs[-1].key + b"\0"


def recover(context: Context, layout: Layout) -> Steps[None]:
    """Take back the items of dead consumers, which can claim no more."""

    def target(pair: KeyValue) -> list[Put]:
        item = item_in(pair)
        if item is None:
            return [Put(layout.dead + name_in(pair.key), pair.value)]
        return after_crash(layout, name_in(pair.key), item, Crashed(CONSUMER_GONE))

    owners, consumers = yield from steps.read(
        context, Range(layout.owners, prefix=True), Range(layout.consumers, prefix=True)
    )
    for name in sorted({name_in(pair.key) for pair in owners} - {name_in(pair.key) for pair in consumers}):
        held = layout.active + name + b"/"
        while (
            page := (yield from steps.read(context, Range(held, prefix=True, limit=BATCH_ITEMS_MAX)))[0]
        ).kvs:
            packs = [pair for pair in page if count_in(pair.key) > 1 and item_in(pair)]
            for pair in packs:
                yield from split_active(context, pair)
            yield from move_all(context, (pair for pair in page if pair not in packs), target)
        yield from steps.commit(context, TxnParts().then(Delete(layout.owners + name)))


def release_all(context: Context, layout: Layout, name: bytes) -> Steps[None]:
    """Return the items of the consumer with this name, without counting their attempts."""

    def target(pair: KeyValue) -> list[Put]:
        item = item_in(pair)
        if item is None:
            return [Put(layout.dead + name_in(pair.key), pair.value)]
        return layout.after_release(name_in(pair.key), item)

    yield from _move_prefix(context, layout.active + name + b"/", target)


def sign_off(context: Context, layout: Layout, name: bytes) -> Steps[None]:
    """Remove what is left of a consumer whose lease is revoked, and of dead ones."""
    holds_nothing = when(CreateRevision(layout.active + name + b"/", prefix=True) == 0)
    counts = (Range(prefix, prefix=True, count_only=True) for prefix in (layout.owners, layout.consumers))
    answer, _ = yield from steps.commit(context, holds_nothing.then(Delete(layout.owners + name), *counts))
    if not answer.succeeded or as_range(answer.responses[1]).count > as_range(answer.responses[2]).count:
        yield from recover(context, layout)


def _dead_with_ids(context: Context, layout: Layout, ids: list[str]) -> Steps[list[KeyValue]]:
    names = [one.encode() for one in ids]
    records = yield from steps.read(context, *(Range(layout.records + escaped(one)) for one in ids))
    names = [
        record_in(one.kvs[0]).name.encode() if one.kvs else name
        for name, one in zip(names, records, strict=True)
    ]
    found = yield from steps.read(context, *(Range(layout.dead + name) for name in names))
    return [pair for one in found for pair in one]


def _move_dead(
    context: Context,
    layout: Layout,
    ids: Sequence[str] | None,
    target: Callable[[KeyValue], Sequence[Operation]],
) -> Steps[int]:
    if ids is None:
        return (yield from _move_prefix(context, layout.dead, target))
    moved = 0
    for batch in steps.batches(dict.fromkeys(listed(ids, "ids")), len):
        moved += yield from move_all(context, (yield from _dead_with_ids(context, layout, batch)), target)
    return moved


def retry_dead(context: Context, layout: Layout, ids: Sequence[str] | None) -> Steps[int]:
    def target(pair: KeyValue) -> list[Put]:
        name, item = name_in(pair.key), item_in(pair)
        value = encode_item(replace(item, attempts=0, interruptions=0)) if item else pair.value
        return [Put(layout.ready + name, value), *layout.unfinished(name)]

    return _move_dead(context, layout, ids, target)


def delete_dead(context: Context, layout: Layout, ids: Sequence[str] | None) -> Steps[None]:
    """A dead letter with an id takes its record along, which frees the id."""

    def target(pair: KeyValue) -> list[Delete]:
        name = name_in(pair.key)
        return [Delete(layout.record_key(name))] if has_id(name) else []

    yield from _move_dead(context, layout, ids, target)


def no_dead_letter_expires(layout: Layout) -> Nested:
    """If this fails, call `keep_dead_letters`."""
    return Nested(when(Lease(layout.dead, prefix=True) == 0))


def keep_dead_letters(context: Context, layout: Layout) -> Steps[None]:
    """Take away the deadlines with which release 0.3 stored dead letters with ids, and their records."""

    def keeping(pair: KeyValue) -> Nested:
        puts = layout.put_dead(name_in(pair.key), item_in(pair) or Item(), pair.value)
        return Nested(when(ModRevision(pair.key) == pair.mod_revision).then(*puts))

    def keep(page: Iterable[KeyValue]) -> Steps[int]:
        return _commit_all(context, (keeping(pair) for pair in page if pair.lease))

    with suppress(ExhaustedError):  # a full store must not keep a consumer from its work
        yield from _each_page(context, layout.dead, keep)


def dead_letters(
    context: Context, layout: Layout, codec: codecs.Codec, limit: int
) -> Steps[list[DeadLetter]]:
    (found,) = yield from steps.read(context, Range(layout.dead, prefix=True, limit=limit))
    letters = []
    for pair in found:
        item = item_in(pair) or Item(error="the value of this key is not a queue item")
        letters.append(DeadLetter(id_of(name_in(pair.key)), item.attempts, item.error, item, codec))
    return letters


def stats(context: Context, layout: Layout, name: str) -> Steps[QueueStats]:
    now_ns = context.wall_ns()
    return _stats_of(name, now_ns, (yield from steps.read(context, *_stats_ranges(layout, now_ns))))


def stats_of_all(context: Context) -> Steps[list[QueueStats]]:
    names = yield from steps.object_names(context, QUEUES)
    now_ns = context.wall_ns()
    ranges = [_stats_ranges(Layout(steps.object_prefix("queues", name)), now_ns) for name in names]
    groups = yield from steps.read_groups(context, ranges)
    return [_stats_of(name, now_ns, group) for name, group in zip(names, groups, strict=True)]


def _stats_ranges(layout: Layout, now_ns: int) -> list[Range]:
    return [
        Range(layout.ready, prefix=True, limit=1, keys_only=True),
        Range(layout.ready + level_of(stamp(now_ns)), prefix_end(layout.ready), limit=1, keys_only=True),
        Range(layout.scheduled, layout.scheduled + stamp(now_ns + 1), limit=1, keys_only=True),
        Range(layout.packs, prefix=True, keys_only=True),
        Range(layout.active, prefix=True, keys_only=True),
        Range(layout.active, prefix=True, limit=1, sort="mod"),
        *(Range(p, prefix=True, count_only=True) for p in (layout.scheduled, layout.dead, layout.consumers)),
    ]


def _stats_of(name: str, now_ns: int, group: list[RangeResult]) -> QueueStats:
    ready, usual, due, packs, active, first, *counts = group
    scheduled, dead, consumers = (found.count for found in counts)
    since = [due_ns_of(name_in(pair.key)) for pair in (*ready, *usual, *due)]
    oldest = max(0.0, (now_ns - min(since)) / SECOND_NS) if since else None
    slowest = item_in(first.kvs[0]) if first.kvs else None
    longest = max(0.0, now_ns / SECOND_NS - slowest.since) if slowest else None
    waiting = ready.count + due.count + sum(count_in(pair.key) - 1 for pair in packs)
    delivered = sum(count_in(pair.key) for pair in active)
    return QueueStats(name, waiting, scheduled - due.count, delivered, dead, consumers, oldest, longest)


def join(context: Context, layout: Layout, timeout: float | None) -> Steps[bool]:
    """Polls a busy queue, whose events would cost more. An item that stays in its place is watched."""
    deadline = context.deadline(timeout)
    unfinished = [
        Range(p, prefix=True, limit=1, keys_only=True)
        for p in (layout.scheduled, layout.active, layout.ready)
    ]
    previous, polls = b"", 0
    while found := next((one for one in (yield from steps.read(context, *unfinished)) if one.kvs), None):
        left, key = deadline - context.clock(), found.kvs[0].key
        if left <= 0:
            return False
        previous, polls = key, polls + 1 if key == previous else 1
        if polls < JOIN_POLLS_MAX:
            yield Pause(min(left, JOIN_POLL_SECONDS))
        else:
            yield Wait(key, None, found.revision, min(left, JOIN_WAIT_SECONDS))
    return True
