# etcray: pure
"""The protocols of dictionaries and actor state: compare-and-swap on one key."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from etcray.client.compare import Condition, Lease, ModRevision
from etcray.client.core import calls, expiry, steps
from etcray.client.core.requests import Delete, Operation, Put, Range
from etcray.client.core.steps import Context, Pause, Steps, as_range, when
from etcray.client.errors import AccessDeniedError, CompactedError, ExhaustedError
from etcray.client.objects.batches import Awaited, Part
from etcray.client.objects.errors import CodecError, FencedError
from etcray.client.results import KeyValue, RangeResult
from etcray.client.values import prefix_end
from etcray_storage.errors import Code
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.own_keys import RECEIPTS, is_receipt

V = TypeVar("V")

CONFLICTS_MAX: Final = 1_000
"""The most times that one update may lose a conflict with other writers."""
BACKOFF_SECONDS_FIRST: Final = 0.002
BACKOFF_SECONDS_MAX: Final = 0.5
PAGE_KEYS_FIRST: Final = 256
PAGE_KEYS_MAX: Final = 1_000
PAGE_BYTES: Final = 8 * MIB
"""Later pages have about this size, judged by the page before."""
PEEK_KEYS: Final = 16
COUNT_PAUSE_SECONDS: Final = 0.1
COUNTS_MAX: Final = 5
"""A count waits this often for the store to delete overdue entries, before it reads them all."""
PAGE_KEYS_WITHOUT_VALUES: Final = 10_000
SNAPSHOT_ATTEMPTS_MAX: Final = 3
"""A paged read starts again if its revision is compacted."""


def _after_conflict(context: Context, key: bytes, conflicts: int) -> Steps[KeyValue | None]:
    if conflicts >= CONFLICTS_MAX:
        raise ExhaustedError(
            Code.RESOURCE_EXHAUSTED,
            f"{key.decode()} was not updated: it conflicted with other writers {conflicts} times; "
            "spread the updates over several keys",
        )
    longest = min(BACKOFF_SECONDS_FIRST * 2.0 ** min(conflicts, 10), BACKOFF_SECONDS_MAX)
    yield Pause(context.random.uniform(0, longest))
    return (yield from steps.get(context, key))


def _is_unchanged(key: bytes, current: KeyValue | None) -> Condition:
    return ModRevision(key) == (current.mod_revision if current else 0)


def update(
    context: Context, prefix: bytes, key: bytes, change: Callable[[KeyValue | None], Operation | None]
) -> Steps[KeyValue | None]:
    """Apply `change` to the current pair exactly once, and return that pair. None changes nothing. An overdue
    pair counts as missing."""
    stored = yield from steps.get(context, key)
    conflicts = 0
    while True:
        current = None if (yield from expiry.is_overdue(context, stored)) else stored
        operation = change(current)
        if operation is None:
            return current
        if (yield from steps.once(context, prefix, [_is_unchanged(key, stored)], [operation])).succeeded:
            return current
        conflicts += 1
        stored = yield from _after_conflict(context, key, conflicts)


def put_if_absent(context: Context, prefix: bytes, key: bytes, put: Operation) -> Steps[KeyValue | None]:
    """Returns the pair that is there instead, if any."""
    applied = yield from steps.once(context, prefix, [_is_unchanged(key, None)], [put], [Range(key)])
    if applied.succeeded:
        return None
    pair = calls.first(as_range(applied.responses[0])) if applied.responses else None
    if pair is not None and not (yield from expiry.is_overdue(context, pair)):
        return pair
    return (yield from update(context, prefix, key, lambda pair: None if pair else put))


def remove(context: Context, key: bytes) -> Steps[KeyValue | None]:
    """Delete without a receipt, so that it works when the store is full. Returns the previous pair.

    If a resent copy finds the key changed, then either the first copy deleted it, or another writer changed
    it during this call and this deletion counts as overwritten. It is not repeated in either case."""
    current = yield from steps.get(context, key)
    conflicts, is_overdue = 0, False
    while current is not None:
        is_overdue = yield from expiry.is_overdue(context, current)
        answer, is_resent = yield from steps.commit(
            context, when(_is_unchanged(key, current)).then(Delete(key))
        )
        if answer.succeeded or is_resent:
            break
        conflicts += 1
        current = yield from _after_conflict(context, key, conflicts)
    return None if is_overdue else current


# --- dictionaries -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class DictChange(Generic[V]):
    """An entry of a dictionary was written, or was deleted or expired."""

    key: str
    value: V | None
    is_delete: bool
    revision: int


def entry_name(prefix: bytes, key: bytes) -> str:
    try:
        return key[len(prefix) :].decode()
    except UnicodeDecodeError:
        raise CodecError(Code.INVALID_ARGUMENT, f"the key {key!r} of a dictionary is not UTF-8") from None


def is_entry(prefix: bytes, key: bytes) -> bool:
    return not key.startswith(prefix + RECEIPTS) and not is_receipt(key)


def clear_entries(context: Context, prefix: bytes) -> Steps[None]:
    """Delete all entries, but not the receipts in its prefix, which a retry in progress needs."""
    yield from steps.delete_once(context, prefix, [Delete(*part) for part in _around_receipts(prefix)])


def _around_receipts(prefix: bytes) -> list[tuple[bytes, bytes]]:
    return [(prefix, prefix + RECEIPTS), (prefix_end(prefix + RECEIPTS), prefix_end(prefix))]


def snapshot(context: Context, prefix: bytes, *, keys_only: bool) -> Steps[list[KeyValue]]:
    """All entries at one revision."""
    found = yield from _despite_compaction(lambda: _pages(context, prefix, keys_only))
    return (yield from expiry.unexpired(context, found))


def get_many(context: Context, keys: Sequence[bytes]) -> Steps[list[KeyValue]]:
    """Those of the keys that exist, at one revision."""
    found = yield from _despite_compaction(lambda: _wanted(context, keys))
    return (yield from expiry.unexpired(context, found))


def count(context: Context, prefix: bytes, enough: int | None = None) -> Steps[int]:
    """The number of entries, or any number that is at least `enough`.

    The store counts a large dictionary, if every key is an entry that had not expired when the call began. A
    key with a lease may be the receipt of a nested dictionary."""
    parts, none_overdue = _around_receipts(prefix), _none_overdue(context, prefix, prefix_end(prefix))
    first = [
        Range(*part, limit=PAGE_KEYS_FIRST if enough is None else PEEK_KEYS, keys_only=True) for part in parts
    ]
    counts = [Range(*part, count_only=True) for part in parts]
    no_leases = [Lease(*part) < 1 for part in parts]
    for _ in range(COUNTS_MAX):
        answer, _ = yield from steps.commit(context, when(none_overdue).then(*first).otherwise(*counts))
        pages = [as_range(response) for response in answer.responses]
        if not answer.succeeded:
            if sum(page.count for page in pages) <= PAGE_KEYS_MAX:
                break
            yield Pause(COUNT_PAUSE_SECONDS)
            continue
        found = sum(is_entry(prefix, pair.key) for page in pages for pair in page)
        if not any(page.more for page in pages) or (enough is not None and found >= enough):
            return found
        answer, _ = yield from steps.commit(context, when(*no_leases).then(*counts))
        if answer.succeeded and found == sum(map(len, pages)):
            return sum(as_range(response).count for response in answer.responses)
        break
    return len((yield from snapshot(context, prefix, keys_only=True)))


def _none_overdue(context: Context, start: bytes, end: bytes) -> Condition:
    return Lease(start, end) > deadlines.at(expiry.now_ms(context))


def set_parts(context: Context, prefix: bytes, parts: Sequence[Part[Put]]) -> Steps[list[None]]:
    """The writes of concurrent callers, at one revision. A resent copy leaves out those that were cancelled,
    because their callers may have written the key again."""
    puts: Awaited[Put] = Awaited(parts)
    yield from steps.once(context, prefix, [], puts)
    return [None] * len(parts)


def get_parts(context: Context, parts: Sequence[Part[bytes]]) -> Steps[list[KeyValue | None]]:
    """The reads of concurrent callers."""
    pairs = yield from get_many(context, [*{part.work: None for part in parts}])
    found = {pair.key: pair for pair in pairs}
    return [found.get(part.work) for part in parts]


def set_many(context: Context, prefix: bytes, puts: Sequence[Put]) -> Steps[None]:
    for batch in steps.large_batches(puts):
        yield from steps.once(context, prefix, [], steps.grouped(batch, 0))


def _despite_compaction(read: Callable[[], Steps[V]]) -> Steps[V]:
    for _ in range(SNAPSHOT_ATTEMPTS_MAX - 1):
        try:
            return (yield from read())
        except CompactedError:
            continue
    return (yield from read())


def _wanted(context: Context, keys: Sequence[bytes]) -> Steps[list[KeyValue]]:
    """Many keys are read as a range, if that has no other key, whose value might be large."""
    if len(keys) > PAGE_KEYS_MAX:
        start, end, wanted = min(keys), max(keys) + b"\0", set(keys)
        with suppress(AccessDeniedError):  # the user may have a permission for each key
            (counted,) = yield from steps.read(context, Range(start, end, count_only=True))
            if counted.count <= len(keys):
                names = Range(start, end, limit=len(keys), keys_only=True)
                listed, page = yield from steps.read(context, names, Range(start, end, limit=PEEK_KEYS))
                if not listed.more and all(pair.key in wanted for pair in listed):
                    found = {pair.key: pair for pair in (yield from _from_page(context, page, end, False))}
                    return [found[key] for key in keys if key in found]
    return (yield from _listed(context, keys))


def _listed(context: Context, keys: Sequence[bytes]) -> Steps[list[KeyValue]]:
    found: list[KeyValue] = []
    revision = 0
    for batch in steps.batches(keys, len, items_max=steps.TXN_OPS_MAX):
        pairs, current = yield from steps.send(context, calls.get_many(batch, revision))
        found += pairs
        revision = revision or current
    return found


def _pages(context: Context, prefix: bytes, keys_only: bool) -> Steps[list[KeyValue]]:
    """A read of keys omits their deadlines. So if one may have passed, the values are read too."""
    end = prefix_end(prefix)
    keys = Range(prefix, end, limit=PAGE_KEYS_WITHOUT_VALUES, keys_only=True)
    values = Range(prefix, end, limit=PAGE_KEYS_FIRST)
    first = when(_none_overdue(context, prefix, end)).then(keys).otherwise(values)
    answer, _ = yield from steps.commit(context, first if keys_only else when().then(values))
    found = yield from _from_page(context, as_range(answer.responses[0]), end, keys_only and answer.succeeded)
    return [pair for pair in found if is_entry(prefix, pair.key)]


def _from_page(context: Context, page: RangeResult, end: bytes, keys_only: bool) -> Steps[list[KeyValue]]:
    """This page and all that follow it, at its revision."""
    found, revision = [*page], page.revision
    while page.more:
        fitting = PAGE_BYTES * len(page) // sum(len(pair.key) + len(pair.value) for pair in page)
        limit = PAGE_KEYS_WITHOUT_VALUES if keys_only else max(1, min(fitting, PAGE_KEYS_MAX))
        wanted = Range(page.kvs[-1].key + b"\0", end, limit=limit, revision=revision, keys_only=keys_only)
        (page,) = yield from steps.read(context, wanted)
        found += page
    return found


def first_names(context: Context, prefix: bytes) -> Steps[list[str]]:
    """The keys of some of the first entries. They may be overdue."""
    pages = yield from steps.read(
        context, *(Range(*part, limit=PEEK_KEYS, keys_only=True) for part in _around_receipts(prefix))
    )
    pairs = pages[0].kvs if pages[0].more else (*pages[0], *pages[1])
    return [entry_name(prefix, pair.key) for pair in pairs if is_entry(prefix, pair.key)]


# --- actor state ------------------------------------------------------------------------------


def take_over(context: Context, prefix: bytes, owner: str) -> Steps[tuple[int, KeyValue | None]]:
    """Become the owner. Returns the fencing token (the revision of the key `owner`) and the saved state."""
    key = prefix + b"value"
    applied = yield from steps.once(context, prefix, [], [Put(prefix + b"owner", owner), Range(key)])
    if applied.responses is None:
        return applied.revision, (yield from steps.get(context, key))
    return applied.revision, calls.first(as_range(applied.responses[1]))


def save(
    context: Context, prefix: bytes, token: int, data: bytes, operations: Sequence[Operation]
) -> Steps[None]:
    writes = steps.grouped([Put(prefix + b"value", data), *operations], 1)
    applied = yield from steps.once(context, prefix, [ModRevision(prefix + b"owner") == token], writes)
    if not applied.succeeded:
        raise FencedError(
            Code.FAILED_PRECONDITION,
            f"{prefix.decode()} was not saved: another process has loaded or deleted it since this one did",
        )
