"""A background thread for periodic tasks, such as protecting a cluster's files from the host's cleanup."""

from __future__ import annotations

import threading
from collections.abc import Callable


class Periodic:
    """Calls `action` every `seconds` until it returns False or `stop` is called. `action` must not raise."""

    def __init__(self, name: str, seconds: float, action: Callable[[], bool]) -> None:
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(seconds, action), name=name, daemon=True)
        self._thread.start()

    def _run(self, seconds: float, action: Callable[[], bool]) -> None:
        while not self._stopped.wait(seconds) and action():
            pass

    def stop(self) -> None:
        """Stop the calls, and wait for a running one. Calling this twice is harmless."""
        self._stopped.set()
        self._thread.join()
