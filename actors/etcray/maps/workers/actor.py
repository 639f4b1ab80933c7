"""The entry points in a Ray worker: a task, and an actor that does the same. Each loads a run's function
once, so that what it keeps in globals or attributes lasts from one batch to the next."""

from __future__ import annotations

import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any, Final

import ray

from etcray.client.workers.failures import breaks_process
from etcray.maps import records
from etcray.maps.errors import MapError
from etcray.maps.identity import imported, sources
from etcray.maps.options import is_worker_class
from etcray.maps.workers import calling, causes, printing, traces
from etcray.maps.workers.task import Broken, Outcome, Work

RUNS_MAX: Final = 4
IDLE_SECONDS: Final = 10.0
"""A worker that loads a function drops those that it has not used for so long."""


@dataclass(frozen=True, slots=True)
class Program:
    """The data that is sent with every task of a run."""

    run_id: str
    manifest: Any
    """A Ray reference to `sources.manifest()`."""
    parts: Any
    """A Ray reference to the user's function and to the factory of the task handler."""
    forwards_output: bool
    values: Any
    """A Ray reference to `imported.Values`, or None if there are none to compare."""


@dataclass(frozen=True, slots=True)
class Stopped:
    """An error that ends the run. It is returned, because Ray logs each raised one that the driver no longer
    collects."""

    error: MapError
    cause: bytes | None = None


@dataclass(slots=True)
class _Loaded:
    handler: Any
    used_at: float


_loaded: dict[str, _Loaded] = {}


def execute(program: Program, work: Any) -> Any:
    """Returns the handler's result, `Stopped`, or None if the task has to be sent again. Ends the process
    if a call has broken it."""
    with traces.traced(program.run_id, ray.get_runtime_context()):
        result = _reported(program, work)
        if isinstance(result, traces.Lost):
            traces.end_process(result)
        return result


def _reported(program: Program, work: Any) -> Any:
    with printing.forwarded(program.run_id) if program.forwards_output else nullcontext():
        try:
            return _execute(program, work)
        except Broken as broken:
            return _lost_to(broken.args[0])
        except MapError as error:
            return Stopped(error)
        except Exception as error:
            if program.run_id in _loaded and breaks_process(error):  # as when a GPU's result is read
                return _lost_to(error)
            text = f"a worker failed outside the function's call:\n{traceback.format_exc()}"
            return Stopped(MapError(text), causes.pack(error))


def _lost_to(error: Exception) -> traces.Lost:
    text = "".join(traceback.format_exception(error))[-records.ERROR_CHARACTERS_MAX :]
    return traces.Lost(f"an error that left its process unusable:\n{text}", causes.pack(error))


def _execute(program: Program, work: Any) -> Any:
    if program.run_id not in _loaded:
        _evict()
        values = imported.Values() if program.values is None else ray.get(program.values)
        were_outdated = sources.drop_outdated() or _drop_changed(program, values)
        _loaded[program.run_id] = _Loaded(_load(program, values), time.monotonic())
        if were_outdated:  # Ray has unpickled `work` with the old modules
            return None
    loaded = _loaded[program.run_id]
    try:
        return loaded.handler(work)
    finally:
        loaded.used_at = time.monotonic()


def _evict() -> None:
    newest_first = sorted(_loaded, key=lambda run_id: -_loaded[run_id].used_at)
    for number, run_id in enumerate(newest_first, 1):
        if number >= RUNS_MAX or time.monotonic() - _loaded[run_id].used_at > IDLE_SECONDS:
            _loaded.pop(run_id).handler.close()


def _drop_changed(program: Program, values: imported.Values) -> bool:
    """Unload the user's modules if their values differ, because an earlier task may have changed them."""
    if not any(module in sys.modules for module, _ in values.digests):
        return False
    if not all(module in sys.modules for module, _ in values.digests):
        ray.get(program.parts)  # the other modules may add to those values
    if not values.differing():
        return False
    sources.drop_all()
    return True


def _load(program: Program, values: imported.Values) -> Callable[[Any], Any]:
    def verify() -> None:
        sources.verify(manifest)
        values.verify()

    manifest = ray.get(program.manifest)
    function, make_handler = ray.get(program.parts)
    verify()
    handler: Callable[[Any], Any] = make_handler(
        function() if is_worker_class(function) else function, verify
    )
    return handler


class Worker:
    def ready(self) -> None:
        """Returns once Ray has started the actor."""

    def execute(self, program: Program, work: Any) -> Any:
        return execute(program, work)


class AsyncWorker(Worker):
    """Takes many tasks at once, each in a thread. The function is imported, created and called on one event
    loop, so that it can keep a client that belongs to that loop."""

    def __init__(self) -> None:
        traces.watch_for_sigterm()
        self._loop = calling.EventLoop()
        self._loading = threading.Lock()

    def execute(self, program: Program, work: Work) -> Any:
        with self._loading:
            if program.run_id not in _loaded:
                result = self._loop.run(lambda: _reported(program, work._replace(items=())))
                if not isinstance(result, Outcome):
                    return result
        return execute(program, work)
