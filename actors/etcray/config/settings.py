"""A cluster's stored settings, printed as values of the options that set them."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

import msgspec

from etcray.config import client_tls, upkeep
from etcray.config.history_options import stored_history
from etcray.config.option_table import OPTIONS
from etcray.protocol.spec import BackupPlan, ClusterSpec
from etcray.protocol.tuning import DEFAULT_TUNING
from etcray.support.quantities import OFF, show_seconds
from etcray_storage import urls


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
        **upkeep.settings(spec.upkeep),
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


def _location(spec: ClusterSpec) -> str:
    plan = stored_history(spec).backups
    return plan.directory if plan else ""
