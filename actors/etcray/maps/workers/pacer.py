"""Applies `pacing` to a run: an actor keeps the schedule, and each worker asks it before each call."""

from __future__ import annotations

import sys
import threading
import time
from typing import Any, Final

from etcray.client import Client, NotAnsweredError, UnavailableError
from etcray.client.generated.object_base import run
from etcray.maps import records
from etcray.maps.errors import MapError
from etcray.maps.records import Job
from etcray.maps.workers.pacing import LATE_SECONDS, Answer, Schedule

ASKING_MAX: Final = 8
"""The most threads of one worker that ask at once."""
SLOW_ANSWERS_MAX: Final = 100
"""Consecutive turns that had passed when they arrived, after which the run fails."""


class Pacer:
    """The actor. A restarted one begins like that of a new run."""

    def __init__(self, client: Client, job: Job, rate: float) -> None:
        self._client = client
        self._job = job
        self._schedule = Schedule(rate, time.monotonic())

    def reserve(self) -> Answer | MapError:
        now = time.monotonic()
        if self._schedule.needs_confirmation(now):
            try:
                run(self._client, records.write(self._client._objects, self._job))
                self._schedule.confirm(now)
            except MapError as error:
                return error
            except (UnavailableError, NotAnsweredError):
                pass  # no turn is granted, and the driver reports a store that stays away
        return self._schedule.reserve(time.monotonic())


class Turns:
    """A worker's side of the pacer."""

    def __init__(self, pacer: Any) -> None:
        self._pacer = pacer
        self._asking = threading.Semaphore(ASKING_MAX)
        self._slow_answers = 0

    def wait(self) -> float:
        """Wait for a turn, and return the latest time at which its call may start. Raises MapError."""
        with self._asking:
            earliest, latest = self._reserve()
        self._slow_answers = self._slow_answers + 1 if earliest > latest else 0
        if self._slow_answers >= SLOW_ANSWERS_MAX:
            raise MapError(
                f"rate= needs Ray's actors to answer within {LATE_SECONDS:g} s, and {SLOW_ANSWERS_MAX} "
                "answers in a row took longer: the nodes are overloaded, or too far apart"
            )
        time.sleep(max(0.0, earliest - time.monotonic()))
        return latest

    def _reserve(self) -> tuple[float, float]:
        while True:
            asked_at = time.monotonic()
            answer: Answer | MapError = sys.modules["ray"].get(self._pacer.reserve.remote())
            if isinstance(answer, MapError):
                raise answer
            if answer.is_granted:
                return answer.window(asked_at, time.monotonic())
            time.sleep(answer.seconds)
