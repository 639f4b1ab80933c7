"""Tells the cached prefixes of this process about the writes that its clients have made or watched.

Clients are not matched to stores, since one store has many addresses. A write to the same key of another
store costs the next cached read one round trip.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from etcray.client.core import caching, calls
from etcray.client.core.watching import WatchBatch

listeners: tuple[tuple[bytes, Callable[[int | None], None]], ...] = ()
"""Each cached prefix, and what to call after a write to it, with its revision if that is known.
`client.cache` replaces the tuple as a whole."""


def note(call: calls.PreparedCall[Any]) -> None:
    """Call this when a call has ended, also if it failed: a write without an answer may have been applied."""
    if listeners and (ranges := caching.written_ranges(call)):
        for prefix, notify in listeners:
            if any(caching.overlaps(prefix, key, range_end) for key, range_end in ranges):
                notify(None)


def note_events(batch: WatchBatch) -> None:
    """Call this before a watch hands out the batch."""
    for prefix, notify in listeners:
        last = next((event for event in reversed(batch.events) if event.key.startswith(prefix)), None)
        if last is not None:
            notify(last.revision)
