"""Decides whether a stop would lose data, because an autoscaler removes idle nodes with their disks."""

from __future__ import annotations

from etcray.protocol.status import ClusterStatus


def loss_by_stop(status: ClusterStatus) -> str:
    """What a stop may lose; empty if no member is on an autoscaled node, or the backups have every write."""
    revision = max((member.revision for member in status.members), default=0)
    if not status.autoscaled_members or revision == 1:  # nothing was ever written
        return ""
    history = status.history
    if history is None or not history.backup_directory:
        why = "it has no --backup-dir"
    elif history.backup_problem:
        why = f"its backups fail: {history.backup_problem}"
    elif history.backup_is_continuous and status.leader and not status.is_history_down:
        return ""  # the stop makes the last backup
    elif 0 < revision <= history.backup_revision:
        return ""
    else:
        why = f"its backups lack the revisions after {history.backup_revision}; `etcray backup` adds them"
    return (
        f"once cluster {status.name} is stopped, Ray's autoscaler may remove the nodes of "
        f"{', '.join(status.autoscaled_members)} with their disks, and {why}"
    )
