"""Collects event logs from this machine and from the cluster's other Ray nodes. Each reader keeps its own
read offsets."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from etcray.errors import ClusterError
from etcray.protocol.raft_events import EventRow, rows_of
from etcray.protocol.status import ClusterStatus
from etcray.runtime import ray_runtime
from etcray.support.log_files import EventLogReader, Places

NODE_SECONDS: Final = 10.0
"""How long another machine may take to send its lines, before it is asked again."""

LATE_SECONDS: Final = 0.5
"""The wait for another machine after the first poll. Late lines are returned by a later poll."""

PLACES_SECONDS: Final = 10.0
"""How often to check for machines that the cluster has newly started to use."""


class LocalLogs:
    """Reads the logs of this machine."""

    def __init__(self, directory: Path) -> None:
        self._directory = str(directory)
        self._places: Places = {}

    def __call__(self) -> list[str]:
        """Return the lines written since the last call."""
        lines, self._places = EventLogReader().read(self._directory, self._places)
        return lines


class _RemoteLogs:
    """Reads the logs of another Ray node, through an actor that lives as long as this object."""

    def __init__(self, node: str, directory: Path) -> None:
        self._directory = str(directory)
        self._places: Places = {}
        self._reader = ray_runtime.actor_on(node, EventLogReader)
        self._pending: Any = None
        self._requested_at = 0.0
        self._wait_seconds = NODE_SECONDS

    def ask(self) -> None:
        """Request new lines, unless a request is pending and has not timed out."""
        now = time.monotonic()
        if self._pending is None or now - self._requested_at >= NODE_SECONDS:
            self._pending, self._requested_at = self._reader.read.remote(self._directory, self._places), now

    def answer(self) -> list[str]:
        """The new lines. Empty if the node is gone or slow."""
        answers = ray_runtime.wait_for([self._pending], self._wait_seconds)
        self._wait_seconds = LATE_SECONDS
        if not answers:
            return []
        self._pending = None
        lines, self._places = answers[0]
        return list(lines)


class ClusterLogs:
    """Reads the logs of all machines on which the cluster has actors."""

    def __init__(self, status: ClusterStatus, poll_status: Callable[[], ClusterStatus | None]) -> None:
        """`poll_status` fetches the cluster's current status. It may raise ClusterError."""
        self._poll_status = poll_status
        self._directory = Path(status.members[0].data_directory).parent
        self._local = LocalLogs(self._directory)
        self._remote: dict[str, _RemoteLogs] = {}
        self._add_places(status)

    def __call__(self) -> list[str]:
        """Return the lines written since the last call."""
        if time.monotonic() >= self._poll_at:
            with suppress(ClusterError):  # the cluster has stopped, but its last lines may still arrive
                self._add_places(self._poll_status())
        readers = list(self._remote.values())
        for one in readers:
            one.ask()
        return [*self._local(), *(line for one in readers for line in one.answer())]

    def _add_places(self, status: ClusterStatus | None) -> None:
        self._poll_at = time.monotonic() + PLACES_SECONDS
        if status is None:
            return
        nodes = {actor.ray_node for actor in status.actors} | {status.supervisor.ray_node}
        here = "" if ray_runtime.is_client() else ray_runtime.own_node()
        for node in sorted(nodes - {"", here, *self._remote}):
            self._remote[node] = _RemoteLogs(node, self._directory)


def raft_events_of(status: ClusterStatus) -> list[EventRow]:
    """The cluster's Raft events by time, from the files on its machines. This needs no history, and includes
    the members that are dead or removed."""
    return rows_of(ClusterLogs(status, lambda: None)())
