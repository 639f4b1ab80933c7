# etcray: pure
"""When leases are renewed, and when they count as lost. Pure: the time is an argument.

A lease is renewed after a third of its TTL. It counts as lost if the server says so, or if a full TTL has
gone by since the last renewal that succeeded was *sent*: the server starts counting when it receives
it, so the client gives up before, never after, the server does.

It is also lost if a restored cluster renews it. That cluster has the lease with the keys of an earlier time:
a lock that was released since, or items that are finished, and perhaps not the lock that is held now. Those
keys go only if the lease expires. A cluster that was migrated continues the revisions, and keeps its leases.
"""

from __future__ import annotations

import logging
import weakref
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final, Protocol

from etcray.client.core.forks import PARENT, ProcessBound
from etcray.client.errors import LeaseLostError
from etcray.client.results import LeaseResult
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
REVISION_STEP_MAX: Final = 10_000_000
"""A larger step between two renewals, to another cluster, is taken for the bump of a restore."""


def continues(before: LeaseResult, renewed: LeaseResult) -> bool:
    """Whether the renewed lease exists, and is still the one that was granted or renewed `before`."""
    is_same_cluster = before.cluster_id in (0, renewed.cluster_id)
    return renewed.ttl > 0 and (
        is_same_cluster or 0 <= renewed.revision - before.revision <= REVISION_STEP_MAX
    )


class Flag(Protocol):
    """A `threading.Event` or an `asyncio.Event`."""

    def is_set(self) -> bool: ...
    def set(self) -> None: ...
    def clear(self) -> None: ...


class OwnedLease(ProcessBound):
    """A lease that was granted to this process, by either client."""

    lost: Flag
    """Set when the lease is lost, or its renewals end although it was not released."""
    renewal: Renewal | None = None

    def __init__(self, lease_id: int, ttl: int, deadline: float) -> None:
        super().__init__()
        self.id = lease_id
        self.ttl = ttl
        """Seconds that the server granted."""
        self.granted = LeaseResult(lease_id, ttl)
        """The last answer to its grant or to a renewal."""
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
        self._is_unrenewed = False
        """`lost` is set only because the client was closed. The lease is valid until its deadline."""
        self._on_lost: list[OnLost] = []

    def __del__(self) -> None:
        # The schedule cannot keep the callbacks instead, because they often refer to the lease.
        if (renewal := self.renewal) is not None:
            renewal.dropped = self

    @property
    def _is_lost(self) -> bool:
        return self.is_inherited or (self.lost.is_set() and not self._is_unrenewed)

    def keep_for_life(self) -> None:
        self.is_for_life = True
        if (renewal := self.renewal) is not None:
            renewal.held = self

    def _stop_renewals(self) -> None:
        """Call this when the release begins."""
        self.is_released = True

    def _is_over(self) -> bool:
        return self.is_released or self.is_abandoned or self.lost.is_set()

    def has_ended(self, now: float) -> bool:
        """Whether it is lost or expired. `lost` alone can lag: the renewals may have had no chance to run."""
        return self._is_lost or (not self.is_released and not self.has_standby and now >= self.deadline)

    def tell_when_lost(self, on_lost: OnLost) -> None:
        """Register a callback for the loss. It is called at once if the lease is already lost."""
        self._on_lost.append(on_lost)
        if self._is_lost:
            on_lost()

    def do_not_tell(self, on_lost: OnLost) -> None:
        """Remove a callback of `tell_when_lost`."""
        self._on_lost.remove(on_lost)

    def set_lost(self) -> None:
        """Mark the lease as lost, and run the callbacks once."""
        was_unrenewed, self._is_unrenewed = self._is_unrenewed, False
        if self.lost.is_set() and not was_unrenewed:
            return
        self.lost.set()
        logger.error("lease %x is lost: its keys are deleted, or will be soon", self.id)
        self._run_callbacks()

    def _set_unrenewed(self) -> None:
        """Call this when the client is closed."""
        if not self._is_over():
            self._is_unrenewed = True
            self.lost.set()

    @property
    def _awaits_expiry(self) -> bool:
        """Whether its client was closed, and callbacks have to run at its deadline."""
        return self._is_unrenewed and not self.is_released and bool(self._on_lost)

    def _resume(self) -> None:
        """Call this when the renewals begin again."""
        if self._is_unrenewed:
            self.lost.clear()
            self._is_unrenewed = False

    def _run_callbacks(self) -> None:
        with ExitStack() as callbacks:  # runs the others also after one has called `sys.exit`
            for callback in self._on_lost[::-1]:
                callbacks.callback(self._run_callback, callback)

    def _run_callback(self, callback: OnLost) -> None:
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
    dropped: OwnedLease | None = None
    """The lease, once the program no longer refers to it. Its loss is still to be reported."""

    @property
    def lost_at(self) -> float:
        return float("inf") if self.has_standby else self.deadline


