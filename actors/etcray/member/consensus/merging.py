# etcray: pure
"""Decides which gateways' calls are merged, and when: into a relay's call, or into the leader's log entry.

One merged call is in flight, and new calls wait for the next. Gateways that were just answered are about to
call again, so the next call is held until as many calls wait as the last round had, or the hold time is over.
A single gateway never waits, since it is all of the last round. The caller passes the time.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Any, Final

from etcray.support.waiters import Waiter
from etcray_storage.protocol.limits import GATEWAYS_MAX, KIB

WAITING_CALLS_MAX: Final = 4 * GATEWAYS_MAX
"""Calls of one kind that wait to be sent. Further ones are answered BUSY."""
MERGED_BYTES_MAX: Final = 512 * KIB
"""The requests in one merged call. A larger request is sent alone."""
HOLD_SECONDS_PER_CALL: Final = 0.0015
"""The hold time for each expected call: about what it takes to answer one call and to receive the next."""
HOLD_SECONDS_MAX: Final = 0.03
RETRY_SECONDS: Final = 0.05
"""The pause after a merged call has failed or was refused, unless the leader changes."""


class GatewayCall:
    """A gateway's call that waits to be merged."""

    __slots__ = ("attempts", "deadline", "request", "size", "waiter")

    def __init__(self, request: Any, size: int, waiter: Waiter[Any], deadline: float) -> None:
        self.request = request
        self.size = size
        self.waiter = waiter
        self.deadline = deadline
        """When the gateway is told to try elsewhere. The call is not sent after that."""
        self.attempts = 0


Merged = list[GatewayCall]
"""The calls in one merged call. The list's identity names the attempt."""


class MergeQueue:
    """The unanswered calls of one kind."""

    def __init__(self, hold_factor: float = 1.0, overlap_seconds: float = inf) -> None:
        """`hold_factor` multiplies HOLD_SECONDS_PER_CALL. After `overlap_seconds`, the next calls no longer
        wait for those in flight."""
        self._hold_factor = hold_factor
        self._overlap_seconds = overlap_seconds
        self._sent_at = 0.0
        self._waiting: deque[GatewayCall] = deque()
        self._waiting_bytes = 0
        self._in_flight: Merged | None = None
        self._expected = 0
        """The calls that were answered or waiting at the end of the last round."""
        self._hold_until = 0.0
        self._retry_at = 0.0

    @property
    def is_in_flight(self) -> bool:
        return self._in_flight is not None

    @property
    def has_calls(self) -> bool:
        return bool(self._waiting or self._in_flight)

    def add(self, now: float, call: GatewayCall) -> bool:
        """Queue a call. Returns False if too many wait."""
        self._drop_expired(now)
        if len(self._waiting) >= WAITING_CALLS_MAX:
            return False
        self._waiting.append(call)
        self._waiting_bytes += call.size
        return True

    def due_at(self) -> float | None:
        """When `take` has something to send; None while nothing waits, or they wait for an answer."""
        if not self._waiting:
            return None
        if self._in_flight is not None:
            return None if self._overlap_seconds == inf else self._sent_at + self._overlap_seconds
        is_full = len(self._waiting) >= self._expected or self._waiting_bytes >= MERGED_BYTES_MAX
        return self._retry_at if is_full else max(self._retry_at, self._hold_until)

    def take(self, now: float) -> Merged | None:
        """Return the calls to send now, if any. They have to come back through `answered` or `failed`."""
        self._drop_expired(now)
        due_at = self.due_at()
        if due_at is None or now < due_at:
            return None
        merged: Merged = []
        size = 0
        while self._waiting and (not merged or size + self._waiting[0].size <= MERGED_BYTES_MAX):
            call = self._waiting.popleft()
            call.attempts += 1
            size += call.size
            merged.append(call)
        self._waiting_bytes -= size
        self._in_flight, self._sent_at = merged, now
        return merged

    def answered(self, now: float, merged: Merged) -> bool:
        """Record the leader's answer. Returns False if it must be ignored, because these calls were queued
        again after a leader change."""
        if merged is not self._in_flight:
            return False
        self._in_flight = None
        self._expected = len(merged) + len(self._waiting)
        hold_seconds = self._hold_factor * HOLD_SECONDS_PER_CALL * self._expected
        self._hold_until = now + min(HOLD_SECONDS_MAX, hold_seconds)
        return True

    def ended(self, now: float, call: GatewayCall) -> None:
        """Record that one call has its answer, or needs none any more. A merged call counts as answered as
        soon as the first of its calls ends."""
        if not call.attempts:
            self._waiting.remove(call)
            self._waiting_bytes -= call.size
        elif self._in_flight is not None and call in self._in_flight:
            self.answered(now, self._in_flight)

    def failed(self, now: float, merged: Merged) -> None:
        """Queue these calls again, to be sent after a pause."""
        if merged is self._in_flight:
            self._put_back()
            self._retry_at = now + RETRY_SECONDS

    def leader_changed(self) -> None:
        """Make all calls due at once, without waiting for the answer of the former leader."""
        self._put_back()
        self._retry_at = self._hold_until = 0.0

    def _put_back(self) -> None:
        merged, self._in_flight = self._in_flight or [], None
        self._waiting.extendleft(reversed(merged))
        self._waiting_bytes += sum(call.size for call in merged)

    def _drop_expired(self, now: float) -> None:
        while self._waiting and self._waiting[0].deadline <= now:
            self._waiting_bytes -= self._waiting.popleft().size
