# etcray: pure
"""The status and the cancellation of single items. `queue_waits` waits for their results.

A claim writes no record. So an unfinished item is looked for among the queue's keys, at one revision, and
its status is right whichever consumer has moved it. A cancellation deletes the item's key, and thereby
fences a running consumer as the loss of its lease would.

An item's name and its record tell its key, unless it is running, or release 0.3 has postponed it. Only then
are other items' keys listed, once for all the items of a look.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any, Final, Literal, NamedTuple

from msgspec.structs import replace

from etcray.client.compare import ModRevision
from etcray.client.core import calls, expiry, steps
from etcray.client.core.requests import Delete, Operation, Put, Range, TxnParts
from etcray.client.core.steps import BATCH_ITEMS_MAX, Context, Steps, when
from etcray.client.errors import AccessDeniedError, CompactedError, ExhaustedError, NotFoundError
from etcray.client.objects import codecs, queue_calls
from etcray.client.objects.errors import (
    ItemCancelledError,
    ItemFailedError,
    ItemNotFoundError,
    ResultTimeoutError,
)
from etcray.client.objects.queue_items import (
    BRIEF_TTL_MS,
    SECOND_NS,
    SHARING_SPAN_NS,
    Item,
    ItemRecord,
    Layout,
    Policy,
    count_in,
    due_ns_of,
    encode_item,
    escaped,
    has_id,
    holds,
    id_of,
    is_name,
    item_in,
    name_in,
    record_in,
    replacing,
    stamp,
    unpacked,
)
from etcray.client.results import KeyValue
from etcray.client.values import prefix_end
from etcray_storage.errors import Code

State = Literal["waiting", "running", "done", "failed", "cancelled", "unknown"]

PAGE_KEYS: Final = 10_000
LOOKS_MAX: Final = 1_000
"""The most times that one call starts again, because the item has moved or a revision was compacted."""
LOOK_ITEMS_MAX: Final = 25
"""The items of one look. Each takes up to five of a transaction's operations, and may have a large value."""
_ENDED: Final = "done", "cancelled"


@dataclass(frozen=True, slots=True)
class ItemStatus:
    """The state of one item, at one revision."""

    id: str
    state: State
    """One of waiting, running, done, failed, cancelled and unknown."""
    attempts: int
    """The attempts that have begun, without those that were released."""
    error: str
    """Why the last failed attempt failed; empty if none has."""
    due_at: float | None
    """When the item was put, plus its delay, in seconds since 1970; None if it is unknown."""
    result: Any = None
    """None unless the item is done, and has a result."""


class Found(NamedTuple):
    revision: int
    name: bytes = b""
    stored: KeyValue | None = None
    """The pair of the record."""
    state: str = ""
    """That of the record."""
    pair: KeyValue | None = None
    """The pair of the item, or of its pack."""

    @property
    def has_ended(self) -> bool:
        """Whether the item has left the queue for good, which a dead letter has not."""
        return self.state in _ENDED


def from_record(stored: KeyValue, revision: int) -> Found:
    record = record_in(stored)
    return Found(revision, record.name.encode(), stored, record.state)


def _read_records(context: Context, layout: Layout, ids: Sequence[str]) -> Steps[list[Found]]:
    found = []
    answers = yield from steps.read(context, *(Range(layout.records + escaped(one)) for one in ids))
    for item_id, answer in zip(ids, answers, strict=True):
        stored = calls.first(answer)
        if stored is None or (yield from expiry.is_overdue(context, stored)):
            found.append(Found(answer.revision, item_id.encode() if is_name(item_id.encode()) else b""))
        else:
            found.append(from_record(stored, answer.revision))
    return found


def _find_all(
    context: Context, layout: Layout, ids: Sequence[str], wants_key: Callable[[Found], bool], since: int = 0
) -> Steps[list[Found]]:
    for _ in range(LOOKS_MAX):
        found = yield from _read_records(context, layout, ids)
        sought = {
            at: one for at, one in enumerate(found) if one.name and not one.has_ended and wants_key(one)
        }
        with suppress(CompactedError):
            located = (yield from _locate(context, layout, sought, since)) if sought else {}
            return [located.get(at, one) for at, one in enumerate(found)]
    raise _too_busy(ids[0])


