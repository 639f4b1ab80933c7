"""Lets one backup at a time use a location, however its path is spelled."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from etcray_storage.backup.receipts import key_of
from etcray_storage.files import urls


class LocationLocks:
    """Waiting threads take turns in their order, so a schedule that never pauses cannot starve a request."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._wanted: dict[int, str] = {}
        """The location that each thread holds or waits for, oldest first."""

    @contextmanager
    def holding(self, location: str) -> Iterator[None]:
        key = key_of(location) if urls.scheme_of(location) else os.path.realpath(location)
        thread = threading.get_ident()
        with self._changed:
            assert thread not in self._wanted, "a thread holds one location at a time"
            self._wanted[thread] = key
            self._changed.wait_for(lambda: self._first_for(key) == thread)
        try:
            yield
        finally:
            with self._changed:
                del self._wanted[thread]
                self._changed.notify_all()

    def _first_for(self, key: str) -> int:
        return next(thread for thread, wanted in self._wanted.items() if wanted == key)
