# etcray: pure
"""The puts, or the acknowledgements, of concurrent callers as one transaction.

A batch commits as a whole or not at all. If it fails, each caller sends its own write; see `batches`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from etcray.client.compare import CreateRevision
from etcray.client.core import steps
from etcray.client.core.requests import Delete, Operation, Put
from etcray.client.core.steps import Context, IfAbsent, Steps
from etcray.client.objects import queue_calls
from etcray.client.objects.batches import ALONE, Part
from etcray.client.objects.queue_items import Delivery, Layout, name_in


@dataclass(frozen=True, slots=True)
class Write:
    operations: Sequence[Operation]
    guard: bytes | None
    """The key that decides whether it takes effect: the record of an id, or the key of a delivery."""
    delivery: Delivery | None = None


def can_share(operations: Sequence[Operation]) -> bool:
    """Conditions see the state before the whole batch, so a write that has any of its own goes alone."""
    return all(type(operation) in (Put, Delete, IfAbsent) for operation in operations)


Commit = Callable[[Context, Layout, Sequence[Write]], Steps[bool]]


def part_of(write: Write) -> Part[Write]:
    return Part(write, sum([one.message.ByteSize() for one in write.operations]), len(write.operations))


def commit_parts(
    commit: Commit, context: Context, layout: Layout, parts: Sequence[Part[Write]]
) -> Steps[list[bool]]:
    """Of two writes with one guard, only one may succeed. The second goes alone afterwards."""
    firsts: dict[bytes | int, int] = {}
    for number, part in enumerate(parts):
        firsts.setdefault(part.work.guard or number, number)
    outcomes = [ALONE] * len(parts)
    if (yield from commit(context, layout, [parts[number].work for number in firsts.values()])):
        for number in firsts.values():
            outcomes[number] = True
    return outcomes


def _operations_of(writes: Sequence[Write]) -> list[Operation]:
    return [operation for write in writes for operation in write.operations]


def put_all(context: Context, layout: Layout, writes: Sequence[Write]) -> Steps[bool]:
    are_new = [CreateRevision(write.guard) == 0 for write in writes if write.guard is not None]
    puts = steps.grouped(_operations_of(writes), len(are_new))
    applied = yield from steps.once(context, layout.prefix, are_new, puts)
    names = (name_in(write.operations[0].message.request_put.key) for write in writes)
    queue_calls.note_puts(context, layout, names, applied)
    return applied.succeeded


def settle_all(context: Context, layout: Layout, writes: Sequence[Write]) -> Steps[bool]:
    deliveries = [write.delivery for write in writes if write.delivery is not None]
    return queue_calls.settle(context, layout, deliveries, _operations_of(writes), ())
