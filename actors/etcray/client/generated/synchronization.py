# Made from aio/synchronization.py by .build/blocking_client.py: edit that, and run this.
"""Semaphores and barriers for threads."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Self, cast

from etcray.client.compare import Condition, CreateRevision
from etcray.client.core import steps
from etcray.client.core.holder_lease import HolderLease
from etcray.client.core.holders import this_process
from etcray.client.core.leases import logger
from etcray.client.errors import EtcrayError, LeaseLostError, LockLostError
from etcray.client.generated.caller import Caller
from etcray.client.generated.lease import GrantedLease, leave_block
from etcray.client.generated.object_base import Handle
from etcray.client.objects import permits
from etcray.client.objects.handles import enter_block, exit_block, held_in_block
from etcray.client.objects.rounds import Participant
from etcray.client.sync.keep_alive import Owner
from etcray.support.durations import Seconds, to_seconds
from etcray_storage.errors import Code


def _give_up(revoke: Callable[[], object]) -> None:
    """Revoke a lease after another error. A failure is only logged, so as not to hide that error."""
    try:
        revoke()
    except EtcrayError as error:
        logger.warning("a lease was not revoked, and will expire: %s", error)


class Semaphore(Handle):
    """At most `permits` holders at a time, served in order of arrival. `with` acquires a permit and
    releases it; any number of blocks may use one handle at once."""

    def __init__(self, client: Caller, name: str, permits: int, ttl: int, timeout: float | None) -> None:
        super().__init__(client, name, permits, ttl, timeout)
        self.name = name
        self.permits = steps.positive("permits", permits)
        self._prefix = steps.object_prefix("semaphores", name)
        self._ttl = steps.positive("ttl", ttl)
        self._timeout = timeout

    def acquire(self, timeout: Seconds | None = None) -> Permit:
        """Raises LockTimeoutError after `timeout` seconds (default: the semaphore's; 0 only tries), or
        LeaseLostError if the lease is lost while waiting."""
        context = self._context
        deadline = context.deadline(self._timeout if timeout is None else to_seconds(timeout))
        own = HolderLease(context, self._ttl, is_patient=True)
        protocol = permits.acquire(context, self._prefix, self.permits, own, this_process(), deadline)
        try:
            held = self._run(protocol)
        except BaseException:
            _give_up(lambda: self._run(own.abort()))
            raise
        return Permit(self, cast(GrantedLease, own.lease), held)

    def delete(self) -> None:
        """Remove the keys of a semaphore that is no longer used."""
        self._run(steps.delete_object(self._context, self._prefix))

    def __enter__(self) -> Permit:
        permit = (self.acquire()).__enter__()
        enter_block(self, permit)
        return permit

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        exit_block(self).__exit__(kind, error, traceback)


class Permit:
    """Held until it is released or its lease is lost. Then `lost` is set, and `check` and the end of the
    `with` block raise LockLostError. It stays with the process that acquired it.
    """

    def __init__(self, semaphore: Semaphore, lease: GrantedLease, held: permits.Held) -> None:
        self._semaphore = semaphore
        self._lease = lease
        self._held = held
        self._owner: Owner | None = None

    @property
    def fencing_token(self) -> int:
        """Larger for each permit that the semaphore grants."""
        return self._held.fencing_token

    @property
    def is_held(self) -> Condition:
        """For a transaction that must fail unless the permit is still held."""
        return CreateRevision(self._held.key) == self.fencing_token

    @property
    def lost(self) -> threading.Event:
        return self._lease.lost

    def check(self) -> None:
        """Raises LockLostError if the lease is lost, as far as this process can know."""
        try:
            self._lease.check()
        except LeaseLostError as error:
            raise self._lost_error() from error

    def _lost_error(self) -> LockLostError:
        return LockLostError(Code.NOT_FOUND, f"a permit of {self._semaphore!r} was lost with its lease")

    def release(self) -> None:
        """No error if it is released or lost already."""
        if not self._semaphore._run(self._held.release()):
            self._lease.set_lost()

    def __enter__(self) -> Self:
        self._owner = Owner(self._lease)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        owner, self._owner = self._owner, None
        leave_block(self.release, owner, error, self._lease, self._lost_error)

    def __reduce__(self) -> str:
        raise TypeError("a permit stays with its process: pass the semaphore, `fencing_token` or `is_held`")


class Barrier(Handle):
    """`wait` returns when `parties` participants have called it, round after round.

    Inside `with`, you are a participant for the whole block: your death or an exception breaks the
    barrier for the others, also between two rounds. Without `with`, you are a participant only during
    `wait`."""

    def __init__(self, client: Caller, name: str, parties: int, ttl: int, join_timeout: float | None) -> None:
        super().__init__(client, name, parties, ttl, join_timeout)
        self.name = name
        self.parties = steps.positive("parties", parties)
        self._prefix = steps.object_prefix("barriers", name)
        self._ttl = steps.positive("ttl", ttl)
        self._join_timeout = join_timeout

    def wait(self, timeout: Seconds | None = None) -> int:
        """Returns your order of arrival in this round, from 0. Raises BarrierBrokenError if a participant
        has died, failed or timed out; your own `timeout` breaks the barrier too."""
        timeout = to_seconds(timeout)
        participant: Participant | None = held_in_block(self)
        if participant is not None:
            return self._run(participant.wait(timeout, self._join_timeout))
        self._context.deadline(timeout)  # a bad argument must not break the barrier
        with self:
            return self.wait(timeout)

    def reset(self) -> None:
        """Remove its keys, so that it can be used again. Current participants get BarrierBrokenError."""
        self._run(steps.delete_object(self._context, self._prefix))

    def __enter__(self) -> Self:
        lease = cast(GrantedLease, self._run(steps.kept_lease(self._context, self._ttl)))
        participant = Participant(self._context, self._prefix, self.parties, lease)
        try:
            self._run(participant.join())
        except BaseException:
            _give_up(lease.revoke)
            raise
        enter_block(self, participant)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        participant: Participant = exit_block(self)
        failure = None
        if error is not None:
            failure = f"a participant failed with {type(error).__name__}"
        leave_block(lambda: self._run(participant.leave(failure)), None, error)
