# Made from aio/lease.py by .build/blocking_client.py: edit that, and run this.
"""The blocking client's leases and sessions."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Self, TypeVar

from etcray.client import results
from etcray.client.core import calls, task_ends
from etcray.client.core.leases import OnLost, OwnedLease, continues, logger, should_raise_loss
from etcray.client.errors import EtcrayError, LeaseLostError, NotAnsweredError, NotFoundError
from etcray.client.generated.caller import Caller
from etcray.client.objects.handles import SingleUser
from etcray.client.sync.keep_alive import Loss, Owner
from etcray_storage import errors as store
from etcray_storage.errors import Code

T = TypeVar("T")


class GrantedLease(OwnedLease):
    """A lease: keys put with its `id` are deleted when it is revoked or expires.

    It can be passed to and from Ray tasks. A copy names the same lease, and is not kept alive until you call
    its `keep_alive`.
    """

    lost: Loss

    def __init__(self, client: Caller, lease_id: int, ttl: int, deadline: float) -> None:
        super().__init__(lease_id, ttl, deadline)
        self.lost = Loss()
        self._client = client
        self._is_copy = False
        """Whether this lease was unpickled. The original's process may have renewed it since."""
        self._has_copies = False

    def keep_alive_once(self) -> int:
        """Renew the lease now and return the new TTL. Raises LeaseLostError if it no longer exists."""
        self.check_process()
        sent_at = time.monotonic()
        renewed = self._client._call(calls.keep_alive(self.id))
        if not continues(self.granted, renewed):
            self.set_lost()
            raise self.loss()
        self.granted, self.deadline, self._is_copy = renewed, sent_at + renewed.ttl, False
        return renewed.ttl

    def keep_alive(self, on_lost: OnLost | None = None) -> None:
        """Renew the lease in the background until it is revoked or the client is closed. In a Ray task, the
        renewals also end once the task has ended and nothing refers to the lease, unless it was pickled.

        If it is lost, `lost` is set, an error is logged, and a thread of the client calls `on_lost`, which
        must not block. `lost` and `on_lost` also report that the renewals have ended without `revoke`.
        """
        self.check_process()
        if self._is_copy:
            self.keep_alive_once()
        if on_lost is not None:
            self.tell_when_lost(on_lost)
        self._resume()
        self.is_for_life = self._has_copies or not task_ends.hold(self)
        self._client._renewer.add(self)

    def check(self) -> None:
        """Raises LeaseLostError if the lease is lost, or has expired by this process's clock."""
        if self._is_lost:
            raise self.loss()
        if time.monotonic() >= self.deadline:
            advice = f"lease {self.id:x} may have expired since it was copied: time_to_live() asks the server"
            raise LeaseLostError(Code.NOT_FOUND, advice) if self._is_copy else self.loss()

    def time_to_live(self, keys: bool = False) -> results.TimeToLiveResult:
        """The remaining TTL according to the server; with `keys`, also the attached keys."""
        asked_at = time.monotonic()
        answer = self._client._call(calls.time_to_live(self.id, keys))
        if self._is_copy:
            self.deadline = asked_at + answer.ttl
        return answer

    def revoke(self) -> None:
        """Revoke the lease and delete its keys; no error if it is already gone. Raises LeaseLostError in a
        forked child."""
        self._revoke()

    def _stop_renewals(self) -> None:
        super()._stop_renewals()
        self._client._renewer.remove(self)

    def _revoke(self) -> bool:
        """Revoke the lease. Returns False if it had expired, or another client had revoked it."""
        self.check_process()
        has_ended, was_released = self.has_ended(time.monotonic()), self.is_released
        self._stop_renewals()
        try:
            call_once(self._client, calls.revoke_lease(self.id))
        except NotFoundError:
            return was_released and not has_ended
        return not has_ended

    def __reduce__(self) -> tuple[object, ...]:
        self._has_copies = True
        self.keep_for_life()  # it is unknown for how long the copy is used
        # Machines do not share a monotonic clock.
        expiry = time.time() + self.deadline - time.monotonic()
        is_lost = self._is_lost and not self.is_inherited
        return type(self), (self._client, self.id, self.ttl, 0.0), (expiry, is_lost)

    def __setstate__(self, state: tuple[float, bool] | dict[str, Any]) -> None:
        if isinstance(state, dict):  # of an earlier release, whose deadline is on another process's clock
            type(self).__init__(self, state["_client"], state["id"], state["ttl"], 0.0)
            state = 0.0, vars(state["lost"])["_value"]
        expiry, is_lost = state
        self.deadline, self._is_copy = time.monotonic() + min(expiry - time.time(), self.ttl), True
        if is_lost:
            self.lost.set()


