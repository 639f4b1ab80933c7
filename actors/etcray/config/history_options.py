"""The options of the history: its copies, retention, redacted prefixes, audit log and backups."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from etcray.config.option_table import OPTIONS, BackupOptions, LaunchOptions
from etcray.config.option_types import PREFIX_AGES, PREFIXES
from etcray.errors import OptionsError
from etcray.protocol.spec import BackupPlan, ClusterSpec, HistorySpec, Settings, stored_history
from etcray.support.job_paths import persistent_location
from etcray.support.quantities import OFF, show_bytes, with_fields
from etcray_storage.protocol.control import ErasureRecord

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
    ages = PREFIX_AGES.merge((), OPTIONS["history-retention-prefix"].read(options.history_retention_prefix))
    others = {
        "history-replicas": options.history_replicas,
        "history-redact": redacted or None,
        "history-retention-prefix": ages or None,
    }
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
    """Warns of prefixes that may have been meant as patterns, and would then miss their keys."""
    for prefix in (*stored_history(spec).redact, *spec.source.drop_values):
        if (shown := PREFIXES.show([prefix])) != prefix:
            yield f"warning: the prefix '{shown}' hides only values of keys that begin with {prefix!r}"
    for prefix, _ in stored_history(spec).retention_prefixes:
        if (shown := PREFIXES.show([prefix])) != prefix:
            yield f"warning: the retention of '{shown}' applies only to keys that begin with {prefix!r}"
    for prefix, _ in spec.upkeep.prefix_quotas:
        if (shown := PREFIXES.show([prefix])) != prefix:
            yield f"warning: the quota of '{shown}' counts only keys that begin with {prefix!r}"


def with_backups(settings: Settings, chosen: BackupOptions) -> HistorySpec:
    """The history's settings with the backup options applied. Raises OptionsError."""
    history = settings.history
    if not settings.has_history or chosen == AS_STORED:
        return history
    if chosen.directory == OFF:
        return replace(history, backups=None)
    if history.backups is not None and chosen.directory == history.backups.directory:
        # The stored path is not resolved again, which would hang on a share that is down.
        chosen = dataclasses.replace(chosen, directory=None)
    if history.backups is None and not chosen.directory:
        raise OptionsError("--backup-continuous, --backup-every and --backup-keep need --backup-dir")
    plan = with_fields(
        history.backups or BackupPlan(directory="", every_seconds=EVERY_SECONDS, keep=KEEP),
        directory=persistent_location(chosen.directory) if chosen.directory else None,
        every_seconds=chosen.every_seconds,
        keep=chosen.keep,
        is_continuous=chosen.is_continuous,
    )
    return replace(history, backups=plan)


def redacting(spec: ClusterSpec, erasures: Iterable[ErasureRecord], words: Sequence[str] = ()) -> ClusterSpec:
    """Adds the redactions that are in force among `erasures`, and then applies `--history-redact` words."""
    history, in_force = spec.settings.history, [one.key.decode() for one in erasures if one.is_in_force]
    redact = tuple(sorted({*history.redact, *in_force}))
    history = replace(history, redact=PREFIXES.merge(redact, words) if words else redact)
    with_history = spec.with_settings(replace(spec.settings, history=history))
    return replace(with_history, has_history=spec.has_history)  # a start adds a history to older clusters
