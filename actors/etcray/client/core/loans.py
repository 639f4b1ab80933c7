# etcray: pure
"""Lends leases to locks and permits, so that acquiring one needs no grant.

A lease has one holder at a time. After the release it has no key and is not renewed: it is a *spare*, which
expires unless the next holder in this process takes it. It is revoked instead if a key could still be
attached to it: when the program has seen its id, or when a request without an answer may arrive late.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from copy import copy
from dataclasses import replace
from typing import Final, TypeVar

from etcray.client.core import calls, leases, steps
from etcray.client.core.leases import OwnedLease
from etcray.client.core.steps import Context, Keep, SpareLease, Steps
from etcray.client.errors import EtcrayError, NotAnsweredError, UnavailableError
from etcray_storage.errors import Code

T = TypeVar("T")

SPARES_MAX: Final = 256
SPARE_TTL_MAX: Final = 3_600
"""A lease with a longer TTL is revoked, because it would outlast its process for too long."""
USED_SHARE_MAX: Final = 0.1
USED_SECONDS_MAX: Final = 1.0
"""A spare that has used up more of its TTL than either limit is renewed before it is lent."""
REVOKE_SHARE: Final = 0.05
"""An acquire that the store does not answer spends at most this share of the TTL on revoking its spare."""
REUSE_SECONDS: Final = 60.0
"""An older lease is revoked on release. That ends any key that another process has attached to it."""


def add_spare(spares: dict[int, SpareLease], spare: SpareLease) -> bool:
    """False if there is no room. Finalizers call this, so it takes no lock."""
    if has_room := len(spares) < SPARES_MAX:
        spares[spare.granted.id] = spare
    return has_room


def take_spare(
    context: Context, purpose: tuple[bytes, int], share_max: float, seconds_max: float = float("inf")
) -> Steps[SpareLease | None]:
    """The spare is renewed first if it has used up more of its TTL than either limit."""
    spares = context.receipts.spare_leases
    for lease_id, listed in reversed(spares.copy().items()):
        now = context.clock()
        if listed.purpose != purpose and now < listed.deadline:
            continue
        spare = spares.pop(lease_id, None)  # None if another thread was faster
        if spare is None or spare.purpose != purpose or now >= spare.deadline:
            continue
        if now + spare.granted.ttl - spare.deadline <= min(spare.granted.ttl * share_max, seconds_max):
            return spare
        renewed = yield from steps.send(context, calls.keep_alive(lease_id))
        if leases.continues(spare.granted, renewed):
            return spare._replace(granted=renewed, deadline=now + spare.granted.ttl)
    return None


def _revoke_unrevoked(context: Context, lease_id: int) -> Steps[None]:
    try:
        yield from steps.send(context, calls.revoke_lease(lease_id))
    except EtcrayError as error:
        if isinstance(error, UnavailableError):  # any other refusal must not fail every later acquire
            raise
    context.receipts.unrevoked.discard(lease_id)


def _without_retries(context: Context) -> Context:
    changed = copy(context)
    changed.retry_seconds = 0.0
    return changed


class Loan:
    """The lease of one holder, from `begin` to `end`. Send all of the holder's writes with `send`.

    Unless it `is_patient`, a request is retried only within the client's timeout, as for a lock."""

    lease: OwnedLease

    def __init__(self, context: Context, ttl: int, *, is_patient: bool) -> None:
        self._context = context if is_patient else _without_retries(context)
        self._ttl = ttl
        self._reused_until = 0.0
        self._resends = 0
        self._unended: list[OwnedLease] = []
        """Only the thread that pops the lease may end it. Afterwards it may have another holder."""

    def begin(self, enter: Callable[[], Steps[T]]) -> Steps[T]:
        """Get the lease, and run the holder's first write. If a spare has ended, do both again."""
        context = self._context
        for lease_id in context.receipts.unrevoked.copy():
            yield from _revoke_unrevoked(context, lease_id)
        if spare := (yield from take_spare(context, (b"", self._ttl), USED_SHARE_MAX, USED_SECONDS_MAX)):
            self._hold((yield Keep(spare.granted, spare.deadline)), spare.reused_until)
            try:
                entered = yield from enter()
                if not self.lease.has_ended(context.clock()):
                    return entered
            except EtcrayError as error:
                if error.code is not Code.NOT_FOUND:
                    if isinstance(error, NotAnsweredError | UnavailableError):
                        yield from self._abandon()
                    if isinstance(error, NotAnsweredError):  # the caller holds nothing, and may try again
                        raise UnavailableError(error.code, error.message) from error
                    raise
            yield from self.end()
        self._hold((yield from steps.kept_lease(context, self._ttl)), context.clock() + REUSE_SECONDS)
        return (yield from enter())

    def _abandon(self) -> Steps[None]:
        """Try briefly to revoke the lease. If that fails, the next loan of this process does it."""
        lease, unrevoked = self._unended.pop(), self._context.receipts.unrevoked
        lease._stop_renewals()
        if len(unrevoked) < SPARES_MAX:
            unrevoked.add(lease.id)
        with suppress(EtcrayError):
            yield replace(calls.revoke_lease(lease.id), seconds_max=lease.ttl * REVOKE_SHARE)
            unrevoked.discard(lease.id)

    def _hold(self, lease: OwnedLease, reused_until: float) -> None:
        self.lease, self._unended, self._reused_until, self._resends = lease, [lease], reused_until, 0
        leases.unseen[lease.id] = lease

    def send(self, call: calls.Call[T]) -> Steps[T]:
        """Send a write that does no harm if it is applied twice while this holder has the lease."""
        write, deadline = replace(call, writes=True), self._context.deadline(self._context.timeout)
        try:
            answer, is_resent = yield from steps.attempts(self._context, lambda _: write)
        except NotAnsweredError as error:
            self._resends += 1
            if self._context.retry_seconds:
                raise
            if not self.lease.is_released:  # only a release is worth a second timeout
                if (left := deadline - self._context.clock()) <= 0:
                    raise UnavailableError(error.code, error.message) from error
                call = replace(call, seconds_max=left)
            return (yield from steps.send(self._context, steps.repeatable(call)))
        self._resends += is_resent
        return answer

    def end(self, removal: calls.Call[bool] | None = None) -> Steps[bool]:
        """Delete the holder's key by `removal`, which returns whether it existed, or by revoking the lease.
        Returns False if the lease had expired, or another client had revoked it."""
        if not self._unended:
            return True
        lease, resends = self.lease, self._resends
        lease.check_process()
        has_ended, was_released = lease.has_ended(self._context.clock()), lease.is_released
        lease._stop_renewals()
        try:
            self._unended.pop()
        except IndexError:
            return True
        try:
            may_stay = self._is_reusable() and not (has_ended or was_released)
            if not (may_stay and removal and (yield from self.send(removal))):
                # If the lease is missing, a copy of the release without an answer may still have found it.
                existed = (yield from self._revoke()) or was_released or self._resends > resends
                return existed and not has_ended
        except BaseException:
            self._unended.append(lease)
            raise
        spare = SpareLease((b"", self._ttl), lease.granted, lease.deadline, self._reused_until)
        if not (self._is_reusable() and add_spare(self._context.receipts.spare_leases, spare)):
            with suppress(EtcrayError):  # the release has succeeded, and the lease will expire
                yield calls.revoke_lease(lease.id)
        return True

    def abort(self) -> Steps[bool]:
        """Revoke the lease after an error, without delaying that error by long retries."""
        self._context = _without_retries(self._context)
        return self.end()

    def _revoke(self) -> Steps[bool]:
        try:
            yield from self.send(calls.revoke_lease(self.lease.id))
        except EtcrayError as error:
            if error.code is not Code.NOT_FOUND:
                raise
            return False
        return True

    def _is_reusable(self) -> bool:
        lease = self.lease
        return (
            not self._resends
            and leases.unseen.get(lease.id) is lease
            and not lease.lost.is_set()
            and lease.ttl <= SPARE_TTL_MAX
            and self._context.clock() < self._reused_until
        )