def call_once(client: Caller, call: calls.PreparedCall[T]) -> T | None:
    """Send a repeatable call. Returns None if it had to be resent, because the second response may only show
    the effect of the first request."""
    try:
        return client._call(replace(call, writes=True))
    except NotAnsweredError:
        with suppress(NotFoundError):
            client._call(call)
        return None


def grant(client: Caller, ttl: int, lease_id: int = 0) -> GrantedLease:
    granted_at = time.monotonic()
    granted = client._call(calls.grant_lease(ttl, lease_id))
    lease = GrantedLease(client, granted.id, granted.ttl, granted_at + granted.ttl)
    lease.granted = granted
    return lease


def find(client: Caller, lease_id: int) -> GrantedLease:
    """Raises NotFoundError."""
    asked_at = time.monotonic()
    found = client._call(calls.time_to_live(lease_id, False))
    if found.ttl < 0:
        raise NotFoundError(store.LEASE_NOT_FOUND.code, store.LEASE_NOT_FOUND.message)
    return GrantedLease(client, lease_id, found.granted_ttl, asked_at + found.ttl)


class Session:
    """A lease that is kept alive in the background. Use it in `with`, or `open` and `close` it.

    The lease is lost if this process or the servers are unavailable for longer than `ttl` seconds. Then
    `lost` is set, `on_lost` is called, an error is logged, and `check` and the end of the `with` block
    raise LeaseLostError. A lost session cannot be resumed.
    """

    def __init__(self, client: Caller, ttl: int, on_lost: OnLost | None = None) -> None:
        self._client = client
        self._ttl = ttl
        self._on_lost = on_lost
        self._lease: GrantedLease | None = None
        self._owner: Owner | None = None
        self._opening = SingleUser("a session can be opened only once: share the open session instead")

    @classmethod
    def _around(cls, lease: OwnedLease) -> Self:
        """An open session with a lease that is kept alive already."""
        assert isinstance(lease, GrantedLease), f"{lease!r} is not of this client"
        session = cls(lease._client, lease.ttl)
        session._lease = lease
        return session

    @property
    def lease(self) -> GrantedLease:
        assert self._lease is not None, "the session is not open: use it in `with`"
        return self._lease

    @property
    def lost(self) -> threading.Event:
        return self.lease.lost

    def open(self) -> Self:
        """Grant the lease and start renewing it."""
        self._opening.claim()
        try:
            self._lease = grant(self._client, self._ttl)
        except BaseException:
            self._opening.release()
            raise
        self._lease.keep_alive(self._on_lost)
        return self

    def check(self) -> None:
        """Raises LeaseLostError if the lease is lost."""
        self.lease.check()

    def close(self) -> None:
        """Revoke the lease, which deletes its keys."""
        if not self.lease._revoke():
            self.lease.set_lost()

    def __enter__(self) -> Self:
        self.open()
        self._owner = Owner(self.lease)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        leave_block(self.close, self._owner, error, self.lease)

    def __reduce__(self) -> tuple[object, ...]:
        if self._lease is not None:
            raise TypeError("an open session stays with its process: pass `session.lease` instead")
        return type(self), (self._client, self._ttl, self._on_lost)


def leave_block(
    release: Callable[[], None],
    owner: Owner | None,
    error: BaseException | None,
    lease: OwnedLease | None = None,
    loss: Callable[[], LeaseLostError] | None = None,
) -> None:
    """End a block by calling `release`.

    Raises `loss()` if `lease` ended during the block, which `release` may be the first to notice. That does
    not replace a LeaseLostError or an interrupt of the block. An error of `release` is raised only if the
    block succeeded and the lease was not lost.
    """
    if owner is not None:
        owner.release()
    was_interrupted = owner is not None and owner.was_interrupted(error)
    if lease is not None and lease.has_ended(time.monotonic()):
        lease.set_lost()
    try:
        release()
    except EtcrayError as failure:
        if error is None and not (lease is not None and lease._is_lost):
            raise
        if not isinstance(failure, LeaseLostError):
            logger.warning("could not release; it expires with its lease: %s", failure)
    should_raise = should_raise_loss(error) or was_interrupted
    if should_raise and lease is not None and lease._is_lost:
        raise (loss or lease.loss)() from error
