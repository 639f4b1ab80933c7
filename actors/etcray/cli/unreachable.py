"""Ends the error of a command that cannot reach its cluster with the first lines of `etcray status`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from etcray.cli.client_options import ClientOptions, Login
from etcray.cli.cluster.screen import ENDPOINTS_SHOWN
from etcray.cli.cluster.status import SilenceError, ask_by_name, ask_endpoints, conclude
from etcray.cli.option_classes import Options
from etcray.cli.options import Running
from etcray.errors import ClusterError, ClusterNotFoundError, OptionsError, RayError
from etcray.health import kinds
from etcray.launching.inspection.probing import NOT_A_GATEWAY
from etcray.launching.survivors import is_on_loopback
from etcray.runtime import run_file
from etcray.support.shell import shell_word

START: Final = (
    "No cluster is running on this machine. `etcray up` starts one, and --endpoints names one elsewhere"
)
_ANONYMOUS: Final = Login(None, None, None, False, None, None, None)


def message_of(error: Exception, given: Sequence[Options]) -> str:
    """`given` are the command's options, which say which cluster it meant."""
    with suppress(ClusterError):  # the command's own error is more to the point
        for options in given:
            if isinstance(options, Running) and isinstance(error, ClusterError):
                return _by_name(error, options)
            if isinstance(options, ClientOptions) and not isinstance(error, ClusterError):
                return "\n".join([str(error), *at_endpoints(options.endpoints, options)])
    return str(error)


def at_endpoints(endpoints: str, login: Login) -> list[str]:
    """The diagnosis for a client of these endpoints; no lines if nothing is wrong. Raises ClusterError."""
    answers = ask_endpoints(endpoints, None, login, may_log_in=False)
    if NOT_A_GATEWAY in answers.problems.values() and not answers.probes:
        return []  # it may be etcd
    try:
        lines = conclude(answers).diagnosis
    except SilenceError as silence:
        is_here = all(map(is_on_loopback, answers.problems))
        return _of_this_machine(login) if is_here else [str(silence)]
    return lines if len(lines) > 1 or not answers.reading else []


def _of_this_machine(login: Login) -> list[str]:
    """The diagnosis for a client that finds nothing on loopback."""
    try:
        answer = conclude(ask_by_name(Running(), login, may_log_in=False))
    except SilenceError as silence:
        return [str(silence)]
    except OptionsError:
        return ["Several clusters are running. `etcray list` shows the --endpoints of each"]
    except ClusterError as error:
        return [START if isinstance(error, ClusterNotFoundError) and not run_file.read_all() else str(error)]
    endpoints = shell_word(",".join(answer.content["endpoints"][:ENDPOINTS_SHOWN]))
    where = [f"To use it, add --endpoints={endpoints}"] if kinds.serves(answer.conditions) else []
    return [*answer.diagnosis, *where]


def _by_name(error: ClusterError, at: Running) -> str:
    is_missing = isinstance(error, ClusterNotFoundError | RayError)
    try:
        answer = conclude(ask_by_name(at, _ANONYMOUS, error if is_missing else None))
    except SilenceError as silence:
        return str(silence) if is_missing else f"{error}\n{silence}"
    if isinstance(error, ClusterNotFoundError):  # its text may say how to start the cluster
        return "\n".join(["this command needs the supervisor, and cannot reach it", *answer.diagnosis])
    return "\n".join([str(error), *(answer.diagnosis if len(answer.diagnosis) > 1 else ())])