class KeepAliveSchedule:
    """The leases that are kept alive. Times are in seconds of the caller's clock.

    Any thread may add and remove leases without a lock: changes are atomic, and loops run over copies."""

    def __init__(self) -> None:
        self._kept: dict[int, Renewal] = {}

    def __len__(self) -> int:
        return len(self._kept)

    def leases(self) -> list[OwnedLease]:
        return [lease for kept in self._kept.copy().values() if (lease := kept.lease()) and not kept.dropped]

    def add(self, lease: OwnedLease, now: float) -> None:
        interval = lease.ttl / RENEWALS_PER_TTL
        next_renewal = min(now, lease.deadline - lease.ttl) + interval
        held = lease if lease.is_for_life else None
        self._kept[lease.id] = lease.renewal = Renewal(
            weakref.ref(lease), held, lease.has_standby, lease.ttl, lease.deadline, next_renewal
        )

    def remove(self, lease: OwnedLease) -> None:
        """Stop renewing the lease. An unknown lease is ignored: it may have been lost just now."""
        kept = self._kept.get(lease.id)
        if kept is not None and kept.lease() is lease:
            self._drop(lease.id)

    def _drop(self, lease_id: int) -> list[OwnedLease]:
        """Returns the lease, unless the program has given it up, or another thread was faster."""
        kept = self._kept.pop(lease_id, None)
        if kept is None or (lease := kept.dropped or kept.lease()) is None:
            return []
        if lease.renewal is kept:
            lease.renewal = None  # ends the reference cycle
        return [] if lease.is_abandoned or lease.is_released else [lease]

    def clear(self) -> list[OwnedLease]:
        """Remove all leases. Returns those that the program still counts on."""
        for lease in self.leases():
            lease.is_abandoned |= lease.has_standby
        return [lease for lease_id in self._kept.copy() for lease in self._drop(lease_id)]

    def due(self, now: float, most: int) -> list[int]:
        """The leases to renew now, the most urgent first."""
        due = [
            (kept.next_renewal, lease_id)
            for lease_id, kept in self._kept.copy().items()
            if kept.next_renewal - now <= kept.ttl / RENEWALS_PER_TTL * EARLY_SHARE
        ]
        if all(time > now for time, _ in due):
            return []
        return [lease_id for _, lease_id in sorted(due)[:most]]

    def attempt_seconds(self) -> float:
        """The timeout of a renewal. No other lease is renewed during it."""
        shortest = min((kept.ttl for kept in self._kept.copy().values()), default=0.0)
        return min(max(shortest / ATTEMPTS_PER_TTL, ATTEMPT_SECONDS_MIN), ATTEMPT_SECONDS_MAX)

    def answered(
        self, due: Iterable[int], answers: Mapping[int, LeaseResult], sent_at: float, now: float
    ) -> list[OwnedLease]:
        """Record the answers to renewals sent at `sent_at`, of which some may be missing. Removes and returns
        the leases that are lost."""
        lost = []
        for lease_id in due:
            kept, answer = self._kept.get(lease_id), answers.get(lease_id)
            if kept is None:
                continue  # it was removed in the meantime
            if answer is None or (lease := kept.lease()) is None:
                kept.next_renewal = now + RETRY_SECONDS
            elif not continues(lease.granted, answer):
                lost += self._drop(lease_id)
            else:
                kept.ttl, lease.granted = answer.ttl, answer
                kept.deadline = lease.deadline = sent_at + answer.ttl
                kept.next_renewal = sent_at + answer.ttl / RENEWALS_PER_TTL
        return lost

    def take_expired(self, now: float) -> list[OwnedLease]:
        """Remove and return the leases that have expired, or that the program has dropped."""
        expired = []
        for lease_id, kept in self._kept.copy().items():
            lease = kept.lease()
            # The garbage collector clears the weak reference some time before it calls `__del__`.
            is_over = kept.deadline <= now if lease is None else lease.is_abandoned
            if is_over or kept.dropped or kept.lost_at <= now:
                expired += self._drop(lease_id)
        return expired

    def first_loss_at(self) -> float:
        return min((kept.lost_at for kept in self._kept.copy().values()), default=float("inf"))

    def seconds_to_next(self, now: float) -> float | None:
        """The time until the next renewal or expiry; None without leases."""
        times = [min(kept.next_renewal, kept.lost_at) for kept in self._kept.copy().values()]
        return max(0.0, min(times) - now) if times else None


def should_raise_loss(error: BaseException | None) -> bool:
    """Whether the loss of a lease should be raised in place of this outcome of its block."""
    return error is None or (isinstance(error, Exception) and not isinstance(error, LeaseLostError))
