# etcray: pure, compiled
"""Counts what the keys of each queue take, for `machine.queue_space`.

A key's *weight* stands for its share of both the quota and a member's memory. It follows from the current
pair alone, so all members count alike, also after a restart. A change needs a new cluster version.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from etcray_storage.mvcc.memory.freeable import stored_bytes
from etcray_storage.protocol.own_keys import QUEUES, count_in

ITEM_WEIGHT: Final = 512
"""About what a key with a deadline takes in memory. Each item of a pack counts too, because it may get a key
of its own."""
PACKS: Final = b"packs/"
"""A queue's folder of empty keys that are named like its packs, and hold no items."""


def queue_of(key: bytes) -> bytes:
    """The prefix of the queue that has this key, which is below `QUEUES`."""
    return key[: key.find(b"/", len(QUEUES)) + 1] or QUEUES


def weight(key: bytes, pair_bytes: i64) -> i64:
    """It is 0 for a key that does not exist."""
    if not pair_bytes:
        return 0
    items: i64 = count_in(key)
    if items > 1 and key[len(queue_of(key)) :].startswith(PACKS):
        items = 1
    return pair_bytes + ITEM_WEIGHT * items


@final
class QueueUse:
    """Not thread-safe; changed only by `Store`."""

    def __init__(self) -> None:
        self.weights: dict[bytes, int] = {}
        """By the prefix of each queue that has keys."""
        self.weight: i64 = 0
        self.stored: i64 = 0
        """The queues' part of `Store.current_bytes`."""

    def changed(self, key: bytes, before: i64, after: i64) -> None:
        """Count a key below `QUEUES`, by the sizes of its pairs."""
        queue, growth = queue_of(key), weight(key, after) - weight(key, before)
        self.weight += growth
        self.stored += stored_bytes(after) - stored_bytes(before)
        if left := self.weights.pop(queue, 0) + growth:
            self.weights[queue] = left
