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
from etcray.protocol.spec import (
    BackupPlan,
    ClusterSpec,
    EarlierLaunch,
    Launch,
    Settings,
    cluster_directory,
    stored_history,
)
from etcray.protocol.tuning import DEFAULT_TUNING
from etcray.support.quantities import OFF, show_seconds
from etcray_storage.files import urls

SETTINGS: Final = tuple(row for row in OPTIONS.values() if row.stored and row.name != "nodes")
"""The options that `Settings` holds. The log has the number of members in its member list."""
EARLIER_LAUNCHES_MAX: Final = 32
_NOT_STORED: Final = "warning: the options of an earlier start without a quorum are not stored"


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
        earlier_launches=() if stored is None else _launches_up_to(stored),
        launch_changes=() if stored is None else announced(stored, spec),
    )


def _launches_up_to(stored: ClusterSpec) -> tuple[EarlierLaunch, ...]:
    if not stored.earlier_launches:
        return (EarlierLaunch(stored.launch_id),)
    logged, *later = *stored.earlier_launches, EarlierLaunch(stored.launch_id, stored.launch_options)
    if len(later) >= EARLIER_LAUNCHES_MAX:  # a service manager repeats the same start without end
        options = [one.options for one in later]
        spare = (at for at, one in enumerate(options) if not one or one in options[at + 1 :])
        del later[next(spare, 0)]
    return (logged, *later)


def with_launch(logged: ClusterSpec, launched: Launch, *, is_complete: bool) -> Settings:
    """Apply the options of a start to the log's settings, after those of earlier starts that had no quorum.
    If the log's record `is_complete`, the announced changes are computed against it. Otherwise they stay as
    the start computed them against `cluster.json`. Raises OptionsError."""
    spec, warnings = _with_earlier(logged, launched.earlier_launches)
    spec = _with_options(spec, launched.launch_options)
    lines = announced(logged, spec) if is_complete else launched.launch_changes
    return msgspec.structs.replace(
        spec.settings,
        authority=client_tls.authority_for(spec),
        launch_id=launched.launch_id,
        launch_changes=(*warnings, *lines),
    )


def _with_earlier(logged: ClusterSpec, earlier: tuple[EarlierLaunch, ...]) -> tuple[ClusterSpec, list[str]]:
    """Apply the starts that follow the log's, and warn of those that are left out. If the log's start is not
    among them, it was made from other disks and may be the newest, so none is applied."""
    ids, warnings = [one.id for one in earlier], []
    if logged.launch_id not in ids:
        names = sorted({name for one in earlier for name in decode_changes(one.options)})
        flags = ", ".join(f"--{name.replace('_', '-')}" for name in names)
        warning = f"{_NOT_STORED}, because the cluster has also started without this disk: {flags}"
        return logged, [warning] if names else []
    spec = logged
    for one in earlier[ids.index(logged.launch_id) + 1 :]:
        try:
            spec = _with_options(spec, one.options)
        except OptionsError as error:
            warnings.append(f"{_NOT_STORED}: {error}")
    return spec, list(dict.fromkeys(warnings))


def _with_options(spec: ClusterSpec, encoded: str) -> ClusterSpec:
    options = options_from(decode_changes(encoded))
    return transports.kept_private(_merged(spec, options), options.transport)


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
