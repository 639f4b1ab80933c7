"""The asyncio client."""

from __future__ import annotations

import builtins
import warnings
from collections.abc import AsyncGenerator
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Self, Unpack

from etcray.client import results
from etcray.client.aio.auth import AsyncAuth
from etcray.client.aio.cached_view import AsyncCachedView
from etcray.client.aio.caller import AsyncCaller
from etcray.client.aio.change_feed import AsyncChanges
from etcray.client.aio.containers import AsyncCounter, AsyncDict, AsyncState
from etcray.client.aio.lease import AsyncGrantedLease, AsyncSession, find, grant
from etcray.client.aio.limiter import AsyncLimiter
from etcray.client.aio.lock import AsyncElection, AsyncLock
from etcray.client.aio.object_base import run
from etcray.client.aio.queue import AsyncQueue
from etcray.client.aio.restore import AsyncRestorePlan, When, plan_restore
from etcray.client.aio.synchronization import AsyncBarrier, AsyncSemaphore
from etcray.client.aio.watch import AsyncWatch
from etcray.client.core import calls, steps
from etcray.client.core.caching import CacheOptions, WhenStale
from etcray.client.core.leases import LeaseOrId, OnLost, id_of
from etcray.client.core.requests import (
    DeleteOptions,
    FilterOptions,
    PutOptions,
    RangeOptions,
    TxnParts,
)
from etcray.client.core.retry import parse_endpoints
from etcray.client.core.watching import WatchOptions
from etcray.client.local_sql import Directory, LocalCopy
from etcray.client.objects.codecs import Codec
from etcray.client.objects.queue_items import QUEUES, RESULT_TTL
from etcray.client.objects.queue_settlement import (
    RETRY_DELAY,
)
from etcray.client.sql import Parameters, SqlCall, SqlResult
from etcray.client.values import Data, key_interval
from etcray.client.watchers import WatchersCall
from etcray.support.durations import Seconds, lease_seconds, to_seconds
from etcray_storage.protocol.limits import MIB

if TYPE_CHECKING:
    from etcray_storage.query.views.exported import Connection


