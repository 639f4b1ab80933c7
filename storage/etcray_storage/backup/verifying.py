"""Verifies the parts that backups reuse, a few at a time.

Reading every part for every backup would cost too much. So each part has a moment in the week, given by its
checksum, and is read when that moment has passed. This needs no stored state: a new process goes on from the
time of the last scheduled backup.
"""

from __future__ import annotations

import time
from typing import Final

from etcray_storage.backup.directories import Directory
from etcray_storage.backup.manifests import Backup, Checker
from etcray_storage.errors import OperatingError
from etcray_storage.history.manifest import Part

PERIOD_MS: Final = 7 * 86_400_000


def is_due(part: Part, since_ms: int, now_ms: int) -> bool:
    """Whether the part's moment is after `since_ms`, and not after `now_ms`."""
    moment_ms = part.checksum * PERIOD_MS >> 32
    return (now_ms - moment_ms) // PERIOD_MS > (since_ms - moment_ms) // PERIOD_MS


class Verifier:
    """It remembers only parts of the newest backup. It is not thread-safe."""

    def __init__(self) -> None:
        self.damage: dict[Part, str] = {}
        """What is wrong with each part that the next backup has to replace."""
        self.problem = ""
        """Why a part could not be read in the last step. It is tried again."""
        self._since_ms: int | None = None
        self._due: list[Part] = []

    def step(self, directory: Directory, backups: list[Backup], now_ms: int, seconds: float) -> None:
        """Verify the parts of the last of the backups that are due. No part but the first is begun after
        `seconds`."""
        if self._since_ms is None:
            self._since_ms = next((one for one in backups[::-1] if not one.is_continuous), backups[0]).time_ms
        parts = backups[-1].stored_files
        new = (part for part in parts if is_due(part, self._since_ms, now_ms))
        kept = set(parts)
        self._due = [part for part in dict.fromkeys((*self._due, *new)) if part in kept]
        self.damage = {part: why for part, why in self.damage.items() if part in kept}
        self._since_ms, self.problem = now_ms, ""
        checker, deadline = Checker(directory), time.monotonic() + seconds
        while self._due:
            part = self._due.pop(0)
            try:
                if why := checker.check(part):
                    self.damage[part] = why
            except OperatingError as error:  # it must hold up neither the backups nor the other parts
                self._due.append(part)
                self.problem = f"{part.name} could not be verified: {error}"
                return
            if time.monotonic() >= deadline:
                return

    def has_condemned(self, backup: Backup) -> bool:
        return any(part in self.damage for part in backup.stored_files)
