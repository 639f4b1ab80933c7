# Made from aio/results.py by .build/blocking_client.py: edit that, and run this.
"""Runs `status` and `result`. Concurrent calls share looks and a monitor; see `objects.queue_waits`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from etcray.client.core.steps import GROUPED_ITEMS_MAX, Context, Steps
from etcray.client.generated import batching
from etcray.client.generated.caller import Caller
from etcray.client.generated.object_base import run
from etcray.client.objects import queue_status, queue_waits
from etcray.client.objects.batches import Part
from etcray.client.objects.queue_items import Layout, escaped
from etcray.client.objects.queue_status import LOOK_ITEMS_MAX, Found, Look
from etcray.client.objects.queue_waits import Monitor, Waiter
from etcray.client.sync.background import Runner, scope


def _look_all(context: Context, layout: Layout, parts: Sequence[Part[Look]]) -> Steps[list[Found]]:
    return queue_status.look_all(context, layout, [part.work for part in parts])


def look(client: Caller, layout: Layout, one: Look) -> Found:
    escaped(one.id)  # a bad id must not fail a batch
    context, part = client._objects, Part(one, operations=GROUPED_ITEMS_MAX // LOOK_ITEMS_MAX, is_read=True)
    together, alone = partial(_look_all, context, layout), partial(queue_status.look, context, layout, one)
    return batching.share(client, (layout.prefix, Look), together, part, alone)


class _Monitoring:
    def __init__(self, client: Caller, layout: Layout) -> None:
        self._client, self._monitor, self._runner = client, Monitor(layout), Runner()

    def add(self, waiter: Waiter, found: Found) -> None:
        self._monitor.add(waiter, found)
        self._runner.start(self._run)

    def remove(self, waiter: Waiter) -> None:
        self._monitor.remove(waiter)
        if not self._monitor.waiters:
            self._runner.cancel()

    def _run(self) -> None:
        run(self._client, self._monitor.run(self._client._objects))


def wait(client: Caller, layout: Layout, item_id: str, timeout: float | None) -> Found:
    """The item when it has ended or failed, or after `timeout` seconds."""
    context, key = client._objects, (scope(), layout.prefix, Monitor)
    waiter = Waiter(item_id, context.clock(), context.deadline(timeout))
    monitoring = client._batchers.get(key) or client._batchers.setdefault(key, _Monitoring(client, layout))
    found = queue_waits.after_own_put(context, layout, waiter)
    try:
        while True:
            if found is None:
                found = look(client, layout, wanted := waiter.next_look(context))
                if waiter.is_answered(context, layout, wanted, found):
                    return found
            monitoring.add(waiter, found)
            if found := run(client, queue_waits.watch(context, layout, waiter, found)):
                return found
    finally:
        monitoring.remove(waiter)
