"""Tells the cached prefixes of this process about the writes of all of its clients.

Clients are not matched to stores, since one store has many addresses. A write to the same key of another
store costs the next cached read one round trip.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from etcray.client.core import caching, calls

listeners: tuple[tuple[bytes, Callable[[], None]], ...] = ()
"""Each cached prefix, and what to call after a write to it. `client.cache` replaces the tuple as a whole."""


def note(call: calls.Call[Any]) -> None:
    """Call this when a call has ended, also if it failed: a write without an answer may have been applied."""
    if listeners and (ranges := caching.written_ranges(call)):
        for prefix, tell in listeners:
            if any(caching.overlaps(prefix, key, range_end) for key, range_end in ranges):
                tell()
