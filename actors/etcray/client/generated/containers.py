# Made from aio/containers.py by .build/blocking_client.py: edit that, and run this.
"""Dictionaries, counters and actor state for threads."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, Self, SupportsIndex, TypeVar

from etcray.client import many
from etcray.client.compare import Condition, ModRevision
from etcray.client.core import expiry, steps
from etcray.client.core.caching import CacheOptions, WhenStale
from etcray.client.core.requests import Delete, Operation, Put
from etcray.client.generated import batching
from etcray.client.generated.cached_view import CachedView
from etcray.client.generated.caller import Caller
from etcray.client.generated.object_base import Handle
from etcray.client.objects import codecs, counters, updates
from etcray.client.objects.batches import Part
from etcray.client.objects.codecs import Codec
from etcray.client.objects.handles import MISSING, Operators
from etcray.client.objects.updates import DictChange
from etcray.client.results import KeyValue
from etcray.client.sync.watch import Watch
from etcray.support.durations import Seconds, to_seconds
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.own_keys import RECEIPTS

V = TypeVar("V")


class Dict(Handle, Operators[V]):
    """Python values under text keys. Each entry is the plain key `prefix + key`. Reads go to the store,
    unless you use `cached`. Changing a value that you have read does not change the dictionary."""

    def __init__(self, client: Caller, prefix: str, codec: Codec) -> None:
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

    def _pair(self, key: str) -> KeyValue | None:
        context, full = self._context, self._key(key)
        together, alone = partial(updates.get_parts, context), partial(expiry.get, context, full)
        part = Part(full, is_read=True)
        return batching.share(self._client, ("get", self._prefix), together, part, alone)

    def _pairs(self, *, keys_only: bool) -> list[KeyValue]:
        return self._run(updates.snapshot(self._context, self._prefix, keys_only=keys_only))

    def _pairs_of(self, keys: Sequence[bytes]) -> list[KeyValue]:
        return self._run(updates.get_many(self._context, keys))

    def _value(self, pair: KeyValue | None, key: str, default: Any) -> Any:
        if pair is not None:
            return codecs.decode(pair.value, self._codec, pair.key)
        if default is MISSING:
            raise KeyError(key)
        return default

    def get(self, key: str, default: Any = None) -> Any:
        pair = self._pair(key)
        return default if pair is None else self._value(pair, key, default)

    def set(self, key: str, value: V, ttl: Seconds | None = None) -> None:
        """With `ttl`, the entry expires after so many seconds; without, it loses any TTL that it had."""
        context, prefix, put = self._context, self._prefix, self.prepare_set(key, value, ttl)
        part = Part(put, put.message.ByteSize(), key=key.encode())
        together = partial(updates.set_parts, context, prefix)
        alone = partial(steps.once, context, prefix, [], [put])
        batching.share(self._client, ("set", prefix), together, part, alone)

    def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """The entries of any number of keys, at one revision. Missing keys are left out."""
        names = {
            self._key(key): key for key in (keys if isinstance(keys, Mapping) else many.listed(keys, "keys"))
        }
        return {names[pair.key]: self._value(pair, "", None) for pair in self._pairs_of([*names])}

    def set_many(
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
        self._run(updates.set_many(self._context, self._prefix, puts))

    def delete(self, key: str) -> bool:
        """Returns whether the entry existed."""
        return self._run(updates.remove(self._context, self._key(key))) is not None

    def modify(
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

        self._run(updates.update(self._context, self._prefix, full, change))
        value: V = codecs.decode(new, self._codec, full)
        return value

    def setdefault(self, key: str, default: Any = None, ttl: Seconds | None = None) -> Any:
        """Atomic: concurrent callers all get the same value. `ttl` applies only if this call sets it."""
        full, put = self._key(key), self.prepare_set(key, default, ttl)
        if ttl is None:  # as a rule the entry exists, and a read is cheaper
            protocol = updates.update(self._context, self._prefix, full, lambda pair: None if pair else put)
        else:
            protocol = updates.put_if_absent(self._context, self._prefix, full, put)
        return self._value(self._run(protocol), key, default)

    def pop(self, key: str, default: Any = MISSING) -> Any:
        """Atomic: of concurrent callers, one gets the value."""
        full, value = self._key(key), default

        def change(pair: KeyValue | None) -> Delete | None:
            nonlocal value
            value = self._value(pair, key, default)  # before the delete: it may not be decodable
            return Delete(full) if pair else None

        self._run(updates.update(self._context, self._prefix, full, change))
        return value

    def contains(self, key: str) -> bool:
        return self._pair(key) is not None

    def size(self) -> int:
        return self._run(updates.count(self._context, self._prefix))

    def _has_entries(self) -> bool:
        return self._run(updates.count(self._context, self._prefix, enough=1)) > 0

    def _first_keys(self) -> list[str]:
        return self._run(updates.first_names(self._context, self._prefix))

    def sorted_keys(self) -> list[str]:
        pairs = self._pairs(keys_only=True)
        return [updates.entry_name(self._prefix, pair.key) for pair in pairs]

    def snapshot(self) -> dict[str, V]:
        """All entries at one revision."""
        pairs = self._pairs(keys_only=False)
        return {updates.entry_name(self._prefix, pair.key): self._value(pair, "", None) for pair in pairs}

    def clear(self) -> None:
        self._run(updates.clear_entries(self._context, self._prefix))

    def prepare_set(self, key: str, value: V, ttl: Seconds | None = None) -> Put:
        """The write as an operation for `Message.ack`, `State.save` or a transaction. `ttl` counts from the
        commit."""
        full, data = self._key(key), codecs.encode(value, self._codec)
        return Put(full, data) if ttl is None else Put(full, data, lease=expiry.lease_of(to_seconds(ttl)))

    def watch(self, key: str | None = None, *, start_revision: int = 0) -> DictWatch[V]:
        """The changes of all entries, or of one. Use it in `with`, like the client's `watch`."""
        client, watched = self._client, self._prefix if key is None else self._key(key)
        watch = Watch(
            client._watches, client.timeout, watched, None, prefix=key is None, start_revision=start_revision
        )
        return DictWatch(watch, self._prefix, self._codec)

    def cached(
        self, *, max_staleness: Seconds = 10, when_stale: WhenStale = "read", max_bytes: int = 64 * MIB
    ) -> CachedDict[V]:
        """The same dictionary, read from this process's memory. The arguments are those of
        `Client.cached`."""
        options = CacheOptions(to_seconds(max_staleness), when_stale, max_bytes)
        return CachedDict(self._client, self.prefix, self._codec, options)


