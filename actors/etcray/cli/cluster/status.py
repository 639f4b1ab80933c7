"""`etcray status`. It shows the first of these that it can get:

1. the supervisor's status, through Ray, or through a local gateway that gives all of it at once;
2. the supervisor's status, through a gateway;
3. what that gateway finds out from the members and the history;
4. what gateways tell anybody (conditions without their details), if the user cannot log in.

Each gives a list of conditions, from which alone the exit code follows.
`--endpoints` skips the first. Without it, `survivors` finds the gateways.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

import msgspec
import typer

from etcray.cli.client_options import Login, client_of
from etcray.cli.cluster.screen import (
    MATCH_TITLES,
    backup_text,
    condition_line,
    describe,
    match_cells,
    name_worst,
)
from etcray.cli.options import Requirement, Running
from etcray.cli.output import columns
from etcray.client import Client
from etcray.client.core import sockets
from etcray.client.core.plain_http import Exchange
from etcray.client.core.retry import parse_endpoints
from etcray.client.core.tls import Tls, TlsOptions
from etcray.client.errors import EtcrayError
from etcray.client.sql import answer_of
from etcray.errors import ClusterNotFoundError, NodeError, NotReadyError, OptionsError, RayError
from etcray.health import kinds, supervised, unsupervised
from etcray.health.alarms import KIND_OF_ALARM
from etcray.launching import finding, survivors
from etcray.launching.inspection import probing
from etcray.launching.survivors import Survivors
from etcray.operations import launchers, listing
from etcray.protocol import gateway_view
from etcray.protocol.conditions import Condition, is_healthy
from etcray.protocol.gateway_view import GatewayView, HistoryView
from etcray.protocol.status import ClusterStatus, as_json, from_json
from etcray.runtime import gateway_records, ray_connection, run_file
from etcray.support.own_address import is_loopback
from etcray_storage.errors import USER_EMPTY

EXIT_NOT_SERVING: Final = 3
EXIT_DEGRADED: Final = 4
LOGIN_SECONDS: Final = 5.0
VIEW_SECONDS: Final = 15.0
SHORTCUT_SECONDS: Final = 1.0
"""How long a local gateway may take before the command joins Ray instead."""
GATEWAYS_ASKED_MAX: Final = 3
"""How many gateways are asked for their view before the command shows only the public facts."""


class Answer(NamedTuple):
    content: dict[str, Any]
    lines: list[str]
    conditions: Sequence[Condition]


def status(at: Running, endpoints: str | None, required: Collection[str], login: Login) -> None:
    """`required` has values of `Requirement`. Raises ClusterError if no part of the cluster answers."""
    content, lines, conditions = (
        _by_name(at, login) if endpoints is None else _by_endpoints(at, endpoints, login)
    )
    degraded = {
        what: [one.message for one in conditions if what in one.degrades]
        for what in (kinds.HEALING, kinds.BACKUPS)
    }
    failed = [f"degraded {what}: {why}" for what in degraded if what in required for why in degraded[what]]
    if Requirement.HEALTHY in required and not is_healthy(conditions):
        failed.append(
            f"not healthy: {', '.join(dict.fromkeys(c.name for c in conditions if c.is_unhealthy))}"
        )
    judged = {"conditions": msgspec.to_builtins(conditions), "healthy": is_healthy(conditions)}
    at.answer({**content, **judged, "degraded": degraded}, [*lines, *failed])
    if not kinds.serves(conditions):
        raise typer.Exit(EXIT_NOT_SERVING)
    if failed:
        raise typer.Exit(EXIT_DEGRADED)


def _by_name(at: Running, login: Login) -> Answer:
    if at.address == "auto" and gateway_records.living() and not ray_connection.started_here():
        at = replace(at, address=None)  # Ray would wait minutes for a head that is down
    name = None
    try:
        name = at.name
        report = _without_joining(name) if at.address is None else None
        if report is None:
            with at.connected() as cluster:
                report = cluster.status()
    except (ClusterNotFoundError, NodeError, NotReadyError, RayError) as error:
        left = survivors.of_name(name or listing.only_name(None), login.tls_cert, login.tls_key)
        if left is None:
            raise
        if not isinstance(error, ClusterNotFoundError):
            typer.echo(f"warning: {error}", err=True)
        return _through_gateways(left, login, is_missing_in_ray=True)
    if (launcher := launchers.outdated(report)) is not None:
        report = supervised.conclude(report, [*report.conditions, launchers.condition_of(launcher)])
    record = run_file.read(name)
    return _supervised(report, as_json(report), record.data_directory if record is not None else "")


def _without_joining(name: str) -> ClusterStatus | None:
    """The status that Ray would give, from a gateway of the cluster that this machine launched. Joining Ray
    costs more than the rest of the command. None if the gateway needs TLS or a login, or if it or the
    supervisor is slow. Raises RayError, as joining would, if Ray's head does not answer."""
    record = run_file.read(name)
    if record is None or not finding.may_run(record) or ray_connection.is_connected():
        return None
    local = [one.endpoint for one in gateway_records.living() if one.data_directory == record.data_directory]
    if record.ray_directory:
        # The gateways in a private Ray write no records. An advertised name might lead to another cluster.
        local += [one for one in record.endpoints if is_loopback(one.rpartition(":")[0].strip("[]"))]
    if not local or sockets.is_secure(local[0]):
        return None
    ray_connection.check_reachable(record.ray_address)
    try:
        exchange = Exchange(local[0], Tls(TlsOptions()), SHORTCUT_SECONDS)
        content = gateway_view.decode_view(answer_of(exchange, "GET", gateway_view.PATH, ())[1]).supervised
        report = None if content is None else from_json(content)
    except (EtcrayError, msgspec.DecodeError):
        return None
    if (
        report is None
        or report.cluster_id != record.cluster_id
        or kinds.RAY_HEAD_DOWN.among(report.conditions)
    ):
        return None
    return finding.supported(report)


