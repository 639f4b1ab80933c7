"""Changing the settings of a running cluster: `etcray config set` and `Cluster.configure`."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.config.option_table import OPTIONS, UNSET, LaunchOptions, value_of
from etcray.config.options import check_cluster_version, merged
from etcray.config.settings import changes
from etcray.errors import CommandFailedError, NotReadyError, OptionsError
from etcray.protocol.erasing import EraseReply, EraseRequest, StoredErasure
from etcray.protocol.spec import ClusterSpec, cluster_directory, decode_spec, encode_spec
from etcray.runtime import ray_runtime

STORED_ERASURES_MAX: Final = 1_000
"""The spec keeps this many of the newest erasures. An erasure is needed there only until the members have
compacted its revision."""
STORE_ATTEMPTS: Final = 5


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
    spec = msgspec.structs.replace(spec, has_history=spec.history is not None)  # older specs lack the field
    return merged(spec, options, Path(cluster_directory(spec)))


def reconfigure(supervisor: Any, options: LaunchOptions, seconds: float) -> list[str]:
    """Needs a connection to Ray. Returns a line for each changed setting, once all actors that serve have it.
    Raises OptionsError, or another ClusterError."""
    before = decode_spec(_answer(supervisor.spec.remote(), seconds))
    after = reconfigured(before, options)
    call = supervisor.configure.remote(encode_spec(before), encode_spec(after), seconds)
    if problem := _answer(call, seconds + ray_runtime.STATUS_SECONDS):
        raise CommandFailedError(problem)
    return list(changes(before, after))


def with_erasure(spec: ClusterSpec, request: EraseRequest, reply: EraseReply) -> ClusterSpec:
    assert spec.history is not None, f"cluster {spec.name} has no history"
    stored = StoredErasure(
        cluster_id=spec.cluster_id,
        id=reply.id,
        key=request.key,
        is_prefix=request.is_prefix,
        before_revision=reply.before_revision,
        revision=reply.revision,
        requested_by=request.requested_by,
        erased_values=reply.erased_values,
    )
    erasures = (*(one for one in spec.history.erasures if one != stored), stored)[-STORED_ERASURES_MAX:]
    return msgspec.structs.replace(spec, history=msgspec.structs.replace(spec.history, erasures=erasures))


def store_erasure(supervisor: Any, request: EraseRequest, reply: EraseReply, seconds: float) -> str:
    """Copy a finished erasure into the spec. Returns why that failed, or "". Raises NotReadyError."""
    problem = "the supervisor is not running"
    for _ in range(0 if supervisor is None else STORE_ATTEMPTS):  # the spec may change in between
        before = decode_spec(_answer(supervisor.spec.remote(), seconds))
        after = with_erasure(before, request, reply)
        call = supervisor.configure.remote(encode_spec(before), encode_spec(after), seconds)
        if not (problem := _answer(call, seconds + ray_runtime.STATUS_SECONDS)):
            break
    return problem


def _answer(call: Any, seconds: float) -> Any:
    answers = ray_runtime.wait_for([call], seconds)
    if not answers:
        raise NotReadyError("the supervisor did not answer: see `etcray status`, and try again")
    return answers[0]