def _find(context: Context, layout: Layout, item_id: str) -> Steps[Found]:
    return (yield from _find_all(context, layout, [item_id], lambda _: True))[0]


def _own_ranges(layout: Layout, found: Found) -> list[Range]:
    """Where an item can be that is not running. One with an id is in no pack, and shares no record."""
    name, put_at = found.name, due_ns_of(found.name)
    due_ns = (found.stored and record_in(found.stored).due_ns) or put_at
    keys = layout.ready + name, layout.dead + name, layout.waiting_key(name, due_ns)
    ranges = [Range(key, revision=found.revision) for key in keys]
    if has_id(name):
        return ranges
    for prefix, span in ((layout.shared_records, SHARING_SPAN_NS), (layout.packs, BATCH_ITEMS_MAX)):
        first, end = prefix + stamp(max(0, put_at - span)), prefix + stamp(put_at + 1)
        ranges.append(Range(first, end, revision=found.revision))
    return ranges


def _locate(
    context: Context, layout: Layout, sought: dict[int, Found], since: int
) -> Steps[dict[int, Found]]:
    """Add each item's pair, or the record that it shares. All were read at one revision."""
    revision = next(iter(sought.values())).revision
    ranges = {at: _own_ranges(layout, one) for at, one in sought.items()}
    answers = iter((yield from steps.read(context, *chain(*ranges.values()))))
    located: dict[int, Found] = {}
    keys: dict[bytes, bytes] = {}
    for at, one in sought.items():
        for pair in chain(*[*islice(answers, len(ranges[at]))]):
            if pair.key.startswith(layout.packs):
                keys |= _keys_of([one.name], [layout.ready + name_in(pair.key)])
            elif not pair.key.startswith(layout.records):
                located.setdefault(at, one._replace(pair=pair))
            elif at not in located and record_in(pair).bit_of(one.name):
                is_overdue = yield from expiry.is_overdue(context, pair)
                located[at] = (
                    Found(revision, one.name) if is_overdue else Found(revision, one.name, pair, "done")
                )
    left = {at: one for at, one in sought.items() if at not in located}
    if names := {one.name for one in left.values()} - keys.keys():
        since = min(max(since, one.stored.mod_revision if one.stored else 0) for one in left.values())
        keys |= yield from _search(context, layout, names, since, revision)
    if wanted := sorted({*keys.values()}):
        answers = iter((yield from steps.read(context, *(Range(key, revision=revision) for key in wanted))))
        pairs = {pair.key: pair for pair in chain(*answers)}
        located |= {at: one._replace(pair=pairs.get(keys.get(one.name, b""))) for at, one in left.items()}
    return located


def _keys_of(names: Collection[bytes], keys: Iterable[bytes]) -> dict[bytes, bytes]:
    """For each name, the one of these keys that holds its item."""
    found: dict[bytes, bytes] = {}
    for key in keys:
        if count_in(key) > 1:
            found |= {name: key for name in names if holds(key, name)}
        elif (name := name_in(key)) in names:
            found[name] = key
    return found


def _search(
    context: Context, layout: Layout, names: set[bytes], since: int, revision: int
) -> Steps[dict[bytes, bytes]]:
    """The keys of items that are not in their own places. Those claimed from `since` on are listed first."""
    keys: dict[bytes, bytes] = {}
    for first in sorted({since, 0}, reverse=True):
        running = Range(layout.active, prefix=True, keys_only=True, revision=revision, min_mod_revision=first)
        (active,) = yield from steps.read(context, running)
        keys |= _keys_of(names, (pair.key for pair in active))
        if len(keys) == len(names):
            return keys
    return keys | (yield from _search_delayed(context, layout, names - keys.keys(), revision))


