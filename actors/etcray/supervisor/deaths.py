"""Reports the causes that Ray gives for the deaths of actors, earlier supervisors included."""

from __future__ import annotations

import threading
import time
from typing import Final

from etcray.protocol.status import Death
from etcray.runtime import ray_deaths
from etcray.runtime.ray_runtime import problem_of
from etcray.support.event_log import EventLog, Value
from etcray.support.tick_clock import wall_ms

PAUSES_SECONDS: Final = (1.0, 4.0, 60.0)
"""The pauses between the lookups after a death. The head may learn its cause later than the supervisor."""
SHOWN_MS: Final = 24 * 3600 * 1000


class Deaths:
    """Calls to the head block while it is unreachable, so the lookups have a thread of their own."""

    def __init__(self, cluster: str, log: EventLog, *, is_restarted: bool) -> None:
        self._cluster, self._log = cluster, log
        self._latest: tuple[Death, ...] = ()
        self._is_new_cluster = not is_restarted
        self._has_died = threading.Event()
        threading.Thread(target=self._run, name="deaths", daemon=True).start()

    def note(self, event: str, **fields: Value) -> None:
        """Pass an event on to the log. A death starts the lookups."""
        self._log.note(event, **fields)
        if event == "died":
            self._has_died.set()

    @property
    def recent(self) -> tuple[Death, ...]:
        return tuple(death for death in self._latest if death.time_ms > wall_ms() - SHOWN_MS)

    def _run(self) -> None:
        self._look_up()
        while self._has_died.wait():
            self._has_died.clear()
            time.sleep(PAUSES_SECONDS[0])  # also limits the rate of lookups while actors keep dying
            self._look_up()
            for pause in PAUSES_SECONDS[1:]:
                if self._has_died.wait(pause):
                    break
                self._look_up()

    def _look_up(self) -> None:
        try:
            if not self._is_new_cluster:  # otherwise the head has the record of an earlier start
                reported, self._latest = ray_deaths.look_up(self._cluster)
                for death in self._latest:
                    if death not in reported:
                        self._log.note(
                            "death_cause", who=death.name, reason=death.cause, process=death.process_id
                        )
                self._log.write()  # no later supervisor reports what is stored, and this one may die next
            ray_deaths.store(self._cluster, self._latest)
            self._is_new_cluster = False
        except Exception as error:
            self._log.note("trouble", reason=f"cannot ask Ray why actors die: {problem_of(error)}")
