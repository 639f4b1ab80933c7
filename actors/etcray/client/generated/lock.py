# Made from aio/lock.py by .build/blocking_client.py: edit that, and run this.
"""The blocking client's locks and elections. Their protocols are in `recipes`."""

from __future__ import annotations

import threading
import time
from collections.abc import Generator
from contextlib import suppress
from itertools import takewhile
from typing import Self

from etcray.client.core import recipes
from etcray.client.core.forks import PARENT
from etcray.client.core.holder_lease import HolderLease
from etcray.client.core.holders import this_process
from etcray.client.core.leases import OwnedLease, logger
from etcray.client.core.recipes import PlaceHolder
from etcray.client.errors import (
    CompactedError,
    EtcrayError,
    LeaseLostError,
    LockLostError,
    LockTimeoutError,
    NotLeaderError,
)
from etcray.client.generated.caller import Caller
from etcray.client.generated.lease import Session, call_once, leave_block
from etcray.client.generated.object_base import run
from etcray.client.objects.handles import SingleUser
from etcray.client.results import KeyValue
from etcray.client.sync.keep_alive import Owner
from etcray.client.sync.watch import Watch
from etcray.client.values import Data
from etcray.support.durations import Seconds, to_seconds
from etcray_storage.errors import Code


class _Contender(PlaceHolder):
    """The base of locks and elections: a place in a queue of waiters, tied to a session."""

    def __init__(self, client: Caller, name: Data, ttl: int, session: Session | None) -> None:
        super().__init__(name)
        self._client = client
        self._ttl = ttl
        self._given = session
        self._session: Session | None = None
        self._owner: Owner | None = None
        """The code inside the `with` block."""
        refusal = f"this handle of {name!r} is in use. It is not reentrant: create one for each holder"
        self._block, self._attempt = SingleUser(refusal), SingleUser(refusal)

    @property
    def _its_session(self) -> Session:
        assert self._session is not None, f"{self.name!r} is not held by this instance"
        return self._session

    @property
    def lost(self) -> threading.Event:
        """Set when the lease is lost."""
        return self._its_session.lost

    def _give_up(self, source: OwnedLease | HolderLease) -> None:
        """Leave the queue. If that fails, the key is deleted when its lease expires."""
        try:
            if isinstance(source, HolderLease):
                run(self._client, source.end())
            else:
                source.check_process()
                self._client._call(recipes.leave(self.name, source.id))
        except EtcrayError as error:
            logger.warning("%r: could not leave its queue: %s", self.name, error)


class Lock(_Contender):
    """A distributed lock, identified by its name. Use it in `with`.

    It is held until it is released or its lease is lost. Then `lost` is set, and `check` and the end of the
    `with` block raise LockLostError. A paused process may notice that too late: pass `fencing_token` to
    the protected resource, and have it reject tokens lower than the highest it has seen.

    Without a `session` each lock has its own lease. Two locks with the same name and session are the same
    lock. It is not reentrant, and an instance is for one thread at a time: a second one gets RuntimeError.
    """

    def __init__(
        self, client: Caller, name: Data, ttl: int, timeout: float | None, session: Session | None
    ) -> None:
        super().__init__(client, name, ttl, session)
        self._timeout = timeout
        self._own: HolderLease | None = None
        self._was_lost = False
        """Whether the last `release` found the lock lost."""

    def acquire(self, timeout: Seconds | None = None) -> bool:
        """Return True once the lock is held, or False after `timeout` seconds; 0 tries once.

        Raises LeaseLostError if the lease is lost while waiting.
        """
        self._attempt.claim()
        try:
            return self._acquire(to_seconds(timeout))
        finally:
            if self._place is None:
                self._attempt.release()

    def _acquire(self, timeout: float | None) -> bool:
        context = self._client._objects
        source: OwnedLease | HolderLease
        if self._given is None:
            source = self._own = HolderLease(context, self._ttl, is_patient=False)
        else:
            source = self._given.lease
            source.check_process()
        try:
            place = run(self._client, recipes.acquire(context, self.name, source, this_process(), timeout))
            self._session = Session._around(source.lease) if isinstance(source, HolderLease) else self._given
            self._place = place
        except BaseException:
            self._give_up(source)
            raise
        if self._place is None:
            self._give_up(source)
        return self._place is not None

    def release(self) -> None:
        """Release the lock; no error if it was lost. Raises LeaseLostError in a forked child."""
        assert self._place is not None, f"lock {self.name!r} is not held"
        session = self._its_session
        session.lease.check_process()
        self._place = None
        self._was_lost = session.lease.has_ended(time.monotonic())
        try:
            if self._own is not None:
                if not run(self._client, self._own.end()):
                    session.lease.set_lost()
                self._was_lost = session.lease._is_lost
            elif call_once(self._client, recipes.leave(self.name, session.lease.id)) is False:
                self._was_lost |= not session.lease.is_released
        finally:
            self._attempt.release()

    def check(self) -> None:
        """Raises LockLostError if the lease is lost, as far as this process can know."""
        try:
            self._its_session.check()
        except LeaseLostError as error:
            raise self._lost_error() from error

    def _lost_error(self) -> LockLostError:
        what = f"belongs to {PARENT}" if self._its_session.lease.is_inherited else "was lost with its lease"
        return LockLostError(Code.NOT_FOUND, f"lock {self.name!r} {what}")

    def __enter__(self) -> Self:
        self._block.claim()
        try:
            if not self.acquire(self._timeout):
                message = f"timed out waiting for lock {self.name!r} after {self._timeout} s"
                raise LockTimeoutError(Code.DEADLINE_EXCEEDED, message)
        except BaseException:
            self._block.release()
            raise
        self._owner = Owner(self._its_session.lease)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        owner, self._owner = self._owner, None
        try:
            if self._place is not None:
                leave_block(self.release, owner, error, self._its_session.lease, self._lost_error)
            elif owner is not None:  # it was released inside
                owner.release()
            if self._was_lost and (error is None or (owner is not None and owner.was_interrupted(error))):
                raise self._lost_error() from error
        finally:
            self._block.release()

    def __reduce__(self) -> tuple[object, ...]:
        if self._place is not None:
            raise TypeError(
                f"the held lock {self.name!r} stays with its process: pass `lock.fencing_token`, or "
                "`lock.is_held` for a transaction, instead"
            )
        return type(self), (self._client, self.name, self._ttl, self._timeout, self._given)


