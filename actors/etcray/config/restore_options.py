"""The options of a start from an etcd snapshot or from a backup."""

from __future__ import annotations

from datetime import datetime
from typing import Final, NamedTuple

from etcray.config.option_table import LaunchOptions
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


def check(options: LaunchOptions) -> None:
    """Raises OptionsError. As in etcdutl, `--bump-revision` and `--mark-compacted` require each other."""
    if options.has_past and (options.must_exist or options.cluster_id is not None):
        raise OptionsError(
            "a restore creates a cluster, which --must-exist and --cluster-id forbid. "
            "--must-exist=false overrides a configuration file"
        )
    restore_source(options)
    for name in ("bump_revision", "mark_compacted", *(() if options.auto_restore else ("accept_data_loss",))):
        if getattr(options, name) and not options.has_past:
            raise OptionsError(f"--{name.replace('_', '-')} needs --from-snapshot or --from-backup")
    if options.bump_revision and not options.mark_compacted:
        raise OptionsError("--mark-compacted is required if --bump-revision is above 0")
    if options.mark_compacted and not options.bump_revision:
        raise OptionsError("--mark-compacted needs a --bump-revision above 0")


def restore_source(options: LaunchOptions) -> str | BackupMoment | None:
    """The snapshot file or the backup that a new cluster is restored from. Raises OptionsError."""
    backup, has_point = options.from_backup, options.at is not None or options.at_revision is not None
    if backup is None:
        if has_point:
            raise OptionsError("--at and --at-revision need --from-backup")
        return options.from_snapshot
    if options.from_snapshot is not None:
        raise OptionsError("--from-snapshot and --from-backup cannot be combined")
    moment = BackupMoment(backup) if isinstance(backup, str) else backup
    if has_point:
        moment = moment._replace(at=options.at, revision=options.at_revision)
    moment.check()
    return moment
