"""Starts and supervises the `save` process from a member.

This is a separate module so that a member does not import the converter's dependencies.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from etcray_storage.errors import StorageFullError
from etcray_storage.machine.members import ListedMember
from etcray_storage.support.child_environment import child_environment

DATABASE: Final = "db"
SAVE_SECONDS_MAX: Final = 3_600.0
"""The conversion's timeout. A million revisions take 5 s of CPU."""
FULL_STATUS: Final = 28
"""The process's exit status for a full disk."""


class SaveFailedError(Exception):
    """The process did not finish. The text says why."""


class Saving:
    """A running conversion. Raises SaveFailedError if the process cannot be started."""

    def __init__(self, snapshot: Path, founders: Sequence[ListedMember]) -> None:
        self._snapshot = snapshot
        arguments = [str(snapshot), msgspec.json.encode(founders).decode()]
        try:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", "etcray_storage.bbolt.save", *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                cwd="/",
                env=child_environment(),
                start_new_session=True,
            )
        except OSError as error:
            raise SaveFailedError(f"no process could be started: {error.strerror}") from error

    def wait(self) -> Path:
        """Wait for the process, and return the file's path. Raises StorageFullError or SaveFailedError."""
        try:
            _, errors = self._process.communicate(timeout=SAVE_SECONDS_MAX)
        except subprocess.TimeoutExpired as error:
            self.kill()
            self._process.communicate()
            raise SaveFailedError(f"it was not written within {SAVE_SECONDS_MAX:.0f} s") from error
        status = self._process.returncode
        message = errors.decode(errors="replace").strip().rpartition("\n")[2]
        if status == FULL_STATUS:
            raise StorageFullError(message)
        if status:
            raise SaveFailedError(message or f"its process ended with status {status}")
        return self._snapshot.with_name(DATABASE)

    def kill(self) -> None:
        """Kill the process, so that `wait` raises."""
        self._process.kill()
