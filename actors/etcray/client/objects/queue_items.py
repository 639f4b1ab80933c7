# etcray: pure
"""How a queue is stored. An item is one key, which moves between four prefixes:

    ready/ID            waiting; an ID starts with the producer's clock in nanoseconds, so key order is FIFO
    scheduled/DUE/ID    delayed until DUE
    active/LEASE/ID     delivered to the consumer with that lease
    dead/ID             failed on its last attempt

    consumers/LEASE     on the consumer's lease
    owners/LEASE        the same without a lease: what is left of a dead consumer until its items are back

Every move compares the item's mod revision, so of two competing moves one wins, and a late copy does nothing.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from etcray.client.compare import ModRevision
from etcray.client.objects import codecs
from etcray.client.objects.steps import when
from etcray.client.requests import Delete, Nested, Put
from etcray.client.results import KeyValue

QUEUES: Final = b"/etcray/queues/"
ERROR_CHARACTERS_MAX: Final = 2_000
CONSUMER_GONE: Final = "the consumer stopped without acknowledging"
SECOND_NS: Final = 1_000_000_000
_TIME_DIGITS: Final = 19


class Item(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of an item's key, as JSON."""

    value: msgspec.Raw = msgspec.Raw()
    pickle: bytes = b""
    attempts: int = 0
    """Deliveries so far."""
    is_last: bool = False
    """While active: a failure makes it a dead letter."""
    since: float = 0.0
    """While active: the time of delivery on the consumer's clock."""
    error: str = ""
    """Why the previous attempt failed."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _item_from, (encode_item(self),)

    def decoded(self, codec: codecs.Codec, key: bytes) -> Any:
        return codecs.decode(self.pickle or bytes(self.value), codec, key)


encode_item: Final = msgspec.json.Encoder().encode
_decode_item: Final = msgspec.json.Decoder(Item).decode


def _item_from(data: bytes) -> Item:
    return _decode_item(data)


def new_item(value: Any, codec: codecs.Codec) -> bytes:
    data = codecs.encode(value, codec)
    return encode_item(Item(pickle=data) if codec == "pickle" else Item(msgspec.Raw(data)))


def item_in(pair: KeyValue) -> Item | None:
    """None if another program wrote something else there."""
    try:
        item = _decode_item(pair.value)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None
    return item if item.pickle or len(item.value) else None


def id_in(key: bytes) -> bytes:
    return key.rpartition(b"/")[2]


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


def move(pair: KeyValue, key: bytes, value: bytes) -> Nested:
    return Nested(when(ModRevision(pair.key) == pair.mod_revision).then(Delete(pair.key), Put(key, value)))


class Layout:
    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix
        self.ready = prefix + b"ready/"
        self.scheduled = prefix + b"scheduled/"
        self.active = prefix + b"active/"
        self.dead = prefix + b"dead/"
        self.consumers = prefix + b"consumers/"
        self.owners = prefix + b"owners/"

    def waiting_key(self, item_id: bytes, due_ns: int | None) -> bytes:
        return self.ready + item_id if due_ns is None else self.scheduled + stamp(due_ns) + b"/" + item_id

    def after_failure(self, key: bytes, item: Item, error: str, due_ns: int | None) -> tuple[bytes, bytes]:
        """The next key and value of an active item."""
        text = error[:ERROR_CHARACTERS_MAX].encode(errors="replace").decode()
        value = encode_item(replace(item, error=text, is_last=False, since=0.0))
        return self.dead + id_in(key) if item.is_last else self.waiting_key(id_in(key), due_ns), value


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
