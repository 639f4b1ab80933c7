# etcray: pure
"""The lease of one holder of a lock or permit. The acquire grants it, and the release revokes it.

A lease never passes to another holder. Any client can read its id from the lock's key, and then attach keys
to it or revoke it, and that must concern this holder alone. So does a request that arrives late.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from copy import copy
from dataclasses import replace
from typing import Final, TypeVar

from etcray.client.core import calls, steps
from etcray.client.core.leases import OwnedLease
from etcray.client.core.steps import Context, Steps
from etcray.client.errors import EtcrayError, NotAnsweredError, UnavailableError
from etcray_storage.errors import Code

T = TypeVar("T")

UNREVOKED_MAX: Final = 256
REVOKE_SHARE: Final = 0.05
"""An acquire that the store does not answer spends at most this share of the TTL on revoking its lease."""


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


class HolderLease:
    """The lease of one holder, from `begin` to `end`. Send all of the holder's writes with `send`.

    Unless it `is_patient`, a request is retried only within the client's timeout, as for a lock."""

    lease: OwnedLease

    def __init__(self, context: Context, ttl: int, *, is_patient: bool) -> None:
        self._context = context if is_patient else _without_retries(context)
        self._ttl = ttl
        self._resends = 0
        self._unended: list[OwnedLease] = []
        """Only the thread that pops the lease may end it."""

    def begin(self, enter: Callable[[], Steps[T]]) -> Steps[T]:
        """Get the lease, and run the holder's first write."""
        context = self._context
        for lease_id in context.receipts.unrevoked.copy():
            yield from _revoke_unrevoked(context, lease_id)
        self.lease = yield from steps.kept_lease(context, self._ttl)
        self._unended = [self.lease]
        try:
            return (yield from enter())
        except (NotAnsweredError, UnavailableError) as error:
            yield from self._abandon()
            if isinstance(error, NotAnsweredError):  # the caller holds nothing, and may try again
                raise UnavailableError(error.code, error.message) from error
            raise

    def _abandon(self) -> Steps[None]:
        """Try briefly to revoke the lease. If that fails, the next acquire of this process does it."""
        lease, unrevoked = self._unended.pop(), self._context.receipts.unrevoked
        lease._stop_renewals()
        if len(unrevoked) < UNREVOKED_MAX:
            unrevoked.add(lease.id)
        with suppress(EtcrayError):
            yield replace(calls.revoke_lease(lease.id), seconds_max=lease.ttl * REVOKE_SHARE)
            unrevoked.discard(lease.id)

    def send(self, call: calls.PreparedCall[T]) -> Steps[T]:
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

    def end(self) -> Steps[bool]:
        """Revoke the lease, which deletes the holder's keys. Returns False if it had expired, or another
        client had revoked it."""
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
            # If the lease is missing, a copy of the request without an answer may still have found it.
            existed = (yield from self._revoke()) or was_released or self._resends > resends
        except BaseException:
            self._unended.append(lease)
            raise
        return existed and not has_ended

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
