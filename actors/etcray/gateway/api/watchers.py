"""GET /watchers?depth=1: counts this gateway's watchers by key prefix. `depth` is the number of path
segments.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Sequence
from typing import Final
from urllib.parse import parse_qs, urlsplit

import msgspec

from etcray.gateway.http.messages import HttpRequest, HttpResponse, error_response, json_response
from etcray.gateway.services.context import ServiceContext
from etcray.gateway.watch.hub import WatchHub
from etcray.gateway.watch.stream import UNBOUNDED, Bucket
from etcray_storage.protocol.commands import Right

DEPTH_MAX: Final = 16
PREFIXES_MAX: Final = 10_000
"""The most prefixes in one response. Those with the most watchers are kept."""


class Watchers(msgspec.Struct):
    gateway: int
    """The gateway's index, because several endpoints may lead to one gateway."""
    prefixes: list[tuple[str | None, int]]
    """The empty prefix counts watchers of all keys, and None those of keys that are not UTF-8."""


class WatchersApi:
    """Serves /watchers. It reveals key names, so it needs permission to read all keys."""

    def __init__(self, context: ServiceContext, hub: WatchHub) -> None:
        self._context = context
        self._hub = hub

    async def handle(self, request: HttpRequest) -> HttpResponse:
        depth = parse_qs(urlsplit(request.target).query).get("depth", ["1"])[0]
        if not depth.isdecimal() or not 1 <= int(depth) <= DEPTH_MAX:
            return error_response(400, "invalid", f"depth must be from 1 to {DEPTH_MAX}")
        await self._context.may(await self._context.caller_of(request), Right.RANGE, b"\0", b"\0")
        prefixes = await asyncio.to_thread(_count, self._hub.index.buckets(), int(depth))
        return json_response(200, Watchers(self._context.place, prefixes))


def _count(buckets: Sequence[Bucket], depth: int) -> list[tuple[str | None, int]]:
    """Group the watchers by prefix, splitting keys as the SQL function `prefixes` does."""
    pattern = re.compile(rf"/?([^/]*/){{{depth}}}")
    counts: Counter[str | None] = Counter()
    for bucket in buckets:
        try:
            key = "" if bucket.range_end == UNBOUNDED and bucket.key <= UNBOUNDED else bucket.key.decode()
        except UnicodeDecodeError:
            counts[None] += len(bucket.watchers)
            continue
        found = pattern.match(key)
        counts[found[0] if found else key] += len(bucket.watchers)
    return counts.most_common(PREFIXES_MAX)
