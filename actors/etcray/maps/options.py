"""The options of a run."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from numbers import Real
from os import PathLike
from typing import Any, Final, Literal, get_args

from etcray.client.core import steps
from etcray.client.objects import codecs

OnChange = Literal["error", "restart", "keep"]
OnError = Literal["raise", "collect"]
Key = str | int | tuple[str | int, ...]

CONCURRENCY: Final = 64
"""The default for the calls of an async function that are in flight."""
WORKER_CALLS_MAX: Final = 1_000
"""The most calls in flight in one worker, each of which has a thread that waits for it."""

_OWN_RAY_OPTIONS: Final = frozenset(
    {"max_retries", "retry_exceptions", "num_returns", "max_restarts", "max_task_retries", "max_concurrency"}
)


@dataclass(frozen=True, kw_only=True)
class Options:
    """See `Cluster.map`."""

    key: Callable[[Any], Key] | None = None
    version: str | int | None = None
    codec: codecs.Codec = "json"
    storage: str | PathLike[str] | None = None
    on_change: OnChange = "error"
    prune: bool = False
    on_error: OnError = "raise"
    retries: int = 3
    retry_exceptions: bool | Sequence[type[BaseException]] = False
    retry_delay: float = 1.0
    timeout: float | None = None
    batch_size: int | None = None
    max_tasks: int | None = None
    concurrency: int | None = None
    """After `for_function`, None means that the function is not async."""
    rate: float | None = None
    progress: bool = True

    def __post_init__(self) -> None:
        codecs.checked(self.codec)
        if self.key is not None and not callable(self.key):
            raise TypeError(f"key must be a function that names an item, not {self.key!r}")
        if self.version is not None and not isinstance(self.version, str | int):
            raise TypeError(f"version must be a str or an int, not {self.version!r}")
        if self.on_change not in get_args(OnChange):
            raise ValueError(f'on_change must be "error", "restart" or "keep", not {self.on_change!r}')
        if not isinstance(self.prune, bool):
            raise TypeError(f"prune must be True or False, not {self.prune!r}")
        if self.on_error not in get_args(OnError):
            raise ValueError(f'on_error must be "raise" or "collect", not {self.on_error!r}')
        for name in ("retries", "retry_delay"):
            if not getattr(self, name) >= 0:
                raise ValueError(f"{name} must be at least 0, not {getattr(self, name)}")
        if self.timeout is not None and not 0 < self.timeout <= 1e6:
            raise ValueError(f"timeout must be more than 0 and at most 1e6 seconds, not {self.timeout}")
        if self.rate is not None and (not isinstance(self.rate, Real) or isinstance(self.rate, bool)):
            raise TypeError(f"rate must be a number of calls a second, not {self.rate!r}")
        if self.rate is not None and not 1e-6 <= self.rate <= 1e6:
            raise ValueError(f"rate must be between 1e-6 and 1e6 calls a second, not {self.rate}")
        for name in ("batch_size", "max_tasks", "concurrency"):
            if getattr(self, name) is not None:
                steps.positive(name, getattr(self, name))
        if not isinstance(self.retry_exceptions, bool | list | tuple) or not all(
            isinstance(kind, type) and issubclass(kind, BaseException) for kind in self.retried
        ):
            raise TypeError(
                f"retry_exceptions must be a bool or a list of classes: {self.retry_exceptions!r}"
            )

    @property
    def retried(self) -> tuple[type[BaseException], ...]:
        if isinstance(self.retry_exceptions, bool):
            return (Exception,) if self.retry_exceptions else ()
        return tuple(self.retry_exceptions)

    def for_function(self, function: Any) -> Options:
        """With the defaults of an async function, if it is one."""
        if not is_async(function):
            if self.concurrency is not None:
                raise TypeError(
                    "concurrency= needs an async function, or a class with an async __call__. A plain "
                    "function has one call in flight in each task: limit those with max_tasks="
                )
            return self
        concurrency, workers = self.concurrency or CONCURRENCY, self.max_tasks or 1
        if concurrency > workers * WORKER_CALLS_MAX:
            raise ValueError(
                f"a worker has at most {WORKER_CALLS_MAX:,} calls in flight, so concurrency={concurrency} "
                f"needs max_tasks={-(-concurrency // WORKER_CALLS_MAX)} or more"
            )
        return replace(self, concurrency=concurrency, max_tasks=min(workers, concurrency))


def _makes_callables(target: Any) -> bool:
    return isinstance(target, type) and any("__call__" in vars(base) for base in target.__mro__)


def is_worker_class(function: Any) -> bool:
    """Whether a worker should create one instance of `function`, and call that instance for each item.

    This needs a class that has `__call__` and can be instantiated without arguments. A `functools.partial`
    may supply the arguments."""
    target = function.func if isinstance(function, partial) else function
    if not _makes_callables(target):
        return False
    try:
        inspect.signature(function).bind()
    except (TypeError, ValueError):
        return False
    return True


def _bodies(function: Any) -> tuple[Any, Any]:
    """The two places where the code that is called for an item can be."""
    target = function.func if isinstance(function, partial) else function
    owner: Any = target if is_worker_class(function) else type(target)
    return target, owner.__call__


def is_async(function: Any) -> bool:
    return any(map(inspect.iscoroutinefunction, _bodies(function)))


def check_function(function: object, ray_options: Mapping[str, Any]) -> None:
    if not callable(function) or hasattr(function, "remote"):
        raise TypeError("pass a plain function or class, not @ray.remote, and Ray's options as ray_options=")
    target: Any = function.func if isinstance(function, partial) else function
    if not is_worker_class(function) and _makes_callables(target) and inspect.isfunction(target.__call__):
        raise TypeError(
            f"workers create {target.__name__} without arguments: bind them with functools.partial. To "
            f"create an instance from each item, pass lambda item: {target.__name__}(item)"
        )
    kinds = inspect.isgeneratorfunction, inspect.isasyncgenfunction
    if any(is_kind(body) for body in _bodies(function) for is_kind in kinds):
        raise TypeError("calling a generator function does not run it: pass a function that returns a list")
    if own := _OWN_RAY_OPTIONS & set(ray_options):
        raise ValueError(f"ray_options cannot set {min(own)}: etcray schedules and retries the calls itself")
