"""Runs the tasks of a run on Ray.

A function runs in Ray tasks, which give up their CPU while they wait for nested tasks. A class, or a function
that needs a GPU, runs in actors: Ray ends a GPU worker after each task, and the model with it. An async
function runs in actors too, each of which takes many tasks at once.

The actors of an `imap` keep their resources while nobody iterates over it, for example while a second job
works on its results. So a pool that gets nothing done makes the paused pools of its process end actors.
"""

from __future__ import annotations

import math
import secrets
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final
from weakref import WeakSet

from etcray.errors import ClusterNotFoundError
from etcray.maps.errors import MapError, warn
from etcray.maps.identity import imported, sources
from etcray.maps.notes import tell
from etcray.maps.options import WORKER_CALLS_MAX, is_worker_class
from etcray.maps.workers import actor, causes, printing, shortage, traces
from etcray.maps.workers.traces import Lost

TASKS_PER_CPU: Final = 2
"""The number of tasks submitted at once for each CPU. The surplus keeps workers busy, and signals demand to
Ray's autoscaler."""
RESIZE_SECONDS: Final = 2.0
WAIT_SECONDS: Final = 0.5
START_FAILURES_MAX: Final = 5
"""Consecutive failed actor starts after which the run fails."""
STALLED_SECONDS_FIRST: Final = 2.0
STALLED_SECONDS_MAX: Final = 30.0
"""The longest wait without a result before a pool takes resources from paused pools. The wait doubles each
time. Below this maximum, a pool takes only a resource of which the cluster has too little left."""
PAUSED_SECONDS: Final = 1.0
"""A pool counts as paused if its driver has not used it for so long."""

_with_actors: Final[WeakSet[Pool]] = WeakSet()
_registry_lock: Final = threading.Lock()


@dataclass(frozen=True)
class RayAccess:
    calls: Callable[[], AbstractContextManager[Any]]
    """Yields the module `ray` while it is connected."""
    options: Mapping[str, Any]
    forwards_output: bool


@contextmanager
def shared_actor(access: RayAccess, kind: type, *arguments: Any) -> Iterator[Any]:
    """Yields an actor that serves a run's workers. It holds no resources, and Ray restarts it."""
    own = {"num_cpus": 0, "max_restarts": -1, "max_task_retries": -1}
    shared = {name: one for name, one in access.options.items() if name in ("runtime_env", "label_selector")}
    with access.calls() as ray:
        handle = ray.remote(**own, **shared)(kind).remote(*arguments)
    try:
        yield handle
    finally:
        with suppress(ClusterNotFoundError), access.calls() as ray:
            ray.kill(handle)


def needed_by(options: Mapping[str, Any]) -> dict[str, float]:
    standard = {
        "CPU": options.get("num_cpus", 1),
        "GPU": options.get("num_gpus"),
        "memory": options.get("memory"),
    }
    amounts = {**standard, **(options.get("resources") or {})}
    return {name: amount for name, amount in amounts.items() if amount}


def capacity(access: RayAccess, needed: Mapping[str, float]) -> tuple[int, int]:
    """The cluster's CPUs, and how many workers with these resources its nodes can hold."""
    with access.calls() as ray:
        nodes = [node["Resources"] for node in ray.nodes() if node["Alive"]]
    cpus = max(1, int(sum(node.get("CPU", 0) for node in nodes)))
    if not needed:
        return cpus, cpus
    fitting = sum(int(min(node.get(name, 0) / needed[name] for name in needed) + 1e-9) for node in nodes)
    return cpus, fitting if "CPU" in needed or "GPU" in needed else min(fitting, cpus)


