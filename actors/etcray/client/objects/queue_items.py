# etcray: pure
"""How a queue is stored. An item is one key, which moves between four prefixes:

    ready/ID               waiting; an ID starts with the producer's time in ns, so key order is FIFO
    scheduled/DUE/ID       delayed until DUE
    active/LEASE/CLAIM/ID  delivered to the consumer with that lease; CLAIM makes the key unique to a delivery
    dead/ID                failed on its last attempt

    consumers/LEASE        on the consumer's lease
    owners/LEASE           the same without a lease: what is left of a dead consumer until its items are back
    seen/1/DIGEST          an item that `put_new` has added; 1 is the format of the digest

Servers pay per key, so items that are put together share one: a *pack* `ID+COUNT` below `ready/` or `active/`
holds COUNT items with consecutive IDs. A consumer that needs only some splits it first. Each ready pack has
an empty key `packs/ID+COUNT`, so that counting items does not list the queue.

Every move compares the item's mod revision, so of two competing moves one wins, and a late copy does nothing.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from etcray.client.compare import ModRevision
from etcray.client.core.requests import Delete, Nested, Operation, Put
from etcray.client.core.steps import when
from etcray.client.objects import codecs
from etcray.client.objects.errors import CodecError
from etcray.client.results import KeyValue

QUEUES: Final = b"/etcray/queues/"
PACK_BYTES_MAX: Final = 64 * 1024
ERROR_CHARACTERS_MAX: Final = 2_000
CONSUMER_GONE: Final = "the consumer stopped without acknowledging"
SECOND_NS: Final = 1_000_000_000
_TIME_DIGITS: Final = 19
_DIGEST_DIGITS: Final = 32


class Item(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of an item's key, as JSON."""

    value: msgspec.Raw = msgspec.Raw()
    pickle: bytes = b""
    items: tuple[Item, ...] = ()
    """The items of a pack. The fields below then apply to all of them."""
    attempts: int = 0
    """The number of deliveries so far."""
    is_last: bool = False
    """Whether a failure of the current delivery makes the item a dead letter."""
    since: float = 0.0
    """The time of the current delivery, on the consumer's clock."""
    error: str = ""
    """Why the previous attempt failed."""

    @property
    def size(self) -> int:
        return len(self.value) + len(self.pickle) * 4 // 3

    def __reduce__(self) -> tuple[Any, ...]:
        return _item_from, (encode_item(self),)

    def decoded(self, codec: codecs.Codec, key: bytes) -> Any:
        return codecs.decode(self.pickle or bytes(self.value), codec, key)


encode_item: Final = msgspec.json.Encoder().encode
_decode_item: Final = msgspec.json.Decoder(Item).decode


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


def id_in(key: bytes) -> bytes:
    return key.rpartition(b"/")[2]


def count_in(key: bytes) -> int:
    """The number of items at this key."""
    count = key[-4:].partition(b"+")[2]
    return int(count) if count.isdigit() else 1


def packed(entries: Sequence[tuple[bytes, Item]]) -> tuple[bytes, Item]:
    """Combine items with consecutive ids into a pack."""
    if len(entries) == 1:
        return entries[0]
    return entries[0][0] + b"+%d" % len(entries), Item(items=tuple(item for _, item in entries))


def unpacked(key: bytes, item: Item) -> Iterator[tuple[bytes, Item]]:
    """The id and the value of each item at this key."""
    name = id_in(key)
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

    def seen_key(self, identity: Any) -> bytes:
        """Equal for values with the same JSON, whatever the order of their keys. Pickles of equal values can
        differ, so they are never compared. Raises CodecError."""
        try:
            plain = json.loads(codecs.encode(identity, "json"))
        except CodecError as error:
            advice = "put_new compares items as JSON: pass key=, a function that returns a JSON value"
            raise CodecError(error.code, f"{advice} ({error.__cause__ or error.message})") from error
        text = json.dumps(plain, sort_keys=True, separators=(",", ":"))
        return self.seen + b"1/" + hashlib.sha256(text.encode()).hexdigest()[:_DIGEST_DIGITS].encode()

    def put_ready(self, name: bytes, item: Item) -> list[Put]:
        put = Put(self.ready + name, encode_item(item))
        return [put, Put(self.packs + name, b"")] if item.items else [put]

    def leave_ready(self, pair: KeyValue, *operations: Operation) -> Nested:
        if count_in(pair.key) > 1:
            return replacing(pair, Delete(self.packs + id_in(pair.key)), *operations)
        return replacing(pair, *operations)

    def waiting_key(self, item_id: bytes, due_ns: int | None) -> bytes:
        return self.ready + item_id if due_ns is None else self.scheduled + stamp(due_ns) + b"/" + item_id

    def after_failure(self, key: bytes, item: Item, error: str, due_ns: int | None) -> tuple[bytes, bytes]:
        """The next key and value of an active item."""
        text = error[:ERROR_CHARACTERS_MAX].encode(errors="replace").decode()
        value = encode_item(replace(item, error=text, is_last=False, since=0.0))
        return self.dead + id_in(key) if item.is_last else self.waiting_key(id_in(key), due_ns), value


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
    _item: Item
    _codec: codecs.Codec

    @property
    def value(self) -> Any:
        return self._item.decoded(self._codec, self.id.encode())
