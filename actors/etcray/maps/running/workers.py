"""Keeps workers of a queue running as Ray actors."""

from __future__ import annotations

import atexit
import math
import threading
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self

from etcray.client.core.leases import logger
from etcray.client.workers.signals import stopping_on_sigterm
from etcray.client.workers.worker import CLOSE_SECONDS
from etcray.errors import ClusterNotFoundError
from etcray.maps.errors import MapError, warn

if TYPE_CHECKING:
    from etcray.maps.workers.pool import RayAccess

INLINE_BYTES_MAX: Final = 90 * 1024
"""Ray would put a larger argument into its object store, and not keep it there for a restart."""
POLL_SECONDS: Final = 0.5
SLOW_START_SECONDS: Final = 30.0
STOP_MARGIN_SECONDS: Final = 2 * CLOSE_SECONDS + 5
"""An actor that has not stopped so long after its grace is killed."""


class Workers:
    """The actors of `Cluster.start_workers`. They run until `stop`, the end of `with`, or the end of the
    process that started them, whether or not this object is kept."""

    def __init__(self, access: RayAccess, name: str, grace: float) -> None:
        self._access, self._name, self._grace = access, name, grace
        self._actors: list[Any] = []
        self._program: object = None
        """A restarted actor loads the function from it."""
        self._is_stopping = False
        self._lock = threading.Lock()

    def wait(self) -> None:
        """Block until `stop`, SIGTERM or Ctrl-C, each of which stops the workers in order, and log why
        workers are replaced. If Ray cannot restart an actor, stops the others and raises MapError."""
        asked: dict[Any, Any] = {}
        reported: dict[Any, str] = {}
        with stopping_on_sigterm(partial(setattr, self, "_is_stopping", True)):
            try:
                while not self._is_stopping:
                    self._check(asked, reported)
                    time.sleep(POLL_SECONDS)
            finally:
                self.stop()

    def stop(self) -> None:
        """Take no further item, wait until the running ones are finished or released, and end the actors.
        That uses up no attempt."""
        self._is_stopping = True
        with self._lock, suppress(ClusterNotFoundError):
            atexit.unregister(self._stop_at_exit)
            actors, self._actors = self._actors, []
            if actors:
                with self._access.calls() as ray:
                    try:
                        calls = [one.stop.remote() for one in actors]
                        seconds = self._grace + STOP_MARGIN_SECONDS if self._grace < math.inf else None
                        ray.wait(calls, num_returns=len(calls), timeout=seconds)
                    finally:
                        for one in actors:
                            ray.kill(one)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _stop_at_exit(self) -> None:
        with suppress(ClusterNotFoundError), self._access.calls():
            logger.warning("the workers of %r end with this program: call their wait() or stop()", self._name)
        self.stop()

    def _check(self, asked: dict[Any, Any], reported: dict[Any, str]) -> None:
        """Each actor has one question at a time, which waits while the actor restarts."""
        with self._access.calls() as ray:
            for one in self._actors:
                if one not in asked:
                    asked[one] = one.failure.remote()
                if not ray.wait([asked[one]], timeout=0)[0]:
                    continue
                try:
                    failure = ray.get(asked.pop(one))
                except ray.exceptions.RayError as error:
                    if self._is_stopping:
                        return
                    raise MapError(f"Ray cannot restart a worker of {self._name!r}: {error}") from error
                text = "" if failure is None else str(failure.error)
                if text and text != reported.get(one):
                    logger.error("%sIt is replaced.", text)
                reported[one] = text

    def _start(self, function: Any, queue: Any, count: int, options: dict[str, Any]) -> None:
        from etcray.maps.workers import host

        program = host.packed(function, queue, options)
        own = {"max_restarts": -1, "max_task_retries": -1, "max_concurrency": 4}
        with self._access.calls() as ray:
            self._program = program if len(program) <= INLINE_BYTES_MAX else ray.put(program)
            kind = ray.remote(**{"num_cpus": 1, **self._access.options, **own})(host.WorkerHost)
            actors = [kind.remote(self._program, self._name) for _ in range(count)]
        try:
            self._await_loading(actors)
        except BaseException:
            with suppress(ClusterNotFoundError), self._access.calls() as ray:
                for one in actors:
                    ray.kill(one)
            raise
        self._actors = actors
        atexit.register(self._stop_at_exit)  # which also keeps the actors' handles
        with self._access.calls():
            for one in actors:
                one.begin.remote()

    def _await_loading(self, actors: list[Any]) -> None:
        from etcray.maps.workers import causes

        with self._access.calls():
            waiting = [one.loaded.options(max_task_retries=0).remote() for one in actors]
        warn_at = time.monotonic() + SLOW_START_SECONDS
        while waiting:
            with self._access.calls() as ray:
                ready, waiting = ray.wait(waiting, timeout=POLL_SECONDS)
                try:
                    failure = ray.get(ready[0]) if ready else None
                except ray.exceptions.RayError as error:
                    raise MapError(f"a worker of the queue {self._name!r} cannot start: {error}") from error
            if failure is not None:
                causes.attach(failure.error, failure.cause)
                raise failure.error
            if waiting and time.monotonic() > warn_at:
                warn_at = math.inf
                warn(
                    f"{len(waiting)} of {len(actors)} workers of {self._name!r} have not started yet: they "
                    "are loading, or Ray lacks free resources (by default, one CPU for each)",
                    stacklevel=4,
                )
