"""The asyncio client."""

from __future__ import annotations

import builtins
from typing import Any, Self, Unpack

from etcray.client import calls, results
from etcray.client.asynchronous_auth import AsyncAuth
from etcray.client.asynchronous_calls import AsyncCaller
from etcray.client.asynchronous_lease import AsyncGrantedLease, AsyncSession, find, grant
from etcray.client.asynchronous_lock import AsyncElection, AsyncLock
from etcray.client.asynchronous_watch import AsyncWatch
from etcray.client.keeping import LeaseOrId, OnLost, id_of
from etcray.client.objects import queue_calls
from etcray.client.objects.asynchronous_base import run
from etcray.client.objects.asynchronous_queue import AsyncQueue
from etcray.client.objects.asynchronous_sync import AsyncBarrier, AsyncSemaphore
from etcray.client.objects.asynchronous_values import AsyncCounter, AsyncDict, AsyncState
from etcray.client.objects.codecs import Codec
from etcray.client.requests import (
    DeleteOptions,
    FilterOptions,
    PutOptions,
    RangeOptions,
    TxnParts,
)
from etcray.client.retry import parse_endpoints
from etcray.client.sql import Parameters, SqlCall, SqlResult
from etcray.client.values import Data
from etcray.client.watchers import WatchersCall
from etcray.client.watching import WatchOptions


