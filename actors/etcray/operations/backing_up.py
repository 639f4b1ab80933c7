"""Requests backups from the active copy of the history. Paths refer to that copy's machine."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from etcray.errors import CommandFailedError, OptionsError
from etcray.launching.inspection.gathering import location_of
from etcray.protocol.history import BackupReply, decode_backup_reply
from etcray.protocol.spec import (
    HISTORY_NAME,
    decode_spec,
    history_actor_name,
    supervisor_actor_name,
)
from etcray.protocol.status import ClusterStatus, decode_status
from etcray.runtime import ray_runtime
from etcray.runtime.ray_runtime import STATUS_SECONDS
from etcray.support.job_paths import is_object_url

HISTORY_START_SECONDS: Final = 60.0


def wait_for_history(status: Callable[[], ClusterStatus]) -> None:
    """Waits up to `HISTORY_START_SECONDS` for the history, which may still start after a launch returns."""
    deadline = time.monotonic() + HISTORY_START_SECONDS
    while time.monotonic() < deadline:
        history = status().history
        if history is None or history.phase in ("serving", "refused"):
            return
        time.sleep(0.1)


def wait_for_continuous_backups(status: Callable[[], ClusterStatus]) -> None:
    """Runs before a stop. A history that is still starting cannot make the last backup, so this waits up to
    `HISTORY_START_SECONDS` for it. Logs a warning if the last writes will probably not be backed up."""
    deadline = time.monotonic() + HISTORY_START_SECONDS
    while (history := (now := status()).history) is not None and history.backup_directory:
        if warning := last_backup_warning(now, has_waited=time.monotonic() > deadline):
            logging.getLogger("etcray").warning(warning)
            break
        if history.backup_time_ms and history.phase == "serving":
            break
        time.sleep(0.1)


def last_backup_warning(status: ClusterStatus, *, has_waited: bool = False) -> str:
    """Says why a stop now would probably not make its backup; empty if it would, or has none to make."""
    history = status.history
    if history is None or not history.backup_directory:
        return ""
    if history.backup_problem:
        why = history.backup_problem
    elif not status.leader:
        why = "there is no leader"
    elif status.is_history_down:
        why = "the history does not run"
    elif has_waited:
        why = "the first backup is not finished"
    else:
        return ""
    return f"warning: the last writes may not be in {history.backup_directory}: {why}"


def _active_copy(cluster: str) -> Any:
    """The actor handle of the active copy, or None."""
    supervisor = ray_runtime.find_actor(supervisor_actor_name(cluster))
    answers = ray_runtime.wait_for([supervisor.status.remote()] if supervisor else [], STATUS_SECONDS)
    history = decode_status(answers[0]).history if answers else None
    return ray_runtime.find_actor(history_actor_name(cluster, history.name if history else HISTORY_NAME))


def scheduled_location(cluster: str) -> str:
    """The cluster's `--backup-dir`. Raises OptionsError if it has none."""
    supervisor = ray_runtime.find_actor(supervisor_actor_name(cluster))
    answers = ray_runtime.wait_for([supervisor.spec.remote()] if supervisor else [], STATUS_SECONDS)
    if not answers or not (location := location_of(decode_spec(answers[0]))):
        raise OptionsError(f"no --backup-dir of cluster {cluster} is known: name the directory")
    return location


def back_up(cluster: str, directory: str, keep: int | None = None, *, take_over: bool = False) -> BackupReply:
    """Make a backup and wait until it is complete. Needs a connection to Ray. Raises CommandFailedError."""
    if keep is not None and keep < 1:
        raise OptionsError(f"--keep must be at least 1, not {keep}")
    history = _active_copy(cluster)
    if history is None:
        raise CommandFailedError(
            f"the history of cluster {cluster} is not running, and backups need it: see `etcray status`. "
            "`etcdctl snapshot save` works without the history"
        )
    path = directory if is_object_url(directory) else str(Path(directory).expanduser().absolute())
    method = history.take_over_backups if take_over else history.backup
    answer = ray_runtime.answer_of(method.remote(path, keep))
    if answer is None:
        raise CommandFailedError("backup failed: the history stopped. Try again in a moment")
    reply = decode_backup_reply(answer)
    if reply.problem:
        raise CommandFailedError(f"backup failed: {reply.problem}")
    return reply
