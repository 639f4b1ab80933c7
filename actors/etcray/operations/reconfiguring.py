"""Changing the settings of a running cluster: `etcray config set` and `Cluster.configure`."""

from __future__ import annotations

from typing import Any

from etcray.config.option_table import LaunchOptions
from etcray.config.settings import changed, encode_changes
from etcray.errors import CommandFailedError, NotReadyError
from etcray.protocol.spec import decode_spec
from etcray.runtime import ray_runtime


def reconfigure(supervisor: Any, options: LaunchOptions, seconds: float) -> list[str]:
    """Needs a connection to Ray. Returns a line for each changed setting, once the change is committed and
    all actors that serve have it. Raises OptionsError, or another ClusterError."""
    if not _answer(ray_runtime.has_attribute(supervisor, "change_settings"), seconds):
        raise CommandFailedError("the cluster runs an older version of etcray: `etcray restart` upgrades it")
    checked = changed(decode_spec(_answer(supervisor.spec.remote(), seconds)), options)
    call = supervisor.change_settings.remote(encode_changes(options, checked), seconds)
    lines, problem = _answer(call, seconds + ray_runtime.STATUS_SECONDS)
    if problem:
        raise CommandFailedError(problem)
    return list(lines)


def _answer(call: Any, seconds: float) -> Any:
    answers = ray_runtime.wait_for([call], seconds)
    if not answers:
        raise NotReadyError("the supervisor did not answer: see `etcray status`, and try again")
    return answers[0]
