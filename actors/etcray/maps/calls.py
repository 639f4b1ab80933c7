"""The methods of `Cluster` that run users' functions on Ray. Ray and the client are imported on first use."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from os import PathLike
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Generic,
    Literal,
    Protocol,
    Required,
    TypeAlias,
    TypedDict,
    TypeVar,
    Unpack,
    overload,
)

from etcray.support.durations import Seconds, to_seconds

if TYPE_CHECKING:
    from etcray.client import AsyncQueue, Client, Queue, QueueStats
    from etcray.maps.errors import MapError
    from etcray.maps.options import Options
    from etcray.maps.running.workers import Workers
    from etcray.maps.workers.pool import RayAccess

Item = TypeVar("Item")
R = TypeVar("R")
Async: TypeAlias = Coroutine[Any, Any, R]
Class: TypeAlias = Callable[[], Callable[[Item], R]]
"""A class has its own overloads. They come first, because a `partial`, or a class with defaults, would also
match those of a function. For the same reason, async ones come before plain ones."""
Rows: TypeAlias = Iterable[R] | Async[Iterable[R]]
BatchClass: TypeAlias = Class[list[Item], Rows[R]]
BatchFunction: TypeAlias = Callable[[list[Item]], Rows[R]]


class Table(Protocol):
    @property
    def columns(self) -> Any: ...


Columns: TypeAlias = Mapping[str, Any] | Table | Async[Mapping[str, Any] | Table]
TableFunction: TypeAlias = Callable[[list[Item]], Columns] | Class[list[Item], Columns]
"""Tried first, since a dictionary and a DataFrame also iterate over strings. Its results have the type `Any`,
because a function that returns `Any` fits too."""

MAP_TIMEOUT_SECONDS: Final = 10.0
"""The timeout of the client that `map` creates. Its retries last six times as long."""


class MapKeywords(TypedDict, Generic[Item], total=False):
    """The options of `map` that do not change the types of its function and its results."""

    name: Required[str]
    key: Callable[[Item], str | int | tuple[str | int, ...]] | None
    version: str | int | None
    codec: Literal["json", "pickle"]
    storage: str | PathLike[str] | None
    on_change: Literal["error", "restart", "keep"]
    prune: bool
    retries: int
    retry_exceptions: bool | Sequence[type[BaseException]]
    retry_delay: Seconds
    timeout: Seconds | None
    max_tasks: int | None
    concurrency: int | None
    rate: float | None
    ray_options: Mapping[str, Any] | None
    progress: bool
    client: Client | None


class Raise(MapKeywords[Item], total=False):
    batch_size: None
    on_error: Literal["raise"]


class Collect(MapKeywords[Item], total=False):
    batch_size: None
    on_error: Literal["raise", "collect"]


class BatchRaise(MapKeywords[Item], total=False):
    batch_size: Required[int]
    on_error: Literal["raise"]


class BatchCollect(MapKeywords[Item], total=False):
    batch_size: Required[int]
    on_error: Literal["raise", "collect"]


class Programs:
    def client(self, timeout: Seconds = 5.0, user: str | None = None, password: str | None = None) -> Client:
        raise NotImplementedError

    def _ray_access(self, ray_options: Mapping[str, Any]) -> RayAccess:
        raise NotImplementedError

    def _store(self, client: Client | None) -> AbstractContextManager[Client]:
        return nullcontext(client) if client else self.client(MAP_TIMEOUT_SECONDS)

    @overload
    def map(
        self, function: Class[Item, Async[R]], items: Iterable[Item], **options: Unpack[Raise[Item]]
    ) -> list[R]: ...

    @overload
    def map(
        self, function: Class[Item, R], items: Iterable[Item], **options: Unpack[Raise[Item]]
    ) -> list[R]: ...

    @overload
    def map(
        self, function: Callable[[Item], Async[R]], items: Iterable[Item], **options: Unpack[Raise[Item]]
    ) -> list[R]: ...

    @overload
    def map(
        self, function: Callable[[Item], R], items: Iterable[Item], **options: Unpack[Raise[Item]]
    ) -> list[R]: ...

    @overload
    def map(
        self, function: Class[Item, Async[R]], items: Iterable[Item], **options: Unpack[Collect[Item]]
    ) -> list[R | MapError]: ...

    @overload
    def map(
        self, function: Class[Item, R], items: Iterable[Item], **options: Unpack[Collect[Item]]
    ) -> list[R | MapError]: ...

    @overload
    def map(
        self, function: Callable[[Item], Async[R]], items: Iterable[Item], **options: Unpack[Collect[Item]]
    ) -> list[R | MapError]: ...

    @overload
    def map(
        self, function: Callable[[Item], R], items: Iterable[Item], **options: Unpack[Collect[Item]]
    ) -> list[R | MapError]: ...

    @overload
    def map(
        self, function: TableFunction[Item], items: Iterable[Item], **options: Unpack[BatchCollect[Item]]
    ) -> list[Any]: ...

    @overload
    def map(
        self, function: BatchClass[Item, R], items: Iterable[Item], **options: Unpack[BatchRaise[Item]]
    ) -> list[R]: ...

    @overload
    def map(
        self, function: BatchFunction[Item, R], items: Iterable[Item], **options: Unpack[BatchRaise[Item]]
    ) -> list[R]: ...

    @overload
    def map(
        self, function: BatchClass[Item, R], items: Iterable[Item], **options: Unpack[BatchCollect[Item]]
    ) -> list[R | MapError]: ...

    @overload
    def map(
        self, function: BatchFunction[Item, R], items: Iterable[Item], **options: Unpack[BatchCollect[Item]]
    ) -> list[R | MapError]: ...

    def map(
        self,
        function: Callable[..., Any],
        items: Iterable[Item],
        *,
        name: str,
        key: Callable[[Item], str | int | tuple[str | int, ...]] | None = None,
        version: str | int | None = None,
        codec: Literal["json", "pickle"] = "json",
        storage: str | PathLike[str] | None = None,
        on_change: Literal["error", "restart", "keep"] = "error",
        prune: bool = False,
        on_error: Literal["raise", "collect"] = "raise",
        retries: int = 3,
        retry_exceptions: bool | Sequence[type[BaseException]] = False,
        retry_delay: Seconds = 1.0,
        timeout: Seconds | None = None,
        batch_size: int | None = None,
        max_tasks: int | None = None,
        concurrency: int | None = None,
        rate: float | None = None,
        ray_options: Mapping[str, Any] | None = None,
        progress: bool = True,
        client: Client | None = None,
    ) -> list[Any]:
        """Run `function` on each item on Ray, and return the results in order. After any crash, the same
        call computes only what is missing. Each result is committed exactly once, but the function, and so
        its side effects, may run more than once for an item. A second call waits for a running one.

        `function` may be a class with `__call__`: each worker makes one instance. With `batch_size`, it takes
        a list of at most so many items, and returns as many results or a table with as many rows.

        If `function` is async, at most `concurrency` calls (64 by default) are in flight, in `max_tasks`
        actors (one by default). For any function, `rate` limits the calls a second of the whole job, retries
        included: in any T seconds, at most `rate * (T + 0.1) + 1` start.

        `key(item)` names an item, so that items can be added, removed and reordered; `version` names the
        code. By default, items and code are identified by their hashes. If they have changed since the job
        `name` was started, `on_change` decides: raise MapChangedError, "restart" from nothing, or "keep" the
        results so far. The results of items that have left the input stay, unless you pass `prune`: a run
        then deletes them when it finishes.

        An item is retried `retries` times if its worker dies, or if it raises one of `retry_exceptions`
        (True: any). After an exception, the first retry waits `retry_delay` seconds, and each further one
        twice as long. A call that exceeds `timeout` seconds raises TimeoutError. An item that fails for good
        raises MapError (see `etcray.maps`); with `on_error="collect"`, that error takes the place of its
        result. PermanentError is never retried. BrokenProcessError and fatal CUDA errors end the worker.

        Results stay until `delete_map`. By default they are in the store, encoded with `codec`. With
        `storage`, a directory or URL, they are in Parquet files, from which the job can resume even with a
        new store. At most `max_tasks` tasks are submitted at once. `ray_options` are the tasks' options, such
        as `{"num_gpus": 1}`. `client` commits as another user, or in another store.
        """
        from etcray.maps.options import Options

        options = Options(
            key=key,
            version=version,
            codec=codec,
            storage=storage,
            on_change=on_change,
            prune=prune,
            on_error=on_error,
            retries=retries,
            retry_exceptions=retry_exceptions,
            retry_delay=to_seconds(retry_delay),
            timeout=to_seconds(timeout),
            batch_size=batch_size,
            max_tasks=max_tasks,
            concurrency=concurrency,
            rate=rate,
            progress=progress,
        )
        results: list[Any] = []
        with closing(self._run(function, items, name, options, ray_options, client, is_stream=False)) as run:
            for index, _, result in run:
                results += [None] * (index + 1 - len(results))
                results[index] = result
        return results

    @overload
    def imap(
        self, function: Class[Item, Async[R]], items: Iterable[Item], **options: Unpack[Raise[Item]]
    ) -> Generator[tuple[Item, R], None, None]: ...

    @overload
    def imap(
        self, function: Class[Item, R], items: Iterable[Item], **options: Unpack[Raise[Item]]
    ) -> Generator[tuple[Item, R], None, None]: ...

    @overload
    def imap(
        self, function: Callable[[Item], Async[R]], items: Iterable[Item], **options: Unpack[Raise[Item]]
    ) -> Generator[tuple[Item, R], None, None]: ...

    @overload
    def imap(
        self, function: Callable[[Item], R], items: Iterable[Item], **options: Unpack[Raise[Item]]
    ) -> Generator[tuple[Item, R], None, None]: ...

    @overload
    def imap(
        self, function: Class[Item, Async[R]], items: Iterable[Item], **options: Unpack[Collect[Item]]
    ) -> Generator[tuple[Item, R | MapError], None, None]: ...

    @overload
    def imap(
        self, function: Class[Item, R], items: Iterable[Item], **options: Unpack[Collect[Item]]
    ) -> Generator[tuple[Item, R | MapError], None, None]: ...

    @overload
    def imap(
        self, function: Callable[[Item], Async[R]], items: Iterable[Item], **options: Unpack[Collect[Item]]
    ) -> Generator[tuple[Item, R | MapError], None, None]: ...

    @overload
    def imap(
        self, function: Callable[[Item], R], items: Iterable[Item], **options: Unpack[Collect[Item]]
    ) -> Generator[tuple[Item, R | MapError], None, None]: ...

    @overload
    def imap(
        self, function: TableFunction[Item], items: Iterable[Item], **options: Unpack[BatchCollect[Item]]
    ) -> Generator[tuple[Item, Any], None, None]: ...

    @overload
    def imap(
        self, function: BatchClass[Item, R], items: Iterable[Item], **options: Unpack[BatchRaise[Item]]
    ) -> Generator[tuple[Item, R], None, None]: ...

    @overload
    def imap(
        self, function: BatchFunction[Item, R], items: Iterable[Item], **options: Unpack[BatchRaise[Item]]
    ) -> Generator[tuple[Item, R], None, None]: ...

    @overload
    def imap(
        self, function: BatchClass[Item, R], items: Iterable[Item], **options: Unpack[BatchCollect[Item]]
    ) -> Generator[tuple[Item, R | MapError], None, None]: ...

    @overload
    def imap(
        self, function: BatchFunction[Item, R], items: Iterable[Item], **options: Unpack[BatchCollect[Item]]
    ) -> Generator[tuple[Item, R | MapError], None, None]: ...

    def imap(
        self,
        function: Callable[..., Any],
        items: Iterable[Item],
        *,
        name: str,
        ray_options: Mapping[str, Any] | None = None,
        client: Client | None = None,
        **options: Any,
    ) -> Generator[tuple[Item, Any], None, None]:
        """Like `map`, with its options, but yields (item, result) as results finish, including those of
        earlier runs. Items are read as needed, so neither they nor the results have to fit into memory.
        The job advances while you iterate, and stops when the iterator is closed."""
        from etcray.maps.options import Options

        run = self._run(function, items, name, Options(**options), ray_options, client, is_stream=True)

        def pairs() -> Generator[tuple[Item, Any], None, None]:
            with closing(run):
                for _, item, result in run:
                    yield item, result

        return pairs()

    def _run(
        self,
        function: Any,
        items: Iterable[Any],
        name: str,
        options: Options,
        ray_options: Mapping[str, Any] | None,
        client: Client | None,
        *,
        is_stream: bool,
    ) -> Generator[tuple[int, Any, Any], None, None]:
        """Checks the arguments at once, and runs the job when it is iterated."""
        from etcray.maps import records
        from etcray.maps.opening.inputs import Inputs
        from etcray.maps.options import check_function
        from etcray.maps.running import driver

        check_function(function, ray_options or {})
        options = options.for_function(function)
        records.prefix_of(name)
        inputs = Inputs(items, options.key, is_stream=is_stream)

        def run() -> Generator[tuple[int, Any, Any], None, None]:
            with self._store(client) as store:
                access = self._ray_access(ray_options or {})
                yield from driver.run_map(access, store, function, inputs, name, options)

        return run()

    def map_results(
        self, name: str, *, codec: Literal["json", "pickle"] = "json", client: Client | None = None
    ) -> Iterator[tuple[int | str, Any]]:
        """Yield the results that a job has committed so far, also while it runs, and compute nothing. Each
        comes with its item's index, or its key as text. The results are sorted by that index or key. Raises
        MapError."""
        from etcray.maps import results

        with self._store(client) as store:
            yield from results.stored(store, name, codec)

    def map_files(self, name: str, *, client: Client | None = None) -> list[str]:
        """The Parquet files of a job with `storage`, which hold each committed result exactly once: paths, or
        URLs without options and credentials. A run of the job may replace them. Raises MapError."""
        from etcray.maps import results

        with self._store(client) as store:
            return results.committed_files(store, name)

    def delete_map(
        self,
        name: str,
        *,
        storage: str | PathLike[str] | None = None,
        compact: bool | None = None,
        client: Client | None = None,
    ) -> None:
        """Delete a job of `map` and its files. A run that is under way fails. With `storage`, delete the
        job in that directory or URL, even if the store does not know it. Warns if results may be left.

        The cluster frees its space when that is needed. `compact=True` frees it at once, by compacting the
        whole store, which ends other clients' access to older revisions."""
        from etcray.maps import deleting, errors

        with self._store(client) as store:
            for warning in deleting.delete(store, name, bool(compact), storage):
                errors.warn(warning, stacklevel=2)

    def drain(
        self,
        function: Callable[..., Any],
        queue: Queue[Any],
        *,
        max_tasks: int | None = None,
        ray_options: Mapping[str, Any] | None = None,
    ) -> QueueStats:
        """Run workers as `start_workers` does, until every item of the queue is acknowledged or dead. They
        store no results. Returns the final state, and warns of dead letters. There are as many workers as
        the backlog needs and the cluster holds, or at most `max_tasks`."""
        from etcray.client import Queue
        from etcray.client.core import steps
        from etcray.maps.options import check_function
        from etcray.maps.running import workers

        check_function(function, ray_options or {})
        if not isinstance(queue, Queue):
            kind = type(queue).__name__
            raise TypeError(f"queue must come from a blocking client's queue(), not be a {kind}")
        if max_tasks is not None:
            steps.positive("max_tasks", max_tasks)
        return workers.drain(self._ray_access(ray_options or {}), function, queue, max_tasks)

    def start_workers(
        self,
        function: Callable[..., Any],
        queue: Queue[Any] | AsyncQueue[Any],
        *,
        count: int = 1,
        concurrency: int = 1,
        time_limit: Seconds | None = None,
        rate: int | None = None,
        per: Seconds = 1.0,
        grace: Seconds = 10.0,
        store_results: bool = True,
        ray_options: Mapping[str, Any] | None = None,
    ) -> Workers:
        """Run `count` Ray actors, each with a `Worker` that calls `function(message)` and stores the result.
        An actor that dies, or whose worker fails, is replaced. Returns when all have loaded the function,
        and raises MapError if one cannot.

        `function` may be plain or async, or a class of which each actor makes one instance. `ray_options` are
        the actors' options; each has one CPU by default. The other options are those of `Worker`."""
        from etcray.client import AsyncWorker
        from etcray.client.core import steps
        from etcray.maps.options import check_function
        from etcray.maps.running.workers import Workers

        check_function(function, ray_options or {})
        if refused := {"name", "lifetime", "get_if_exists"} & set(ray_options or {}):
            raise ValueError(f"ray_options cannot set {min(refused)}: the workers belong to this process")
        steps.positive("count", count)
        options: dict[str, Any] = {
            "concurrency": concurrency,
            "time_limit": to_seconds(time_limit),
            "rate": rate,
            "per": to_seconds(per),
            "grace": to_seconds(grace),
            "store_results": store_results,
        }
        AsyncWorker(queue, print, **options)  # checks them
        workers = Workers(self._ray_access(ray_options or {}), function, queue, options)
        workers._start(count)
        return workers
