"""Holds back Ray calls to a node while the network to it is cut, so that they resume as soon as it is back.

gRPC retries a lost connection with a backoff that grows to two minutes, and Ray has no setting for that. But
a channel without calls is closed after `actor_settings.IDLE_SECONDS`, and the next call connects at once.
"""

from __future__ import annotations

import threading
import time
from typing import Final

from etcray.runtime import raylets

PAUSE_SECONDS: Final = 0.2
UNUSED_SECONDS: Final = 30.0
"""The probing ends when no call has been attempted for this long."""


class Reachability:
    """Whether one raylet can be reached. Thread-safe, and never blocks."""

    def __init__(self, raylet: raylets.Endpoint) -> None:
        self._raylet = raylet
        self._probing = threading.Lock()
        self._is_cut = False
        self._has_answered = False
        """A firewall may always block the raylet's port, and still let calls to actors pass."""
        self._asked_at = 0.0

    def is_cut(self) -> bool:
        if self._is_cut:
            self._asked_at = time.monotonic()
        return self._is_cut

    def check(self) -> None:
        """Probe in the background until the raylet answers. Call it at first, and after each failed call."""
        if self._probing.acquire(blocking=False):
            self._asked_at = time.monotonic()
            threading.Thread(target=self._probe, name="reachability", daemon=True).start()

    def _probe(self) -> None:
        try:
            while not raylets.answers(self._raylet):
                if time.monotonic() > self._asked_at + UNUSED_SECONDS:
                    return
                self._is_cut = self._has_answered
                time.sleep(PAUSE_SECONDS)
            self._has_answered = True
        finally:
            self._is_cut = False
            time.sleep(PAUSE_SECONDS)  # limits the rate of probes while calls fail for another reason
            self._probing.release()
