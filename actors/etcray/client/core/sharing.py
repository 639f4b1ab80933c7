"""Lets the clients of a process share their connections, their login and the thread that renews leases.

A shared object lives for as long as a client refers to it. A Ray worker also keeps the most recently used
ones, because each of its tasks gets a new client.
"""

from __future__ import annotations

import os
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

from etcray.runtime import ray_private

T = TypeVar("T")

KEPT_MAX: Final = 192
"""The objects that a Ray worker keeps: three for each of 64 sets of endpoints and credentials."""


class _Registry:
    def __init__(self) -> None:
        self.process_id = os.getpid()
        self.living: WeakValueDictionary[Hashable, Any] = WeakValueDictionary()
        self.kept: OrderedDict[Hashable, object] = OrderedDict()


_registry = _Registry()


def shared(key: Hashable, make: Callable[[], T]) -> T:
    """The object of this process that has this key. It is made if there is none."""
    global _registry
    if _registry.process_id != os.getpid():
        _registry = _Registry()
    # No lock, which a signal handler could keep from other threads. At worst, a race makes two objects.
    found: T | None = _registry.living.get(key)
    if found is None:
        found = _registry.living.setdefault(key, make())
    if outlives_clients():
        _registry.kept.pop(key, None)
        _registry.kept[key] = found
        if len(_registry.kept) > KEPT_MAX:
            _registry.kept.popitem(last=False)
    return found


def outlives_clients() -> bool:
    """Whether connections stay open after their last client was closed or dropped."""
    return ray_private.is_worker()