class AsyncClient(AsyncCaller):
    """A client for asyncio. Connects when it is first used; `close` it, or use it in `async with`.
    The tasks that share it are those of one event loop, the one in which it is first used.

    `endpoints` is a list, or a text with commas; they are used in turn, the next one when one fails.
    `timeout` bounds each call in seconds, its retries included.

    `https://` endpoints speak TLS, and so do those without a scheme once any of the following is given, all
    paths of files in PEM: `ca` has the authorities that are believed (default: the machine's), `cert` and
    `key` are what this client shows. With `server_cert`, that very certificate is believed, whatever its
    names, and no other. Raises ValueError for a file that is of no use.

    `user` and `password` are for a cluster with users; a certificate may do as well. The client logs in by
    itself, also when its token is not good any more. A `token` from elsewhere, such as a JWT, serves in their
    place.
    """

    async def put(self, key: Data, value: Data, **options: Unpack[PutOptions]) -> results.PutResult:
        return await self._call(calls.put(key, value, options))

    async def get(
        self, key: Data, *, revision: int = 0, serializable: bool = False
    ) -> results.KeyValue | None:
        """The pair at a key, or None if there is none."""
        options = RangeOptions(revision=revision, serializable=serializable)
        return calls.first(await self._call(calls.range(key, None, options)))

    async def range(
        self, key: Data, range_end: Data | None = None, **options: Unpack[RangeOptions]
    ) -> results.RangeResult:
        """The pairs from `key` up to, without, `range_end`; see `RangeOptions` for the rest."""
        return await self._call(calls.range(key, range_end, options))

    async def get_prefix(self, prefix: Data, **options: Unpack[FilterOptions]) -> results.RangeResult:
        """The pairs whose keys start with `prefix`."""
        return await self._call(
            calls.range(prefix, None, RangeOptions(prefix=True, from_key=False, **options))
        )

    async def delete(
        self, key: Data, range_end: Data | None = None, **options: Unpack[DeleteOptions]
    ) -> results.DeleteResult:
        return await self._call(calls.delete(key, range_end, options))

    def txn(self) -> AsyncTxn:
        """A transaction to be filled in and committed."""
        return AsyncTxn(self)

    async def compact(self, revision: int, physical: bool = False) -> results.CompactResult:
        """Forget what is older than `revision`. With `physical`, returns when the space is free."""
        return await self._call(calls.compact(revision, physical))

    def watch(self, key: Data, range_end: Data | None = None, **options: Unpack[WatchOptions]) -> AsyncWatch:
        """The events of a key, or of several, from now on or from a revision; see `WatchOptions`.

        Nothing that happens inside its `async with` block is missed."""
        return AsyncWatch(self._watches, self.timeout, key, range_end, **options)

    async def request_progress(self) -> None:
        """Ask the server how far it is. The answer is a batch without events for every watch of this
        client; none comes while one of them is behind."""
        self._watches.request_progress()

    async def lease(self, ttl: int, id: LeaseOrId = 0) -> AsyncGrantedLease:
        """A new lease of so many seconds; with `id` 0 the server chooses one."""
        return await grant(self, ttl, id_of(id))

    async def find_lease(self, id: LeaseOrId) -> AsyncGrantedLease:
        """A lease that somebody else was granted. Raises NotFoundError if there is none."""
        return await find(self, id_of(id))

    async def leases(self) -> tuple[int, ...]:
        """The ids of all leases."""
        return await self._call(calls.leases())

    def session(self, ttl: int = 60, on_lost: OnLost | None = None) -> AsyncSession:
        """A lease that is kept alive; to be used in `async with`."""
        return AsyncSession(self, ttl, on_lost)

    def lock(
        self, name: Data, ttl: int = 10, timeout: float | None = None, session: AsyncSession | None = None
    ) -> AsyncLock:
        """A lock of that name; to be used in `async with`, which waits at most `timeout` seconds for it and
        then raises LockTimeoutError. Without a session it has a lease of `ttl` seconds."""
        return AsyncLock(self, name, ttl, timeout, session)

    def election(self, name: Data, ttl: int = 10, session: AsyncSession | None = None) -> AsyncElection:
        """An election of that name. Without a session it has a lease of `ttl` seconds."""
        return AsyncElection(self, name, ttl, session)

    def dict(self, prefix: str, codec: Codec = "json") -> AsyncDict[Any]:
        """The keys below `prefix` as a dictionary of Python values. `codec="pickle"` stores any object, and
        lets whoever can write these keys run code in this process."""
        return AsyncDict(self, prefix, codec)

    def counter(self, name: str) -> AsyncCounter:
        """An integer that stays exact under retries and failover."""
        return AsyncCounter(self, name)

    def state(self, name: str, codec: Codec = "json") -> AsyncState[Any]:
        """The state of a Ray actor: `load` it in the constructor and `save` it after changes. Writes of an
        earlier incarnation are refused."""
        return AsyncState(self, name, codec)

    def semaphore(
        self, name: str, permits: int, ttl: int = 10, timeout: float | None = None
    ) -> AsyncSemaphore:
        """A fair semaphore. A dead holder's permit returns after `ttl` seconds. `async with` waits at most
        `timeout` seconds for a permit, and then raises LockTimeoutError."""
        return AsyncSemaphore(self, name, permits, ttl, timeout)

    def barrier(
        self, name: str, parties: int, ttl: int = 10, join_timeout: float | None = 300
    ) -> AsyncBarrier:
        """A reusable barrier. It breaks `ttl` seconds after a participant has died, or when fewer than
        `parties` have joined after `join_timeout` seconds of waiting."""
        return AsyncBarrier(self, name, parties, ttl, join_timeout)

    def queue(
        self,
        name: str,
        codec: Codec = "json",
        *,
        ttl: int = 10,
        max_attempts: int = 5,
        retry_delay: float = 0,
        keep_revisions: int | None = None,
    ) -> AsyncQueue[Any]:
        """A durable work queue. A dead consumer's messages return after `ttl` seconds, and rejected ones
        after `retry_delay`; an item that fails `max_attempts` times becomes a dead letter. With
        `keep_revisions`, consumers compact the whole store, keeping at least so many revisions."""
        return AsyncQueue(self, name, codec, ttl, max_attempts, retry_delay, keep_revisions)

    async def queues(self) -> list[str]:
        """The names of all queues that have items or consumers, or were written to in the last minutes."""
        return await run(self, queue_calls.names(self._objects))

    async def sql(
        self,
        query: str,
        parameters: Parameters | None = None,
        *,
        stale: bool = False,
        timeout: float | None = None,
        rows_max: int | None = None,
        time_zone: str | None = None,
    ) -> SqlResult:
        """Ask the history: one SELECT over its tables (`SHOW TABLES` names them). Parameters are for ? (a
        list) or $name (a mapping). The answer has everything that was committed before the call, unless
        it may be `stale`. `timeout` bounds the query in seconds (30); the client's own bounds how long
        the way to the history is looked for. A time without a zone is understood in `time_zone`, which is
        the one of this process unless it is given. Raises SqlError, UnavailableError.
        A task that is cancelled while it waits cancels the query."""
        call = SqlCall(
            query,
            parameters,
            stale=stale,
            timeout=timeout,
            rows_max=rows_max,
            retry_seconds=self.timeout,
            time_zone=time_zone,
        )
        return await self._as_user(
            lambda token: call.run_in_thread(self._round, self._jitter, self._tls, token)
        )

    @property
    def auth(self) -> AsyncAuth:
        """Users, roles, and whether they count."""
        return AsyncAuth(self)

    async def members(self) -> tuple[results.Member, ...]:
        return await self._call(calls.members())

    async def watchers(self, depth: int = 1) -> builtins.dict[str | None, int]:
        """How many watchers there are below each prefix of so many '/'-separated parts, at all gateways that
        answer; "" is all keys, and None those that are no text. Only etcray tells."""
        urls = [url for member in await self.members() for url in member.client_urls]
        call = WatchersCall(dict.fromkeys((*self.endpoints, *(parse_endpoints(urls) if urls else ()))), depth)
        return await self._as_user(lambda token: call.run_in_thread(self._tls, token))

    async def status(self) -> results.StatusResult:
        """The state of the member behind the endpoint in use."""
        return await self._call(calls.status())

    async def close(self) -> None:
        """Drop the connections. Calls under way fail, watches end, leases are not kept alive any more;
        a later call connects again."""
        await self._watches.close()
        await self._keeper.close()
        await self._channels.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncTxn(TxnParts):
    """A transaction of a client; see `TxnParts`."""

    def __init__(self, client: AsyncClient) -> None:
        super().__init__()
        self._client = client

    async def commit(self) -> results.TxnResult:
        return await self._client._call(calls.txn(self.request()))
