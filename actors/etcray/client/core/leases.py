# etcray: pure
"""When leases are renewed, and when they count as lost. Pure: the time is an argument.

A lease is renewed after a third of its TTL. It counts as lost if the server says so, or if a full TTL has
gone by since the last renewal that succeeded was *sent*: the server starts counting when it receives
it, so the client gives up before, never after, the server does.
"""

from __future__ import annotations

import logging
import weakref
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from etcray.client.core.forks import PARENT, ProcessBound
from etcray.client.errors import LeaseLostError
from etcray_storage.errors import Code

logger = logging.getLogger("etcray.client")

OnLost = Callable[[], None]
"""Called when a lease is lost. It runs in the client's thread or task, and must not block."""

RENEWALS_PER_TTL: Final = 3
ATTEMPTS_PER_TTL: Final = 6
"""A renewal times out after TTL divided by this, to leave time for other endpoints."""
ATTEMPT_SECONDS_MIN: Final = 0.3
ATTEMPT_SECONDS_MAX: Final = 5.0
RETRY_SECONDS: Final = 0.1
EARLY_SHARE: Final = 0.1
"""A lease may be renewed early by this share of its interval, so that many leases share a round."""


class Flag(Protocol):
    """A `threading.Event` or an `asyncio.Event`."""

    def is_set(self) -> bool: ...
    def set(self) -> None: ...


class OwnedLease(ProcessBound):
    """A lease that was granted to this process, by either client."""

    lost: Flag
    """Set when the lease is lost although it was being renewed."""

    def __init__(self, lease_id: int, ttl: int, deadline: float) -> None:
        super().__init__()
        self.id = lease_id
        self.ttl = ttl
        """Seconds that the server granted."""
        self.deadline = deadline
        """When the lease expires without a renewal, on this process's monotonic clock."""
        self.is_abandoned = False
        """Setting this stops the renewals. Unlike `revoke`, that is safe in a finalizer."""
        self.has_standby = False
        """Another process renews it too, so `deadline` may pass, and only the server can say it is lost."""
        self.is_released = False
        """This process has begun to revoke the lease, so its end is not reported as a loss."""
        self.is_for_life = True
        """Whether it is renewed even if nothing refers to it. False in a Ray task; see `task_ends`."""
        self.renewal: Renewal | None = None
        self._on_lost: list[OnLost] = []

    def keep_for_life(self) -> None:
        self.is_for_life = True
        if self.renewal is not None:
            self.renewal.held = self

    def _is_over(self) -> bool:
        return self.is_released or self.is_abandoned or self.lost.is_set()

    def has_ended(self, now: float) -> bool:
        """Whether it is lost or expired. `lost` alone can lag: the renewals may have had no chance to run."""
        return self.lost.is_set() or (not self.is_released and not self.has_standby and now >= self.deadline)

    def tell_when_lost(self, on_lost: OnLost) -> None:
        """Register a callback for the loss. It is called at once if the lease is already lost."""
        self._on_lost.append(on_lost)
        if self.lost.is_set():
            on_lost()

    def do_not_tell(self, on_lost: OnLost) -> None:
        """Remove a callback of `tell_when_lost`."""
        self._on_lost.remove(on_lost)

    def set_lost(self) -> None:
        """Mark the lease as lost, and run the callbacks once."""
        if self.lost.is_set():
            return
        self.lost.set()
        logger.error("lease %x is lost: its keys are deleted, or will be soon", self.id)
        for callback in tuple(self._on_lost):
            try:
                callback()
            except Exception:
                logger.exception("a callback for the loss of lease %x failed", self.id)

    def loss(self) -> LeaseLostError:
        """The error that reports the loss."""
        what = f"belongs to {PARENT}" if self.is_inherited else "is lost"
        return LeaseLostError(Code.NOT_FOUND, f"lease {self.id:x} {what}")

    def check_process(self) -> None:
        """Raises LeaseLostError in a child of the process that has the lease."""
        if self.is_inherited:
            raise self.loss()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.id:x}, ttl={self.ttl})"


LeaseOrId = int | OwnedLease
"""The type of every lease argument."""


def id_of(lease: LeaseOrId) -> int:
    return lease.id if isinstance(lease, OwnedLease) else lease


