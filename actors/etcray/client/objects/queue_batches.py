# etcray: pure
"""The puts, or the acknowledgements, of concurrent callers as one transaction.

A batch commits as a whole or not at all. If it is refused, each caller sends its own write, and gets the
answer that it would have got alone. So one caller's failure costs the others a request, and nothing else.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from etcray.client.compare import CreateRevision
from etcray.client.core import steps
from etcray.client.core.requests import Delete, Operation, Put
from etcray.client.core.steps import GROUPED_ITEMS_MAX, VALUE_BYTES_MAX, Context, IfAbsent, Steps
from etcray.client.objects import queue_calls
from etcray.client.objects.queue_items import Delivery, Layout

WRITES_MAX: Final = 64
BYTES_MAX: Final = VALUE_BYTES_MAX // 2


@dataclass(frozen=True, slots=True)
class Write:
    operations: Sequence[Operation]
    guard: bytes | None
    """The key that decides whether it takes effect: the record of an id, or the key of a delivery."""
    delivery: Delivery | None = None


def can_share(operations: Sequence[Operation]) -> bool:
    """Conditions see the state before the whole batch, so a write that has any of its own goes alone."""
    return all(type(operation) in (Put, Delete, IfAbsent) for operation in operations)


class Batch:
    def __init__(self) -> None:
        self.writes: list[Write] = []
        self._guards: set[bytes | None] = set()
        self._bytes = self._operations = 0

    def add(self, write: Write) -> bool:
        """False if it has to wait for the next batch. Of two writes with one guard, only one may succeed."""
        size = self._bytes + sum(operation.message.ByteSize() for operation in write.operations)
        count = self._operations + len(write.operations)
        is_full = len(self.writes) == WRITES_MAX or size > BYTES_MAX or count > GROUPED_ITEMS_MAX
        if self.writes and (is_full or (write.guard is not None and write.guard in self._guards)):
            return False
        self.writes.append(write)
        self._guards.add(write.guard)
        self._bytes, self._operations = size, count
        return True


def _operations_of(writes: Sequence[Write]) -> list[Operation]:
    return [operation for write in writes for operation in write.operations]


def put_all(context: Context, layout: Layout, writes: Sequence[Write]) -> Steps[bool]:
    are_new = [CreateRevision(write.guard) == 0 for write in writes if write.guard is not None]
    puts = steps.grouped(_operations_of(writes), len(are_new))
    return (yield from steps.once(context, layout.prefix, are_new, puts)).succeeded


def settle_all(context: Context, layout: Layout, writes: Sequence[Write]) -> Steps[bool]:
    deliveries = [write.delivery for write in writes if write.delivery is not None]
    return queue_calls.settle(context, layout, deliveries, _operations_of(writes), ())
