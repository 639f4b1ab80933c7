"""Dictionaries, counters and actor state for asyncio."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, Self, SupportsIndex, TypeVar

from etcray.client import many
from etcray.client.aio import batching
from etcray.client.aio.cached_view import AsyncCachedView
from etcray.client.aio.caller import AsyncCaller
from etcray.client.aio.object_base import AsyncHandle
from etcray.client.aio.watch import AsyncWatch
from etcray.client.compare import Condition, ModRevision
from etcray.client.core import expiry, steps
from etcray.client.core.caching import CacheOptions, WhenStale
from etcray.client.core.requests import Delete, Operation, Put
from etcray.client.objects import codecs, counters, updates
from etcray.client.objects.batches import Part
from etcray.client.objects.codecs import Codec
from etcray.client.objects.handles import MISSING, AsyncOperators
from etcray.client.objects.updates import DictChange
from etcray.client.results import KeyValue
from etcray.support.durations import Seconds, to_seconds
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.own_keys import RECEIPTS

V = TypeVar("V")


class AsyncDict(AsyncHandle, AsyncOperators[V]):
    """Python values under text keys. Each entry is the plain key `prefix + key`. Reads go to the store,
    unless you use `cached`. Changing a value that you have read does not change the dictionary."""

    def __init__(self, client: AsyncCaller, prefix: str, codec: Codec) -> None:
        super().__init__(client, prefix, codec)
        if not isinstance(prefix, str) or not prefix:
            raise ValueError(f'prefix must be a non-empty str such as "/config/", not {prefix!r}')
        self.prefix = prefix
        self._prefix = prefix.encode()
        self._codec = codecs.checked(codec)

    def _key(self, key: str) -> bytes:
        if not isinstance(key, str):
            raise TypeError(f"a key of a dictionary is a str, not {type(key).__name__}")
        full = self._prefix + key.encode()
        if not updates.is_entry(self._prefix, full):
            raise ValueError(f"keys below {RECEIPTS.decode()} are reserved: {key!r}")
        return full

    async def _pair(self, key: str) -> KeyValue | None:
        context, full = self._context, self._key(key)
        together, alone = partial(updates.get_parts, context), partial(expiry.get, context, full)
        part = Part(full, is_read=True)
        return await batching.share(self._client, ("get", self._prefix), together, part, alone)

    async def _pairs(self, *, keys_only: bool) -> list[KeyValue]:
        return await self._run(updates.snapshot(self._context, self._prefix, keys_only=keys_only))

    async def _pairs_of(self, keys: Sequence[bytes]) -> list[KeyValue]:
        return await self._run(updates.get_many(self._context, keys))

    def _value(self, pair: KeyValue | None, key: str, default: Any) -> Any:
        if pair is not None:
            return codecs.decode(pair.value, self._codec, pair.key)
        if default is MISSING:
            raise KeyError(key)
        return default

    async def get(self, key: str, default: Any = None) -> Any:
        pair = await self._pair(key)
        return default if pair is None else self._value(pair, key, default)

    async def set(self, key: str, value: V, ttl: Seconds | None = None) -> None:
        """With `ttl`, the entry expires after so many seconds; without, it loses any TTL that it had."""
        context, prefix, put = self._context, self._prefix, self.prepare_set(key, value, ttl)
        part = Part(put, put.message.ByteSize(), key=key.encode())
        together = partial(updates.set_parts, context, prefix)
        alone = partial(steps.once, context, prefix, [], [put])
        await batching.share(self._client, ("set", prefix), together, part, alone)

    async def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """The entries of any number of keys, at one revision. Missing keys are left out."""
        names = {
            self._key(key): key for key in (keys if isinstance(keys, Mapping) else many.listed(keys, "keys"))
        }
        return {names[pair.key]: self._value(pair, "", None) for pair in await self._pairs_of([*names])}

    async def set_many(
        self, entries: Mapping[str, V] | Iterable[tuple[str, V]], ttl: Seconds | None = None
    ) -> None:
        """As `set`, for any number of entries. All values are encoded before the first is stored. Up to 1,000
        entries and 1 MiB are stored atomically; more take several transactions, in order."""
        pairs = (
            entries.items() if isinstance(entries, Mapping) else many.listed(entries, "(key, value) pairs")
        )
        encoded = {self._key(key): codecs.encode(value, self._codec) for key, value in pairs}
        lease = expiry.lease_of(to_seconds(ttl))
        puts = [Put(key, data, lease=lease) for key, data in encoded.items()]
        await self._run(updates.set_many(self._context, self._prefix, puts))

    async def delete(self, key: str) -> bool:
        """Returns whether the entry existed."""
        return await self._run(updates.remove(self._context, self._key(key))) is not None

    async def modify(
        self, key: str, function: Callable[[V], V], default: V = MISSING, ttl: Seconds | None = None
    ) -> V:
        """Atomically replace the value by `function(value)`, exactly once, and return the new one.

        `function` is called again if another writer came first, so it should have no side effects. A missing
        entry counts as `default`, or raises KeyError. The entry keeps its deadline, unless `ttl` sets a new
        one."""
        full, new, lease = self._key(key), b"", expiry.lease_of(to_seconds(ttl))
        initial = None if default is MISSING else codecs.encode(default, self._codec)

        def change(pair: KeyValue | None) -> Put:
            nonlocal new
            data = initial if pair is None else pair.value
            if data is None:
                raise KeyError(key)
            new = codecs.encode(function(codecs.decode(data, self._codec, full)), self._codec)
            return Put(full, new, lease=lease or (pair.lease if pair else 0))

        await self._run(updates.update(self._context, self._prefix, full, change))
        value: V = codecs.decode(new, self._codec, full)
        return value

    async def setdefault(self, key: str, default: Any = None, ttl: Seconds | None = None) -> Any:
        """Atomic: concurrent callers all get the same value. `ttl` applies only if this call sets it."""
        full, put = self._key(key), self.prepare_set(key, default, ttl)
        if ttl is None:  # as a rule the entry exists, and a read is cheaper
            protocol = updates.update(self._context, self._prefix, full, lambda pair: None if pair else put)
        else:
            protocol = updates.put_if_absent(self._context, self._prefix, full, put)
        return self._value(await self._run(protocol), key, default)

    async def pop(self, key: str, default: Any = MISSING) -> Any:
        """Atomic: of concurrent callers, one gets the value."""
        full, value = self._key(key), default

        def change(pair: KeyValue | None) -> Delete | None:
            nonlocal value
            value = self._value(pair, key, default)  # before the delete: it may not be decodable
            return Delete(full) if pair else None

        await self._run(updates.update(self._context, self._prefix, full, change))
        return value

    async def contains(self, key: str) -> bool:
        return await self._pair(key) is not None

    async def size(self) -> int:
        return await self._run(updates.count(self._context, self._prefix))

    async def _has_entries(self) -> bool:
        return await self._run(updates.count(self._context, self._prefix, enough=1)) > 0

    async def _first_keys(self) -> list[str]:
        return await self._run(updates.first_names(self._context, self._prefix))

    async def sorted_keys(self) -> list[str]:
        pairs = await self._pairs(keys_only=True)
        return [updates.entry_name(self._prefix, pair.key) for pair in pairs]

    async def snapshot(self) -> dict[str, V]:
        """All entries at one revision."""
        pairs = await self._pairs(keys_only=False)
        return {updates.entry_name(self._prefix, pair.key): self._value(pair, "", None) for pair in pairs}

    async def clear(self) -> None:
        await self._run(updates.clear_entries(self._context, self._prefix))

    def prepare_set(self, key: str, value: V, ttl: Seconds | None = None) -> Put:
        """The write as an operation for `Message.ack`, `State.save` or a transaction. `ttl` counts from the
        commit."""
        full, data = self._key(key), codecs.encode(value, self._codec)
        return Put(full, data) if ttl is None else Put(full, data, lease=expiry.lease_of(to_seconds(ttl)))

    def watch(self, key: str | None = None, *, start_revision: int = 0) -> AsyncDictWatch[V]:
        """The changes of all entries, or of one. Use it in `async with`, like the client's `watch`."""
        client, watched = self._client, self._prefix if key is None else self._key(key)
        watch = AsyncWatch(
            client._watches, client.timeout, watched, None, prefix=key is None, start_revision=start_revision
        )
        return AsyncDictWatch(watch, self._prefix, self._codec)

    def cached(
        self, *, max_staleness: Seconds = 10, when_stale: WhenStale = "read", max_bytes: int = 64 * MIB
    ) -> AsyncCachedDict[V]:
        """The same dictionary, read from this process's memory. The arguments are those of
        `Client.cached`."""
        options = CacheOptions(to_seconds(max_staleness), when_stale, max_bytes)
        return AsyncCachedDict(self._client, self.prefix, self._codec, options)


