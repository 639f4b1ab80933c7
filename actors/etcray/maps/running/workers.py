"""Runs workers of a queue as Ray actors: until they are stopped, or until the queue is drained."""

from __future__ import annotations

import atexit
import math
import secrets
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, Self

from etcray.client import Queue, QueueStats
from etcray.client.core.leases import logger
from etcray.client.workers.signals import stopping_on_sigterm
from etcray.client.workers.worker import CLOSE_SECONDS
from etcray.errors import ClusterNotFoundError
from etcray.maps.errors import MapError, warn
from etcray.maps.options import is_worker_class
from etcray.maps.workers import causes, host, printing, shortage
from etcray.maps.workers.pool import RESIZE_SECONDS, RayAccess, capacity, needed_by

INLINE_BYTES_MAX: Final = 90 * 1024
"""Ray would put a larger argument into its object store, and not keep it there for a restart."""
POLL_SECONDS: Final = 0.5
STOP_MARGIN_SECONDS: Final = 2 * CLOSE_SECONDS + 5
"""An actor that has not stopped so long after its grace is killed."""
LOSSES_PER_WORKER_MAX: Final = 10
"""Deaths of a drain's workers, beyond the queue's attempts, while no item is finished."""


class Workers:
    """The actors of `Cluster.start_workers`. They run until `stop`, the end of `with`, or the end of the
    process that started them, whether or not this object is kept."""

    def __init__(
        self, access: RayAccess, function: Any, queue: Any, options: dict[str, Any], restarts: int = -1
    ) -> None:
        self._access, self._name, self._grace = access, queue.name, options["grace"]
        program, self._is_strict = host.packed(function, queue, options), not restarts
        own = {"max_restarts": restarts, "max_task_retries": restarts, "max_concurrency": 4}
        with access.calls() as ray:
            self._program = program if len(program) <= INLINE_BYTES_MAX else ray.put(program)
            self._kind = ray.remote(**{"num_cpus": 1, **access.options, **own})(host.WorkerHost)
        self._actors: dict[Any, Any] = {}
        """Each with its open question. An actor has one at a time, which waits while it restarts."""
        self._loading: set[Any] = set()
        self._placements: dict[Any, Any] = {}
        """For each loading actor, a question that it answers as soon as it has its resources."""
        self._warn_at = time.monotonic() + shortage.PATIENCE_SECONDS
        self._is_stopping = False
        self._lock = threading.Lock()

    def wait(self) -> None:
        """Block until `stop`, SIGTERM or Ctrl-C, each of which stops the workers in order, and log why
        workers are replaced. If Ray cannot restart an actor, stops the others and raises MapError."""
        reported: dict[Any, str] = {}
        with stopping_on_sigterm(partial(setattr, self, "_is_stopping", True)):
            try:
                while not self._is_stopping:
                    self._check(reported)
                    time.sleep(POLL_SECONDS)
            finally:
                self.stop()

    def stop(self) -> None:
        """Take no further item, wait until the running ones are finished or released, and end the actors.
        That uses up no attempt."""
        self._is_stopping = True
        with self._lock, suppress(ClusterNotFoundError):
            atexit.unregister(self._stop_at_exit)
            actors, self._actors = self._actors, {}
            if actors:
                with self._access.calls() as ray:
                    try:
                        calls = [one.stop.remote(self._grace) for one in actors if one not in self._loading]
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

    def _add(self, count: int, output_id: str | None = None) -> None:
        with self._access.calls():
            for _ in range(count):
                one = self._kind.remote(self._program, self._name, output_id, self._is_strict)
                self._loading.add(one)
                self._placements[one] = one.__ray_ready__.remote()
                self._actors[one] = one.loaded.options(max_task_retries=0).remote()

    def _answers(self, seconds: float = 0, *, begins: bool = True) -> dict[Any, Any]:
        """For each actor that has answered: None, its worker's failure, or Ray's error if it is dead."""
        answers = {}
        with self._lock, self._access.calls() as ray:
            asked = {question: one for one, question in self._actors.items() if question is not None}
            for question in ray.wait([*asked], num_returns=len(asked), timeout=seconds)[0] if asked else ():
                one = asked[question]
                try:
                    answers[one] = ray.get(question)
                except ray.exceptions.RayError as error:
                    answers[one] = error
                self._actors[one] = None
                self._loading.discard(one)
                self._placements.pop(one, None)
            for one, question in self._actors.items():
                if begins and question is None:
                    self._actors[one] = one.begin.remote()
        if begins and len(self._loading) < len(self._actors):  # Work goes on, however slow the others are.
            self._warn_at = time.monotonic() + shortage.PATIENCE_SECONDS
        elif self._loading and time.monotonic() > self._warn_at:
            self._warn_at = math.inf
            warn(self._why_not_started(), stacklevel=4)
        return answers

    def _why_not_started(self) -> str:
        count, reason = len(self._loading), "loading"
        with self._lock, self._access.calls() as ray:
            questions = [*self._placements.values()]
            if waiting := ray.wait(questions, num_returns=len(questions), timeout=0)[1]:
                options = {key: one for key, one in self._access.options.items() if one is not None}
                count, reason = len(waiting), shortage.reason_for_waiting(ray, needed_by(options))
        return f"{count} of {len(self._actors)} workers of {self._name!r} have not started yet: {reason}"

    def _check(self, reported: dict[Any, str]) -> None:
        for one, answer in self._answers().items():
            if isinstance(answer, Exception):
                raise MapError(f"Ray cannot restart a worker of {self._name!r}: {answer}") from answer
            text = "" if answer is None else str(answer.error)
            if text and text != reported.get(one):
                logger.error("%sIt is replaced.", text)
            reported[one] = text

    def _start(self, count: int) -> None:
        try:
            self._add(count)
            while self._loading:
                for death in _deaths(self._answers(POLL_SECONDS, begins=False)).values():
                    raise MapError(f"a worker of the queue {self._name!r} cannot start: {death}") from death
        except BaseException:
            self._loading.update(self._actors)  # None has begun, so none is waited for.
            self.stop()
            raise
        atexit.register(self._stop_at_exit)  # which also keeps the actors' handles
        self._answers()