def _search_delayed(
    context: Context, layout: Layout, names: set[bytes], revision: int
) -> Steps[dict[bytes, bytes]]:
    """The last resort, for items whose due time is in no record."""
    start, end = layout.scheduled, prefix_end(layout.scheduled)
    keys: dict[bytes, bytes] = {}
    while True:
        wanted = Range(start, end, limit=PAGE_KEYS, keys_only=True, revision=revision)
        (page,) = yield from steps.read(context, wanted)
        keys |= _keys_of(names, (pair.key for pair in page))
        if len(keys) == len(names) or not page.more:
            return keys
        start = page.kvs[-1].key + b"\0"


class Look(NamedTuple):
    """A question about one item."""

    id: str
    is_brief: bool = False
    """Whether it is enough to learn from the record that an item with an id is unfinished."""


def look_all(context: Context, layout: Layout, looks: Sequence[Look], since: int = 0) -> Steps[list[Found]]:
    """Does what the items' consumers have left undone, if this user may: there may be no other consumer. The
    items were probably not running before the revision `since`."""
    ids = [one.id for one in looks]
    brief = {*ids} - {one.id for one in looks if not one.is_brief}

    def wants_key(one: Found) -> bool:
        return bool(one.state) or not has_id(one.name) or id_of(one.name) not in brief

    found = yield from _find_all(context, layout, ids, wants_key, since)
    held = (one.pair.key for one in found if one.pair and one.pair.key.startswith(layout.active))
    holders = sorted({key[len(layout.active) :].partition(b"/")[0] for key in held})
    with suppress(AccessDeniedError, ExhaustedError):
        registrations = [Range(layout.consumers + holder, count_only=True) for holder in holders]
        if holders and not all(one.count for one in (yield from steps.read(context, *registrations))):
            yield from queue_calls.recover(context, layout)
            found = yield from _find_all(context, layout, ids, wants_key, since)
    for at, one in enumerate(found):
        if one.pair is None and one.stored is not None and not one.state and wants_key(one):
            found[at] = yield from _end_record(context, layout, one, one.stored)
    return found


def _end_record(context: Context, layout: Layout, found: Found, stored: KeyValue) -> Steps[Found]:
    """For an item that has left the queue, although its record is unfinished."""
    if not has_id(found.name):  # the record has told a due time, and no more
        return found._replace(stored=None)
    # Its consumer does not know records. Without an end, this one would never expire.
    done = layout.put_record(found.name, ItemRecord(found.name.decode(), "done"), Policy().result_ttl_ms)
    with suppress(AccessDeniedError, ExhaustedError):
        yield from steps.commit(context, when(ModRevision(stored.key) == stored.mod_revision).then(done))
    return found._replace(state="done")


def look(context: Context, layout: Layout, one: Look) -> Steps[Found]:
    return (yield from look_all(context, layout, [one]))[0]


def status_of(layout: Layout, codec: codecs.Codec | None, item_id: str, found: Found) -> ItemStatus:
    """Without a codec, the result is an `Item`."""
    due_at = due_ns_of(found.name) / SECOND_NS
    if found.pair is not None:
        key, item = found.pair.key, item_in(found.pair) or Item(error="the value of its key is not an item")
        state: State = (
            "running"
            if key.startswith(layout.active)
            else "failed"
            if key.startswith(layout.dead)
            else "waiting"
        )
        return ItemStatus(item_id, state, item.attempts, item.error, due_at)
    if found.stored is None:
        return ItemStatus(item_id, "unknown", 0, "", None)
    record = record_in(found.stored)
    result = record.result and (
        record.result if codec is None else record.result.decoded(codec, found.stored.key)
    )
    return ItemStatus(item_id, record.state or "done", record.attempts, record.error, due_at, result)


def status(context: Context, layout: Layout, codec: codecs.Codec | None, item_id: str) -> Steps[ItemStatus]:
    return status_of(layout, codec, item_id, (yield from look(context, layout, Look(item_id))))


