"""Finds an `etcray up` process on this machine that runs another version than its cluster."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from etcray.health import kinds
from etcray.protocol.conditions import Condition
from etcray.protocol.status import ClusterStatus
from etcray.runtime import run_file
from etcray.runtime.run_file import RunRecord

UPGRADE_SECONDS: Final = 60.0
"""How long a rolling restart waits for the launcher to load the new version."""
POLL_SECONDS: Final = 0.2


def outdated(status: ClusterStatus) -> RunRecord | None:
    """The launcher's record, if all actors run one version and the launcher runs another."""
    record = run_file.read(status.name)
    if record is None or not record.is_command or not record.launcher_lives or len(status.versions) > 1:
        return None
    if set(record.endpoints).isdisjoint(status.endpoints):  # it launched another cluster of this name
        return None
    return record if record.version != status.supervisor.version else None


def wait_for_upgrade(status: ClusterStatus, report: Callable[[str], None]) -> RunRecord | None:
    """As `outdated`, after the launcher has had the time to upgrade itself."""
    if (record := outdated(status)) is not None:
        report(f"waiting for `etcray up` (process {record.process_id}) to load the new version")
    deadline = time.monotonic() + UPGRADE_SECONDS
    while (record := outdated(status)) is not None and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    return record


def condition_of(record: RunRecord) -> Condition:
    """It is a warning only if the cluster depends on the launcher, which restarts its own Ray."""
    version = record.version or "of an unknown version"
    message = f"the cluster's `etcray up` (process {record.process_id}) still runs etcray {version}"
    replace = (
        "Its output or up.log may say why. Correct that, and repeat `etcray restart`. Otherwise, replace"
    )
    if record.ray_directory:
        return kinds.LAUNCHER_OUTDATED.found(
            f"{message}, and may be unable to restart its Ray after a failure",
            advice=f"{replace} it when clients can do without the cluster for a moment: run "
            f"`etcray down --name {record.name}` and then your `etcray up` command, or restart its service. "
            "That ends the programs that use its Ray, such as `map` jobs",
        )
    return kinds.VERSIONS_DIFFER.found(
        message,
        advice=f"{replace} it: run `kill -9 {record.process_id}`, which leaves the cluster serving. Then "
        "run your `etcray up` command again, unless a service manager does",
    )
