"""The asyncio client's locks and elections: `recipes`, driven by a task that waits."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Generator
from typing import Any, Self, TypeVar

from etcray.client import calls, recipes
from etcray.client.asynchronous_calls import AsyncCaller
from etcray.client.asynchronous_keeper import Owner
from etcray.client.asynchronous_lease import AsyncSession, leave_block
from etcray.client.asynchronous_watch import AsyncWatch
from etcray.client.errors import (
    EtcrayError,
    LeaseLostError,
    LockLostError,
    LockTimeoutError,
    NotLeaderError,
    WatchCancelledError,
)
from etcray.client.forks import PARENT
from etcray.client.keeping import logger
from etcray.client.recipes import Emit, Finished, NextBatch, OpenWatch, PlaceHolder, Recipe, Step
from etcray.client.results import KeyValue
from etcray.client.values import Data
from etcray_storage.errors import Code

ReturnT = TypeVar("ReturnT")


class _Driver:
    """Performs the steps of recipes. `stop`, from any thread, ends a wait with WatchCancelledError."""

    def __init__(self, client: AsyncCaller, timeout: float | None = None) -> None:
        self._client = client
        self._deadline = None if timeout is None else time.monotonic() + timeout
        self._watch: AsyncWatch | None = None
        self._is_stopped = False

    async def run(self, recipe: Recipe[ReturnT]) -> ReturnT:
        """Raises LockTimeoutError when the time is up during a wait."""
        try:
            step = recipes.proceed(recipe)
            while not isinstance(step, Finished):
                step = await self.advance(recipe, step)
        finally:
            recipe.close()
        answer: ReturnT = step.value
        return answer

    async def advance(self, recipe: Generator[Any, Any, Any], step: Step | Emit) -> Step | Emit | Finished:
        """Perform this step; the recipe's next one."""
        try:
            outcome = await self._perform(step)
        except Exception as error:
            return recipes.proceed(recipe, error=error)
        return recipes.proceed(recipe, outcome)

    def stop(self) -> None:
        # Before the look at the watch, as `_perform` sets the watch before it looks at this: one of the two
        # cancels it, also if they are threads.
        self._is_stopped = True
        if self._watch is not None:
            self._watch.cancel()

    async def _perform(self, step: Step | Emit) -> Any:
        match step:
            case calls.Call():
                return await self._client._call(step)
            case OpenWatch():
                client = self._client
                self._watch = AsyncWatch(client._watches, client.timeout, step.key, None, **step.options)
                if self._is_stopped:
                    self._watch.cancel()
                return self._watch
            case NextBatch():
                assert isinstance(step.watch, AsyncWatch), f"{step.watch!r} belongs to another client"
                left = None if self._deadline is None else max(0.0, self._deadline - time.monotonic())
                batch = await step.watch.next_batch(left)
                if batch is None:
                    raise LockTimeoutError(Code.DEADLINE_EXCEEDED, "timed out waiting for the lock")
                return batch
            case Emit():
                return None


async def _wait_in_queue(
    client: AsyncCaller, session: AsyncSession, recipe: Recipe[ReturnT], timeout: float | None
) -> ReturnT:
    """Run a recipe that waits, as long as the session lives. Raises LeaseLostError when it does not."""
    driver = _Driver(client, timeout)
    session.lease.tell_when_lost(driver.stop)
    try:
        return await driver.run(recipe)
    except WatchCancelledError as error:
        if session.lost.is_set():
            raise session.lease.loss() from error
        raise
    finally:
        session.lease.do_not_tell(driver.stop)


class _Contender(PlaceHolder):
    """What locks and elections have in common: a place in a queue, which hangs on a session."""

    def __init__(self, client: AsyncCaller, name: Data, ttl: int, session: AsyncSession | None) -> None:
        super().__init__(name)
        self._client = client
        self._ttl = ttl
        self._given = session
        self._session: AsyncSession | None = None
        self._owner: Owner | None = None
        """Who is inside our `async with` block, and needs the place."""

    @property
    def _its_session(self) -> AsyncSession:
        assert self._session is not None, f"{self.name!r} is not held by this instance"
        return self._session

    @property
    def lost(self) -> asyncio.Event:
        """Set when the lease is lost."""
        return self._its_session.lost

    async def _leave(self, session: AsyncSession) -> None:
        session.lease.check_process()
        await self._client._call(recipes.leave(self.name, session.lease.id))

    async def _give_up(self, session: AsyncSession) -> None:
        """Leave the queue; whatever goes wrong with that, the lease ends it."""
        try:
            await self._leave(session)
        except EtcrayError as error:
            logger.warning("%r: could not leave its queue: %s", self.name, error)


