# etcray: pure
"""How a queue is stored. An item is one key, which moves between four prefixes:

    ready/NAME               waiting, in the order of the names
    scheduled/DUE/NAME       delayed until DUE
    active/LEASE/CLAIM/NAME  delivered to the consumer with that lease; CLAIM is unique to a delivery
    dead/NAME                failed on its last attempt

    consumers/LEASE          on the consumer's lease
    owners/LEASE             the same without a lease: it outlives a dead consumer until its items are back
    seen/1/DIGEST            an item that `put_new` has added; 1 is the format of the digest
    tasks/1/ID               the `ItemRecord` of an item
    tasks/1/+NAME            one record for items without id and result that were put and finished together
    throttle/                the limiter of workers with a rate

A name is `[0LEVEL-]TIME-RANDOM[~ID]`. LEVEL is 9 minus the priority, and TIME the producer's, in ns. An item
without an id of the user's has its name as its id. Id and priority are in the name because every consumer
keeps that, also one that knows neither.

Servers pay per key, so items put together share one: a *pack* `NAME+COUNT` below `ready/` or `active/`
holds COUNT items with consecutive names. A consumer that needs only some splits it first. Each ready pack has
an empty key `packs/NAME+COUNT`, so that counting items does not list the queue.

Items and records are JSON, in format 2. That adds to format 1 an item's `policy`, `traceback` and
`is_suspect`, and a record's `due_ns` and `shared_by`. Consumers of format 1 share the queue, and drop those
fields, so an item is right without them, and the keys have kept their number.

Every move compares the item's mod revision, so of two competing moves one wins, and a late copy does nothing.
"""

from __future__ import annotations

import hashlib
import json
import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from traceback import format_exception
from typing import Any, Final, Literal
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace

from etcray.client.compare import ModRevision, Value
from etcray.client.core import expiry
from etcray.client.core.requests import Delete, Nested, Operation, Put
from etcray.client.core.steps import Unless, when
from etcray.client.objects import codecs
from etcray.client.objects.errors import CodecError
from etcray.client.results import KeyValue
from etcray_storage.errors import Code
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.own_keys import QUEUES as QUEUES
from etcray_storage.protocol.own_keys import count_in as count_in

PACK_BYTES_MAX: Final = 64 * 1024
ERROR_CHARACTERS_MAX: Final = 2_000
TRACEBACK_BYTES_MAX: Final = 4_000
"""With the error, it stays within what a full store lets a failure add."""
TRACEBACK_PART_CHARACTERS_MAX: Final = 500
CONSUMER_GONE: Final = "the consumer stopped without acknowledging"
FAILED_ACK: Final = "its ack or nack did not take effect"
"""A plain acknowledgement after a failed one would drop the item without its writes, so this is a failure."""
SECOND_NS: Final = 1_000_000_000
PRIORITY_MAX: Final = 9
ID_BYTES_MAX: Final = 256
RESULT_TTL: Final = 86_400.0
BRIEF_TTL_MS: Final = 300_000
"""The longest life of a record with neither an id nor a result. Pipelines write thousands a second."""
SHARING_SPAN_NS: Final = 100
"""The names of items that share a record are less than this far apart."""
_NAME: Final = re.compile(rb"(0[0-8]-)?[0-9]{19}-[0-9a-f]+")
_PLAIN_NAME: Final = re.compile(rb"[0-9]{19}-[0-9a-f]+")
_USUAL_LEVEL: Final = b"09"
_CANCELLED_START: Final = b'{"state":"cancelled"'
"""Other records begin with their name, and so sort before this: one comparison tells if an id is free."""
_TIME_DIGITS: Final = 19
_DIGEST_DIGITS: Final = 32


class Policy(msgspec.Struct, frozen=True, omit_defaults=True):
    """The settings of the consumer that has claimed an item. Whoever ends the attempt applies these, and not
    its own. The defaults are part of the stored format: they also stand for consumers that store none."""

    result_ttl_ms: int = 86_400_000
    """0 means for ever."""
    retry_delay_ns: int = 0
    is_shared: bool = False
    """Whether a worker may have other items beside this one, so that a crash does not count for it."""


