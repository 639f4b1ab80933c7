"""The options of a start from an etcd snapshot or from a backup."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple

from etcray.errors import OptionsError
from etcray.support.times import parse_time
from etcray_storage.backup import Point

BUMP_REVISION_MAX: Final = 10**18
DRILLS: Final = ".drills"
"""The data directory of drills, within `--data-dir`. No cluster can have this name."""


class RestoreOptions(NamedTuple):
    """The options common to snapshot and backup restores. See `LaunchOptions`."""

    bump_revision: int = 0
    mark_compacted: bool = False
    accept_data_loss: bool = False
    history: bool = True
    redact: Sequence[str] = ()
    """The words of `--history-redact`, which change the prefixes that the backup has."""

    def check(self, *, has_source: bool, is_automatic: bool = False) -> None:
        """Raises OptionsError. As in etcdutl, `bump_revision` and `mark_compacted` require each other."""
        for name in ("bump_revision", "mark_compacted", *(() if is_automatic else ("accept_data_loss",))):
            if getattr(self, name) and not has_source:
                raise OptionsError(f"--{name.replace('_', '-')} needs --from-snapshot or --from-backup")
        if not 0 <= self.bump_revision <= BUMP_REVISION_MAX:
            raise OptionsError(
                f"--bump-revision must be from 0 to {BUMP_REVISION_MAX}, not {self.bump_revision}"
            )
        if self.bump_revision and not self.mark_compacted:
            raise OptionsError("--mark-compacted is required if --bump-revision is above 0")
        if self.mark_compacted and not self.bump_revision:
            raise OptionsError("--mark-compacted needs a --bump-revision above 0")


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
