"""Group commit: the calls of several gateways share a log entry, or a ReadIndex round.

Each entry and each round costs the leader a call to a follower. So while several gateways are under load,
their calls wait for each other by the relays' rule (`merging`). A gateway is under load if its batch has more
than one request; a lone client or a lone gateway therefore never waits.

Waiting pays only if the expected calls come, as when clients ask again at once. A wait that ends by its
timeout is lost time. Grouping pauses so that this stays a small share of all time, whatever the load.

A `CheckedRead` needs no round, and takes no part. Sharing a round instead would save calls, but add a round
trip, and served no more reads.

No thread is added or woken for this: the call that completes a group starts it, or else the first whose wait
ends. Grouping only delays a call before it reaches Raft, as the network may, so safety does not depend on it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from math import inf
from typing import Any, Final

from etcray.member.consensus.merging import GatewayCall, Merged, MergeQueue
from etcray.support.waiters import Steps, Wait, Waiter
from etcray_storage.protocol.limits import KIB

LOADED_REQUESTS_MIN: Final = 2
SHARED_GAP_SECONDS: Final = 0.05
SHARED_SECONDS: Final = 0.25
"""Calls are grouped for this long after two gateways under load have called within SHARED_GAP_SECONDS."""

GROUPED_REQUESTS_MAX: Final = 128
GROUPED_BYTES_MAX: Final = 32 * KIB
"""A larger batch is worth a call of its own."""

HOLD_FACTOR: Final = 3.0
"""Lengthens the hold time. Gateways that call alternately join one group only if the first call is held until
the other gateway has received its answer and called again."""
LOST_SHARE_MAX: Final = 0.1
LOST_SECONDS_MAX: Final = 0.03
"""Waits that time out have a budget, like a token bucket: it grows by LOST_SHARE_MAX seconds each second, up
to LOST_SECONDS_MAX. Calls are not grouped while it is overdrawn."""

OVERLAP_SECONDS: Final = 0.03
"""A group waits at most this long for the previous one, which bounds the cost of a slow network or disk."""
RECHECK_SECONDS: Final = 0.005
"""How often a waiting call checks whether the previous group has ended. Nothing wakes it at that end."""


class GroupCommit:
    """The groups of one kind of call. Thread-safe."""

    def __init__(self, clock: Callable[[], float], start: Callable[[Merged], None]) -> None:
        """`start` passes a group to Raft. Each call's waiter must then be resolved, also after a failure."""
        self._clock = clock
        self._start = start
        self._lock = threading.Lock()
        """Guards the attributes below. No other lock is taken while it is held."""
        self._queue = MergeQueue(HOLD_FACTOR, OVERLAP_SECONDS)
        self._gateway = 0
        self._called_at = -inf
        """The last gateway under load that has called, and when."""
        self._shared_until = -inf
        self._made_up_at = -inf
        """The time at which the budget for lost time will be full again."""

    def admits(self, gateway: int, requests: int, size: int) -> bool:
        """Record a gateway's call, and return whether it should `join`."""
        if requests > GROUPED_REQUESTS_MAX or size > GROUPED_BYTES_MAX:
            return False
        now = self._clock()
        with self._lock:
            if requests >= LOADED_REQUESTS_MIN:
                if gateway != self._gateway and now < self._called_at + SHARED_GAP_SECONDS:
                    self._shared_until = now + SHARED_SECONDS
                self._gateway, self._called_at = gateway, now
            return self._made_up_at - LOST_SECONDS_MAX / LOST_SHARE_MAX <= now < self._shared_until

    def join(self, request: Any, size: int, waiter: Waiter[Any], seconds: float) -> Steps[None]:
        """Have the request started with a group, and wait for its waiter for up to `seconds` from then."""
        call, joined_at = GatewayCall(request, size, waiter, inf), self._clock()
        with self._lock:
            is_added = self._queue.add(joined_at, call)
        assert is_added, "a member has fewer threads for calls than the queue has room"
        try:
            while not waiter.is_resolved:
                now = self._clock()
                with self._lock:
                    group = None if call.attempts else self._queue.take(now)
                    if group is not None:
                        self._made_up_at = max(self._made_up_at, now) + (now - joined_at) / LOST_SHARE_MAX
                    due_at = None if call.attempts else self._queue.due_at()
                    if due_at is not None and self._queue.is_in_flight:
                        due_at = min(due_at, now + RECHECK_SECONDS)
                if group is not None:
                    self._start(group)
                elif due_at is not None:
                    yield Wait(waiter, due_at - now)
                else:
                    yield Wait(waiter, seconds)
                    break
        finally:
            now = self._clock()
            with self._lock:
                self._queue.ended(now, call)