def inspect(context: Context, layout: Layout, item_id: str) -> Steps[tuple[ItemStatus, Item | None]]:
    """The status as without a codec, and the item while the queue holds it."""
    found = yield from look(context, layout, Look(item_id))
    item = None if found.pair is None else item_in(found.pair)
    held = dict(unpacked(found.pair.key, item)) if found.pair and item else {}
    return status_of(layout, None, item_id, found), held.get(found.name)


def result_of(now: ItemStatus) -> Any:
    what = f"item {now.id!r}"
    match now.state:
        case "done":
            return now.result
        case "failed":
            raise ItemFailedError(Code.ABORTED, f"{what} has failed on attempt {now.attempts}: {now.error}")
        case "cancelled":
            raise ItemCancelledError(Code.CANCELED, f"{what} was cancelled")
        case "unknown":
            reasons = "it was never put, was deleted, or its record has expired"
            if is_name(now.id.encode()):
                reasons += f"; without id= and result=, that takes at most {BRIEF_TTL_MS // 1_000} s"
            raise ItemNotFoundError(Code.NOT_FOUND, f"{what} is unknown: {reasons}")
    raise ResultTimeoutError(Code.DEADLINE_EXCEEDED, f"{what} is still {now.state}")


def cancel(context: Context, layout: Layout, item_id: str, policy: Policy) -> Steps[bool]:
    unanswered = b""
    for _ in range(LOOKS_MAX):
        _, name, _, state, pair = yield from _find(context, layout, item_id)
        if unanswered and name and name != unanswered:  # a put has taken the id that this call has freed
            return True
        if pair is None or pair.key.startswith(layout.dead):
            return state == "cancelled"
        item = item_in(pair)
        if item is None or count_in(pair.key) == 1:
            item = item or Item()
            record = layout.put_record(
                name, ItemRecord(name.decode(), "cancelled", item.attempts, item.error), policy.result_ttl_ms
            )
            answer, is_resent = yield from steps.commit(context, TxnParts().then(replacing(pair, record)))
            unanswered = name if is_resent else unanswered
            if steps.as_txn(answer.responses[0]).succeeded:
                return True
        elif pair.key.startswith(layout.ready):
            yield from queue_calls.split_ready(context, layout, pair, item, 1)
        else:
            yield from queue_calls.split_active(context, pair)
    raise _too_busy(item_id)


def discard(context: Context, layout: Layout, item_id: str) -> Steps[bool]:
    """Deletes without a receipt, so that it works when the store is full."""
    context.receipts.fresh_puts.pop(layout.records + escaped(item_id), None)
    for _ in range(LOOKS_MAX):
        found = yield from look(context, layout, Look(item_id))
        if found.stored is None or found.pair is not None:
            return found.pair is None
        stored, record = found.stored, record_in(found.stored)
        change: Operation = Delete(stored.key)
        if others := int(record.shared_by or "0", 16) & ~record.bit_of(found.name):
            change = Put(
                stored.key, encode_item(replace(record, shared_by=f"{others:x}")), lease=stored.lease
            )
        with suppress(NotFoundError):  # the record's lease has just expired
            unchanged = when(ModRevision(stored.key) == stored.mod_revision)
            answer, is_resent = yield from steps.commit(context, unchanged.then(change))
            if answer.succeeded or (is_resent and record.state and not record.shared_by):
                return True
    raise _too_busy(item_id)


def discard_all(context: Context, layout: Layout) -> Steps[None]:
    """One pass of deletes, which also works when the store is full. A record that has changed since it was
    read stays: it may be that of a new item."""
    context.receipts.fresh_puts.clear()
    start, end = layout.records, prefix_end(layout.records)
    while True:
        (page,) = yield from steps.read(context, Range(start, end, limit=BATCH_ITEMS_MAX))
        ended = [pair for pair in page if record_in(pair).state in _ENDED]
        yield from queue_calls.move_all(context, ended, lambda _: ())
        if not page.more:
            return
        start = page.kvs[-1].key + b"\0"


def _too_busy(item_id: str) -> ExhaustedError:
    return ExhaustedError(
        Code.RESOURCE_EXHAUSTED, f"item {item_id!r} has moved {LOOKS_MAX} times during the call"
    )