class AsyncLock(_Contender):
    """A distributed lock, identified by its name. Use it in `async with`.

    It is held until it is released or its lease is lost. Then `lost` is set, and `check` and the end of the
    `async with` block raise LockLostError. A paused process may notice that too late: pass `fencing_token` to
    the protected resource, and have it reject tokens lower than the highest it has seen.
    The task inside the block is cancelled when the lease is lost.

    Without a `session` each lock has its own lease. Two locks with the same name and session are the same
    lock. It is not reentrant, and an instance is for one task at a time.
    """

    def __init__(
        self, client: AsyncCaller, name: Data, ttl: int, timeout: float | None, session: AsyncSession | None
    ) -> None:
        super().__init__(client, name, ttl, session)
        self._timeout = timeout

    async def acquire(self, timeout: float | None = None) -> bool:
        """Return True once the lock is held, or False after `timeout` seconds; 0 tries once.

        Raises LeaseLostError if the lease is lost while waiting.
        """
        assert self._place is None, f"lock {self.name!r} is already held by this instance"
        session = self._given or await AsyncSession(self._client, self._ttl).open()
        session.lease.check_process()
        try:
            recipe = recipes.acquire(self.name, session.lease.id, wait=timeout != 0)
            self._place = await _wait_in_queue(self._client, session, recipe, timeout)
        except LockTimeoutError:
            await self._give_up(session)
            return False
        except BaseException:
            await self._give_up(session)
            raise
        self._session = session
        if self._place is None:
            await self._give_up(session)
        return self._place is not None

    async def release(self) -> None:
        """Release the lock; no error if it was lost. Raises LeaseLostError in a forked child."""
        assert self._place is not None, f"lock {self.name!r} is not held"
        self._its_session.lease.check_process()
        self._place = None
        await self._leave(self._its_session)

    async def _leave(self, session: AsyncSession) -> None:
        if self._given is None:
            await session.close()
        else:
            await super()._leave(session)

    def check(self) -> None:
        """Raises LockLostError if the lease is lost, as far as this process can know."""
        try:
            self._its_session.check()
        except LeaseLostError as error:
            raise self._lost_error() from error

    def _lost_error(self) -> LockLostError:
        what = f"belongs to {PARENT}" if self._its_session.lease.is_inherited else "was lost with its lease"
        return LockLostError(Code.NOT_FOUND, f"lock {self.name!r} {what}")

    async def __aenter__(self) -> Self:
        if not await self.acquire(self._timeout):
            raise LockTimeoutError(
                Code.DEADLINE_EXCEEDED, f"timed out waiting for lock {self.name!r} after {self._timeout} s"
            )
        self._owner = Owner(self._its_session.lease)
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        owner, self._owner = self._owner, None
        if self._place is None:  # it was released inside
            if owner is not None:
                owner.release()
            return
        lost = self._lost_error() if self.lost.is_set() else None
        await leave_block(self.release, owner, lost, error)

    def __reduce__(self) -> tuple[object, ...]:
        if self._place is not None:
            raise TypeError(
                f"the held lock {self.name!r} stays with its process: pass `lock.fencing_token`, or "
                "`lock.is_held` for a transaction, instead"
            )
        return type(self), (self._client, self.name, self._ttl, self._timeout, self._given)


class AsyncElection(_Contender):
    """Leader election among all clients that campaign under a name. A leader leads while its lease lives.

    Leaving `async with`, or `close`, resigns. The block ends with LeaseLostError if the lease was lost.
    Without a `session`, the first `campaign` grants a lease. `leader` and `observe` need no lease.
    The task that campaigned inside the block is cancelled when the lease is lost.
    """

    def __init__(self, client: AsyncCaller, name: Data, ttl: int, session: AsyncSession | None) -> None:
        super().__init__(client, name, ttl, session)
        self._session = session
        self._is_in_block = False

    async def campaign(self, value: Data) -> None:
        """Wait until elected, with this value; campaigning again changes it. Raises LeaseLostError."""
        if self._session is None:
            self._session = await AsyncSession(self._client, self._ttl).open()
        self._session.lease.check_process()
        recipe = recipes.campaign(self.name, self._session.lease.id, value)
        try:
            self._place = await _wait_in_queue(self._client, self._session, recipe, None)
        except BaseException:
            await self._give_up(self._session)
            raise
        if self._is_in_block and self._owner is None:
            self._owner = Owner(self._session.lease)

    async def proclaim(self, value: Data) -> None:
        """Change the leader's value. Raises NotLeaderError if this instance no longer leads."""
        if self._place is None:
            raise NotLeaderError(Code.FAILED_PRECONDITION, "election: not leader")
        self._its_session.lease.check_process()
        await _Driver(self._client).run(recipes.proclaim(self._place, value))

    async def resign(self) -> None:
        """Give up leadership; no error if this instance does not lead."""
        if self._place is not None:
            self._its_session.lease.check_process()
            place, self._place = self._place, None
            await self._client._call(recipes.resign(place))

    async def leader(self) -> KeyValue | None:
        """The leader's key and value, or None if there is no leader."""
        return calls.first(await self._client._call(recipes.leader(self.name)))

    async def observe(self) -> AsyncGenerator[KeyValue, None]:
        """Yield the current leader, then each new value and each new leader, until it is closed."""
        driver, recipe = _Driver(self._client), recipes.observe(self.name)
        try:
            step = recipes.proceed(recipe)
            while not isinstance(step, Finished):
                if isinstance(step, Emit):
                    yield step.leader
                step = await driver.advance(recipe, step)
        finally:
            recipe.close()

    async def close(self) -> None:
        """Resign, and revoke the lease unless it belongs to a session."""
        await self.resign()
        if self._given is None and self._session is not None:
            session, self._session = self._session, None
            await session.close()

    async def __aenter__(self) -> Self:
        self._is_in_block = True
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        lost = None
        if self._session is not None and self._session.lost.is_set():
            loss = self._session.lease.loss()
            lost = LeaseLostError(loss.code, f"election {self.name!r}: {loss.message}")
        owner, self._owner, self._is_in_block = self._owner, None, False
        await leave_block(self.close, owner, lost, error)

    def __reduce__(self) -> tuple[object, ...]:
        if self._place is not None:
            raise TypeError(
                f"the leadership of {self.name!r} stays with its process: pass `election.fencing_token`, or "
                "`election.is_held` for a transaction, instead"
            )
        return type(self), (self._client, self.name, self._ttl, self._given)
