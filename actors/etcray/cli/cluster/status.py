"""`etcray status`. It shows the first of these that it can get:

1. the supervisor's status, through Ray;
2. the supervisor's status, through a gateway;
3. what that gateway finds out from the members and the history;
4. what gateways tell anybody, if the user cannot log in, or the gateway runs an earlier release.

`--endpoints` skips the first. Without it, `survivors` finds the gateways.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Any, Final, NamedTuple

import msgspec
import typer

from etcray.cli.client_options import Login, client_of
from etcray.cli.cluster.screen import backup_text, describe
from etcray.cli.options import Running
from etcray.cli.output import columns
from etcray.client.core import sockets
from etcray.client.core.retry import parse_endpoints
from etcray.client.core.tls import TlsOptions
from etcray.client.errors import EtcrayError
from etcray.client.sql import answer_of, connect
from etcray.errors import ClusterNotFoundError, NodeError, NotReadyError, OptionsError, RayError
from etcray.launching import probing, survivors
from etcray.launching.survivors import Survivors
from etcray.operations import degradation, listing
from etcray.operations.degradation import UNSUPERVISED, Degraded
from etcray.protocol import gateway_view
from etcray.protocol.gateway_view import GatewayView, HistoryView
from etcray.protocol.status import ClusterStatus, as_json, from_json
from etcray.runtime import gateway_records, ray_connection, run_file
from etcray_storage.errors import USER_EMPTY

EXIT_NOT_SERVING: Final = 3
EXIT_DEGRADED: Final = 4
LOGIN_SECONDS: Final = 5.0
VIEW_SECONDS: Final = 15.0
GATEWAYS_ASKED_MAX: Final = 3
"""How many gateways are asked for their view before the command shows only the public facts."""


class Answer(NamedTuple):
    content: dict[str, Any]
    lines: list[str]
    serves: bool
    degraded: Degraded


def status(at: Running, endpoints: str | None, required: Collection[str], login: Login) -> None:
    """`required` names fields of `Degraded`. Raises ClusterError if no part of the cluster answers."""
    answer = _by_name(at, login) if endpoints is None else _by_endpoints(at, endpoints, login)
    degraded = answer.degraded._asdict()
    failed = [f"degraded {what}: {why}" for what in degraded if what in required for why in degraded[what]]
    at.answer({**answer.content, "degraded": degraded}, [*answer.lines, *failed])
    if not answer.serves:
        raise typer.Exit(EXIT_NOT_SERVING)
    if failed:
        raise typer.Exit(EXIT_DEGRADED)


def _by_name(at: Running, login: Login) -> Answer:
    if at.address == "auto" and gateway_records.living() and not ray_connection.started_here():
        at = replace(at, address=None)  # Ray would wait minutes for a head that is down
    name = None
    try:
        name = at.name
        with at.connected() as cluster:
            report = cluster.status()
    except (ClusterNotFoundError, NodeError, NotReadyError, RayError) as error:
        left = survivors.of_name(name or listing.only_name(None), login.tls_cert, login.tls_key)
        if left is None:
            raise
        if not isinstance(error, ClusterNotFoundError):
            typer.echo(f"warning: {error}", err=True)
        return _through_gateways(left, login, is_missing_in_ray=True)
    record = run_file.read(name)
    return _supervised(report, as_json(report), record.data_directory if record is not None else "")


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
    cut_off = [gateway.is_cut_off for gateway in report.gateways if gateway.phase == "serving"]
    return Answer(
        {"data_directory": directory, **content, "supervised": True},
        describe(report, directory),
        report.serving and not (cut_off and all(cut_off)),
        degradation.of_status(report),
    )


def _through_gateways(left: Survivors, login: Login, *, is_missing_in_ray: bool) -> Answer:
    view = _fetch_view(left, login)
    if isinstance(view, str):
        return _public(left, view, is_missing_in_ray=is_missing_in_ray)
    if view.supervised is None:
        return _unsupervised(left, view)
    answer = _supervised(from_json(view.supervised), view.supervised, "")
    if left.has_quorum:
        return answer
    # The supervisor may reach the leader while these gateways do not.
    lines = [f"warning: {line}" for line in (*_failing_gateways(left), *view.broken_links)]
    content = {**answer.content, "serving": False, "ready": False}
    return Answer(content, [*lines, *answer.lines], False, answer.degraded)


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
            is_old = error.message == "404 page not found"
            problem = "the gateway runs an earlier release" if is_old else error.message
            if "user" in given and not probe.has_quorum:
                return f"a login by password needs a quorum ({problem})"
            if "authentication failed" in problem:
                break  # further attempts would count towards the limit on failed logins
    return problem


def _ask(endpoint: str, options: dict[str, Any]) -> GatewayView:
    url = endpoint if sockets.is_secure(endpoint) else f"http://{endpoint}"
    with client_of(url, "--endpoints", LOGIN_SECONDS, options) as client:
        _, body = client._as_user(
            lambda token: answer_of(
                connect(endpoint, client._tls, VIEW_SECONDS), "GET", gateway_view.PATH, token
            )
        )
    return gateway_view.decode_view(body)


def _unsupervised(left: Survivors, view: GatewayView) -> Answer:
    leading = f"{view.leader} leads" if view.leader else "no leader"
    warnings = [UNSUPERVISED, view.quorum_warning, *view.broken_links, *_failing_gateways(left), view.warning]
    rows = [("member", "id", "role", "term", "applied")]
    for member in view.members:
        role = "learner" if member.learner else member.role
        rows.append((member.name, member.id, role, str(member.term), str(member.applied_index)))
    unknown = "why a member does not answer, the other gateways, and the other copies of the history"
    lines = [
        f"{left.describe(left.state)}; {leading}",
        *view.alarms,
        *(f"warning: {warning}" for warning in warnings if warning),
        *columns(rows),
        *(f"{name} does not answer" for name in view.silent_members),
        *_history_lines(view.history),
        f"unknown without the supervisor: {unknown}",
        survivors.ADVICE_IF_LOST,
    ]
    content = msgspec.to_builtins(view) | _common(left, unknown)
    content |= {"supervised": False, "warning": "; ".join(filter(None, (left.summary, view.warning)))}
    return Answer(content, lines, left.has_quorum, degradation.of_view(view))


def _public(left: Survivors, problem: str, *, is_missing_in_ray: bool) -> Answer:
    """`problem` is the reason why no gateway gave its view."""
    unknown = f"the leader, alarms, the supervisor, the history and backups: {problem}"
    listed = {name for probe in left.probes for name in probe.listed.values()}
    silent = sorted(listed.difference(left.members))
    headline = left.summary if is_missing_in_ray else left.describe(left.state.removeprefix("still "))
    lines = [
        headline,
        *(f"warning: {line}" for line in _failing_gateways(left)),
        *(f"{name} does not answer" for name in silent),
        f"unknown: {unknown}",
        *[survivors.ADVICE_IF_LOST] * is_missing_in_ray,
    ]
    content = _common(left, unknown) | {
        "supervised": False if is_missing_in_ray else None,
        "warning": headline,
        "members": [{"name": name} for name in left.members],
        "silent_members": silent,
    }
    reasons = [f"cannot be checked: {problem}"]
    return Answer(content, lines, left.has_quorum, Degraded(reasons, reasons))


def _common(left: Survivors, unknown: str) -> dict[str, Any]:
    return {"name": left.name, "serving": left.has_quorum, "endpoints": left.endpoints, "unknown": unknown}


def _failing_gateways(left: Survivors) -> Iterator[str]:
    for probe in left.probes:
        if not probe.has_quorum:
            yield f"the gateway at {probe.endpoint} reaches no {'leader' if probe.members else 'member'}"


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