class AsyncCachedDict(AsyncDict[V]):
    """A dictionary whose reads have the guarantees and errors of a `CachedView`. Each read decodes its value
    anew. Writes, `modify`, `setdefault` and `pop` go to the store, and stay atomic."""

    def __init__(self, client: AsyncCaller, prefix: str, codec: Codec, options: CacheOptions) -> None:
        super().__init__(client, prefix, codec)
        self._arguments += (options,)
        self._view = AsyncCachedView(client, prefix, options)

    async def _pair(self, key: str) -> KeyValue | None:
        pair = await self._view.get(self._key(key))
        return (
            pair if pair is None or pair.lease >= 0 or expiry.unexpired_here(self._context, [pair]) else None
        )

    async def _pairs(self, *, keys_only: bool) -> list[KeyValue]:
        pairs = [pair for pair in await self._view.get_prefix() if updates.is_entry(self._prefix, pair.key)]
        return expiry.unexpired_here(self._context, pairs)

    async def _pairs_of(self, keys: Sequence[bytes]) -> list[KeyValue]:
        return expiry.unexpired_here(self._context, await self._view._get_many(keys))

    async def size(self) -> int:
        return len(await self._pairs(keys_only=True))

    async def _has_entries(self) -> bool:
        return await self.size() > 0

    async def sync(self) -> int:
        """Make the next read linearizable, as `CachedView.sync` does."""
        return await self._view.sync()

    async def close(self) -> None:
        """Free this process's copy, as `CachedView.close` does."""
        await self._view.close()


