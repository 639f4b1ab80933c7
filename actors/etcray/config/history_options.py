"""The options of the history: its copies, retention, redacted prefixes, audit log and backups."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from etcray.config.option_table import OPTIONS, BackupOptions, LaunchOptions
from etcray.config.option_types import PREFIXES
from etcray.errors import OptionsError
from etcray.protocol.spec import HISTORY_NAME, BackupPlan, ClusterSpec, stored_history
from etcray.support.job_paths import persistent_location
from etcray.support.quantities import OFF, show_bytes, with_fields

AUDIT_BYTES_MIN: Final = 1 << 20
EVERY_SECONDS_MIN: Final = 10
EVERY_SECONDS: Final = 3600
KEEP: Final = 24
"""The default number of backups."""

AS_STORED: Final = BackupOptions()


def check(options: LaunchOptions, *, has_history: bool) -> None:
    """Raises OptionsError."""
    limits = {
        "history-retention-age": options.history_retention_seconds,
        "history-retention-revisions": options.history_retention_revisions,
        "history-retention-bytes": options.history_retention_bytes,
        "backup-keep": options.backups.keep,
    }
    for name, limit in limits.items():
        if isinstance(limit, int) and limit <= 0:
            raise OptionsError(f"--{name} must be above 0, or {OFF} to keep everything")
    redacted = PREFIXES.merge((), OPTIONS["history-redact"].read(options.history_redact))
    others = {"history-replicas": options.history_replicas, "history-redact": redacted or None}
    for name, value in (*limits.items(), *others.items()):
        if value is not None and not has_history:
            raise OptionsError(f"--{name} cannot be used with --no-history")
    if isinstance(options.audit, int) and options.audit < AUDIT_BYTES_MIN:
        raise OptionsError(f"--audit must be at least {show_bytes(AUDIT_BYTES_MIN)}, or {OFF}")
    if isinstance(options.audit, int) and not has_history:
        raise OptionsError("--audit cannot be used with --no-history: the history stores the audit log")
    every_seconds = options.backups.every_seconds
    if every_seconds is not None and every_seconds < EVERY_SECONDS_MIN:
        raise OptionsError(f"--backup-every must be at least {EVERY_SECONDS_MIN}s, not {every_seconds}s")
    if options.auto_restore and options.backups.directory in (None, "", OFF):
        raise OptionsError(
            "--auto-restore needs --backup-dir in the same command; or add --auto-restore=false"
        )
    if options.auto_restore and options.has_past:
        raise OptionsError("--auto-restore cannot be combined with --from-backup or --from-snapshot")
    if options.backups.directory not in (None, OFF) and not has_history:
        raise OptionsError(
            "--backup-dir cannot be used with --no-history: backups are copies of the history. Use "
            "`etcdctl snapshot save` to save the current state"
        )


def notes(spec: ClusterSpec) -> Iterator[str]:
    """Warns of prefixes that earlier releases accepted, and that probably leave secrets in the history."""
    for prefix in (*stored_history(spec).redact, *spec.source.drop_values):
        if (shown := PREFIXES.show([prefix])) != prefix:
            yield f"warning: the prefix '{shown}' hides only values of keys that begin with {prefix!r}"


def with_history(spec: ClusterSpec, backups: BackupOptions, directory: Path) -> ClusterSpec:
    """Applies the backup options, and turns the history on or off as `has_history` says."""
    stored = stored_history(spec)
    if not spec.has_history:
        return msgspec.structs.replace(spec, history=None, history_before=stored)
    plan = _plan(backups, stored.backups)
    history = msgspec.structs.replace(stored, directory=str(directory / HISTORY_NAME), backups=plan)
    return msgspec.structs.replace(spec, history=history)


def _plan(chosen: BackupOptions, stored: BackupPlan | None) -> BackupPlan | None:
    if chosen.directory == OFF or (stored is None and chosen == AS_STORED):
        return None
    if stored is None and not chosen.directory:
        raise OptionsError("--backup-continuous, --backup-every and --backup-keep need --backup-dir")
    return with_fields(
        stored or BackupPlan(directory="", every_seconds=EVERY_SECONDS, keep=KEEP),
        directory=persistent_location(chosen.directory) if chosen.directory else None,
        every_seconds=chosen.every_seconds,
        keep=chosen.keep,
        is_continuous=chosen.is_continuous,
    )
