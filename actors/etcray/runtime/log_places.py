"""Where the lines of `event_log` are: on this machine, and on those over which a joined Ray has spread the
cluster. Each place remembers how far it was read."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from etcray.errors import ClusterError
from etcray.protocol.status import ClusterStatus
from etcray.runtime import ray_runtime
from etcray.support.log_files import EventLogReader, Places

NODE_SECONDS: Final = 10.0
"""How long another machine may take to send its lines, before it is asked again."""

LATE_SECONDS: Final = 0.5
"""For so long a later round waits for it. Its lines are shown when they come."""

PLACES_SECONDS: Final = 10.0
"""As often is looked for machines on which the cluster is new."""


class Here:
    """The files of this machine."""

    def __init__(self, directory: Path) -> None:
        self._directory = str(directory)
        self._places: Places = {}

    def __call__(self) -> list[str]:
        """What is new since the last call."""
        lines, self._places = EventLogReader().read(self._directory, self._places)
        return lines


class _There:
    """The files of another Ray node's machine, by an actor that ends with this object."""

    def __init__(self, node: str, directory: Path) -> None:
        self._directory = str(directory)
        self._places: Places = {}
        self._reader = ray_runtime.actor_on(node, EventLogReader)
        self._asked: Any = None
        self._asked_at = 0.0
        self._wait_seconds = NODE_SECONDS

    def ask(self) -> None:
        """Unless an answer is still to come."""
        now = time.monotonic()
        if self._asked is None or now - self._asked_at >= NODE_SECONDS:
            self._asked, self._asked_at = self._reader.read.remote(self._directory, self._places), now

    def answer(self) -> list[str]:
        """Nothing from a node that is gone, or takes too long."""
        answers = ray_runtime.wait_for([self._asked], self._wait_seconds)
        self._wait_seconds = LATE_SECONDS
        if not answers:
            return []
        self._asked = None
        lines, self._places = answers[0]
        return list(lines)


class Everywhere:
    """The files of all machines on which the cluster has actors."""

    def __init__(self, status: ClusterStatus, look: Callable[[], ClusterStatus | None]) -> None:
        """`look`: at the cluster, some time later. It may raise ClusterError."""
        self._look = look
        self._directory = Path(status.members[0].data_directory).parent
        self._here = Here(self._directory)
        self._there: dict[str, _There] = {}
        self._add_places(status)

    def __call__(self) -> list[str]:
        """What is new since the last call."""
        if time.monotonic() >= self._look_at:
            with suppress(ClusterError):  # it was stopped; its last words may be on their way
                self._add_places(self._look())
        there = list(self._there.values())
        for one in there:
            one.ask()
        return [*self._here(), *(line for one in there for line in one.answer())]

    def _add_places(self, status: ClusterStatus | None) -> None:
        self._look_at = time.monotonic() + PLACES_SECONDS
        if status is None:
            return
        nodes = {actor.ray_node for actor in status.actors} | {status.supervisor.ray_node}
        here = "" if ray_runtime.is_client() else ray_runtime.own_node()
        for node in sorted(nodes - {"", here, *self._there}):
            self._there[node] = _There(node, self._directory)