class Pool:
    """The Ray tasks or actors of one run.

    Each worker calls `make_handler(function, verify)` once. The handler is called with the work of each task,
    and has a `close` method. `verify()` raises MapError if the worker's code or `values` differ from the
    driver's. `concurrency` is the most tasks at once if the function is async, and else None.
    """

    def __init__(
        self,
        access: RayAccess,
        label: str,
        function: Any,
        make_handler: Callable[..., Any],
        most: int | None,
        values: imported.Values | None = None,
        concurrency: int | None = None,
    ) -> None:
        self._access = access
        self._label = label
        self._most = most
        self._concurrency = concurrency
        self._actor_tasks_max = min(concurrency or 1, WORKER_CALLS_MAX)
        options = dict(access.options)
        self._name = options.pop("name", label)
        needs_gpu = bool(options.get("num_gpus")) and "max_calls" not in options
        self._has_actors = is_worker_class(function) or needs_gpu or concurrency is not None
        self._running: dict[Any, tuple[Any, Any]] = {}
        """For each task: its tag, and its actor unless that is known to have finished it."""
        self._uncollected: set[Any] = set()
        """The tasks that had ended when `collect` raised. They are not cancelled: Ray can abort a process
        that cancels a task just after its result has arrived."""
        self._starting: dict[Any, Any] = {}
        self._actors: dict[Any, int] = {}
        """The actors that have started, each with the number of its tasks."""
        self._start_failures = 0
        self._size, self._sized_at, self._shown_at = 1, -math.inf, 0.0
        self._has_warned = False
        self._needed = needed_by(options)
        """The resources of one worker."""
        self._lock = threading.RLock()
        """Another thread's pool holds it while it ends actors of this one."""
        self._used_at = time.monotonic()
        self._has_promised = False
        """`has_room` has found an actor with room, and `submit` is about to use it."""
        self._limits: dict[Pool, int] = {}
        """The most actors, for as long as each pool that has taken resources from this one is open."""
        self._stalled_seconds, self._patience = 0.0, STALLED_SECONDS_FIRST
        self._waited_seconds = 0.0
        """For how long no worker is known to have run; -inf once that has been reported."""
        with access.calls() as ray:
            parts, manifest = ray.put((function, make_handler)), ray.put(sources.manifest())
            self._program = actor.Program(
                secrets.token_hex(8),
                manifest,
                parts,
                access.forwards_output,
                ray.put(values) if values and values.digests else None,
            )
            if self._has_actors:
                kind = actor.Worker if concurrency is None else actor.AsyncWorker
                own = {"max_restarts": 0, "max_concurrency": self._actor_tasks_max}
                self._remote = ray.remote(**{"num_cpus": 1, **options, **own})(kind)
            else:
                self._remote = ray.remote(**{**options, "name": self._name, "max_retries": 0})(actor.execute)
        if self._has_actors:
            with _registry_lock:
                _with_actors.add(self)

    @contextmanager
    def _in_use(self) -> Iterator[Any]:
        with self._lock, self._access.calls() as ray:
            try:
                yield ray
            finally:
                self._used_at = time.monotonic()

    @property
    def running(self) -> int:
        return len(self._running)

    @property
    def size(self) -> int:
        """The most tasks at once."""
        return min(self._workers * self._actor_tasks_max, self._concurrency or sys.maxsize)

    @property
    def _workers(self) -> int:
        if time.monotonic() - self._sized_at > RESIZE_SECONDS:
            cpus, fitting = capacity(self._access, self._needed)
            if not fitting and not self._has_warned:
                self._has_warned, self._waited_seconds = True, -math.inf
                warn(f"{self._label}: no Ray node has the resources {self._needed}; waiting until one joins")
            self._size = self._most or (max(1, fitting) if self._has_actors else TASKS_PER_CPU * cpus)
            self._sized_at = time.monotonic()
        with self._lock:
            return min([self._size, *self._limits.values()])

    def has_room(self, backlog: int) -> bool:
        """Whether a task can be submitted now. Starts actors for the `backlog` tasks that wait."""
        if not self._has_actors:
            return self.running < self.size
        with self._in_use():
            wanted = min(self._workers, sum(self._actors.values()) + backlog)
            for _ in range(wanted - len(self._actors) - len(self._starting)):
                worker = self._remote.remote()
                self._starting[worker.ready.remote()] = worker
            is_full = self._concurrency is not None and self.running >= self._concurrency
            self._has_promised = not is_full and any(n < self._actor_tasks_max for n in self._actors.values())
            return self._has_promised

    def submit(self, work: Any, tag: Any) -> None:
        with self._in_use():
            self._has_promised = False
            worker = min(self._actors, key=self._actors.__getitem__) if self._has_actors else None
            entry = self._remote if worker is None else worker.execute.options(name=self._name)
            self._running[entry.remote(self._program, work)] = tag, worker
            if worker is not None:
                self._actors[worker] += 1

    def collect(self, seconds: float = WAIT_SECONDS) -> list[tuple[Any, Any]]:
        """Tags and results of the tasks that have ended, after waiting at most so long for the first."""
        ended, started = [], time.monotonic()
        with self._in_use() as ray:
            references = [*self._running, *self._starting]
            if not references:
                time.sleep(seconds)
                return []
            ray.wait(references, timeout=seconds)
            ready = ray.wait(references, num_returns=len(references), timeout=0)[0]
            self._uncollected.update(ready)
            for reference in ready:
                result = self._result(ray, reference)
                self._uncollected.discard(reference)
                if reference in self._starting:
                    worker = self._starting.pop(reference)
                    self._start_failures = self._start_failures + 1 if isinstance(result, Lost) else 0
                    if self._start_failures >= START_FAILURES_MAX:
                        raise MapError(f"the actors of {self._label} cannot start: {result.reason}")
                    if not isinstance(result, Lost):
                        self._actors[worker] = 0
                else:
                    tag, worker = self._running.pop(reference)
                    ended.append((tag, result))
                    self._release(worker, is_lost=isinstance(result, Lost))
            if self._access.forwards_output and time.monotonic() - self._shown_at > printing.SEND_SECONDS:
                printing.show(self._program.run_id, self._label)
                self._shown_at = time.monotonic()
            is_working = ended or (self._has_actors and (self._running or self._actors))
        if is_working:
            self._stalled_seconds, self._patience = 0.0, STALLED_SECONDS_FIRST
            self._waited_seconds = 0.0
        else:  # or its tasks are slow
            self._report_waiting(time.monotonic() - started)
            self._stalled_seconds += time.monotonic() - started
            if self._stalled_seconds >= self._patience:
                self._take_resources()
        return ended

    def _report_waiting(self, seconds: float) -> None:
        self._waited_seconds += seconds
        if self._waited_seconds < shortage.PATIENCE_SECONDS:
            return
        with self._in_use() as ray:
            if any(traces.has_started(self._program.run_id, task) for task in self._running):
                self._waited_seconds = 0.0
                return
            reason = shortage.reason_for_waiting(ray, self._needed)
        self._waited_seconds = -math.inf
        tell(self._label.removeprefix("map:"), reason)

    def _release(self, worker: Any, *, is_lost: bool) -> None:
        """Note that a task of this actor, if it has one, has ended."""
        if is_lost:
            self._actors.pop(worker, None)
        elif worker in self._actors:
            self._actors[worker] -= 1

    def _take_resources(self) -> None:
        wanted, is_patient = set(self._needed), self._patience < STALLED_SECONDS_MAX
        self._stalled_seconds, self._patience = 0.0, min(2 * self._patience, STALLED_SECONDS_MAX)
        others = self._others()
        if others and is_patient:
            with self._access.calls() as ray:
                free = ray.available_resources()
            wanted = {name for name in wanted if free.get(name, 0) < self._needed[name]}
        for other in others:
            if not wanted.isdisjoint(other._needed) and other._lock.acquire(blocking=False):
                try:
                    other._shrink_for(self)
                finally:
                    other._lock.release()

    def _others(self) -> list[Pool]:
        with _registry_lock:
            return [pool for pool in _with_actors if pool is not self]

    def _shrink_for(self, other: Pool) -> None:
        """If this pool is paused, end half of its actors, or its last one. None is ended in a call."""
        if self._has_promised or time.monotonic() - self._used_at < PAUSED_SECONDS:
            return
        with suppress(ClusterNotFoundError), self._access.calls() as ray:
            for reference, (tag, worker) in list(self._running.items()):
                if worker is not None and ray.wait([reference], timeout=0)[0]:
                    self._running[reference] = tag, None
                    try:
                        ray.get(reference)
                        self._release(worker, is_lost=False)
                    except ray.exceptions.RayError:  # `collect` reports it
                        self._release(worker, is_lost=True)
            count = len(self._actors)
            while self._starting:  # they would take what is freed
                ray.kill(self._starting.popitem()[1])
            for worker in [one for one, tasks in self._actors.items() if not tasks][: -(-count // 2)]:
                del self._actors[worker]
                ray.kill(worker)
            self._limits[other] = max(1, count // 2)

    def _result(self, ray: Any, reference: Any) -> Any:
        errors = ray.exceptions
        permanent = (
            errors.RuntimeEnvSetupError,
            errors.TaskUnschedulableError,
            errors.ActorUnschedulableError,
        )
        try:
            result = ray.get(reference)
        except (errors.RayTaskError, *permanent) as error:
            raise MapError(f"a task of {self._label} failed: {error}") from error
        except errors.RayError as error:
            return traces.explained(self._program.run_id, reference, f"{type(error).__name__}: {error}")
        if isinstance(result, actor.Stopped):
            if result.cause is not None:
                causes.attach(result.error, result.cause)
            raise result.error
        return result

    def close(self) -> None:
        with _registry_lock:
            _with_actors.discard(self)
        for other in self._others():
            with other._lock:
                other._limits.pop(self, None)
        with suppress(ClusterNotFoundError), self._in_use() as ray:
            for reference in self._running:
                if not self._has_actors and reference not in self._uncollected:
                    ray.cancel(reference)
            for worker in (*self._actors, *self._starting.values()):
                ray.kill(worker)
            traces.delete_all(self._program.run_id)
            if self._access.forwards_output:
                printing.show(self._program.run_id, self._label)
