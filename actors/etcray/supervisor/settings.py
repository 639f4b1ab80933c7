"""Changes the settings of a running cluster: stores them, then gives them to the members and the history.

An actor that is created later gets them in its spec. Every actor is also told once after it has opened,
because it may have been created just before a change, or by an earlier supervisor.
"""

from __future__ import annotations

import queue
import threading
from dataclasses import dataclass, field
from typing import Final

from etcray.protocol.spec import ClusterSpec, HistorySpec, Upkeep, encode_spec
from etcray.runtime.ray_runtime import call_if_present
from etcray.supervisor.lifecycle import CallResult, Lifecycle
from etcray.supervisor.records import ActorRecord, GatewayRecord, HistoryRecord
from etcray.supervisor.spec_store import SpecStore
from etcray_storage.errors import DataDirectoryError

CALL: Final = "configure"
RETRY_SECONDS: Final = 1.0

Settings = tuple[Upkeep, HistorySpec | None]
"""The parts of a spec that can change at run time."""


def settings_in(spec: ClusterSpec) -> Settings:
    return spec.upkeep, spec.history


@dataclass
class Request:
    """A change that a caller waits for."""

    before: Settings
    after: Settings
    refusal: str = ""
    is_stored: bool = False
    waits_for: list[str] = field(default_factory=list)
    """The serving actors that have not applied the change yet."""
    done: threading.Event = field(default_factory=threading.Event)


class SettingsController:
    """Used only by the supervisor's control loop, except for `submit`."""

    def __init__(self, lifecycle: Lifecycle, spec_store: SpecStore) -> None:
        self._lifecycle = lifecycle
        self._spec_store = spec_store
        self._submitted: queue.SimpleQueue[Request] = queue.SimpleQueue()
        """The queue is bounded by the number of the supervisor's threads, because each thread waits for its
        request."""
        self._stored: list[Request] = []
        self._sent: dict[str, tuple[int, Settings]] = {}
        """By actor name: the generation and the settings of the call in flight."""
        self._taken: dict[str, tuple[int, Settings]] = {}
        self._retry_at = 0.0

    def submit(self, request: Request) -> None:
        self._submitted.put(request)
        self._lifecycle.wake()

    def turn(self) -> None:
        while not self._submitted.empty():
            self._store(self._submitted.get())
        serving = [one for one in self._lifecycle.serving() if not isinstance(one, GatewayRecord)]
        behind = [one for one in serving if self._taken.get(one.name) != self._wanted(one)]
        for record in behind if self._lifecycle.clock() >= self._retry_at else ():
            self._send(record)
        for request in self._stored:
            request.waits_for = [one.name for one in behind]
            if not behind:
                request.done.set()
        self._stored = [request for request in self._stored if not request.done.is_set()]

    def handle_result(self, result: CallResult) -> None:
        # An actor without the method stays in `_sent`, so it is not called again until it restarts.
        if result.call == CALL and result.answer is not False:
            sent = self._sent.pop(result.name)
            if result.error is None:
                self._taken[result.name] = sent
            else:
                self._retry_at = self._lifecycle.clock() + RETRY_SECONDS

    def _store(self, request: Request) -> None:
        if settings_in(self._spec_store.spec) not in (request.before, request.after):
            request.refusal = "the settings were changed by another command meanwhile: try again"
        else:
            try:
                self._spec_store.configure(*request.after)
            except DataDirectoryError as error:
                request.refusal = str(error)
        if request.refusal:
            request.done.set()
            return
        request.is_stored = True
        self._stored.append(request)
        for record in self._lifecycle.records.values():
            if isinstance(record, HistoryRecord) and self._spec_store.spec.history is not None:
                record.spec = self._spec_store.spec.history

    def _wanted(self, record: ActorRecord) -> tuple[int, Settings]:
        return self._lifecycle.supervision.states[record.name].generation, settings_in(self._spec_store.spec)

    def _send(self, record: ActorRecord) -> None:
        """Each actor has at most one call in flight, because Ray may reorder calls. An actor of an older
        version lacks the method."""
        wanted, sent = self._wanted(record), self._sent.get(record.name)
        if sent is None or sent[0] != wanted[0]:
            self._sent[record.name] = wanted
            spec = encode_spec(self._spec_store.spec)
            self._lifecycle.call(record, CALL, record.handle.__ray_call__, call_if_present(CALL), spec)
