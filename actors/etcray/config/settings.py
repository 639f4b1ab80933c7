"""A cluster's stored settings, printed as values of the options that set them."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

import msgspec

from etcray.config import client_auth, client_tls
from etcray.config.option_table import OPTIONS
from etcray.config.upkeep import PERIODIC, REVISION
from etcray.protocol.spec import HISTORY_REPLICAS, BackupPlan, ClusterSpec, HistorySpec
from etcray.protocol.tuning import DEFAULT_TUNING
from etcray.supervisor.placement.matching import ANY
from etcray.support.quantities import OFF, show_bytes, show_seconds


def settings_of(spec: ClusterSpec) -> dict[str, str]:
    """By option, without the dashes in front."""
    upkeep, tuning = spec.upkeep, msgspec.to_builtins(spec.tuning)
    by_revision = upkeep.keep_revisions > 0
    kept = str(upkeep.keep_revisions) if by_revision else show_seconds(upkeep.keep_seconds)
    numbers = [
        f"{name}={value}"
        for name, value in tuning.items()
        if name != "durability" and value != getattr(DEFAULT_TUNING, name)
    ]
    return {
        "nodes": str(spec.nodes),
        **{row.name: row.show(attrgetter(row.setting)(spec)) for row in OPTIONS.values() if row.setting},
        "transport": str(spec.transport),
        "cluster-version": str(upkeep.cluster_version),
        "durability": str(tuning["durability"]),
        "tune": ",".join(numbers),
        "heartbeat-interval": str(spec.timing.heartbeat_ms),
        "election-timeout": str(spec.timing.election_ms),
        "quota-backend-bytes": show_bytes(upkeep.quota_bytes) if upkeep.quota_bytes else OFF,
        "quota-prefix": ",".join(f"{prefix}={show_bytes(size)}" for prefix, size in upkeep.prefix_quotas),
        "auto-compaction-mode": REVISION if by_revision else PERIODIC,
        "members-on": ",".join(spec.placement.members_on) or ANY,
        "gateways-on": ",".join(spec.placement.gateways_on) or ANY,
        "leader-on": ",".join(spec.placement.leader_on) or ANY,
        "zone-label": spec.placement.zone_label,
        "auto-compaction-retention": kept if by_revision or upkeep.keep_seconds else "0",
        **client_tls.settings(spec.client_tls),
        **client_auth.settings(spec.client_auth),
        **_retention(spec.history or spec.history_before),
    }


def _retention(history: HistorySpec | None) -> dict[str, str]:
    seconds = history.retention_seconds if history else None
    revisions = history.retention_revisions if history else None
    size = history.retention_bytes if history else None
    audit = history.audit_bytes if history else None
    return {
        "history-retention-age": OFF if seconds is None else show_seconds(seconds),
        "history-retention-revisions": OFF if revisions is None else str(revisions),
        "history-retention-bytes": OFF if size is None else show_bytes(size),
        "history-replicas": str(history.replicas if history else HISTORY_REPLICAS),
        "history-redact": ",".join(history.redact if history else ()),
        "audit": OFF if audit is None else show_bytes(audit),
        **_backups(history.backups if history else None),
    }


def _backups(plan: BackupPlan | None) -> dict[str, str]:
    if plan is None:
        return {"backup-dir": OFF}
    return {
        "backup-dir": plan.directory,
        "backup-every": show_seconds(plan.every_seconds),
        "backup-keep": OFF if plan.keep is None else str(plan.keep),
    }


def changes(before: ClusterSpec, now: ClusterSpec) -> Iterator[str]:
    """What a launch has changed, a line for each: stored settings outlive the command that made them."""
    old = settings_of(before)
    for option, value in settings_of(now).items():
        if value != old.get(option, ""):
            was, is_now = (text or "not set" for text in (old.get(option, ""), value))
            yield f"--{option} is now {is_now}; it was {was}"
