"""The driver of a job: decides what is missing, and keeps Ray's workers busy with it."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from typing import Any, Final, NoReturn, TypeVar, get_args

from rich import progress as bars
from rich.console import Console
from rich.text import Text

from etcray.client import Client, EtcrayError
from etcray.client.objects import codecs, steps
from etcray.client.objects.blocking_base import run
from etcray.errors import ClusterNotFoundError
from etcray.maps import records
from etcray.maps.fingerprints import fingerprint
from etcray.maps.records import Definition, Job, MapError, OnChange
from etcray.maps.task import Outcome, run_batch

T = TypeVar("T")
RayCalls = Callable[[], AbstractContextManager[Any]]
"""Yields the module `ray` while it is connected."""

BATCH_SECONDS: Final = 0.5
BATCH_ITEMS_MAX: Final = 1_000
BATCH_GROWTH_MAX: Final = 4
TASKS_PER_CPU: Final = 2
"""Submitted at once. The surplus keeps workers busy, and tells Ray's autoscaler that there is demand."""
WAIT_SECONDS: Final = 0.5
_OWN_RAY_OPTIONS: Final = frozenset({"max_retries", "retry_exceptions", "num_returns"})


@dataclass(frozen=True)
class Options:
    codec: codecs.Codec
    on_change: OnChange
    retries: int
    max_tasks: int | None
    ray_options: Mapping[str, Any]
    progress: bool

    def __post_init__(self) -> None:
        codecs.checked(self.codec)
        if self.on_change not in get_args(OnChange):
            raise ValueError(f'on_change must be "error", "restart" or "keep", not {self.on_change!r}')
        if self.retries < 0:
            raise ValueError(f"retries must be at least 0, not {self.retries}")
        if self.max_tasks is not None:
            steps.positive("max_tasks", self.max_tasks)
        if own := _OWN_RAY_OPTIONS & set(self.ray_options):
            raise ValueError(
                f"ray_options cannot set {min(own)}: map retries crashed tasks itself (retries=)"
            )


def run_map(
    ray_calls: RayCalls,
    client: Client,
    function: Callable[[Any], T],
    items: Iterable[Any],
    name: str,
    options: Options,
) -> list[T]:
    if not callable(function) or hasattr(function, "remote"):
        raise TypeError("map takes a plain function, not @ray.remote: pass Ray's options as ray_options=")
    if isinstance(items, set | frozenset):
        raise TypeError("the order of a set differs between runs: pass sorted(items)")
    listed, context = list(items), client._objects
    label = getattr(function, "__qualname__", type(function).__qualname__)
    definition = Definition(label, fingerprint(function), len(listed), fingerprint(listed), options.codec)
    job = run(client, records.open_job(context, name, definition, options.on_change))
    missing = run(client, records.missing(context, job, range(len(listed))))
    columns = (
        bars.BarColumn(),
        bars.MofNCompleteColumn(),
        bars.TimeRemainingColumn(elapsed_when_finished=True),
    )
    with bars.Progress(
        bars.RenderableColumn(Text(name)),
        *columns,
        console=Console(stderr=True),
        disable=not options.progress,
        redirect_stdout=False,
    ) as bar:
        line = bar.add_task(name, total=len(listed), completed=len(listed) - len(missing))
        if missing:
            _Run(ray_calls, client, job, listed, options).finish(
                function, missing, lambda count: bar.advance(line, count)
            )
    pairs = run(client, records.read_results(context, job, len(listed)))
    return [codecs.decode(pair.value, options.codec, pair.key) for pair in pairs]


def delete_map(client: Client, name: str) -> None:
    run(client, steps.delete_object(client._objects, records.prefix_of(name)))


@dataclass(frozen=True, slots=True)
class _Batch:
    indexes: list[int]
    crashes: int = 0


class _Run:
    def __init__(
        self, ray_calls: RayCalls, client: Client, job: Job, items: list[Any], options: Options
    ) -> None:
        self._ray_calls = ray_calls
        self._client = client
        self._job = job
        self._items = items
        self._options = options
        self._running: dict[Any, _Batch] = {}
        self._again: deque[_Batch] = deque()
        self._size = 1

    def finish(
        self, function: Callable[[Any], Any], missing: list[int], advance: Callable[[int], None]
    ) -> None:
        waiting = deque(missing)
        with self._ray_calls() as ray:
            ray_options = {"name": f"map:{self._job.name}", **self._options.ray_options, "max_retries": 0}
            task, shipped = ray.remote(**ray_options)(run_batch), ray.put(function)
        try:
            while waiting or self._again or self._running:
                with self._ray_calls() as ray:
                    cpus = int(ray.cluster_resources().get("CPU", 0))
                    most = self._options.max_tasks or TASKS_PER_CPU * max(1, cpus)
                    while len(self._running) < most and (waiting or self._again):
                        size = min(self._size, -(-len(waiting) // most))
                        batch = (
                            self._again.popleft()
                            if self._again
                            else _Batch([waiting.popleft() for _ in range(size)])
                        )
                        work = [(index, self._items[index]) for index in batch.indexes]
                        reference = task.remote(shipped, self._client, self._job, self._options.codec, work)
                        self._running[reference] = batch
                    outcomes = self._collect(ray)
                for batch, outcome in outcomes:
                    advance(self._after(batch, outcome))
        finally:
            with suppress(ClusterNotFoundError), self._ray_calls() as ray:
                for reference in self._running:
                    ray.cancel(reference)

    def _collect(self, ray: Any) -> list[tuple[_Batch, Outcome]]:
        running = list(self._running)
        ray.wait(running, timeout=WAIT_SECONDS)
        outcomes = []
        for reference in ray.wait(running, num_returns=len(running), timeout=0)[0]:
            try:
                outcome = ray.get(reference)
            except ray.exceptions.RayTaskError as error:
                raise MapError(f"a task of the job {self._job.name!r} failed: {error}") from error
            except ray.exceptions.RayError as error:
                outcome = Outcome(error=f"{type(error).__name__}: {error}")
            outcomes.append((self._running.pop(reference), outcome))
        return outcomes

    def _after(self, batch: _Batch, outcome: Outcome) -> int:
        """How many items of the batch are done."""
        if outcome.is_replaced:
            raise self._job.replaced()
        if outcome.failed_index is not None:
            self._fail(outcome.failed_index, outcome.error)
        count = len(batch.indexes)
        if not outcome.error:
            fitting = int(count * BATCH_SECONDS / max(outcome.seconds, 1e-6))
            self._size = max(1, min(fitting, self._size * BATCH_GROWTH_MAX, BATCH_ITEMS_MAX))
            return count
        left = run(self._client, records.missing(self._client._objects, self._job, batch.indexes))
        if count > 1:  # in halves, so that only an item that crashes by itself uses up its retries
            halves = (left[: len(left) // 2], left[len(left) // 2 :])
            self._again.extend(_Batch(half) for half in halves if half)
        elif left and batch.crashes >= self._options.retries:
            self._fail(left[0], f"its task was lost {batch.crashes + 1} times, last with {outcome.error}")
        elif left:
            self._again.append(_Batch(left, batch.crashes + 1))
        return count - len(left)

    def _fail(self, index: int, text: str) -> NoReturn:
        error = MapError(
            f"item {index} of the job {self._job.name!r} failed; the committed results are kept, and the "
            f"same call resumes the job:\n{text}"
        )
        error.index = index
        try:
            run(self._client, records.note_failure(self._client._objects, self._job, index, text))
        except EtcrayError as failure:
            error.add_note(f"This could not be recorded in the store: {failure}")
        raise error
