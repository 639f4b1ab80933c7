"""The metrics of work queues, read from their keys.

The cost does not depend on a backlog: members count a range without visiting its keys, and list only a few.
Queues share small reads, and writes pass between those. A queue with priorities, or with many keys to list,
gets a read of its own. Any member answers, so no quorum is needed.

Metrics need no login, but the name of a queue is part of its keys. So a caller who may read none of them gets
a number in its place, and alerts still fire.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Final, NamedTuple
from urllib.parse import unquote

from etcray.client.core.steps import object_prefix
from etcray.client.objects.queue_items import (
    PRIORITY_MAX,
    SECOND_NS,
    Layout,
    count_in,
    due_ns_of,
    name_in,
    named,
    stamp,
)
from etcray.gateway.dispatch.dispatcher import OWN_PARTS
from etcray.gateway.http.messages import HttpRequest
from etcray.gateway.metrics.text import Page, labels
from etcray.gateway.services.context import ANYBODY, ServiceContext
from etcray_storage.errors import Code, EtcdError
from etcray_storage.mvcc.memory.children import end_of_prefix
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import By, Children, Level, ReadKind, decode_children, encode_level
from etcray_storage.protocol.own_keys import QUEUES

QUEUES_MAX: Final = 200
QUEUES_PER_READ: Final = 25
KEYS_LISTED_MAX: Final = 400
"""The items in more packs, or more active keys, than this are estimated from the first ones."""
READ_SECONDS_MAX: Final = 3.0
_NO_PRIORITY: Final = b"1"
"""The names of items with a priority sort before this."""
_NOT_PERMITTED: Final = (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED, Code.INVALID_ARGUMENT)


class QueueCounts(NamedTuple):
    name: str
    items: dict[str, int]
    """By state."""
    is_estimated: bool
    oldest_ready_seconds: float
    consumers: int


def add_queues(page: Page, queues: Sequence[QueueCounts], has_more: bool) -> None:
    page.gauges(
        "etcray_queue_items",
        "Items by state: ready, delayed, active or dead.",
        [
            (labels(queue=one.name, state=state), count)
            for one in queues
            for state, count in one.items.items()
        ],
    )
    page.gauges(
        "etcray_queue_items_estimated",
        f"1 if ready or active items are estimated from {KEYS_LISTED_MAX} of their keys, else 0.",
        [(labels(queue=one.name), int(one.is_estimated)) for one in queues],
    )
    page.gauges(
        "etcray_queue_oldest_ready_seconds",
        "Time since the oldest ready item was put, less its delay; 0 if none is ready.",
        [(labels(queue=one.name), one.oldest_ready_seconds) for one in queues],
    )
    page.gauges(
        "etcray_queue_consumers",
        "Consumers with a live lease, busy or idle.",
        [(labels(queue=one.name), one.consumers) for one in queues],
    )
    page.gauge(
        "etcray_queues_truncated",
        f"1 if there are more queues than the first {QUEUES_MAX} by name, which have metrics; else 0.",
        int(has_more),
    )


class QueueReader:
    """Reads for one scrape at a time, however many ask."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._reading = asyncio.Lock()

    async def read(self, request: HttpRequest) -> tuple[list[QueueCounts], bool]:
        """The first queues, and whether there are more. Raises EtcdError and TimeoutError."""
        async with asyncio.timeout(READ_SECONDS_MAX), self._reading:
            found = await self._children(OWN_PARTS)
            readable = await self._readable(request) if found.children else set()
            queues = []
            for number, child in enumerate(found.children, 1):
                name = unquote(child.name[len(QUEUES) : -1].decode(errors="replace"))
                if name and object_prefix("queues", name) == child.name:
                    shown = name if child.name in readable else _unused(f"#{number}", readable)
                    queues.append((shown, Layout(child.name)))
            counts = []
            for start in range(0, len(queues), QUEUES_PER_READ):
                counts += await self._counts(queues[start : start + QUEUES_PER_READ])
            return counts, bool(found.next)

    async def _children(self, by: By) -> Children:
        level = encode_level(Level(QUEUES, b"/", b"", QUEUES_MAX))
        reply = await self._context.dispatcher.read(ReadKind.CHILDREN, level, by, serializable=True)
        return decode_children(reply.body)

    async def _readable(self, request: HttpRequest) -> set[bytes]:
        try:
            found = await self._children(await self._context.caller_of(request) or ANYBODY)
        except EtcdError as error:
            if error.code not in _NOT_PERMITTED:
                raise
            return set()
        return {child.name for child in found.children}

    async def _counts(self, queues: Sequence[tuple[str, Layout]]) -> list[QueueCounts]:
        """Together, the queues list no more keys than one does alone."""
        now_ns, is_alone = time.time_ns(), len(queues) == 1
        listed = max(1, KEYS_LISTED_MAX // len(queues))
        ranges = [one for _, layout in queues for one in _ranges(layout, now_ns, listed)]
        if is_alone:
            ranges += _levels(queues[0][1])
        question = rpc.TxnRequest(success=ranges).SerializeToString()
        reply = await self._context.dispatcher.read(ReadKind.TXN, question, OWN_PARTS, serializable=True)
        found = [one.response_range for one in rpc.TxnResponse.FromString(reply.body).responses]
        counts, each = [], len(found) // len(queues)
        for number, (name, layout) in enumerate(queues):
            own = found[number * each : (number + 1) * each]
            one = _counts_in(name, own, now_ns)
            has_priorities = any(pair.key < layout.ready + _NO_PRIORITY for pair in own[0].kvs)
            is_complete = is_alone or not (one.is_estimated or has_priorities)
            counts += [one] if is_complete else await self._counts([(name, layout)])
        return counts


def _ranges(layout: Layout, now_ns: int, listed: int) -> list[rpc.RequestOp]:
    return [
        *(_range(prefix) for prefix in (layout.ready, layout.scheduled, layout.dead, layout.consumers)),
        *(_range(prefix, limit=listed) for prefix in (layout.packs, layout.active)),
        _range(layout.scheduled, layout.scheduled + stamp(now_ns + 1)),
    ]


def _levels(layout: Layout) -> list[rpc.RequestOp]:
    """The first ready item of each priority."""
    higher = (layout.ready + named(b"", None, priority) for priority in range(1, PRIORITY_MAX + 1))
    return [_range(layout.ready + _NO_PRIORITY, end_of_prefix(layout.ready)), *map(_range, higher)]


def _counts_in(name: str, found: Sequence[rpc.RangeResponse], now_ns: int) -> QueueCounts:
    """`found` answers `_ranges`, and then `_levels` if those were read."""
    ready, scheduled, dead, consumers, packs, active, due, *heads = found
    items = {
        "ready": ready.count + due.count + _items_in(packs) - packs.count,
        "delayed": scheduled.count - due.count,
        "active": _items_in(active),
        "dead": dead.count,
    }
    times = (due_ns_of(name_in(pair.key)) for one in (due, *(heads or [ready])) for pair in one.kvs)
    oldest = max(0, now_ns - min(filter(None, times), default=now_ns)) / SECOND_NS
    return QueueCounts(name, items, packs.more or active.more, oldest, consumers.count)


def _unused(label: str, prefixes: set[bytes]) -> str:
    """Prometheus refuses two series with the same labels, and a queue may have any name."""
    while object_prefix("queues", label) in prefixes:
        label = "#" + label
    return label


def _range(start: bytes, end: bytes = b"", limit: int = 1) -> rpc.RequestOp:
    request = rpc.RangeRequest(key=start, range_end=end or end_of_prefix(start), limit=limit, keys_only=True)
    return rpc.RequestOp(request_range=request)


def _items_in(found: rpc.RangeResponse) -> int:
    return sum(count_in(pair.key) for pair in found.kvs) * found.count // max(1, len(found.kvs))
