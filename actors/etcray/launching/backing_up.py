"""Asking the history for a backup. It writes to a directory on its own machine."""

from __future__ import annotations

from pathlib import Path

from etcray.errors import CommandFailedError
from etcray.protocol.history import BackupReply, decode_backup_reply
from etcray.protocol.spec import history_actor_name
from etcray.runtime import ray_runtime


def back_up(cluster: str, directory: str) -> BackupReply:
    """Needs a connection to Ray. Waits until the backup is complete. Raises CommandFailedError."""
    history = ray_runtime.find_actor(history_actor_name(cluster))
    if history is None:
        raise CommandFailedError(
            f"the history of cluster {cluster} is not running, and backups need it: see `etcray status`. "
            "`etcdctl snapshot save` works without the history"
        )
    answer = ray_runtime.answer_of(history.backup.remote(str(Path(directory).expanduser().absolute())))
    if answer is None:
        raise CommandFailedError("backup failed: the history stopped. Try again in a moment")
    reply = decode_backup_reply(answer)
    if reply.problem:
        raise CommandFailedError(f"backup failed: {reply.problem}")
    return reply
