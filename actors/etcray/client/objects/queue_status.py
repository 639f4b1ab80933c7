# etcray: pure
"""The status, the result and the cancellation of one item.

A claim writes no record. So an unfinished item is looked for among the queue's keys, at one revision, and
its status is right whichever consumer has moved it. A cancellation deletes the item's key, and thereby
fences a running consumer as the loss of its lease would.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from msgspec.structs import replace

from etcray.client.compare import ModRevision
from etcray.client.core import calls, expiry, steps
from etcray.client.core.requests import Delete, Operation, Put, Range, TxnParts
from etcray.client.core.steps import BATCH_ITEMS_MAX, Context, Steps, Wait, when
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
    Layout,
    Policy,
    Record,
    count_in,
    due_ns_of,
    encode_item,
    escaped,
    has_id,
    holds,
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
POLL_SECONDS_FIRST: Final = 0.5
POLL_SECONDS_MAX: Final = 5.0
"""A waiter looks for the item this often, for the ends that write no record."""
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


class _Found(NamedTuple):
    revision: int
    name: bytes = b""
    stored: KeyValue | None = None
    """The pair of the record."""
    pair: KeyValue | None = None
    """The pair of the item, or of its pack."""

    @property
    def record(self) -> Record | None:
        return None if self.stored is None else record_in(self.stored)

    @property
    def has_ended(self) -> bool:
        """Whether the item has left the queue for good, which a dead letter has not."""
        return (record := self.record) is not None and record.state in _ENDED


def _read_record(context: Context, layout: Layout, item_id: str) -> Steps[_Found]:
    found = yield from steps.send(context, calls.range(layout.records + escaped(item_id), None, {}))
    stored = calls.first(found)
    if stored is None or (yield from expiry.is_overdue(context, stored)):
        return _Found(found.revision, item_id.encode() if is_name(item_id.encode()) else b"")
    return _Found(found.revision, record_in(stored).name.encode(), stored)


def _find(context: Context, layout: Layout, item_id: str) -> Steps[_Found]:
    for _ in range(LOOKS_MAX):
        found = yield from _read_record(context, layout, item_id)
        if not found.name or found.has_ended:
            return found
        with suppress(CompactedError):
            return (yield from _locate(context, layout, found))
    raise _too_busy(item_id)


def _locate(context: Context, layout: Layout, found: _Found) -> Steps[_Found]:
    """Add the item's pair, or the record that it shares."""
    name, revision, record = found.name, found.revision, found.record
    put_at = due_ns_of(name)

    def near(prefix: bytes, span: int, *, keys_only: bool) -> Range:
        first, end = prefix + stamp(max(0, put_at - span)), prefix + stamp(put_at + 1)
        return Range(first, end, keys_only=keys_only, revision=revision)

    *own, shared, packed, active = yield from steps.read(
        context,
        *(Range(key, revision=revision) for key in (layout.ready + name, layout.dead + name)),
        Range(layout.waiting_key(name, (record and record.due_ns) or put_at), revision=revision),
        near(layout.shared_records, SHARING_SPAN_NS, keys_only=False),
        near(layout.packs, BATCH_ITEMS_MAX, keys_only=True),
        Range(layout.active, prefix=True, keys_only=True, revision=revision),
    )
    for one in own:
        if one.kvs:
            return found._replace(pair=one.kvs[0])
    for stored in shared:
        if record_in(stored).bit_of(name):
            return found._replace(stored=None if (yield from expiry.is_overdue(context, stored)) else stored)
    keys = [*(layout.ready + name_in(pair.key) for pair in packed), *(pair.key for pair in active)]
    key = next((key for key in keys if holds(key, name)), None)
    if key is None and (key := (yield from _search_delayed(context, layout, name, revision))) is None:
        return found
    return found._replace(
        pair=calls.first((yield from steps.read(context, Range(key, revision=revision)))[0])
    )