def _deaths(answers: dict[Any, Any]) -> dict[Any, Exception]:
    """Raises the failure of a worker."""
    for answer in answers.values():
        if answer is not None and not isinstance(answer, Exception):
            causes.attach(answer.error, answer.cause)
            raise answer.error
    return {one: answer for one, answer in answers.items() if answer is not None}


def drain_size(options: Mapping[str, Any], fitting: int, most: int | None) -> int:
    """The most workers at once. Ray limits those that reserve something, and would start all the others."""
    fitting = max(1, fitting)
    is_unreserved = options.get("num_cpus", 1) is None and not needed_by(options)
    return min(most or fitting, fitting) if is_unreserved else most or fitting


def drain(access: RayAccess, function: Any, queue: Queue[Any], most: int | None) -> QueueStats:
    """Workers are added as the backlog grows. They are replaced here and not by Ray, to count the deaths."""
    options = {key: one for key, one in access.options.items() if key not in ("name", "max_calls")}
    needed, label = needed_by(options), f"drain:{queue.name}"
    if not is_worker_class(function):  # It needs a free CPU but keeps none, so it can wait for nested tasks.
        options = {"num_cpus": None, "scheduling_strategy": "SPREAD", **options}
    settings = {"grace": math.inf, "store_results": False}
    workers = Workers(replace(access, options=options), function, queue, settings, restarts=0)
    output_id = secrets.token_hex(8) if access.forwards_output else None
    losses, unfinished, resize_at = 0, 0, -math.inf

    def show() -> None:
        if output_id:
            with suppress(ClusterNotFoundError), access.calls():
                printing.show(output_id, label)

    try:
        while (stats := queue.stats()).unfinished:
            if time.monotonic() >= resize_at:
                size = drain_size(options, capacity(access, needed)[1], most)
                resize_at = time.monotonic() + RESIZE_SECONDS
            # Only a consumer takes back the items of dead ones and releases delayed ones, so one must run.
            workers._add(min(size, max(1, stats.ready + stats.active)) - len(workers._actors), output_id)
            deaths = _deaths(workers._answers())
            losses = (0 if stats.unfinished < unfinished else losses) + len(deaths)
            unfinished = stats.unfinished
            for one, death in deaths.items():
                del workers._actors[one]
                if losses > (LOSSES_PER_WORKER_MAX + queue._consumer.max_attempts) * len(
                    deaths | workers._actors
                ):
                    raise MapError(
                        f"{losses} workers of {queue.name!r} died and no item was finished: {death}"
                    )
            show()
            queue.join(POLL_SECONDS)
    except BaseException:
        workers._grace = 0
        raise
    finally:
        workers.stop()
        show()
    if (stats := queue.stats()).dead:
        warn(f"the queue {queue.name!r} has {stats.dead} dead letters: see its dead_letters()", stacklevel=3)
    return stats
