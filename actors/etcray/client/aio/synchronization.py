"""Semaphores and barriers for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Self, cast

from etcray.client.aio.caller import AsyncCaller
from etcray.client.aio.keep_alive import Owner
from etcray.client.aio.lease import AsyncGrantedLease, leave_block
from etcray.client.aio.object_base import AsyncHandle
from etcray.client.compare import Condition, CreateRevision
from etcray.client.core import steps
from etcray.client.core.holder_lease import HolderLease
from etcray.client.core.holders import this_process
from etcray.client.core.leases import logger
from etcray.client.errors import EtcrayError, LeaseLostError, LockLostError
from etcray.client.objects import permits
from etcray.client.objects.handles import enter_block, exit_block, held_in_block
from etcray.client.objects.rounds import Participant
from etcray.support.durations import Seconds, to_seconds
from etcray_storage.errors import Code


async def _give_up(revoke: Callable[[], Awaitable[object]]) -> None:
    """Revoke a lease after another error. A failure is only logged, so as not to hide that error."""
    try:
        await revoke()
    except EtcrayError as error:
        logger.warning("a lease was not revoked, and will expire: %s", error)


class AsyncSemaphore(AsyncHandle):
    """At most `permits` holders at a time, served in order of arrival. `async with` acquires a permit and
    releases it; any number of blocks may use one handle at once."""

    def __init__(self, client: AsyncCaller, name: str, permits: int, ttl: int, timeout: float | None) -> None:
        super().__init__(client, name, permits, ttl, timeout)
        self.name = name
        self.permits = steps.positive("permits", permits)
        self._prefix = steps.object_prefix("semaphores", name)
        self._ttl = steps.positive("ttl", ttl)
        self._timeout = timeout

    async def acquire(self, timeout: Seconds | None = None) -> AsyncPermit:
        """Raises LockTimeoutError after `timeout` seconds (default: the semaphore's; 0 only tries), or
        LeaseLostError if the lease is lost while waiting."""
        context = self._context
        deadline = context.deadline(self._timeout if timeout is None else to_seconds(timeout))
        own = HolderLease(context, self._ttl, is_patient=True)
        protocol = permits.acquire(context, self._prefix, self.permits, own, this_process(), deadline)
        try:
            held = await self._run(protocol)
        except BaseException:
            await _give_up(lambda: self._run(own.abort()))
            raise
        return AsyncPermit(self, cast(AsyncGrantedLease, own.lease), held)

    async def delete(self) -> None:
        """Remove the keys of a semaphore that is no longer used."""
        await self._run(steps.delete_object(self._context, self._prefix))

    async def __aenter__(self) -> AsyncPermit:
        permit = await (await self.acquire()).__aenter__()
        enter_block(self, permit)
        return permit

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        await exit_block(self).__aexit__(kind, error, traceback)


class AsyncPermit:
    """Held until it is released or its lease is lost. Then `lost` is set, and `check` and the end of the
    `async with` block raise LockLostError. It stays with the process that acquired it.
    The task inside the block is cancelled when the lease is lost.
    """

    def __init__(self, semaphore: AsyncSemaphore, lease: AsyncGrantedLease, held: permits.Held) -> None:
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
    def lost(self) -> asyncio.Event:
        return self._lease.lost

    def check(self) -> None:
        """Raises LockLostError if the lease is lost, as far as this process can know."""
        try:
            self._lease.check()
        except LeaseLostError as error:
            raise self._lost_error() from error

    def _lost_error(self) -> LockLostError:
        return LockLostError(Code.NOT_FOUND, f"a permit of {self._semaphore!r} was lost with its lease")

    async def release(self) -> None:
        """No error if it is released or lost already."""
        if not await self._semaphore._run(self._held.release()):
            self._lease.set_lost()

    async def __aenter__(self) -> Self:
        self._owner = Owner(self._lease)
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        owner, self._owner = self._owner, None
        await leave_block(self.release, owner, error, self._lease, self._lost_error)

    def __reduce__(self) -> str:
        raise TypeError("a permit stays with its process: pass the semaphore, `fencing_token` or `is_held`")


class AsyncBarrier(AsyncHandle):
    """`wait` returns when `parties` participants have called it, round after round.

    Inside `async with`, you are a participant for the whole block: your death or an exception breaks the
    barrier for the others, also between two rounds. Without `with`, you are a participant only during
    `wait`."""

    def __init__(
        self, client: AsyncCaller, name: str, parties: int, ttl: int, join_timeout: float | None
    ) -> None:
        super().__init__(client, name, parties, ttl, join_timeout)
        self.name = name
        self.parties = steps.positive("parties", parties)
        self._prefix = steps.object_prefix("barriers", name)
        self._ttl = steps.positive("ttl", ttl)
        self._join_timeout = join_timeout

    async def wait(self, timeout: Seconds | None = None) -> int:
        """Returns your order of arrival in this round, from 0. Raises BarrierBrokenError if a participant
        has died, failed or timed out; your own `timeout` breaks the barrier too."""
        timeout = to_seconds(timeout)
        participant: Participant | None = held_in_block(self)
        if participant is not None:
            return await self._run(participant.wait(timeout, self._join_timeout))
        self._context.deadline(timeout)  # a bad argument must not break the barrier
        async with self:
            return await self.wait(timeout)

    async def reset(self) -> None:
        """Remove its keys, so that it can be used again. Current participants get BarrierBrokenError."""
        await self._run(steps.delete_object(self._context, self._prefix))

    async def __aenter__(self) -> Self:
        lease = cast(AsyncGrantedLease, await self._run(steps.kept_lease(self._context, self._ttl)))
        participant = Participant(self._context, self._prefix, self.parties, lease)
        try:
            await self._run(participant.join())
        except BaseException:
            await _give_up(lease.revoke)
            raise
        enter_block(self, participant)
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        participant: Participant = exit_block(self)
        failure = None
        if error is not None:
            failure = f"a participant failed with {type(error).__name__}"
        await leave_block(lambda: self._run(participant.leave(failure)), None, error)
