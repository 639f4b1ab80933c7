"""Changing the settings of a running cluster: `etcray config set` and `Cluster.configure`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from etcray.config import history_options
from etcray.config.option_table import LaunchOptions
from etcray.config.settings import changed, encode_changes
from etcray.errors import CommandFailedError, NotReadyError
from etcray.launching.facts import Disks, Facts
from etcray.launching.inspection import gathering
from etcray.launching.inspection.inquiry import Inquiry
from etcray.launching.launch import accepted
from etcray.launching.preparation.shared_directory import check_shared
from etcray.launching.rules import wording
from etcray.operations import unmatched_prefixes
from etcray.protocol.spec import ClusterSpec, cluster_directory, decode_spec, stored_history
from etcray.protocol.status import ClusterStatus
from etcray.runtime import ray_runtime
from etcray.runtime.inventory import Nodes
from etcray.support.release import VERSION


def reconfigure(supervisor: Any, status: ClusterStatus, options: LaunchOptions, seconds: float) -> list[str]:
    """Needs a connection to Ray. Returns a line for each changed setting, once the change is committed and
    all actors that serve have it. Raises OptionsError, or another ClusterError."""
    before = decode_spec(_answer(supervisor.spec.remote(), seconds))
    checked = changed(before, options)
    _check_supervisor(options, status)
    _check_one_release(before, checked, status)
    machines = {one.ray_node: one.node for one in status.members if one.ready and not one.is_silent}
    notes = _check_backup_location(before, checked, machines)
    notes += sorted({*history_options.notes(checked)} - {*history_options.notes(before)})
    call = supervisor.change_settings.remote(encode_changes(options, checked), seconds)
    lines, problem = _answer(call, seconds + ray_runtime.STATUS_SECONDS)
    if problem:
        raise CommandFailedError(problem)
    old, new = stored_history(before), stored_history(checked)
    redacted = [one for one in new.redact if one not in old.redact]
    retained = [rule[0] for rule in new.retention_prefixes if rule not in old.retention_prefixes]
    return [*lines, *notes, *unmatched_prefixes.warnings_of(redacted, retained, status)]


def _check_supervisor(options: LaunchOptions, status: ClusterStatus) -> None:
    """A supervisor of 0.3 does not know retention by prefix. An editable install keeps its old number, so
    this process's own version passes."""
    version = status.supervisor.version
    if options.history_retention_prefix and version != VERSION and version.startswith("0.3."):
        raise CommandFailedError(
            f"nothing was changed: --history-retention-prefix needs etcray 0.4, and the cluster runs "
            f"{version}. Install 0.4 on its machines, and run `etcray restart`"
        )


def _check_one_release(before: ClusterSpec, spec: ClusterSpec, status: ClusterStatus) -> None:
    """An actor of 0.3 would ignore retention by prefix, and drop what a prefix is meant to keep."""
    added = {*stored_history(spec).retention_prefixes} - {*stored_history(before).retention_prefixes}
    if added and len(status.versions) > 1:
        raise CommandFailedError(
            "nothing was changed: --history-retention-prefix needs one version of etcray in all actors. "
            "Finish the upgrade with `etcray restart`"
        )


def _check_backup_location(before: ClusterSpec, spec: ClusterSpec, machines: Nodes) -> list[str]:
    """A new location passes the checks of a start, which may take 15 s. `machines` are those of the members.
    Raises OptionsError or ClusterRunningError."""
    if not (location := gathering.location_of(spec)):
        return []
    from etcray_storage.backup.receipts import key_of  # imports Arrow

    if key_of(location) == key_of(gathering.location_of(before)):
        return []
    check_shared(location, machines)
    facts = Facts(
        LaunchOptions(name=spec.name), Path(cluster_directory(spec)), spec, disks=Disks(stored=spec)
    )
    facts = gathering.with_backups(facts._replace(is_reconfiguration=True))
    return list(wording.notes_of(accepted(Inquiry(facts, lambda _waiting: None).decide())))


def _answer(call: Any, seconds: float) -> Any:
    answers = ray_runtime.wait_for([call], seconds)
    if not answers:
        raise NotReadyError("the supervisor did not answer: see `etcray status`, and try again")
    return answers[0]
