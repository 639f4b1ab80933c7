# etcray: pure
"""A queue's items by state, a page at a time. A listing writes nothing.

A cursor is a key below the queue's prefix, and the number of its items that were listed. Each read sees the
newest revision, so an item that moves during a listing may be missed, or come twice.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final, Literal, get_args
from urllib.parse import quote, unquote_to_bytes

from etcray.client.core import steps
from etcray.client.core.requests import Range
from etcray.client.core.steps import Context, Steps
from etcray.client.objects import codecs
from etcray.client.objects.queue_items import (
    SECOND_NS,
    Item,
    Layout,
    due_ns_of,
    id_of,
    item_in,
    name_in,
    stamp,
    time_in,
    unpacked,
)
from etcray.client.results import KeyValue
from etcray.client.values import prefix_end

Place = Literal["ready", "delayed", "active", "dead"]

PAGE_ITEMS_MAX: Final = 1_000
PAGE_BYTES_MAX: Final = 8 * 1024 * 1024
"""A page ends with the item that reaches this size."""
READ_KEYS_MAX: Final = 16
"""The sizes of values are not known before they are read, so a request asks for few."""


@dataclass(frozen=True, slots=True)
class ListedItem:
    """An item that is in a queue."""

    id: str
    attempts: int
    error: str
    """Why the last failed attempt failed; empty if none has."""
    traceback: str
    """Where that attempt raised its exception; empty if it failed in another way."""
    due_at: float
    """In seconds since 1970: when the item was put, or when its delay ends."""
    _item: Item = field(repr=False)
    _codec: codecs.Codec = field(repr=False)

    @property
    def value(self) -> Any:
        """Raises CodecError, for example for a pickle if the queue's codec is JSON."""
        return self._item.decoded(self._codec, self.id.encode())


@dataclass(frozen=True, slots=True)
class ItemPage:
    """A part of a queue's items in one state."""

    items: list[ListedItem]
    next: str | None
    """Pass it as `after` to get the next page. None on the last page."""


def page(
    context: Context, layout: Layout, codec: codecs.Codec, state: Place, limit: int, after: str | None
) -> Steps[ItemPage]:
    if steps.positive("limit", limit) > PAGE_ITEMS_MAX:
        raise ValueError(
            f"limit must be at most {PAGE_ITEMS_MAX}, not {limit}: read further pages with after"
        )
    ranges = _ranges(layout, state, context.wall_ns())
    last_key, listed = (b"", 0) if after is None else _position(layout, after, ranges)
    items: list[ListedItem] = []
    size = 0
    for first, end in ranges:
        start = max(first, last_key)
        while start < end:
            (found,) = yield from steps.read(context, Range(start, end, limit=min(READ_KEYS_MAX, limit + 2)))
            for pair in found:
                skipped = listed if pair.key == last_key else 0
                for number, one in enumerate(_items_at(layout, codec, pair)[skipped:], skipped + 1):
                    if len(items) == limit or size >= PAGE_BYTES_MAX:
                        return ItemPage(items, f"{quote(last_key.removeprefix(layout.prefix))}:{listed}")
                    items.append(one)
                    size += one._item.size + len(one.error) + len(one.traceback)
                    last_key, listed = pair.key, number
            start = found.kvs[-1].key + b"\0" if found.more else end
    return ItemPage(items, None)


def _ranges(layout: Layout, state: Place, now_ns: int) -> list[tuple[bytes, bytes]]:
    """In the order of their keys. A delayed item that is due is ready, as for `QueueStats`."""
    not_due = layout.scheduled + stamp(now_ns + 1)
    match state:
        case "ready":
            return [(layout.ready, prefix_end(layout.ready)), (layout.scheduled, not_due)]
        case "delayed":
            return [(not_due, prefix_end(layout.scheduled))]
        case "active":
            return [(layout.active, prefix_end(layout.active))]
        case "dead":
            return [(layout.dead, prefix_end(layout.dead))]
    raise ValueError(f"state must be one of {', '.join(get_args(Place))}, not {state!r}")


def _position(layout: Layout, cursor: str, ranges: list[tuple[bytes, bytes]]) -> tuple[bytes, int]:
    text, _, listed = cursor.rpartition(":")
    key = unquote_to_bytes(text)
    folders = [start.removeprefix(layout.prefix).partition(b"/")[0] for start, _ in ranges]
    if not listed.isdecimal() or key.partition(b"/")[0] not in folders:
        raise ValueError(f"after must be the `next` of an earlier page of this state, not {cursor!r}")
    return layout.prefix + key, int(listed)


def _items_at(layout: Layout, codec: codecs.Codec, pair: KeyValue) -> list[ListedItem]:
    item = item_in(pair) or Item(error="the value of this key is not a queue item")
    due_ns = time_in(pair.key, layout.scheduled) if pair.key.startswith(layout.scheduled) else 0
    found = []
    for name, one in unpacked(name_in(pair.key), item):
        due_at = (due_ns or due_ns_of(name)) / SECOND_NS
        found.append(ListedItem(id_of(name), one.attempts, one.error, one.traceback, due_at, one, codec))
    return found
