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
from etcray.launching.rules import wording
from etcray.operations import redactions
from etcray.protocol.spec import ClusterSpec, cluster_directory, decode_spec, stored_history
from etcray.protocol.status import ClusterStatus
from etcray.runtime import ray_runtime


def reconfigure(supervisor: Any, status: ClusterStatus, options: LaunchOptions, seconds: float) -> list[str]:
    """Needs a connection to Ray. Returns a line for each changed setting, once the change is committed and
    all actors that serve have it. Raises OptionsError, or another ClusterError."""
    before = decode_spec(_answer(supervisor.spec.remote(), seconds))
    checked = changed(before, options)
    _check_one_release(before, checked, status)
    notes = _check_backup_location(before, checked)
    notes += sorted({*history_options.notes(checked)} - {*history_options.notes(before)})
    call = supervisor.change_settings.remote(encode_changes(options, checked), seconds)
    lines, problem = _answer(call, seconds + ray_runtime.STATUS_SECONDS)
    if problem:
        raise CommandFailedError(problem)
    added = [one for one in stored_history(checked).redact if one not in stored_history(before).redact]
    return [*lines, *notes, *redactions.warnings_of(added, status)]


def _check_one_release(before: ClusterSpec, spec: ClusterSpec, status: ClusterStatus) -> None:
    """An actor of 0.3 would ignore retention by prefix, and drop what a prefix is meant to keep."""
    added = {*stored_history(spec).retention_prefixes} - {*stored_history(before).retention_prefixes}
    if added and len(status.versions) > 1:
        raise CommandFailedError(
            "nothing was changed: --history-retention-prefix needs one version of etcray in all actors. "
            "Finish the upgrade with `etcray restart`"
        )


def _check_backup_location(before: ClusterSpec, spec: ClusterSpec) -> list[str]:
    """A new location passes the check of a start, which may take 15 s. Raises ClusterRunningError."""
    if not (location := gathering.location_of(spec)):
        return []
    from etcray_storage.backup.receipts import key_of  # imports Arrow

    if key_of(location) == key_of(gathering.location_of(before)):
        return []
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
