"""Changes the settings of a running cluster: stores them, and waits until `push` has delivered them."""

from __future__ import annotations

import queue
import threading
from dataclasses import dataclass, field

from etcray.supervisor.spec_store import Settings, SpecStore, settings_in
from etcray_storage.errors import DataDirectoryError


@dataclass
class Request:
    """A change that a caller waits for."""

    before: Settings
    after: Settings
    refusal: str = ""
    is_stored: bool = False
    waits_for: list[str] = field(default_factory=list)
    """Serving actors that have not applied the change yet."""
    done: threading.Event = field(default_factory=threading.Event)


class SettingsController:
    """Only `submit` may be used outside the control loop."""

    def __init__(self, spec_store: SpecStore) -> None:
        self._spec_store = spec_store
        self._submitted: queue.SimpleQueue[Request] = queue.SimpleQueue()
        """The queue is bounded by the number of the supervisor's threads, because each thread waits for its
        request."""
        self._stored: list[Request] = []

    def submit(self, request: Request) -> None:
        self._submitted.put(request)

    def turn(self) -> None:
        while not self._submitted.empty():
            self._store(self._submitted.get())

    def answer(self, behind: list[str]) -> None:
        """Wake the callers once no actor is `behind` the stored settings."""
        for request in self._stored:
            request.waits_for = behind
            if not behind:
                request.done.set()
        self._stored = [request for request in self._stored if not request.done.is_set()]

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
        else:
            request.is_stored = True
            self._stored.append(request)
