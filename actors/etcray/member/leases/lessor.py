# etcray: pure, compiled
"""The lease deadlines, which only the leader knows.

`now` is in seconds of the leader's clock, which skips process pauses (`etcray.support.tick_clock`). This
module ends no lease: `expired` only names the overdue ones. Their expiry is a log entry that must commit in
the term in which it was decided, so the decisions of a deposed leader have no effect.

A lease lives at least for its TTL after the grant was applied, or after the leader accepted a renewal. A new
leader does not know when leases were renewed. It gives each the time in its last checkpoint, or else its
whole TTL, counted from the start of the leadership, plus one election timeout (clients had no leader to send
renewals to).

So leader changes prolong a lease that is not renewed. Checkpoints bound by how much. A leader first records a
lease's remaining time

- one interval after the start of its leadership, if the lease was not renewed since;
- otherwise half the TTL (at most 300 s) after the grant or last renewal, so a client that renews every third
  of the TTL causes no checkpoint;

and then once in every interval, which is an eighth of the TTL (0.25 s to 300 s). The recorded time excludes
the additional election timeout. Hence a lease expires at most

    TTL
    + min(TTL / 2, 300 s), if the leader changes at all
    + for each leader change: one interval, one round, and the time without a leader
    + one election timeout, if the lease is older than the leadership that ends it
    + one round (0.25 s) and the commit of the expiry

after its last renewal. A leadership shorter than an interval takes nothing off a lease's life. More than
1,000 due leases take several rounds: 4,000 checkpoints and 4,000 expiries a second.

A checkpoint must not cut short a lease that is renewed later: 1. The leader records that lease 7 has 3 s
left. 2. A client renews it, and is told 60 s. 3. The leader dies, and the next one finds 3 s in the log.
Therefore such a lease is `lowered`, and its renewal is answered only after a checkpoint with the full TTL is
applied, which `raised` reports.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush, heapreplace
from itertools import count
from typing import Final, NamedTuple, final

LEASE_CHECKPOINT_SECONDS_MIN: Final = 0.25
LEASE_CHECKPOINT_SECONDS_MAX: Final = 300.0
"""The bounds of the checkpoint interval, which is otherwise an eighth of the TTL."""

LEASE_EXPIRY_RETRY_SECONDS: Final = 5.0
"""A leader proposes the end of a lease again if it has not seen it applied for this long."""


NOT_LOWERED: Final = 0

SWEEP_ENTRIES_MIN: Final = 256


class LeaseAtStart(NamedTuple):
    """A lease as the state machine has it when a leadership begins."""

    lease: int
    ttl_seconds: int
    remaining_ms: int


@final
class _Held:
    """A lease under this leadership."""

    __slots__ = ("checkpoint_at", "deadline", "ends_at", "is_expiring", "lease", "lowered", "ttl_seconds")

    def __init__(
        self,
        lease: int,
        ttl_seconds: int,
        ends_at: float,
        deadline: float,
        checkpoint_at: float,
        lowered: int = NOT_LOWERED,
    ) -> None:
        self.lease = lease
        self.ttl_seconds = ttl_seconds
        self.ends_at = ends_at
        """The end of the promised TTL, without a new leader's extension."""
        self.deadline = deadline
        """When the lease may be expired; never before `ends_at`, and never moved earlier."""
        self.checkpoint_at = checkpoint_at
        """When the next checkpoint is due."""
        self.lowered = lowered
        """The number of the last checkpoint below the TTL, until a full checkpoint follows it."""
        self.is_expiring = False
        """Its expiry is proposed, so it can no longer be renewed."""


_Heap = list[tuple[float, int, _Held]]
"""(time, number, lease), with each live lease once. A renewal does not touch the heaps: a postponed time is
noticed when the item reaches the top."""


def checkpoint_interval_seconds(ttl_seconds: int) -> float:
    return min(max(ttl_seconds / 8, LEASE_CHECKPOINT_SECONDS_MIN), LEASE_CHECKPOINT_SECONDS_MAX)


def _first_checkpoint_seconds(ttl_seconds: int) -> float:
    """The delay of the first checkpoint after a grant or renewal."""
    return min(ttl_seconds / 2, LEASE_CHECKPOINT_SECONDS_MAX)


