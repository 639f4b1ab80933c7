"""The hand-written parts of the object handles: dictionary operators, and the state of `with` blocks."""

from __future__ import annotations

import threading
from abc import abstractmethod
from collections.abc import Hashable, ItemsView, Iterator, Mapping, MutableMapping, ValuesView
from contextlib import suppress
from contextvars import ContextVar
from functools import lru_cache
from typing import Any, Final, Generic, NoReturn, TypeVar

from etcray.client import many
from etcray.client.core.steps import Receipts
from etcray.client.errors import InvalidRequestError
from etcray_storage.errors import REQUEST_TOO_LARGE, TOO_MANY_OPS

V = TypeVar("V")

STORES_MAX: Final = 64

MISSING: Final[Any] = object()
_NO_ENTRIES: Final = ()

_blocks: Final[ContextVar[tuple[tuple[object, Any], ...]]] = ContextVar("etcray_blocks", default=())
"""The open `with` blocks of this thread or task, so that many can enter one handle at the same time."""


def enter_block(handle: object, held: Any) -> None:
    _blocks.set((*_blocks.get(), (handle, held)))


def held_in_block(handle: object) -> Any:
    """What the innermost block of this handle holds; None outside of any."""
    return next((held for owner, held in reversed(_blocks.get()) if owner is handle), None)


def exit_block(handle: object) -> Any:
    held = held_in_block(handle)
    if held is None:
        raise RuntimeError(f"the block of {handle!r} must end in the thread or task that began it")
    _blocks.set(tuple(block for block in _blocks.get() if block[1] is not held))
    return held


@lru_cache(STORES_MAX)
def receipts_of(store: Hashable) -> Receipts:
    """The receipts shared by all clients with the same `store`: process, endpoints, credentials and
    timeout."""
    return Receipts()


class SingleUser:
    """Refuses a second thread or task, for a handle whose state describes one holder."""

    def __init__(self, refusal: str) -> None:
        self._refusal = refusal
        self._taken = threading.Lock()

    def claim(self) -> None:
        if not self._taken.acquire(blocking=False):
            raise RuntimeError(self._refusal)

    def release(self) -> None:
        self._taken.release()


class Operators(MutableMapping[str, V]):
    """Makes the blocking dictionary a mutable mapping."""

    @abstractmethod
    def set(self, key: str, value: V) -> None: ...
    @abstractmethod
    def delete(self, key: str) -> bool: ...
    @abstractmethod
    def contains(self, key: str) -> bool: ...
    @abstractmethod
    def size(self) -> int: ...
    @abstractmethod
    def _has_entries(self) -> bool: ...
    @abstractmethod
    def _first_keys(self) -> list[str]: ...
    @abstractmethod
    def set_many(self, entries: dict[str, V]) -> None: ...
    @abstractmethod
    def sorted_keys(self) -> list[str]: ...
    @abstractmethod
    def snapshot(self) -> dict[str, V]: ...

    def __getitem__(self, key: str) -> V:
        value: V = self.get(key, MISSING)
        if value is MISSING:
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: V) -> None:
        self.set(key, value)

    def __delitem__(self, key: str) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self.contains(key)

    def __len__(self) -> int:
        return self.size()

    def __bool__(self) -> bool:
        return self._has_entries()

    def update(self, other: Any = _NO_ENTRIES, /, **kwds: V) -> None:
        """As `set_many`, with the arguments of `dict.update`. It does not promise to be atomic, so it also
        works with a store whose limits on requests were lowered."""
        if not isinstance(other, Mapping):
            many.check(other, "(key, value) pairs")
        if "ttl" in kwds and other is not _NO_ENTRIES:
            raise TypeError(
                'update would store an entry named "ttl": for a TTL, call set_many(entries, ttl=...)'
            )
        merged = dict(other.items() if isinstance(other, Mapping) else other, **kwds)
        try:
            self.set_many(merged)
        except InvalidRequestError as error:
            if error.message not in (TOO_MANY_OPS.message, REQUEST_TOO_LARGE.message):
                raise
            for key, value in merged.items():
                self.set(key, value)

    def __iter__(self) -> Iterator[str]:
        return iter(self.sorted_keys())

    def items(self) -> ItemsView[str, V]:
        """The entries at one revision."""
        return self.snapshot().items()

    def values(self) -> ValuesView[V]:
        """The values at one revision."""
        return self.snapshot().values()

    def popitem(self) -> tuple[str, V]:
        for keys in (self._first_keys, self.sorted_keys):
            for key in keys():
                with suppress(KeyError):  # another client was faster
                    return key, self.pop(key)
        raise KeyError("popitem(): dictionary is empty")


class AsyncOperators(Generic[V]):
    """Makes the operators of an asyncio dictionary raise TypeError, because they cannot be awaited."""

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError("an asyncio dictionary has no operators: await get, set, delete, contains or size")

    __getitem__ = __setitem__ = __delitem__ = __contains__ = __iter__ = _refuse