@dataclass(slots=True)
class Renewal:
    """A lease's entry in a schedule."""

    lease: weakref.ref[OwnedLease]
    held: OwnedLease | None
    """Keeps a lease that `is_for_life` from being garbage-collected."""
    has_standby: bool
    ttl: float
    deadline: float
    next_renewal: float

    @property
    def lost_at(self) -> float:
        return float("inf") if self.has_standby else self.deadline


class KeepAliveSchedule:
    """The leases that are kept alive. Times are in seconds of the caller's clock."""

    def __init__(self) -> None:
        self._kept: dict[int, Renewal] = {}

    def __len__(self) -> int:
        return len(self._kept)

    def leases(self) -> list[OwnedLease]:
        return [lease for kept in self._kept.values() if (lease := kept.lease())]

    def add(self, lease: OwnedLease, now: float) -> None:
        interval = lease.ttl / RENEWALS_PER_TTL
        next_renewal = min(now + interval, lease.deadline - interval)
        held = lease if lease.is_for_life else None
        self._kept[lease.id] = lease.renewal = Renewal(
            weakref.ref(lease), held, lease.has_standby, lease.ttl, lease.deadline, next_renewal
        )

    def remove(self, lease: OwnedLease) -> None:
        """Stop renewing the lease. An unknown lease is ignored: it may have been lost just now."""
        kept = self._kept.get(lease.id)
        if kept is not None and kept.lease() is lease:
            self._drop(lease.id)

    def _drop(self, lease_id: int) -> None:
        if lease := self._kept.pop(lease_id).lease():
            lease.renewal = None  # ends the reference cycle

    def clear(self) -> None:
        for lease in self.leases():
            lease.is_abandoned |= lease.has_standby
            self._drop(lease.id)
        self._kept.clear()

    def due(self, now: float, most: int) -> list[int]:
        """The leases to renew now, the most urgent first."""
        due = [
            (kept.next_renewal, lease_id)
            for lease_id, kept in self._kept.items()
            if kept.next_renewal - now <= kept.ttl / RENEWALS_PER_TTL * EARLY_SHARE
        ]
        if all(time > now for time, _ in due):
            return []
        return [lease_id for _, lease_id in sorted(due)[:most]]

    def attempt_seconds(self) -> float:
        """The timeout of a renewal. No other lease is renewed during it."""
        shortest = min((kept.ttl for kept in self._kept.values()), default=0.0)
        return min(max(shortest / ATTEMPTS_PER_TTL, ATTEMPT_SECONDS_MIN), ATTEMPT_SECONDS_MAX)

    def answered(
        self, due: Iterable[int], ttls: Mapping[int, int], sent_at: float, now: float
    ) -> list[OwnedLease]:
        """Record the TTLs that the server returned for renewals sent at `sent_at`; `ttls` lacks the
        unanswered ones. Removes and returns the leases that no longer exist."""
        lost = []
        for lease_id in due:
            kept, ttl = self._kept.get(lease_id), ttls.get(lease_id)
            if kept is None or (lease := kept.lease()) is None:
                continue  # it was removed in the meantime
            if ttl is None:
                kept.next_renewal = now + RETRY_SECONDS
            elif ttl <= 0:
                self._drop(lease_id)
                if not lease.is_abandoned:
                    lost.append(lease)
            else:
                kept.ttl = ttl
                kept.deadline = lease.deadline = sent_at + ttl
                kept.next_renewal = sent_at + ttl / RENEWALS_PER_TTL
        return lost

    def take_expired(self, now: float) -> list[OwnedLease]:
        """Remove and return the expired leases."""
        expired = []
        for lease_id, kept in list(self._kept.items()):
            if (lease := kept.lease()) is None or lease.is_abandoned:
                self._drop(lease_id)
            elif kept.lost_at <= now:
                self._drop(lease_id)
                expired.append(lease)
        return expired

    def seconds_to_next(self, now: float) -> float | None:
        """The time until the next renewal or expiry; None without leases."""
        if not self._kept:
            return None
        return max(0.0, min(min(k.next_renewal, k.lost_at) for k in self._kept.values()) - now)


def should_raise_loss(error: BaseException | None) -> bool:
    """Whether the loss of a lease should be raised in place of this outcome of its block."""
    return error is None or (isinstance(error, Exception) and not isinstance(error, LeaseLostError))
