"""The rolling restart: restarts every process of a cluster, one at a time, while it serves clients.

The new processes import the version that is installed now, which is how a cluster is upgraded. The supervisor
comes first, because it creates the others; then the followers, the leader after a leadership transfer, the
gateways and the history. A process is stopped only once the previous one serves again and has caught up.
The cluster's `etcray up` then loads the new version by itself; see `cli.cluster.upgrading`.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, Protocol

from etcray.config.options import raise_warning
from etcray.errors import ClusterError, NotReadyError
from etcray.operations import launchers
from etcray.protocol.spec import (
    gateway_actor_name,
    history_actor_name,
    member_actor_name,
    supervisor_actor_name,
)
from etcray.protocol.status import ActorReport, ClusterStatus, HistoryReport, MemberReport
from etcray.runtime import ray_deaths, ray_runtime
from etcray.support.event_log import PLANNED_STOP, add_to_failure_log
from etcray_storage.protocol import versions

POLL_SECONDS: Final = 0.2
STOP_SECONDS: Final = 15.0
"""How long an actor may take to stop cleanly."""
LAG_MAX: Final = 100
"""A member counts as caught up if it lags by at most this many entries. Under load some are always in
flight."""


class Cluster(Protocol):
    """The part of `etcray.Cluster` that a restart uses."""

    @property
    def name(self) -> str: ...

    def status(self) -> ClusterStatus: ...

    def move_leader(self, member: int, /) -> object: ...

    def configure(self, *, hold_cluster_version: bool) -> object: ...


def restart(cluster: Cluster, seconds: float, report: Callable[[str], None], *, holds: bool = False) -> None:
    """Restart each process in turn; this needs a connection to Ray. Raises NotReadyError if the cluster is
    not whole within `seconds`, or if a process does not serve again within that time, and leaves the rest
    running. With `holds`, the supervisor does not raise the cluster version."""
    status = _wait_until_whole(cluster, seconds, report)
    raises = not holds and not status.is_version_held and status.cluster_version < versions.NEWEST
    if raises:
        report(raise_warning(status.cluster_version))
    if holds:
        cluster.configure(hold_cluster_version=True)
    _announce(status, ray_deaths.SUPERVISOR, status.supervisor.process_id)
    _end(cluster, "the supervisor", supervisor_actor_name(cluster.name), report, is_kept_by_ray=True)
    before = status.supervisor.process_id
    _wait(cluster, "the supervisor", seconds, lambda now: now.supervisor.process_id not in (0, before))
    members = sorted(status.members, key=lambda member: member.id == status.leader)
    for member in members:
        now = _wait(cluster, "the cluster", seconds, lambda now: not _missing(now))
        if member.id == now.leader and len(members) > 1:
            others = [one for one in now.members if one.id != member.id and not one.learner]
            if others:
                report(f"{member.name} transfers leadership to {others[0].name}")
                cluster.move_leader(others[0].id)
        _replace(cluster, member, member_actor_name(cluster.name, member.name), seconds, report)
    for gateway in status.gateways:
        key = gateway.name.removeprefix("gateway").removeprefix("-")
        if _is_listed(cluster.status(), gateway):
            _replace(cluster, gateway, gateway_actor_name(cluster.name, key), seconds, report)
    for name in [copy.name for copy in reversed(status.histories)]:  # the standbys first
        copy = next((now for now in cluster.status().histories if now.name == name), None)
        if copy is not None and copy.phase in ("opening", "serving"):
            _replace(cluster, copy, history_actor_name(cluster.name, copy.name), seconds, report)
    if raises:
        _wait(
            cluster,
            "the new cluster version",
            seconds,
            lambda now: now.cluster_version >= now.supported_version,
        )
    if (launcher := launchers.wait_for_upgrade(cluster.status(), report)) is not None:
        report(f"warning: {launchers.condition_of(launcher).text}")


def _missing(status: ClusterStatus) -> str:
    """Name what does not serve. The result is empty if a member can be restarted without losing a quorum."""
    away = ", ".join(member.name for member in status.members if not _is_there(member))
    return away or ("" if status.serving else "the cluster")


def _wait_until_whole(cluster: Cluster, seconds: float, report: Callable[[str], None]) -> ClusterStatus:
    """Wait out an election, or the restart of a member."""
    deadline, told = time.monotonic() + seconds, ""
    while missing := _missing(status := cluster.status()):
        if time.monotonic() >= deadline:
            raise NotReadyError(
                f"waited {seconds:.0f} s for {missing} to serve; nothing was restarted. See `etcray status "
                f"--name {cluster.name}`"
            )
        if missing != told:
            report(f"waiting for {missing} to serve")
            told = missing
        time.sleep(POLL_SECONDS)
    return status


def _replace(
    cluster: Cluster, old: ActorReport, actor: str, seconds: float, report: Callable[[str], None]
) -> None:
    # It may have crashed and been restarted since the rolling restart began.
    before = cluster.status()
    earlier = {old.process_id, *(now.process_id for now in before.actors if now.name == old.name)}
    _announce(before, old.name, old.process_id)
    _end(cluster, old.name, actor, report)

    def is_back(status: ClusterStatus) -> bool:
        if isinstance(old, HistoryReport) and old.is_usable and old.role == "standby":
            is_usable = {copy.name: copy.is_usable for copy in status.histories}
            if not is_usable.get(old.name, True):  # it has to serve while the active copy restarts
                return False
        return not _is_listed(status, old) or any(
            now.name == old.name and now.process_id not in earlier and _is_there(now) for now in status.actors
        )

    _wait(cluster, old.name, seconds, is_back)


def _is_listed(status: ClusterStatus, actor: ActorReport) -> bool:
    """A gateway may be stopped during the restart, because its machine is idle or gone, and a surplus copy of
    the history may be removed."""
    return isinstance(actor, MemberReport) or any(now.name == actor.name for now in status.actors)


def _is_there(actor: ActorReport) -> bool:
    is_behind = isinstance(actor, MemberReport) and (not actor.ready or actor.lag > LAG_MAX)
    return actor.phase == "serving" and bool(actor.process_id) and not is_behind


def _announce(status: ClusterStatus, name: str, process_id: int) -> None:
    """Say that the end of this process is no failure."""
    add_to_failure_log(time.time(), "restart", PLANNED_STOP, {"process": process_id})
    supervisor = ray_runtime.find_actor(supervisor_actor_name(status.name))
    if supervisor is not None and status.supervisor.takes_restart_plans:
        ray_runtime.wait_for([supervisor.plan_restart.remote(name)], ray_runtime.STATUS_SECONDS)


def _end(
    cluster: Cluster, who: str, actor: str, report: Callable[[str], None], *, is_kept_by_ray: bool = False
) -> None:
    handle = ray_runtime.find_actor(actor)
    if handle is None:
        raise NotReadyError(f"{who} is not running: see `etcray status --name {cluster.name}`")
    report(f"restarting {who}")
    if not is_kept_by_ray:  # a clean stop: a gateway finishes its requests and sends its clients elsewhere
        ray_runtime.wait_for([handle.stop.remote()], STOP_SECONDS)
    ray_runtime.end_actor(handle, is_kept=is_kept_by_ray)


def _wait(
    cluster: Cluster, who: str, seconds: float, is_there: Callable[[ClusterStatus], bool]
) -> ClusterStatus:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        try:
            status = cluster.status()
        except ClusterError:  # the supervisor is restarting
            status = None
        if status is not None and is_there(status):
            return status
        time.sleep(POLL_SECONDS)
    raise NotReadyError(
        f"{who} is not serving again after {seconds:.0f} s: see `etcray status` and `etcray logs`"
    )
