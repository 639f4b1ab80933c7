"""A workload modelled on a Kubernetes API server. The operations are its own; their shares are estimates.

| share | operation | what it is there |
|---|---|---|
| 35 % | renew-node | a node's heartbeat: a guarded put of its small object |
| 30 % | get | a linearizable read of one object |
| 20 % | update | a status that changes: a guarded put of an object, read first if others were faster |
| 8 % | event | an object that is created attached to a lease, which a hundred of them share |
| 2.5 % | create | a new object, if there is none of that name |
| 2.5 % | delete | a guarded deletion of an object that was created before |
| 2 % | list | all objects, in pages of 500 as of one revision |

Guarded means a transaction that compares the revision with the one last seen, as the API server's
optimistic concurrency does. Nine tenths of the keys are objects, one tenth are nodes; created objects get the
keys after them. Values are 1 to 4 kB unless told otherwise. Meanwhile watch streams over everything stay
open, as many as API servers have caches: each event must reach each of them once, in order, unaltered.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from etcray_bench.load.clients import Operation, Steps, Stepwise, Workload, Writer
from etcray_bench.load.mixes import Mix, NewKeys
from etcray_bench.load.operations import Operations
from etcray_bench.load.options import Load
from etcray_bench.load.single_key import Get

SHARES: Final = {
    "renew-node": 0.35,
    "get": 0.3,
    "update": 0.2,
    "event": 0.08,
    "create": 0.025,
    "delete": 0.025,
    "list": 0.02,
}
PAGE_KEYS: Final = 500
EVENTS_PER_LEASE: Final = 100
CREATED_MAX: Final = 1000
"""Objects that one process creates before it must delete some."""


class Kubernetes(Workload):
    """Draws the operations. Guarded writes can conflict where processes share keys; conflicts are counted."""

    def __init__(self, load: Load, operations: Operations, part: int, parts: int) -> None:
        self._operations = operations
        draw = operations.draw
        objects = max(1, load.keys * 9 // 10)
        nodes = max(1, load.keys - objects)
        self._new = NewKeys(operations.ledger, load.keys, part, parts)
        self._ttl_seconds = load.lease_ttl_seconds
        self._lease = 0
        self._left_of_lease = 0
        self._created: deque[int] = deque()
        """Objects that this process created and may delete, with no operation in flight."""

        def any_object(writer: Writer) -> int:
            return int(draw() * objects)

        def any_node(writer: Writer) -> int:
            return min(objects + int(draw() * nodes), load.keys - 1)

        self._mix = Mix(
            SHARES,
            [
                Stepwise("renew-node", lambda writer: operations.compare_and_put(writer, any_node(writer))),
                Get("get", operations.messages, operations.ledger, any_object),
                Stepwise("update", lambda writer: operations.compare_and_put(writer, any_object(writer))),
                Stepwise("event", self._event),
                Stepwise("create", self._create),
                Stepwise("delete", self._delete),
                Stepwise("list", lambda writer: operations.list_all(objects, PAGE_KEYS)),
            ],
            draw,
        )
        self._grant = Stepwise("lease-grant", self._grant_lease)

    def next(self, writer: Writer) -> Operation:
        if self._left_of_lease == 0:
            self._left_of_lease = EVENTS_PER_LEASE
            return self._grant
        return self._mix.next(writer)

    def _grant_lease(self, writer: Writer) -> Steps:
        """Grant the next lease. Events use the previous one meanwhile."""
        self._lease = yield from self._operations.grant(self._ttl_seconds)

    def _event(self, writer: Writer) -> Steps:
        self._left_of_lease -= 1
        return self._operations.compare_and_put(writer, self._new.take(), lease=self._lease)

    def _create(self, writer: Writer) -> Steps:
        if len(self._created) >= CREATED_MAX:
            yield from self._operations.delete(self._created.popleft())
            return
        key = self._new.take()
        yield from self._operations.compare_and_put(writer, key)
        self._created.append(key)

    def _delete(self, writer: Writer) -> Steps:
        if not self._created:
            yield from self._create(writer)
            return
        yield from self._operations.delete(self._created.popleft())