class Election(_Contender):
    """Leader election among all clients that campaign under a name. A leader leads while its lease lives.

    Leaving `with`, or `close`, resigns. The block ends with LeaseLostError if the lease was lost.
    Without a `session`, the first `campaign` grants a lease. `leader` and `observe` need no lease.
    """

    def __init__(self, client: Caller, name: Data, ttl: int, session: Session | None) -> None:
        super().__init__(client, name, ttl, session)
        self._session = session
        self._is_in_block = False

    def campaign(self, value: Data) -> None:
        """Wait until elected, with this value; campaigning again changes it. Raises LeaseLostError."""
        self._attempt.claim()
        try:
            self._campaign(value)
        finally:
            self._attempt.release()

    def _campaign(self, value: Data) -> None:
        if self._session is None:
            self._session = Session(self._client, self._ttl).open()
        self._session.lease.check_process()
        protocol = recipes.campaign(self._client._objects, self.name, self._session.lease, value)
        try:
            self._place = run(self._client, protocol)
        except BaseException:
            self._give_up(self._session.lease)
            raise
        if self._is_in_block and self._owner is None:
            self._owner = Owner(self._session.lease)

    def proclaim(self, value: Data) -> None:
        """Change the leader's value. Raises NotLeaderError if this instance no longer leads."""
        if self._place is None:
            raise NotLeaderError(Code.FAILED_PRECONDITION, "election: not leader")
        self._its_session.lease.check_process()
        run(self._client, recipes.proclaim(self._place, value))

    def resign(self) -> None:
        """Give up leadership; no error if this instance does not lead."""
        if self._place is not None:
            self._its_session.lease.check_process()
            place, self._place = self._place, None
            self._client._call(recipes.resign(place))

    def leader(self) -> KeyValue | None:
        """The leader's key and value, or None if there is no leader."""
        leader, _ = run(self._client, recipes.leader(self.name))
        return leader

    def observe(self) -> Generator[KeyValue, None, None]:
        """Yield the current leader, then each new value and each new leader, until it is closed."""
        client, newest = self._client, 0
        while True:
            leader, revision = run(client, recipes.await_leader(self.name))
            if leader.mod_revision > newest:
                yield leader
                newest = leader.mod_revision
            watch = Watch(client._watches, client.timeout, leader.key, None, start_revision=revision + 1)
            try:
                with suppress(CompactedError):  # then only the current state tells who leads
                    while (batch := watch.next_batch(None)) is not None:
                        puts = list(takewhile(lambda event: not event.is_delete, batch.events))
                        for event in puts:
                            yield event.kv
                            newest = event.revision
                        if len(puts) < len(batch.events):
                            break
            finally:
                watch.cancel()

    def close(self) -> None:
        """Resign, and revoke the lease unless it belongs to a session."""
        self.resign()
        if self._given is None and self._session is not None:
            session, self._session = self._session, None
            session.close()

    def __enter__(self) -> Self:
        self._block.claim()
        self._is_in_block = True
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        lease = None if self._session is None else self._session.lease

        def loss() -> LeaseLostError:
            assert lease is not None
            return LeaseLostError(Code.NOT_FOUND, f"election {self.name!r}: {lease.loss().message}")

        owner, self._owner, self._is_in_block = self._owner, None, False
        try:
            leave_block(self.close, owner, error, lease, loss)
        finally:
            self._block.release()

    def __reduce__(self) -> tuple[object, ...]:
        if self._place is not None:
            raise TypeError(
                f"the leadership of {self.name!r} stays with its process: pass `election.fencing_token`, or "
                "`election.is_held` for a transaction, instead"
            )
        return type(self), (self._client, self.name, self._ttl, self._given)
