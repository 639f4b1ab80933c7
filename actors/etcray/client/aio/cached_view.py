"""The cached view of a prefix for asyncio."""

from __future__ import annotations

from collections.abc import Sequence

from etcray.client.aio.caller import AsyncCaller
from etcray.client.aio.object_base import AsyncHandle
from etcray.client.cache import Reader
from etcray.client.core.caching import CacheOptions
from etcray.client.results import KeyValue, RangeResult
from etcray.client.values import Data, to_bytes


class AsyncCachedView(AsyncHandle):
    """Reads the keys of a prefix from this process's memory; see `Client.cached`.

    A read returns the state at one revision, which never goes back unless the store is restored. It has all
    writes that this process has made or watched, and all others that are older than `max_staleness`. Reads
    raise StaleCacheError, CacheTooLargeError, AccessDeniedError, and ValueError for a key outside the prefix.
    """

    def __init__(self, client: AsyncCaller, prefix: Data, options: CacheOptions) -> None:
        super().__init__(client, prefix, options)
        self._prefix = to_bytes(prefix)
        self._reader = Reader(client, self._prefix, options)

    def _key(self, key: Data) -> bytes:
        full = to_bytes(key)
        if not full.startswith(self._prefix):
            raise ValueError(f"{key!r} does not start with the cached prefix {self._arguments[0]!r}")
        return full

    async def get(self, key: Data) -> KeyValue | None:
        """Get one key, which includes the prefix; None if it does not exist."""
        full = self._key(key)
        return (self._reader.hit() or await self._reader.wait_async()).get(full)

    async def _get_many(self, keys: Sequence[bytes]) -> list[KeyValue]:
        return (self._reader.hit() or await self._reader.wait_async()).get_many(keys)

    async def get_prefix(self, prefix: Data | None = None) -> RangeResult:
        """Get all keys, or those that start with a longer `prefix`. The result's `revision` is the view's."""
        full = self._prefix if prefix is None else self._key(prefix)
        return (self._reader.hit() or await self._reader.wait_async()).range(full)

    async def sync(self) -> int:
        """Wait until the view has every write that was committed before this call, and return its revision.
        A read after it is linearizable."""
        return (await self._reader.wait_async(is_linearizable=True)).revision

    async def close(self) -> None:
        """End this process's watch of the prefix and free its memory, without waiting until it is idle. The
        next read of any view of the prefix loads it again."""
        self._reader.close()
