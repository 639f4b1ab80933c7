"""Changing the settings of a running cluster: `etcray config set` and `Cluster.configure`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from etcray.errors import CommandFailedError, NotReadyError, OptionsError
from etcray.launching import history_options
from etcray.launching.option_table import OPTIONS, UNSET, LaunchOptions, value_of, with_value
from etcray.launching.options import check_cluster_version, upkeep_of
from etcray.launching.settings import changes, settings_of
from etcray.protocol.spec import ClusterSpec, cluster_directory, decode_spec, encode_spec
from etcray.runtime import ray_runtime


def check_changeable(options: LaunchOptions) -> None:
    """Raises OptionsError for an option that needs a restart."""
    for row in OPTIONS.values():
        if not row.changeable and value_of(options, row) != value_of(UNSET, row):
            raise OptionsError(f"--{row.name} cannot be changed at run time: pass it at the next start")
        row.check(value_of(options, row))


def reconfigured(spec: ClusterSpec, options: LaunchOptions) -> ClusterSpec:
    """Raises OptionsError."""
    check_changeable(options)
    check_cluster_version(options, spec)
    history_options.check(options, has_history=spec.history is not None)
    if options.auto_compaction_mode is None:
        options = with_value(options, ["auto_compaction_mode"], settings_of(spec)["auto-compaction-mode"])
    history = spec.history
    if history is not None:
        chosen = history_options.compose_history(options, spec, Path(cluster_directory(spec)))
        history = chosen and msgspec.structs.replace(chosen, pin=history.pin)
    return msgspec.structs.replace(spec, upkeep=upkeep_of(options, spec.upkeep), history=history)


def reconfigure(supervisor: Any, options: LaunchOptions, seconds: float) -> list[str]:
    """Needs a connection to Ray. Returns a line for each changed setting, once all actors that serve have it.
    Raises OptionsError, or another ClusterError."""
    if not hasattr(supervisor, "configure"):
        raise CommandFailedError("the cluster runs an older version of etcray: `etcray restart` upgrades it")
    before = decode_spec(_answer(supervisor.spec.remote(), seconds))
    after = reconfigured(before, options)
    call = supervisor.configure.remote(encode_spec(before), encode_spec(after), seconds)
    if problem := _answer(call, seconds + ray_runtime.STATUS_SECONDS):
        raise CommandFailedError(problem)
    return list(changes(before, after))


def _answer(call: Any, seconds: float) -> Any:
    answers = ray_runtime.wait_for([call], seconds)
    if not answers:
        raise NotReadyError("the supervisor did not answer: see `etcray status`, and try again")
    return answers[0]