def _search_delayed(context: Context, layout: Layout, name: bytes, revision: int) -> Steps[bytes | None]:
    """The last resort, for an item whose due time is in no record."""
    start, end = layout.scheduled, prefix_end(layout.scheduled)
    while True:
        wanted = Range(start, end, limit=PAGE_KEYS, keys_only=True, revision=revision)
        (page,) = yield from steps.read(context, wanted)
        key = next((pair.key for pair in page if holds(pair.key, name)), None)
        if key is not None or not page.more:
            return key
        start = page.kvs[-1].key + b"\0"


def _settled_find(context: Context, layout: Layout, item_id: str) -> Steps[_Found]:
    """Does what the item's consumer has left undone, if this user may: there may be no other consumer."""
    found = yield from _find(context, layout, item_id)
    with suppress(AccessDeniedError, ExhaustedError):
        if found.pair is not None and found.pair.key.startswith(layout.active):
            holder = found.pair.key[len(layout.active) :].partition(b"/")[0]
            if (yield from steps.get(context, layout.consumers + holder)) is None:
                yield from queue_calls.recover(context, layout)
                return (yield from _find(context, layout, item_id))
        elif found.pair is None and found.stored is not None and not record_in(found.stored).state:
            if not has_id(found.name):  # the record has told a due time, and no more
                return found._replace(stored=None)
            # Its consumer does not know records. Without an end, this one would never expire.
            done = layout.put_record(found.name, Record(found.name.decode(), "done"), Policy().result_ttl_ms)
            yield from steps.commit(
                context, when(ModRevision(found.stored.key) == found.stored.mod_revision).then(done)
            )
    return found


def _status_of(layout: Layout, codec: codecs.Codec | None, item_id: str, found: _Found) -> ItemStatus:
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
    """Without a codec, the result is an `Item`."""
    return _status_of(layout, codec, item_id, (yield from _settled_find(context, layout, item_id)))


def inspect(context: Context, layout: Layout, item_id: str) -> Steps[tuple[ItemStatus, Item | None]]:
    """The status as without a codec, and the item while the queue holds it."""
    found = yield from _settled_find(context, layout, item_id)
    item = None if found.pair is None else item_in(found.pair)
    held = dict(unpacked(found.pair.key, item)) if found.pair and item else {}
    return _status_of(layout, None, item_id, found), held.get(found.name)


def result(
    context: Context, layout: Layout, codec: codecs.Codec, item_id: str, timeout: float | None
) -> Steps[Any]:
    """The usual wait is one read and one watch of the record."""
    deadline, pause = context.deadline(timeout), POLL_SECONDS_FIRST
    found = yield from _read_record(context, layout, item_id)
    is_unfinished = (
        found.stored is not None and not record_in(found.stored).state and context.clock() < deadline
    )
    while True:
        if is_unfinished:
            seconds, pause = min(pause, deadline - context.clock()), min(2 * pause, POLL_SECONDS_MAX)
            events = yield Wait(layout.records + escaped(item_id), None, found.revision, max(0.0, seconds))
            found = found._replace(
                stored=events[0].kv if events and not events[0].is_delete else None, pair=None
            )
        if not found.has_ended:
            found = yield from _settled_find(context, layout, item_id)
        now = _status_of(layout, codec, item_id, found)
        is_unfinished = now.state in ("waiting", "running")
        if not is_unfinished or context.clock() >= deadline:
            return _result_of(now)


def _result_of(now: ItemStatus) -> Any:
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
        _, name, stored, pair = yield from _find(context, layout, item_id)
        if unanswered and name and name != unanswered:  # a put has taken the id that this call has freed
            return True
        if pair is None or pair.key.startswith(layout.dead):
            return stored is not None and record_in(stored).state == "cancelled"
        item = item_in(pair)
        if item is None or count_in(pair.key) == 1:
            item = item or Item()
            record = layout.put_record(
                name, Record(name.decode(), "cancelled", item.attempts, item.error), policy.result_ttl_ms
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
    for _ in range(LOOKS_MAX):
        found = yield from _settled_find(context, layout, item_id)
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
