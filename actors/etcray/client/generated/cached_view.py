# Made from aio/cached_view.py by .build/blocking_client.py: edit that, and run this.
"""The cached view of a prefix for threads."""

from __future__ import annotations

from collections.abc import Sequence

from etcray.client.cache import Reader
from etcray.client.core.caching import CacheOptions
from etcray.client.generated.caller import Caller
from etcray.client.generated.object_base import Handle
from etcray.client.results import KeyValue, RangeResult
from etcray.client.values import Data, to_bytes


class CachedView(Handle):
    """Reads the keys of a prefix from this process's memory; see `Client.cached`.

    A read returns the state at one revision, which never goes back unless the store is restored. It has all
    writes that this process has made or watched, and all others that are older than `max_staleness`. Reads
    raise StaleCacheError, CacheTooLargeError, AccessDeniedError, and ValueError for a key outside the prefix.
    """

    def __init__(self, client: Caller, prefix: Data, options: CacheOptions) -> None:
        super().__init__(client, prefix, options)
        self._prefix = to_bytes(prefix)
        self._reader = Reader(client, self._prefix, options)

    def _key(self, key: Data) -> bytes:
        full = to_bytes(key)
        if not full.startswith(self._prefix):
            raise ValueError(f"{key!r} does not start with the cached prefix {self._arguments[0]!r}")
        return full

    def get(self, key: Data) -> KeyValue | None:
        """Get one key, which includes the prefix; None if it does not exist."""
        full = self._key(key)
        return (self._reader.hit() or self._reader.wait()).get(full)

    def _get_many(self, keys: Sequence[bytes]) -> list[KeyValue]:
        return (self._reader.hit() or self._reader.wait()).get_many(keys)

    def get_prefix(self, prefix: Data | None = None) -> RangeResult:
        """Get all keys, or those that start with a longer `prefix`. The result's `revision` is the view's."""
        full = self._prefix if prefix is None else self._key(prefix)
        return (self._reader.hit() or self._reader.wait()).range(full)

    def sync(self) -> int:
        """Wait until the view has every write that was committed before this call, and return its revision.
        A read after it is linearizable."""
        return (self._reader.wait(is_linearizable=True)).revision

    def close(self) -> None:
        """End this process's watch of the prefix and free its memory, without waiting until it is idle. The
        next read of any view of the prefix loads it again."""
        self._reader.close()
