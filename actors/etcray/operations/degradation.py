"""Lists why a cluster's healing or backups are degraded, for `etcray status --require`.

What cannot be checked counts as degraded.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from etcray.protocol.gateway_view import GatewayView
from etcray.protocol.history import BackupStatus
from etcray.protocol.status import ClusterStatus
from etcray.support.quantities import show_time

UNSUPERVISED: Final = (
    "the supervisor does not answer, as when Ray's head is down or was restarted, so nothing is restarted or "
    "replaced"
)
_NO_HISTORY: Final = "the cluster has no history, which makes the backups"
_HISTORY_DOWN: Final = "the history is down, so no backups are made"


class Degraded(NamedTuple):
    """The reasons, as sentences. Both lists are empty if all is well."""

    healing: list[str]
    backups: list[str]


def of_status(status: ClusterStatus) -> Degraded:
    history = status.history
    if history is None:
        backups = [_NO_HISTORY]
    elif status.is_history_down:
        backups = [_HISTORY_DOWN]
    else:
        backups = list(_of_backups(history.backup))
    return Degraded(list(filter(None, _of_healing(status))), backups)


def of_view(view: GatewayView) -> Degraded:
    """For a cluster whose supervisor does not answer."""
    if view.history is None:
        return Degraded([UNSUPERVISED], [_NO_HISTORY])
    if not view.history.answers:
        return Degraded([UNSUPERVISED], [f"the history is unavailable: {view.history.problem}"])
    return Degraded([UNSUPERVISED], list(_of_backups(view.history.backup)))


def _of_healing(status: ClusterStatus) -> Iterator[str]:
    yield status.ray_warning
    yield status.quorum_warning
    for member in status.members:
        if member.phase != "serving" or member.unreachable:
            yield f"{member.name} is {member.phase}" + f": {member.explanation}" * bool(member.explanation)
    yield status.membership
    yield "the history is down" if status.is_history_down else status.history_warning


def _of_backups(newest: BackupStatus | None) -> Iterator[str]:
    if newest is None:
        yield "no backups are scheduled: see --backup-dir"
        return
    if newest.problem:
        yield f"the last backup failed: {newest.problem}"
    elif not newest.time_ms:
        yield "no backup was made yet"
    if newest.is_overdue:
        yield f"a backup is overdue: the newest is from {show_time(newest.time_ms)}"
    if newest.warning:
        yield newest.warning
