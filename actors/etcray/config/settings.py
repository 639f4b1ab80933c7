"""A cluster's stored settings, printed as values of the options that set them, and changed by those."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.config import client_tls, compaction, transports
from etcray.config.option_table import OPTIONS, UNSET, LaunchOptions, options_from, value_of
from etcray.config.options import check_cluster_version, merged
from etcray.config.weakening import weakened
from etcray.errors import OptionsError
from etcray.protocol.spec import BackupPlan, ClusterSpec, Launch, Settings, cluster_directory, stored_history
from etcray.protocol.tuning import DEFAULT_TUNING
from etcray.support.quantities import OFF, show_seconds
from etcray_storage.files import urls

SETTINGS: Final = tuple(row for row in OPTIONS.values() if row.stored and row.name != "nodes")
"""The options that `Settings` holds. The log has the number of members in its member list."""


def settings_of(spec: ClusterSpec) -> dict[str, str]:
    """All settings as text, by option name."""
    history, tuning = stored_history(spec), msgspec.to_builtins(spec.tuning)
    spec = msgspec.structs.replace(spec, history=history)
    numbers = [
        f"{name}={value}"
        for name, value in tuning.items()
        if name != "durability" and value != getattr(DEFAULT_TUNING, name)
    ]
    return {
        "nodes": str(spec.nodes),
        **{row.name: row.show(attrgetter(row.setting)(spec)) for row in OPTIONS.values() if row.setting},
        "durability": str(tuning["durability"]),
        "tune": ",".join(numbers),
        "heartbeat-interval": str(spec.timing.heartbeat_ms),
        "election-timeout": str(spec.timing.election_ms),
        **compaction.settings(spec.upkeep),
        **client_tls.settings(spec.client_tls),
        **_backups(history.backups),
    }


def _backups(plan: BackupPlan | None) -> dict[str, str]:
    if plan is None:
        return {"backup-dir": OFF}
    return {
        "backup-dir": urls.shown(plan.directory),
        "backup-continuous": str(plan.is_continuous).lower(),
        "backup-every": show_seconds(plan.every_seconds),
        "backup-keep": OFF if plan.keep is None else str(plan.keep),
    }


def changes(before: ClusterSpec, now: ClusterSpec) -> Iterator[str]:
    """One line for each changed setting. Changes are announced because they outlive the command."""
    old = settings_of(before)
    for option, value in settings_of(now).items():
        if value != old.get(option, ""):
            was, is_now = (text or "not set" for text in (old.get(option, ""), value))
            yield f"--{option} is now {is_now}; it was {was}"
        elif option == "backup-dir" and _location(before) != _location(now):
            yield f"--{option} has other credentials now: {value}"


def encode_changes(options: LaunchOptions, result: ClusterSpec) -> str:
    """The given options that are settings, for the supervisor; empty if there are none. `result` has them
    applied, and so has relative paths as this process has resolved them."""
    rows = [row for row in SETTINGS if value_of(options, row) != value_of(UNSET, row)]
    given = {row.keyword: row.read(value_of(options, row)) for row in rows}
    resolved = settings_of(result) | {"backup-dir": _location(result)}
    for row in rows:
        has_path = row.type.metavar in ("FILE", "DIR") or row.name == "auth-token"
        if has_path and given[row.keyword] not in ("", OFF):
            given[row.keyword] = resolved.get(row.name, "")
    return msgspec.json.encode(given, enc_hook=dict).decode() if given else ""


def for_launch(stored: ClusterSpec | None, spec: ClusterSpec, options: LaunchOptions) -> ClusterSpec:
    """Record a start's options in its spec, which is `stored` with those options applied."""
    return msgspec.structs.replace(
        spec,
        launch_id=secrets.token_hex(8),
        launch_options=encode_changes(options, spec),
        launch_changes=() if stored is None else announced(stored, spec),
    )


def with_launch(logged: ClusterSpec, launched: Launch, *, is_complete: bool) -> Settings:
    """Apply the options of a start to the log's settings. If the log's record `is_complete`, the announced
    changes are computed against it. Otherwise they stay as the start computed them against `cluster.json`.
    Raises OptionsError."""
    options = options_from(decode_changes(launched.launch_options))
    spec = transports.kept_private(_merged(logged, options), options.transport)
    return msgspec.structs.replace(
        spec.settings,
        authority=client_tls.authority_for(spec),
        launch_id=launched.launch_id,
        launch_changes=announced(logged, spec) if is_complete else launched.launch_changes,
    )


def announced(before: ClusterSpec, now: ClusterSpec) -> tuple[str, ...]:
    return (*changes(before, now), *weakened(before, now).values())


def decode_changes(encoded: str) -> dict[str, Any]:
    return msgspec.json.decode(encoded or "{}", type=dict[str, Any])


def check_changeable(options: LaunchOptions) -> None:
    """Raises OptionsError for an option that needs a restart."""
    for row in OPTIONS.values():
        if not row.changeable and value_of(options, row) != value_of(UNSET, row):
            raise OptionsError(f"--{row.name} cannot be changed at run time: pass it at the next start")
        row.check(value_of(options, row))


def changed(spec: ClusterSpec, options: LaunchOptions | str) -> ClusterSpec:
    """The spec of a running cluster with these options, which may be encoded. Raises OptionsError."""
    options = options_from(decode_changes(options)) if isinstance(options, str) else options
    check_changeable(options)
    return _merged(spec, options)


def _merged(spec: ClusterSpec, options: LaunchOptions) -> ClusterSpec:
    check_cluster_version(options, spec)
    spec = msgspec.structs.replace(spec, has_history=spec.history is not None)  # older specs lack the field
    return merged(spec, options, Path(cluster_directory(spec)))


def _location(spec: ClusterSpec) -> str:
    plan = stored_history(spec).backups
    return plan.directory if plan else ""