@dataclass(frozen=True)
class AsyncDictWatch(Generic[V]):
    """An iterator of `DictChange`."""

    _watch: AsyncWatch
    _prefix: bytes
    _codec: Codec

    def cancel(self) -> None:
        self._watch.cancel()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> DictChange[V]:
        event = await self._watch.__anext__()
        while not updates.is_entry(self._prefix, event.key):
            event = await self._watch.__anext__()
        value = None if event.is_delete else codecs.decode(event.value, self._codec, event.key)
        return DictChange(updates.entry_name(self._prefix, event.key), value, event.is_delete, event.revision)

    async def __aenter__(self) -> Self:
        await self._watch.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.cancel()


class AsyncCounter(AsyncHandle):
    """An integer that starts at 0. Each `add` counts exactly once, whatever is retried. With a `ttl`, it
    returns to 0 so many seconds after its first addition."""

    def __init__(self, client: AsyncCaller, name: str, ttl: float | None = None) -> None:
        super().__init__(client, name)
        if ttl is not None:  # the hashes of `map` items include the arguments
            self._arguments += (ttl,)
        self._ttl_ms = expiry.ttl_ms(ttl)
        self.name = name
        self._prefix = steps.object_prefix("counters", name)

    async def add(self, amount: SupportsIndex = 1) -> int:
        """Returns the new value."""
        return await self._run(counters.add(self._context, self._prefix, amount, self._ttl_ms))

    async def get(self) -> int:
        return counters.count_in(await self._run(expiry.get(self._context, self._prefix + b"value")))

    async def delete(self) -> None:
        await self._run(steps.delete_object(self._context, self._prefix))


class AsyncState(AsyncHandle, Generic[V]):
    """One value with one writer: whoever called `load` last. A pickled copy has to `load` for itself."""

    def __init__(self, client: AsyncCaller, name: str, codec: Codec) -> None:
        super().__init__(client, name, codec)
        self.name = name
        self._prefix = steps.object_prefix("states", name)
        self._codec = codecs.checked(codec)
        self._token: int | None = None

    def _value(self, pair: KeyValue | None, default: Any) -> V:
        value: V = default if pair is None else codecs.decode(pair.value, self._codec, pair.key)
        return value

    async def load(self, default: Any = None) -> V:
        """Become the writer, and return the saved value or `default`. Earlier writers can no longer save."""
        owner = f"{socket.gethostname()}:{os.getpid()}"
        token, pair = await self._run(updates.take_over(self._context, self._prefix, owner))
        value = self._value(pair, default)
        self._token = token
        return value

    async def save(self, value: V, *operations: Operation) -> None:
        """Store the value, in one transaction with `operations`. Raises FencedError, and writes nothing,
        if another handle has loaded the state since."""
        data = codecs.encode(value, self._codec)
        await self._run(updates.save(self._context, self._prefix, self.fencing_token, data, operations))

    async def peek(self, default: Any = None) -> V:
        """Read the saved value without becoming the writer."""
        return self._value(await self._run(steps.get(self._context, self._prefix + b"value")), default)

    @property
    def fencing_token(self) -> int:
        """Larger for each `load`."""
        if self._token is None:
            raise RuntimeError(f"call load() first: this handle is not the writer of state {self.name!r}")
        return self._token

    @property
    def is_held(self) -> Condition:
        """For a transaction that must fail if another handle has loaded the state."""
        return ModRevision(self._prefix + b"owner") == self.fencing_token

    async def delete(self) -> None:
        """Delete the value. The current writer can then no longer save."""
        await self._run(steps.delete_object(self._context, self._prefix))