class CachedDict(Dict[V]):
    """A dictionary whose reads have the guarantees and errors of a `CachedView`. Each read decodes its value
    anew. Writes, `modify`, `setdefault` and `pop` go to the store, and stay atomic."""

    def __init__(self, client: Caller, prefix: str, codec: Codec, options: CacheOptions) -> None:
        super().__init__(client, prefix, codec)
        self._arguments += (options,)
        self._view = CachedView(client, prefix, options)

    def _pair(self, key: str) -> KeyValue | None:
        pair = self._view.get(self._key(key))
        return (
            pair if pair is None or pair.lease >= 0 or expiry.unexpired_here(self._context, [pair]) else None
        )

    def _pairs(self, *, keys_only: bool) -> list[KeyValue]:
        pairs = [pair for pair in self._view.get_prefix() if updates.is_entry(self._prefix, pair.key)]
        return expiry.unexpired_here(self._context, pairs)

    def _pairs_of(self, keys: Sequence[bytes]) -> list[KeyValue]:
        return expiry.unexpired_here(self._context, self._view._get_many(keys))

    def size(self) -> int:
        return len(self._pairs(keys_only=True))

    def _has_entries(self) -> bool:
        return self.size() > 0

    def sync(self) -> int:
        """Make the next read linearizable, as `CachedView.sync` does."""
        return self._view.sync()

    def close(self) -> None:
        """Free this process's copy, as `CachedView.close` does."""
        self._view.close()


@dataclass(frozen=True)
class DictWatch(Generic[V]):
    """An iterator of `DictChange`."""

    _watch: Watch
    _prefix: bytes
    _codec: Codec

    def cancel(self) -> None:
        self._watch.cancel()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> DictChange[V]:
        event = self._watch.__next__()
        while not updates.is_entry(self._prefix, event.key):
            event = self._watch.__next__()
        value = None if event.is_delete else codecs.decode(event.value, self._codec, event.key)
        return DictChange(updates.entry_name(self._prefix, event.key), value, event.is_delete, event.revision)

    def __enter__(self) -> Self:
        self._watch.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self.cancel()


class Counter(Handle):
    """An integer that starts at 0. Each `add` counts exactly once, whatever is retried. With a `ttl`, it
    returns to 0 so many seconds after its first addition."""

    def __init__(self, client: Caller, name: str, ttl: float | None = None) -> None:
        super().__init__(client, name)
        if ttl is not None:  # the hashes of `map` items include the arguments
            self._arguments += (ttl,)
        self._ttl_ms = expiry.ttl_ms(ttl)
        self.name = name
        self._prefix = steps.object_prefix("counters", name)

    def add(self, amount: SupportsIndex = 1) -> int:
        """Returns the new value."""
        return self._run(counters.add(self._context, self._prefix, amount, self._ttl_ms))

    def get(self) -> int:
        return counters.count_in(self._run(expiry.get(self._context, self._prefix + b"value")))

    def delete(self) -> None:
        self._run(steps.delete_object(self._context, self._prefix))


class State(Handle, Generic[V]):
    """One value with one writer: whoever called `load` last. A pickled copy has to `load` for itself."""

    def __init__(self, client: Caller, name: str, codec: Codec) -> None:
        super().__init__(client, name, codec)
        self.name = name
        self._prefix = steps.object_prefix("states", name)
        self._codec = codecs.checked(codec)
        self._token: int | None = None

    def _value(self, pair: KeyValue | None, default: Any) -> V:
        value: V = default if pair is None else codecs.decode(pair.value, self._codec, pair.key)
        return value

    def load(self, default: Any = None) -> V:
        """Become the writer, and return the saved value or `default`. Earlier writers can no longer save."""
        owner = f"{socket.gethostname()}:{os.getpid()}"
        token, pair = self._run(updates.take_over(self._context, self._prefix, owner))
        value = self._value(pair, default)
        self._token = token
        return value

    def save(self, value: V, *operations: Operation) -> None:
        """Store the value, in one transaction with `operations`. Raises FencedError, and writes nothing,
        if another handle has loaded the state since."""
        data = codecs.encode(value, self._codec)
        self._run(updates.save(self._context, self._prefix, self.fencing_token, data, operations))

    def peek(self, default: Any = None) -> V:
        """Read the saved value without becoming the writer."""
        return self._value(self._run(steps.get(self._context, self._prefix + b"value")), default)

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

    def delete(self) -> None:
        """Delete the value. The current writer can then no longer save."""
        self._run(steps.delete_object(self._context, self._prefix))
