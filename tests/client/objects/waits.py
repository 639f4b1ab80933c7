"""`client.aio.results` for a `World`. Each look has a request of its own here."""

from __future__ import annotations

from etcray.client.objects import queue_status, queue_waits
from etcray.client.objects.queue_waits import Monitor, Waiter


class Waits:
    def __init__(self, world, context, layout):
        self.world, self.context, self.layout = world, context, layout
        self.monitor, self._running = Monitor(layout), None

    def status_at_end(self, item_id, timeout):
        context, layout = self.context, self.layout
        waiter = Waiter(item_id, context.clock(), context.deadline(timeout))
        found = queue_waits.after_own_put(context, layout, waiter)
        while True:
            if found is None:
                found = yield from queue_status.look(context, layout, look := waiter.next_look(context))
                if waiter.is_answered(context, layout, look, found):
                    break
            self.monitor.add(waiter, found)
            if self._running not in self.world.processes:
                self._running = self.world.start(self.monitor.run(context))
            if found := (yield from queue_waits.watch(context, layout, waiter, found)):
                break
        self.monitor.remove(waiter)
        return queue_status.status_of(layout, "json", item_id, found)
