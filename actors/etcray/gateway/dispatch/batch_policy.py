# etcray: pure, compiled
"""Decides when the next batch is sent: at once when idle, otherwise so that batches are large.

Proposals, reads and renewals share these rules. The caller passes the time.

The fixed cost of a batch equals that of about fifty commands. So with few clients one batch is in flight, and
new requests wait for the next. Many clients are split into two halves, so that the gateway works for one half
while the members work for the other. The threshold, at which half the clients are worth a batch of their own,
is `FURTHER_COMMANDS_MIN`. Reads are not logged, so theirs is lower: `FURTHER_READS_MIN`.

When a batch is answered, its clients are about to ask again. A batch sent at that moment misses them, and
they wait a whole round; unequal groups of clients then alternate for ever, and some wait two rounds. So when
nothing is in flight, a batch is held until its share of the clients has arrived, or the hold time is over.
That time adapts. While all clients arrive it grows, up to one round, because a late client was then only
waiting for a CPU. When some do not arrive it halves, down to a quarter of a round, which clients that were
answered together need. A single client never waits, since it is all of the last round.
"""

from __future__ import annotations

from typing import Final

FURTHER_COMMANDS_MIN: Final = 512
"""A further batch leaves beside those in flight only when at least this many commands wait."""
FURTHER_READS_MIN: Final = 256
"""The same for reads, and for renewals of leases."""
HOLD_FRACTION_MIN: Final = 0.25
"""The shortest hold time, as a share of the last round's duration."""
HOLD_FRACTION_MAX: Final = 1.0
HOLD_FRACTION_GROWTH: Final = 1.25
"""The factor for each round in which all clients arrived. It is small enough that a client which joins every
third round keeps the hold time at its minimum.
"""
HOLD_SECONDS_MAX: Final = 0.008


class BatchPolicy:
    """The batching policy for one kind of request."""

    def __init__(self, *, further_min: int, batch_max: int, in_flight_max: int) -> None:
        self._further_min = further_min
        self.batch_max = batch_max
        self._in_flight_max = in_flight_max
        self._clients = 0
        """The estimated number of clients: requests answered, waiting or in flight at the end of the last
        round.
        """
        self._hold_fraction = HOLD_FRACTION_MIN
        self.hold_until = 0.0

    def answered(self, now: float, *, sent_at: float, count: int, pending: int, unanswered: int) -> None:
        """Record that a batch of `count` requests was answered, while `pending` others waited to be sent and
        `unanswered` others were in flight.
        """
        if count >= self._share():
            self._hold_fraction = min(HOLD_FRACTION_MAX, self._hold_fraction * HOLD_FRACTION_GROWTH)
        else:
            self._hold_fraction = max(HOLD_FRACTION_MIN, self._hold_fraction / 2)
        self._clients = count + pending + unanswered
        self.hold_until = now + min(HOLD_SECONDS_MAX, self._hold_fraction * (now - sent_at))

    def may_send(self, now: float, *, pending: int, in_flight: int) -> bool:
        """Whether to send a batch now. If not, ask again at `hold_until`."""
        if in_flight >= self._in_flight_max:
            return False
        if in_flight:
            return pending >= min(max(self._half(), self._further_min), self.batch_max)
        return now >= self.hold_until or pending >= self._share()

    def _half(self) -> int:
        return (self._clients + 1) // 2

    def _share(self) -> int:
        """The number of requests that a batch waits for when none is in flight."""
        half = self._half()
        return min(half if half >= self._further_min else self._clients, self.batch_max)
