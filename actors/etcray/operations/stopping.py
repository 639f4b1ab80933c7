"""Decides whether a stop would lose data, because an autoscaler removes idle nodes with their disks."""

from __future__ import annotations

from pathlib import PurePath
from typing import Final

from etcray.config.restore_options import DRILLS
from etcray.protocol.member import decode_status
from etcray.protocol.spec import member_actor_name
from etcray.protocol.status import ClusterStatus
from etcray.runtime import ray_runtime

ANSWER_SECONDS: Final = 5.0


def loss_by_stop(status: ClusterStatus) -> str:
    """What a stop may lose; empty if no member is on an autoscaled node, or the backups have every write.
    Needs a connection to Ray."""
    is_drill = any(DRILLS in PurePath(member.data_directory).parts for member in status.members)
    if not status.autoscaled_members or is_drill:
        return ""
    revision = max([_revision_of_leader(status), *(member.revision for member in status.members)])
    if revision == 1:  # nothing was ever written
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


def _revision_of_leader(status: ClusterStatus) -> int:
    """The status lacks the writes since the supervisor's last poll. Returns 0 if no leader answers."""
    name = next((member.name for member in status.members if member.id == status.leader), None)
    if name is None or (leader := ray_runtime.find_actor(member_actor_name(status.name, name))) is None:
        return 0
    answers = ray_runtime.wait_for([leader.status.remote()], ANSWER_SECONDS)
    return decode_status(answers[0]).revision if answers else 0
