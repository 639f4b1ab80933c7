"""The options of a start from an etcd snapshot or from a backup."""

from __future__ import annotations

from datetime import datetime
from typing import Final, NamedTuple

from etcray.errors import OptionsError
from etcray.support.times import parse_time
from etcray_storage.backup import Point

DRILLS: Final = ".drills"
"""The data directory of drills, within `--data-dir`. No cluster can have this name."""


class BackupMoment(NamedTuple):
    """A backup directory, and the time or the revision to restore. With neither, the newest backup."""

    directory: str
    at: str | datetime | None = None
    """A time without a zone is local time."""
    revision: int | None = None

    def check(self) -> Point:
        """Raises OptionsError."""
        if self.revision is not None:
            if self.at is not None or self.revision < 1:
                raise OptionsError("--at-revision must be 1 or more, and cannot be combined with --at")
            return Point(revision=self.revision)
        if self.at is None:
            return Point()
        try:
            at = parse_time(self.at, datetime.now()) if isinstance(self.at, str) else self.at
        except ValueError as error:
            raise OptionsError(f"--at takes a time such as '2026-12-20 11:55', not {self.at!r}") from error
        return Point(time_ms=int(at.timestamp() * 1000))