class AsyncClient(AsyncCaller):
    """A client for asyncio. It connects on first use; `close` it, or use it in `async with`.
    The tasks that share it may run in different event loops, each with connections of its own.

    `endpoints` is a list or a comma-separated string; when one fails, the next is used. `timeout` bounds each
    call in seconds, including retries. Every parameter in seconds also takes a `timedelta`.

    `https://` endpoints use TLS, and so do endpoints without a scheme if a TLS argument is given. These are
    paths of PEM files: `ca` is the CA bundle (default: the system's), `cert` and `key` are the client
    certificate, and `server_cert` pins one server certificate, whatever its host names. Raises ValueError for
    an unusable file.

    `user` and `password` are for a cluster with authentication. The client logs in automatically, also when
    its token has expired. Alternatively pass a `token`, such as a JWT, or use a client certificate.
    """

    async def put(self, key: Data, value: Data, **options: Unpack[PutOptions]) -> results.PutResult:
        return await self._call(calls.put(key, value, options))

    async def get(
        self, key: Data, *, revision: int = 0, serializable: bool = False
    ) -> results.KeyValue | None:
        """Get one key; None if it does not exist."""
        return await self._call(calls.get(key, revision, serializable))

    async def range(
        self, key: Data, range_end: Data | None = None, **options: Unpack[RangeOptions]
    ) -> results.RangeResult:
        """Get the keys from `key` up to `range_end` (exclusive); see `RangeOptions`."""
        return await self._call(calls.range(key, range_end, options))

    async def get_prefix(self, prefix: Data, **options: Unpack[FilterOptions]) -> results.RangeResult:
        """Get the keys that start with `prefix`."""
        return await self._call(
            calls.range(prefix, None, RangeOptions(prefix=True, from_key=False, **options))
        )

    async def scan(
        self,
        key: Data,
        range_end: Data | None = None,
        *,
        prefix: bool = False,
        from_key: bool = False,
        revision: int = 0,
        keys_only: bool = False,
        page_size: int = 1_000,
    ) -> AsyncGenerator[results.KeyValue, None]:
        """Yield the keys of a range in order, reading `page_size` at a time, all at one revision. Raises
        CompactedError if that revision is compacted before the last page."""
        start, end = key_interval(key, range_end, prefix=prefix, from_key=from_key)
        limit = steps.positive("page_size", page_size)
        while True:
            page = await self.range(start, end, limit=limit, revision=revision, keys_only=keys_only)
            for pair in page:
                start = pair.key + b"\0"
                yield pair
            if not page.more:
                return
            revision = revision or page.revision

    async def delete(
        self, key: Data, range_end: Data | None = None, **options: Unpack[DeleteOptions]
    ) -> results.DeleteResult:
        return await self._call(calls.delete(key, range_end, options))

    def txn(self) -> AsyncTxn:
        """Start building a transaction."""
        return AsyncTxn(self)

    async def compact(self, revision: int, physical: bool = False) -> results.CompactResult:
        """Discard revisions older than `revision`. etcray ignores `physical`, which is for etcd."""
        return await self._call(calls.compact(revision, physical))

    def watch(self, key: Data, range_end: Data | None = None, **options: Unpack[WatchOptions]) -> AsyncWatch:
        """Watch a key or a range, from now or from a revision; see `WatchOptions`.

        Nothing that happens inside its `async with` block is missed.
        """
        return AsyncWatch(self._watches, self.timeout, key, range_end, **options)

    def cached(
        self,
        prefix: Data,
        *,
        max_staleness: Seconds = 10,
        when_stale: WhenStale = "read",
        max_bytes: int = 64 * MIB,
    ) -> AsyncCachedView:
        """A view that reads the keys under `prefix` from memory. The first read loads them, and one watch
        keeps them current for all views of this process, also after the client is closed.

        If the view may lack writes that are older than `max_staleness` seconds, a read waits for the store
        (`when_stale="read"`) or raises StaleCacheError at once (`"raise"`). Reads raise CacheTooLargeError
        while the keys need more than `max_bytes` of memory."""
        return AsyncCachedView(self, prefix, CacheOptions(to_seconds(max_staleness), when_stale, max_bytes))

    def changes(
        self, prefix: Data = "", since: int = 0, *, follow: bool = True, cluster_id: str = ""
    ) -> AsyncChanges:
        """Every change under `prefix` after revision `since`, with its previous value. Past changes come from
        the history, even if they were compacted. With `follow`, the feed then waits for new ones. To resume
        an earlier feed, also pass its `cluster_id`. Not supported by etcd."""
        return AsyncChanges(self, prefix, since, follow, cluster_id)

    async def request_progress(self) -> None:
        """Request a progress notification: a batch without events for every watch of this client. None is
        sent while any of them is catching up."""
        self._watches.request_progress()

    async def lease(self, ttl: int | timedelta, id: LeaseOrId = 0) -> AsyncGrantedLease:
        """Grant a lease with a TTL in seconds; with `id` 0 the server chooses the ID."""
        return await grant(self, lease_seconds(ttl), id_of(id))

    async def find_lease(self, id: LeaseOrId) -> AsyncGrantedLease:
        """Look up an existing lease. Raises NotFoundError if there is none."""
        return await find(self, id_of(id))

    async def leases(self) -> tuple[int, ...]:
        """The ids of all leases."""
        return await self._call(calls.leases())

    def session(self, ttl: int | timedelta = 60, on_lost: OnLost | None = None) -> AsyncSession:
        """A lease that is kept alive; to be used in `async with`."""
        return AsyncSession(self, lease_seconds(ttl), on_lost)

    def lock(
        self,
        name: Data,
        ttl: int | timedelta = 10,
        timeout: Seconds | None = None,
        session: AsyncSession | None = None,
    ) -> AsyncLock:
        """A distributed lock. `async with` waits at most `timeout` seconds for it and then raises
        LockTimeoutError. Without a session it has its own lease of `ttl` seconds."""
        return AsyncLock(self, name, lease_seconds(ttl), to_seconds(timeout), session)

    def election(
        self, name: Data, ttl: int | timedelta = 10, session: AsyncSession | None = None
    ) -> AsyncElection:
        """An election of that name. Without a session it has a lease of `ttl` seconds."""
        return AsyncElection(self, name, lease_seconds(ttl), session)

    def dict(self, prefix: str, codec: Codec = "json") -> AsyncDict[Any]:
        """The keys below `prefix` as a dictionary of Python values. `codec="pickle"` stores any object, and
        lets whoever can write these keys run code in this process. Warns if the prefix does not end in a
        separator: `run1` also covers the keys of `run10`."""
        handle: AsyncDict[Any] = AsyncDict(self, prefix, codec)
        if prefix[-1].isalnum():
            warnings.warn(
                f"the dictionary {prefix!r} is a prefix, so it also reads and clears the keys of "
                f"{prefix + '0'!r}: end it with a separator, as in {prefix + '/'!r}",
                stacklevel=2,
            )
        return handle

    def counter(self, name: str, ttl: Seconds | None = None) -> AsyncCounter:
        """An integer that stays exact under retries and failover. With `ttl`, it expires so many seconds
        after its first addition."""
        return AsyncCounter(self, name, to_seconds(ttl))

    def limiter(self, name: str, rate: int, per: Seconds = 1.0) -> AsyncLimiter:
        """A rate limiter that admits at most `rate` units in any `per` seconds, for each of any number of
        keys."""
        return AsyncLimiter(self, name, rate, to_seconds(per))

    def state(self, name: str, codec: Codec = "json") -> AsyncState[Any]:
        """The state of a Ray actor: `load` it in the constructor and `save` it after changes. Writes of an
        earlier incarnation are refused."""
        return AsyncState(self, name, codec)

    def semaphore(
        self, name: str, permits: int, ttl: int | timedelta = 10, timeout: Seconds | None = None
    ) -> AsyncSemaphore:
        """A fair semaphore. A dead holder's permit returns after `ttl` seconds. `async with` waits at most
        `timeout` seconds for a permit, and then raises LockTimeoutError."""
        return AsyncSemaphore(self, name, permits, lease_seconds(ttl), to_seconds(timeout))

    def barrier(
        self, name: str, parties: int, ttl: int | timedelta = 10, join_timeout: Seconds | None = 300
    ) -> AsyncBarrier:
        """A reusable barrier. It breaks `ttl` seconds after a participant has died, or when fewer than
        `parties` have joined after `join_timeout` seconds of waiting."""
        return AsyncBarrier(self, name, parties, lease_seconds(ttl), to_seconds(join_timeout))

    def queue(
        self,
        name: str,
        codec: Codec = "json",
        *,
        ttl: int | timedelta = 10,
        max_attempts: int = 5,
        retry_delay: Seconds = RETRY_DELAY,
        keep_revisions: int | None = None,
        result_ttl: Seconds | None = RESULT_TTL,
    ) -> AsyncQueue[Any]:
        """A durable work queue. A dead consumer's messages return after `ttl` seconds. A failed item returns
        after `retry_delay`, which doubles with each failure up to a minute; after `max_attempts` failures it
        becomes a dead letter. With `keep_revisions`, consumers compact the whole store, keeping at least so
        many revisions. The status and result of an item that this handle finishes are kept for `result_ttl`
        seconds; None is for ever."""
        ttl, retry_delay, result_ttl = lease_seconds(ttl), to_seconds(retry_delay), to_seconds(result_ttl)
        # Stored hashes of `map` jobs have 0 for a handle's default, so no pause is passed as less than 1 ns.
        delay = 0 if retry_delay == RETRY_DELAY else 1e-10 if retry_delay == 0 else retry_delay
        return AsyncQueue(self, name, codec, ttl, max_attempts, delay, keep_revisions, result_ttl)

    async def queues(self) -> list[str]:
        """The names of all queues that have items or consumers, or were written to in the last minutes."""
        return await run(self, steps.object_names(self._objects, QUEUES))

    async def sql(
        self,
        query: str,
        parameters: Parameters | None = None,
        *,
        stale: bool = False,
        timeout: Seconds | None = None,
        rows_max: int | None = None,
        time_zone: str | None = None,
        show_secrets: bool = False,
    ) -> SqlResult:
        """Run one SELECT on the history (`SHOW TABLES` lists the tables). `parameters` is a list for ? or a
        mapping for $name. The result includes everything committed before the call, unless `stale` is set.
        `timeout` bounds the query in seconds (default 30); the client's own timeout bounds the attempts to
        reach the history. Timestamps without a zone are in `time_zone`, by default that of this process.
        The values of Kubernetes Secrets are masked unless `show_secrets` is set.
        Raises SqlError, UnavailableError.
        A task that is cancelled while it waits cancels the query."""
        call = SqlCall(
            query,
            parameters,
            stale=stale,
            timeout=to_seconds(timeout),
            rows_max=rows_max,
            retry_seconds=self.timeout,
            time_zone=time_zone,
            show_secrets=show_secrets,
        )
        return await self._as_user(
            lambda token: call.run_in_thread(self._rotation, self._jitter, self._tls, token)
        )

    async def duckdb(self, directory: Directory = None, *, show_secrets: bool = False) -> Connection:
        """A DuckDB connection in this process with the history's tables and functions, for joins with
        DataFrames and files. It has the rows that this user may read, as of this call. They are held in
        memory, unless you give a `directory`. In that case they are exported there, and later calls fetch
        only what is new. `show_secrets` is as for `sql`. Raises SqlError, UnavailableError, and
        CommandFailedError for a directory that cannot be used."""
        return await LocalCopy(directory, show_secrets).run_in_thread(self.sql)

    async def plan_restore(
        self, prefix: Data, at: When, *, batch_keys: int = steps.TXN_OPS_MAX, timeout: Seconds | None = None
    ) -> AsyncRestorePlan:
        """Find the writes that return `prefix` to a past state; the plan's `apply` makes them. `at` is a
        revision, a `datetime`, or an age as a `timedelta`. A transaction has at most `batch_keys` keys, and
        `timeout` bounds each query, as for `sql`. Raises PreconditionError if the history does not know that
        state. Not supported by etcd."""
        return await plan_restore(self, prefix, at, batch_keys, to_seconds(timeout))

    @property
    def auth(self) -> AsyncAuth:
        """Authentication, users and roles."""
        return AsyncAuth(self)

    async def members(self) -> tuple[results.Member, ...]:
        return await self._call(calls.members())

    async def watchers(self, depth: int = 1) -> builtins.dict[str | None, int]:
        """Count the watchers per prefix of `depth` '/'-separated parts, over all gateways that respond. The
        prefix "" is all keys, and None is binary keys. Not supported by etcd."""
        urls = [url for member in await self.members() for url in member.client_urls]
        call = WatchersCall(dict.fromkeys((*self.endpoints, *(parse_endpoints(urls) if urls else ()))), depth)
        return await self._as_user(lambda token: call.run_in_thread(self._tls, token))

    async def status(self) -> results.StatusResult:
        """The state of the member behind the endpoint in use."""
        return await self._call(calls.status())

    async def close(self) -> None:
        """End this client's pending calls, watches and keep-alives. It can be used again. Its connections are
        closed too, unless another client uses them, or this process is a Ray worker. Leases that were
        kept alive set `lost` at once, and call `on_lost` when they expire."""
        await self._watches.close()
        await self._renewer.close()
        await self._channels.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncTxn(TxnParts):
    """A transaction: chain `compare`, `then` and `otherwise`, then call `commit`."""

    def __init__(self, client: AsyncClient) -> None:
        super().__init__()
        self._client = client

    async def commit(self) -> results.TxnResult:
        return await self._client._call(calls.txn(self.request()))