def _by_endpoints(at: Running, endpoints: str, login: Login) -> Answer:
    if at.address is not None:
        raise OptionsError("--endpoints and --address are mutually exclusive")
    client_of(endpoints, "--endpoints", LOGIN_SECONDS, login.for_client).close()  # checks the options
    tls = TlsOptions(login.tls_cacert, login.tls_cert, login.tls_key, login.insecure_skip_tls_verify)
    probes = probing.probe_all(parse_endpoints(endpoints, is_secure=login.is_secure), tls)
    found = [probe for probe in probes if not probe.problem]
    problems = [f"{probe.endpoint}: {probe.problem}" for probe in probes if probe.problem]
    if not found:
        raise ClusterNotFoundError(f"no gateway answers. {'; '.join(problems)}")
    known = [probe for probe in found if probe.listed]
    if any(probe.listed.keys().isdisjoint(known[0].listed) for probe in known):
        owners = ", ".join(f"{probe.endpoint} to {probe.cluster!r}" for probe in known)
        raise OptionsError(f"the endpoints belong to different clusters: {owners}")
    if known and at.given_name not in (None, known[0].cluster):
        raise ClusterNotFoundError(f"{endpoints} serves cluster {known[0].cluster!r}, not {at.given_name!r}")
    for problem in problems:
        typer.echo(f"warning: {problem}", err=True)
    name = known[0].cluster if known else at.given_name or ""
    return _through_gateways(Survivors(name, tuple(found)), login, is_missing_in_ray=False)


def _supervised(report: ClusterStatus, content: dict[str, Any], directory: str) -> Answer:
    content = {"data_directory": directory, **content, "supervised": True}
    return Answer(content, describe(report, directory), report.conditions)


def _through_gateways(left: Survivors, login: Login, *, is_missing_in_ray: bool) -> Answer:
    view = _fetch_view(left, login)
    if isinstance(view, str):
        return _public(left, view, is_missing_in_ray=is_missing_in_ray)
    if view.supervised is None:
        return _unsupervised(left, view)
    report = finding.supported(from_json(view.supervised))
    if left.has_quorum:
        return _supervised(report, view.supervised, "")
    # The supervisor may reach the leader while these gateways do not.
    report = msgspec.structs.replace(report, conditions=_with_probes(left, report.conditions))
    return _supervised(report, {**view.supervised, "serving": False, "ready": False}, "")


def _fetch_view(left: Survivors, login: Login) -> GatewayView | str:
    """Returns the reason if no gateway gives its view. The server's certificate is verified, because the
    request has the user's credentials."""
    problem = "no gateway reaches a member"
    able = sorted((probe for probe in left.probes if probe.listed), key=lambda probe: not probe.has_quorum)
    for probe in able[:GATEWAYS_ASKED_MAX]:
        given = {key: value for key, value in login.for_client.items() if value}
        own = {key: value for key, value in left.tls._asdict().items() if value}
        if "ca" in given:
            own.pop("server_cert", None)
        try:
            return _ask(probe.endpoint, own | given)
        except OptionsError as error:  # this user cannot read the cluster's TLS files
            return str(error)
        except msgspec.DecodeError as error:
            problem = f"the answer of {probe.endpoint} cannot be decoded: {error}"
        except EtcrayError as error:
            if error.message == USER_EMPTY.message:
                return "authentication is enabled: log in with --user"
            problem = error.message
            if "user" in given and not probe.has_quorum:
                return f"a login by password needs a quorum ({problem})"
            if "authentication failed" in problem:
                break  # further attempts would count towards the limit on failed logins
    return problem


