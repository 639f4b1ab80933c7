"""Holds back Ray calls to a node while the network to it is cut, so that they resume as soon as it is back.

gRPC retries a lost connection with a backoff that grows to two minutes, and Ray has no setting for that. But
a channel without calls is closed after `actor_settings.IDLE_SECONDS`, and the next call connects at once.
"""

from __future__ import annotations

import threading
import time
from typing import Final

from etcray.runtime import raylets
from etcray.runtime.node_verdict import Contact, Verdict

PAUSE_SECONDS: Final = 0.2
UNUSED_SECONDS: Final = 30.0
"""The probing ends when no call has been attempted for this long."""


class Reachability:
    """Whether one raylet can be reached. Thread-safe, and never blocks."""

    def __init__(self, raylet: raylets.Endpoint) -> None:
        self._raylet = raylet
        self._probing = threading.Lock()
        self._verdict = Verdict()
        self._asked_at = 0.0

    def is_cut(self) -> bool:
        """Only a probe can end a cut, so there is none while no probe runs."""
        is_cut = self._verdict.is_cut and self._probing.locked()
        if is_cut:
            self._asked_at = time.monotonic()
        return is_cut

    def check(self) -> None:
        """Probe in the background until the raylet answers. Call it at first, and after each failed call."""
        if self._probing.acquire(blocking=False):
            self._asked_at = time.monotonic()
            threading.Thread(target=self._probe, name="reachability", daemon=True).start()

    def _probe(self) -> None:
        try:
            while time.monotonic() <= self._asked_at + UNUSED_SECONDS:
                began_at = time.monotonic()
                contact = Contact.ANSWERS if raylets.answers(self._raylet) else Contact.SILENT
                self._verdict.probed(contact, began_at, time.monotonic())
                if contact is Contact.ANSWERS:
                    return
                time.sleep(PAUSE_SECONDS)
        finally:
            time.sleep(PAUSE_SECONDS)  # limits the rate of probes while calls fail for another reason
            self._probing.release()