def policy_of(result_ttl: float | None, retry_delay: float) -> Policy:
    return Policy(expiry.ttl_ms(result_ttl, "result_ttl"), delay_ns(retry_delay))


class Item(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of an item's key, as JSON."""

    value: msgspec.Raw = msgspec.Raw()
    pickle: bytes = b""
    items: tuple[Item, ...] = ()
    """The items of a pack. The fields below then apply to all of them."""
    attempts: int = 0
    """The number of deliveries so far, without those that were released."""
    is_last: bool = False
    """Whether a failure of the current delivery makes the item a dead letter."""
    since: float = 0.0
    """The time of the current delivery, on the consumer's clock."""
    error: str = ""
    """Why the previous attempt failed."""
    interruptions: int = 0
    """How often an attempt was interrupted, and has released it."""
    policy: Policy = Policy()
    """That of the current delivery."""
    traceback: str = ""
    """Where the previous attempt failed, if it raised an exception."""
    is_suspect: bool = False
    """Whether it was present at a worker's crash. Workers then try it alone."""

    @property
    def size(self) -> int:
        return len(self.value) + len(self.pickle) * 4 // 3

    def __reduce__(self) -> tuple[Any, ...]:
        return _item_from, (encode_item(self),)

    def decoded(self, codec: codecs.Codec, key: bytes) -> Any:
        return codecs.decode(self.pickle or bytes(self.value), codec, key)


class ItemRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """What is known about an id. The put of an item with an id writes one, and so do the postponement and
    the end of any item. Until it has a `state`, the item's key tells its status."""

    name: str
    state: Literal["", "done", "failed", "cancelled"] = ""
    attempts: int = 0
    error: str = ""
    result: Item | None = None
    due_ns: int = 0
    """Where below `scheduled/` the item was last put, if that is not the time in its name."""
    shared_by: str = ""
    """A hexadecimal mask. Bit N stands for the item whose name is N ns after `name`."""

    def bit_of(self, name: bytes) -> int:
        """The bit of `shared_by` that stands for this item, or 0 if none does."""
        first = self.name.encode()
        offset = time_in(name, b"") - time_in(first, b"")
        is_near = 0 <= offset < SHARING_SPAN_NS and name[_TIME_DIGITS:] == first[_TIME_DIGITS:]
        return int(self.shared_by or "0", 16) & 1 << offset if is_near else 0


encode_item: Final = msgspec.json.Encoder().encode
_sorted_json: Final = json.JSONEncoder(sort_keys=True, separators=(",", ":")).encode
_decode_item: Final = msgspec.json.Decoder(Item).decode


_decode_record: Final = msgspec.json.Decoder(ItemRecord).decode


def record_in(pair: KeyValue) -> ItemRecord:
    try:
        return _decode_record(pair.value)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        message = f"{pair.key_text} holds {pair.value[:40]!r}, which no queue has written: delete the key"
        raise CodecError(Code.INVALID_ARGUMENT, message) from None


def _item_from(data: bytes) -> Item:
    return _decode_item(data)


def new_item(value: Any, codec: codecs.Codec) -> Item:
    data = codecs.encode(value, codec)
    return Item(pickle=data) if codec == "pickle" else Item(msgspec.Raw(data))


def item_in(pair: KeyValue) -> Item | None:
    """Decode the item at this key. Returns None if the value is not an item, as from another program."""
    try:
        item = _decode_item(pair.value)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None
    is_whole = len(item.items) == count_in(pair.key) > 1 or (count_in(pair.key) == 1 and not item.items)
    return item if is_whole and (item.items or item.size) else None


def name_in(key: bytes) -> bytes:
    return key.rpartition(b"/")[2]


def all_named(plain: Sequence[bytes], ids: Sequence[str] | None, priority: int) -> list[bytes]:
    """The names `plain` with their ids and a priority."""
    if isinstance(priority, bool) or not isinstance(priority, int) or not 0 <= priority <= PRIORITY_MAX:
        raise ValueError(f"priority must be an integer from 0 to {PRIORITY_MAX}, not {priority!r}")
    level = b"0%d-" % (PRIORITY_MAX - priority) if priority else b""
    if ids is None:
        return [level + name for name in plain]
    if len(ids) != len(plain):
        raise ValueError(f"each value needs one id: there are {len(plain)} values and {len(ids)} ids")
    return [level + name + b"~" + escaped(one) for name, one in zip(plain, ids, strict=True)]


def named(plain: bytes, item_id: str | None, priority: int) -> bytes:
    return all_named([plain], None if item_id is None else [item_id], priority)[0]


def escaped(item_id: str) -> bytes:
    if not isinstance(item_id, str):
        raise TypeError(f"an id is a str, not {type(item_id).__name__}")
    if not 0 < len(item_id.encode()) <= ID_BYTES_MAX:
        raise ValueError(f"an id must have 1 to {ID_BYTES_MAX} bytes, not {len(item_id.encode())}")
    return item_id.replace("%", "%25").replace("/", "%2F").replace("+", "%2B").encode()


def has_id(name: bytes) -> bool:
    return b"~" in name and _NAME.fullmatch(name.partition(b"~")[0]) is not None


def has_priority(name: bytes) -> bool:
    return level_of(name) != _USUAL_LEVEL


def is_name(text: bytes) -> bool:
    """Whether this can be the name of an item without an id."""
    return _NAME.fullmatch(text) is not None


def id_of(name: bytes) -> str:
    if has_id(name):
        return unquote(name.partition(b"~")[2].decode(errors="replace"))
    return name.decode(errors="replace")


def level_of(name: bytes) -> bytes:
    """The names of higher priorities sort before this. A foreign name that sorts early is its own level."""
    if name >= _USUAL_LEVEL:
        return _USUAL_LEVEL
    return name[:3] if name[:1] == b"0" and name[2:3] == b"-" else name


def due_ns_of(name: bytes) -> int:
    """When the item was put, plus its delay."""
    return time_in(name.removeprefix(level_of(name)), b"")


def holds(key: bytes, name: bytes) -> bool:
    """Whether the key is that of the named item, or of its pack."""
    own, count = name_in(key), count_in(key)
    if count == 1:
        return own == name
    is_near = 0 <= time_in(name, b"") - time_in(own, b"") < count
    return is_near and own[_TIME_DIGITS:].rpartition(b"+")[0] == name[_TIME_DIGITS:]


def packed(entries: Sequence[tuple[bytes, Item]]) -> tuple[bytes, Item]:
    """Combine items with consecutive ids into a pack."""
    if len(entries) == 1:
        return entries[0]
    return entries[0][0] + b"+%d" % len(entries), Item(items=tuple(item for _, item in entries))


def unpacked(key: bytes, item: Item) -> Iterator[tuple[bytes, Item]]:
    """The id and the value of each item at this key."""
    name = name_in(key)
    if not item.items:
        yield name, item
    first, suffix = time_in(name, b""), name[_TIME_DIGITS:].rpartition(b"+")[0]
    for at, one in enumerate(item.items, first):
        yield stamp(at) + suffix, replace(item, value=one.value, pickle=one.pickle, items=())


def stamp(nanoseconds: int) -> bytes:
    return b"%0*d" % (_TIME_DIGITS, nanoseconds)


def time_in(key: bytes, prefix: bytes) -> int:
    """The timestamp that follows `prefix` in the key; 0 if there is none."""
    digits = key[len(prefix) : len(prefix) + _TIME_DIGITS]
    return int(digits) if digits.isdigit() else 0


def delay_ns(seconds: float) -> int:
    if not 0 <= seconds <= 1e9:
        raise ValueError(f"a delay must be from 0 to 1e9 seconds, not {seconds!r}")
    return int(seconds * SECOND_NS)


def text_of(error: BaseException) -> str:
    """Errors are stored as text, because an exception may not unpickle."""
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:
        return type(error).__name__


def traceback_of(error: BaseException) -> str:
    """Its parts are shortened, so that a long message leaves room for the frames."""
    parts = (part[:TRACEBACK_PART_CHARACTERS_MAX].rstrip("\n") for part in format_exception(error))
    return "\n".join(parts) + "\n"


def _end_of(traceback: str) -> str:
    """The innermost frames are at the end. JSON would take six bytes for a control character."""
    data = traceback.encode(errors="replace")[-TRACEBACK_BYTES_MAX:]
    return re.sub(rb"[\x00-\x08\x0b-\x1f]", b"?", data).decode(errors="ignore")


def _returned(item: Item, **changes: Any) -> Item:
    """The item without what belongs to its delivery."""
    return replace(item, is_last=False, since=0.0, policy=Policy(), **changes)


def replacing(pair: KeyValue, *operations: Operation) -> Nested:
    return Nested(when(ModRevision(pair.key) == pair.mod_revision).then(Delete(pair.key), *operations))


class Layout:
    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix
        self.ready = prefix + b"ready/"
        self.scheduled = prefix + b"scheduled/"
        self.packs = prefix + b"packs/"
        self.active = prefix + b"active/"
        self.dead = prefix + b"dead/"
        self.consumers = prefix + b"consumers/"
        self.owners = prefix + b"owners/"
        self.seen = prefix + b"seen/"
        self.records = prefix + b"tasks/1/"
        self.shared_records = self.records + b"+"
        self.throttle = prefix + b"throttle/"
        self.on_last_failure: Callable[[bytes, Item, str], list[Put]] = lambda name, item, error: []
        """Further puts for the transaction that makes a dead letter."""

    def seen_key(self, identity: Any) -> bytes:
        """Equal for values with the same JSON, whatever the order of their keys. Pickles of equal values can
        differ, so they are never compared. Raises CodecError."""
        try:
            data = codecs.encode(identity, "json")
        except CodecError as error:
            advice = "put_new compares items as JSON: pass key=, a function that returns a JSON value"
            raise CodecError(error.code, f"{advice} ({error.__cause__ or error.message})") from error
        text = _sorted_json(identity if type(identity) in (str, int) else json.loads(data))
        return self.seen + b"1/" + hashlib.sha256(text.encode()).hexdigest()[:_DIGEST_DIGITS].encode()

    def put_ready(self, name: bytes, item: Item) -> list[Put]:
        put = Put(self.ready + name, encode_item(item))
        return [put, Put(self.packs + name, b"")] if item.items else [put]

    def leave_ready(self, pair: KeyValue, *operations: Operation) -> Nested:
        if count_in(pair.key) > 1:
            return replacing(pair, Delete(self.packs + name_in(pair.key)), *operations)
        return replacing(pair, *operations)

    def waiting_key(self, name: bytes, due_ns: int | None) -> bytes:
        return self.ready + name if due_ns is None else self.scheduled + stamp(due_ns) + b"/" + name

    def record_key(self, name: bytes) -> bytes:
        return self.records + (name.partition(b"~")[2] if has_id(name) else name)

    def put_record(self, name: bytes, record: ItemRecord, ttl_ms: int = 0) -> Put:
        lease = deadlines.of_ttl(ttl_ms) if ttl_ms else 0
        key = self.shared_records + name if record.shared_by else self.record_key(name)
        first = {"state": record.state} if record.state == "cancelled" else None
        value = encode_item(record if first is None else first | msgspec.to_builtins(record))
        return Put(key, value, lease=lease)

    def put_item(self, name: bytes, item: Item, due_ns: int | None) -> list[Put]:
        return [Put(self.waiting_key(name, due_ns), encode_item(item)), *self.unfinished(name)]

    def put_unless_known(self, name: bytes, item: Item, due_ns: int | None) -> Nested:
        """For an item with an id. It *succeeds* if the id is taken: a missing key fails every comparison of
        its value."""
        is_taken = Value(self.record_key(name)) < _CANCELLED_START
        return Unless(is_taken, *self.put_item(name, item, due_ns))

    def unfinished(self, name: bytes) -> list[Put]:
        """The record of an item that begins its attempts, if it has an id."""
        return [self.put_record(name, ItemRecord(name.decode()))] if has_id(name) else []

    def after_success(self, name: bytes, item: Item, result: Item | None) -> list[Put]:
        """Each `after_` method returns the puts for an item whose attempt has ended. The caller commits them
        in the transaction that deletes the item's active key."""
        return [self._done(name, item, result, "")]

    def after_successes(self, items: Iterable[tuple[bytes, Item]]) -> list[Put]:
        """For items without results. Servers pay per key, so neighbours without ids share a record."""
        puts: list[Put] = []
        alike: dict[tuple[bytes, int, str, Policy], dict[int, tuple[bytes, Item]]] = {}
        for name, item in items:
            if _PLAIN_NAME.fullmatch(name):
                kind = name[_TIME_DIGITS:], item.attempts, item.error, item.policy
                alike.setdefault(kind, {})[int(name[:_TIME_DIGITS])] = name, item
            else:
                puts += self.after_success(name, item, None)
        for group in alike.values():
            times = sorted(group)
            while times:
                first, count = times[0], bisect_left(times, times[0] + SHARING_SPAN_NS)
                mask = sum(1 << at - first for at in times[:count])
                puts.append(self._done(*group[first], None, f"{mask:x}" if count > 1 else ""))
                del times[:count]
        return puts

    def _done(self, name: bytes, item: Item, result: Item | None, shared_by: str) -> Put:
        ttl_ms = item.policy.result_ttl_ms
        if result is None and not has_id(name):
            ttl_ms = min(ttl_ms or BRIEF_TTL_MS, BRIEF_TTL_MS)
        text = name.decode(errors="replace")
        record = ItemRecord(text, "done", item.attempts, item.error, result, shared_by=shared_by)
        return self.put_record(name, record, ttl_ms)

    def after_failure(
        self, name: bytes, item: Item, error: str, due_ns: int | None, traceback: str = ""
    ) -> list[Put]:
        text = error[:ERROR_CHARACTERS_MAX].encode(errors="replace").decode()
        failed = _returned(item, error=text, traceback=_end_of(traceback))
        if not item.is_last:
            return self._waiting_again(name, failed, item.since, due_ns)
        return [*self.put_dead(name, failed, encode_item(failed)), *self.on_last_failure(name, item, text)]

    def put_dead(self, name: bytes, item: Item, value: bytes) -> list[Put]:
        """Neither the dead letter nor its record expires."""
        dead = Put(self.dead + name, value)
        if not has_id(name):
            return [dead]
        return [dead, self.put_record(name, ItemRecord(name.decode(), "failed", item.attempts))]

    def after_release(self, name: bytes, item: Item, due_ns: int | None = None) -> list[Put]:
        """The attempt does not count."""
        released = _returned(item, attempts=max(0, item.attempts - 1))
        return self._waiting_again(name, released, item.since, due_ns)

    def _waiting_again(self, name: bytes, item: Item, since: float, due_ns: int | None) -> list[Put]:
        """The record tells where a delayed item is. Without an id it serves nothing else, and so expires."""
        if due_ns is None:
            return self.put_ready(name, item)
        ttl_ms = 0 if has_id(name) else max(0, due_ns // 1_000_000 - int(since * 1_000)) + BRIEF_TTL_MS
        record = ItemRecord(name.decode(errors="replace"), due_ns=due_ns)
        return [Put(self.waiting_key(name, due_ns), encode_item(item)), self.put_record(name, record, ttl_ms)]


@dataclass(slots=True)
class ActivePack:
    key: bytes
    is_split: bool = False
    """Whether this process knows that the pack was split."""


@dataclass(frozen=True, slots=True)
class Delivery:
    key: bytes
    """The item's own key below `active/`. While it is part of a pack, that key does not exist yet."""
    item: Item
    pack: ActivePack | None


@dataclass(frozen=True, slots=True)
class QueueStats:
    """The state of a queue at one revision. Ages compare this machine's clock with those of others."""

    name: str
    ready: int
    """Includes delayed items that are due."""
    delayed: int
    active: int
    """Delivered, and not yet acknowledged."""
    dead: int
    consumers: int
    oldest_ready_seconds: float | None
    longest_active_seconds: float | None

    @property
    def unfinished(self) -> int:
        return self.ready + self.delayed + self.active


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """An item that failed on its last attempt."""

    id: str
    attempts: int
    error: str
    _item: Item = field(repr=False)
    _codec: codecs.Codec = field(repr=False)

    @property
    def traceback(self) -> str:
        """Where the last attempt raised its exception; empty if it failed in another way."""
        return self._item.traceback

    @property
    def value(self) -> Any:
        return self._item.decoded(self._codec, self.id.encode())