def _ask(endpoint: str, options: dict[str, Any]) -> GatewayView:
    url = endpoint if sockets.is_secure(endpoint) else f"http://{endpoint}"
    with client_of(url, "--endpoints", LOGIN_SECONDS, options) as client:
        return _view_at(client, endpoint)


def _view_at(client: Client, endpoint: str) -> GatewayView:
    _, body = client._as_user(
        lambda token: answer_of(
            Exchange(endpoint, client._tls, VIEW_SECONDS), "GET", gateway_view.PATH, token
        )
    )
    return gateway_view.decode_view(body)


def conditions_at(client: Client) -> Sequence[Condition]:
    """The conditions that the first of the client's gateways to answer knows, or else `Unknown`."""
    problem = ""
    for endpoint in client.endpoints[:GATEWAYS_ASKED_MAX]:
        try:
            view = _view_at(client, endpoint)
        except (EtcrayError, msgspec.DecodeError) as error:
            problem = str(error)
            continue
        if view.supervised is None:
            return view.conditions
        return finding.supported(from_json(view.supervised)).conditions
    return [kinds.UNKNOWN.found(f"the conditions cannot be checked: {problem}")]


def _unsupervised(left: Survivors, view: GatewayView) -> Answer:
    conditions = _with_probes(left, view.conditions)
    leading = f"{view.leader} leads" if view.leader else "no leader"
    rows: list[tuple[str, ...]] = [("member", "id", "role", "term", "applied", *MATCH_TITLES)]
    for member in view.members:
        role = "learner" if member.learner else member.role
        numbers = str(member.term), str(member.applied_index), *match_cells(member)
        rows.append((member.name, member.id, role, *numbers))
    lines = [
        f"{left.describe(_state(left, conditions))}; {leading}{name_worst(conditions)}",
        *map(condition_line, conditions),
        *columns(rows),
        *_history_lines(view.history),
        survivors.ADVICE_IF_LOST,
    ]
    content = msgspec.to_builtins(view) | _common(left, unsupervised.UNKNOWN)
    content |= {"supervised": False, "warning": "; ".join(filter(None, (left.summary, view.warning)))}
    return Answer(content, lines, conditions)


def _public(left: Survivors, problem: str, *, is_missing_in_ray: bool) -> Answer:
    """`problem` is the reason why no gateway gave its view."""
    listed = {name for probe in left.probes for name in probe.listed.values()}
    silent = sorted(listed.difference(left.members))
    found = probing.conditions_of(left.probes)
    unknown = f"the leader, and the details of the conditions: {problem}"
    if found is None:
        unknown = f"the leader, alarms, the supervisor, the history and backups: {problem}"
        unchecked = kinds.UNKNOWN.found(f"cannot be checked: {problem}")
        found = [msgspec.structs.replace(unchecked, degrades=(kinds.HEALING, kinds.BACKUPS))]
        if is_missing_in_ray:
            found.append(kinds.SUPERVISOR_DOWN.found())
    conditions = _with_probes(left, found)
    state = _state(left, conditions)
    headline = left.describe(state if is_missing_in_ray else state.removeprefix("still "))
    lines = [
        headline + name_worst(conditions),
        *map(condition_line, conditions),
        *(f"{name} does not answer" for name in silent),
        f"unknown: {unknown}",
        *([survivors.ADVICE_IF_LOST] if is_missing_in_ray else []),
    ]
    content = _common(left, unknown) | {
        "supervised": False if is_missing_in_ray else None,
        "warning": left.summary if is_missing_in_ray else headline,
        "members": [{"name": name} for name in left.members],
        "silent_members": silent,
    }
    return Answer(content, lines, conditions)


def _state(left: Survivors, conditions: Sequence[Condition]) -> str:
    """A cluster that serves reads may still refuse writes."""
    alarms = [one for kind in KIND_OF_ALARM.values() for one in kind.among(conditions)]
    return kinds.state_of(kinds.worst_first(alarms)) if left.has_quorum and alarms else left.state


def _common(left: Survivors, unknown: str) -> dict[str, Any]:
    return {"name": left.name, "serving": left.has_quorum, "endpoints": left.endpoints, "unknown": unknown}


def _with_probes(left: Survivors, conditions: Sequence[Condition]) -> tuple[Condition, ...]:
    failing = {
        one.endpoint: "leader" if one.members else "member" for one in left.probes if not one.has_quorum
    }
    return unsupervised.with_reads(conditions, failing, has_succeeded=left.has_quorum)


def _history_lines(history: HistoryView | None) -> Iterator[str]:
    if history is None:
        return
    if not history.answers:
        yield f"the history is unavailable: {history.problem}"
        return
    facts = [f"history at revision {history.revision}", f"{history.lag_revisions} behind", history.problem]
    yield ", ".join(filter(None, facts))
    if history.backup is not None:
        yield f"newest backup: {backup_text(history.backup)}"
    if history.follow is not None:
        yield history.follow.text