class Lessor:
    """The deadlines of one leadership. Not thread-safe; `now` never goes back."""

    def __init__(self) -> None:
        self._held: dict[int, _Held] = {}
        self._deadlines: _Heap = []
        self._checkpoints: _Heap = []
        self._numbers = count(1)

    def __len__(self) -> int:
        return len(self._held)

    # --- applied entries ----------------------------------------------------------------------
    def promote(self, leases: Iterable[LeaseAtStart], now: float, extend_seconds: float) -> None:
        """Begin a leadership: forget everything, and hold exactly these leases."""
        self.demote()
        for lease, ttl_seconds, remaining_ms in leases:
            assert 0 <= remaining_ms <= ttl_seconds * 1000, f"{remaining_ms} ms left of {ttl_seconds} s"
            ends_at = now + remaining_ms / 1000
            self._held[lease] = _Held(
                lease,
                ttl_seconds,
                ends_at,
                ends_at + extend_seconds,
                now + checkpoint_interval_seconds(ttl_seconds),
                next(self._numbers) if remaining_ms < ttl_seconds * 1000 else NOT_LOWERED,
            )
        self._deadlines = [(held.deadline, next(self._numbers), held) for held in self._held.values()]
        heapify(self._deadlines)
        self._checkpoints = [(held.checkpoint_at, next(self._numbers), held) for held in self._held.values()]
        heapify(self._checkpoints)

    def demote(self) -> None:
        """Forget all leases, because the leadership is over."""
        self._held = {}
        self._deadlines = []
        self._checkpoints = []

    def granted(self, lease: int, ttl_seconds: int, now: float) -> None:
        """A grant was applied. It replaces any earlier lease with this ID."""
        ends_at = now + ttl_seconds
        held = _Held(lease, ttl_seconds, ends_at, ends_at, now + _first_checkpoint_seconds(ttl_seconds))
        self._held[lease] = held
        heappush(self._deadlines, (held.deadline, next(self._numbers), held))
        heappush(self._checkpoints, (held.checkpoint_at, next(self._numbers), held))
        self._sweep()

    def revoked(self, lease: int) -> None:
        """A revoke or expiry was applied. The lease need not be tracked."""
        self._held.pop(lease, None)
        self._sweep()

    def raised(self, lease: int, number: int) -> None:
        """A full checkpoint was applied, which was proposed when `lowered` returned `number`. If the lease
        has been lowered again since, it stays lowered."""
        held = self._held.get(lease)
        if held is not None and held.lowered == number:
            held.lowered = NOT_LOWERED

    # --- client requests ----------------------------------------------------------------------
    def renew(self, lease: int, now: float) -> int:
        """Restart a lease's TTL and return it in seconds. Returns 0 if the lease does not exist or is
        overdue, even if its expiry is not in the log yet."""
        held = self._held.get(lease)
        if held is None or held.is_expiring or now >= held.deadline:
            return 0
        held.ends_at = now + held.ttl_seconds
        held.deadline = max(held.deadline, held.ends_at)
        held.checkpoint_at = max(held.checkpoint_at, now + _first_checkpoint_seconds(held.ttl_seconds))
        return held.ttl_seconds

    def holds(self, lease: int) -> bool:
        """Whether the lease exists, which it does until its end is applied."""
        return lease in self._held

    def lowered(self, lease: int) -> int:
        """Nonzero if the log has, or soon will have, a checkpoint below the lease's TTL. Its renewal must
        then wait for a full checkpoint, and pass this number to `raised`."""
        held = self._held.get(lease)
        return NOT_LOWERED if held is None else held.lowered

    def remaining_seconds(self, lease: int, now: float) -> float | None:
        """A lease's remaining time, at most its TTL; None if there is no such lease."""
        held = self._held.get(lease)
        if held is None:
            return None
        if held.is_expiring:
            return 0.0
        return min(max(held.deadline - now, 0.0), held.ttl_seconds)

    # --- expiry and checkpoints ---------------------------------------------------------------
    def expired(
        self,
        now: float,
        leases_max: int,
        key_count: Callable[[int], int] = lambda _: 0,
        keys_max: int = 0,
    ) -> list[int]:
        """Leases whose time is over, longest overdue first: at most `leases_max`, and with at most
        `keys_max` keys together unless it is only one. They cannot be renewed from here on. A lease whose
        end is not applied after `LEASE_EXPIRY_RETRY_SECONDS` is named again."""
        found: list[int] = []
        again: _Heap = []
        keys = 0
        while self._deadlines and self._deadlines[0][0] <= now and len(found) < leases_max:
            _, number, held = self._deadlines[0]
            if self._held.get(held.lease) is not held:
                heappop(self._deadlines)
                continue
            if held.deadline > now:
                heapreplace(self._deadlines, (held.deadline, number, held))
                continue
            keys += key_count(held.lease)
            if found and keys > keys_max:
                break
            heappop(self._deadlines)
            held.is_expiring = True
            found.append(held.lease)
            again.append((now + LEASE_EXPIRY_RETRY_SECONDS, number, held))
        for entry in again:
            heappush(self._deadlines, entry)
        return found

    def checkpoints_due(self, now: float, leases_max: int) -> list[tuple[int, int]]:
        """(lease, remaining milliseconds) of the leases whose checkpoint is due, most urgent first. The
        caller must propose them before any later command about these leases."""
        found: list[tuple[int, int]] = []
        while self._checkpoints and self._checkpoints[0][0] <= now and len(found) < leases_max:
            _, number, held = heappop(self._checkpoints)
            if self._held.get(held.lease) is not held or now >= held.deadline:
                continue
            if held.checkpoint_at <= now:
                # Round up: a checkpoint must not shorten the promised time.
                found.append((held.lease, max(0, int((held.ends_at - now) * 1000) + 1)))
                held.lowered = next(self._numbers)
                held.checkpoint_at = now + checkpoint_interval_seconds(held.ttl_seconds)
            heappush(self._checkpoints, (held.checkpoint_at, number, held))
        return found

    def _sweep(self) -> None:
        """Remove deleted leases from the heaps, once they outnumber the live ones."""
        if len(self._deadlines) + len(self._checkpoints) <= 4 * len(self._held) + SWEEP_ENTRIES_MIN:
            return
        for heap in (self._deadlines, self._checkpoints):
            heap[:] = [entry for entry in heap if self._held.get(entry[2].lease) is entry[2]]
            heapify(heap)
