"""`etcray status`, and the same diagnosis for commands that cannot reach their cluster.

`sources` asks everything at once. The best of its answers gives a list of conditions, from which alone the
first lines and the exit code follow. The supervisor's status has the most details, then a gateway's view, and
then the conditions that a gateway tells anybody.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeVar

import msgspec
import typer
from msgspec.structs import replace

from etcray.cli.client_options import Login, client_of
from etcray.cli.cluster import sources
from etcray.cli.cluster.screen import ENDPOINTS_SHOWN, MATCH_TITLES, backup_text, describe, match_cells
from etcray.cli.cluster.sources import Answers, RayPlace
from etcray.cli.options import Requirement, Running
from etcray.cli.output import columns
from etcray.client import Client
from etcray.client.core.retry import parse_endpoints
from etcray.client.core.tls import TlsOptions
from etcray.client.errors import EtcrayError
from etcray.errors import ClusterError, ClusterNotFoundError, OptionsError, RayError
from etcray.health import kinds, rules, supervised, unsupervised
from etcray.health.advice import CHECK_SUPERVISOR, while_head_answers
from etcray.health.diagnosis import diagnose, explain
from etcray.launching import finding, survivors
from etcray.launching.inspection.probing import ENDPOINTS_MAX
from etcray.launching.survivors import Gateways
from etcray.operations import launchers, listing
from etcray.protocol.conditions import Condition, is_healthy
from etcray.protocol.gateway_view import GatewayView
from etcray.protocol.status import ClusterStatus, as_json, from_json
from etcray.runtime import run_file
from etcray_storage.errors import USER_EMPTY

EXIT_NOT_SERVING: Final = 3
EXIT_DEGRADED: Final = 4
_NOT_JOINED: Final = "Ray could not be joined in time"

Told = TypeVar("Told")


class Answer(NamedTuple):
    content: dict[str, Any]
    lines: list[str]
    conditions: Sequence[Condition]

    @property
    def diagnosis(self) -> list[str]:
        """Whether the store serves, the cause, and the next step."""
        return [self.lines[0], *diagnose(self.conditions).summary]


class SilenceError(ClusterNotFoundError):
    """Nothing answers, but the cluster may exist. The message is the diagnosis."""


def status(at: Running, endpoints: str | None, required: Collection[str], login: Login) -> None:
    """`required` has values of `Requirement`. Raises ClusterError if no part of the cluster answers."""
    if endpoints is not None and at.address is not None:
        raise OptionsError("--endpoints and --address are mutually exclusive")
    answers = ask_by_name(at, login) if endpoints is None else ask_endpoints(endpoints, at.given_name, login)
    content, lines, conditions = conclude(answers)
    if endpoints is None and at.given_name is None and content["name"] != listing.DEFAULT_NAME:
        typer.echo(f"using cluster {content['name']}", err=True)
    for problem in _warnings(answers, is_by_name=endpoints is None):
        typer.echo(f"warning: {problem}", err=True)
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


def ask_by_name(
    at: Running, login: Login, ray_error: ClusterError | None = None, *, may_log_in: bool = True
) -> Answers:
    """With `ray_error`, Ray was asked already. Raises ClusterError if nothing answers."""
    name, is_guessed = (at.given_name, False) if at.given_name else listing.name_without_ray(at.address)
    record = run_file.read(name)
    cluster_id = record.cluster_id if record is not None and finding.may_run(record) else 0
    place = RayPlace(finding.head_of(name, at.address), at.address, is_guessed, ray_error, cluster_id)
    gateways = survivors.recorded(name, login.tls_cert, login.tls_key)
    answers = sources.gather(gateways, place, login, may_log_in=may_log_in)
    if answers.report is None and not answers.probes:
        raise _why_silent(answers, place, is_launched=record is not None and record.launcher_lives)
    return answers


def ask_endpoints(endpoints: str, name: str | None, login: Login, *, may_log_in: bool = True) -> Answers:
    """Raises OptionsError, or ClusterNotFoundError if they belong to a cluster of another name."""
    client_of(endpoints, "--endpoints", 1.0, login.without_password).close()  # checks the options
    given = tuple(dict.fromkeys(parse_endpoints(endpoints, is_secure=login.is_secure)))[:ENDPOINTS_MAX]
    tls = TlsOptions(login.tls_cacert, login.tls_cert, login.tls_key, login.insecure_skip_tls_verify)
    gateways = Gateways(name or "", given, given, tls=tls, is_given=True)
    answers = sources.gather(gateways, None, login, may_log_in=may_log_in)
    if known := [probe for probe in answers.probes.values() if probe.listed]:
        if any(probe.listed.keys().isdisjoint(known[0].listed) for probe in known):
            owners = ", ".join(sorted(f"{probe.endpoint} to {probe.cluster!r}" for probe in known))
            raise OptionsError(f"the endpoints belong to different clusters: {owners}")
        if name not in (None, known[0].cluster):
            raise ClusterNotFoundError(f"{endpoints} serves cluster {known[0].cluster!r}, not {name!r}")
        answers.name = known[0].cluster
    return answers


def conclude(answers: Answers) -> Answer:
    """Raises SilenceError if nothing has answered."""
    if (report := answers.report) is not None:
        if (launcher := launchers.outdated(report)) is not None:
            report = supervised.conclude(report, [*report.conditions, launchers.condition_of(launcher)])
        record = run_file.read(report.name)
        return _supervised(report, as_json(report), "" if record is None else record.data_directory)
    if not answers.probes:
        advice = "Check --endpoints and the network, or run `etcray status` on a machine of the cluster"
        raise _silence(answers, kinds.NO_GATEWAY.found(_no_gateway(answers), advice=advice))
    view = _best(answers, answers.views)
    if view is None or view.supervised is None:
        return _through_gateways(answers, view)
    report = finding.supported(from_json(view.supervised))
    if answers.reading:
        return _supervised(report, view.supervised, "")
    # The supervisor may reach the leader while these gateways do not.
    report = replace(report, conditions=_with_reads(answers, report.conditions))
    return _supervised(report, view.supervised | {"serving": False, "ready": False}, "")


def conditions_at(client: Client) -> Sequence[Condition]:
    """The conditions that the first of the client's gateways to answer knows, or else `Unknown`."""
    problem = ""
    for endpoint in client.endpoints[: sources.GATEWAYS_ASKED_MAX]:
        try:
            view = sources.view_at(client, endpoint)
        except (EtcrayError, msgspec.DecodeError) as error:
            problem = str(error)
            continue
        if view.supervised is None:
            return view.conditions
        return finding.supported(from_json(view.supervised)).conditions
    return [kinds.UNKNOWN.found(f"the conditions cannot be checked: {problem}")]


def _warnings(answers: Answers, *, is_by_name: bool) -> Iterator[str]:
    if not is_by_name:
        yield from (f"{endpoint}: {problem}" for endpoint, problem in answers.problems.items())
    elif answers.report is None and not isinstance(answers.ray_error, ClusterNotFoundError | None):
        yield str(answers.ray_error)
    elif answers.head and not any(
        (answers.head_problem, answers.report, answers.views, answers.ray_error, answers.is_joined)
    ):
        yield _NOT_JOINED


def _best(answers: Answers, told: dict[str, Told]) -> Told | None:
    """A gateway that reads knows more than one that may be cut off."""
    ranked = sorted(told, key=lambda one: (one not in answers.reading, not answers.probes[one].listed))
    return told[ranked[0]] if ranked else None


def _supervised(report: ClusterStatus, content: dict[str, Any], directory: str) -> Answer:
    content = {"data_directory": directory, **content, "supervised": True}
    return Answer(content, describe(report, directory), report.conditions)


# --- if nothing answers -------------------------------------------------------------------------------


def _why_silent(answers: Answers, place: RayPlace, *, is_launched: bool) -> ClusterError:
    if answers.head_problem and (is_launched or finding.may_exist(answers.name)):
        return _silence(answers, _head_down(answers))
    if answers.head_problem:
        return RayError(answers.head_problem) if place.address else finding.not_found(answers.name)
    if isinstance(answers.ray_error, ClusterNotFoundError) and finding.has_gateway_here(answers.name):
        return _silence(answers, _forgotten(answers))
    if answers.ray_error is not None:
        return answers.ray_error
    if not answers.is_joined:
        advice = "Try again. If this lasts, check that this machine is not overloaded, and run `ray status`"
        return _silence(answers, kinds.UNKNOWN.found(_NOT_JOINED, advice=advice))
    silent = kinds.SUPERVISOR_DOWN.found("the supervisor does not answer", advice=CHECK_SUPERVISOR)
    return _silence(answers, silent)


def _silence(answers: Answers, cause: Condition) -> SilenceError:
    found = diagnose([cause], is_observed=False)
    lines = [f"{_cluster(answers)} {found.state}", *found.summary]
    if cause.name != kinds.NO_GATEWAY.name:
        lines.append(_no_gateway(answers) if answers.problems else "To ask a gateway: --endpoints HOST:PORT")
    return SilenceError("\n".join(lines))


def _no_gateway(answers: Answers) -> str:
    problems = [f"{endpoint}: {problem}" for endpoint, problem in answers.problems.items()]
    return f"no gateway answers. {'; '.join(problems[:ENDPOINTS_SHOWN])}"


def _head_down(answers: Answers) -> Condition:
    host = answers.head.rpartition("//")[2].rpartition(":")[0].strip("[]")
    message = f"Ray's head at {answers.head} does not answer, so nothing is restarted or replaced"
    return kinds.RAY_HEAD_DOWN.found(message, host=host)


def _forgotten(answers: Answers) -> Condition:
    return kinds.SUPERVISOR_DOWN.found(
        f"the Ray at {answers.head} does not know this cluster, as when its head has lost its state",
        advice='Leave the members running while they serve. See "After a restart of the head" in failures.md',
    )


def _cluster(answers: Answers) -> str:
    return f"cluster {answers.name}" if answers.name else "the cluster"


# --- without the supervisor's status ------------------------------------------------------------------


def _through_gateways(answers: Answers, view: GatewayView | None) -> Answer:
    public = {endpoint: list(map(_with_subject, told)) for endpoint, told in answers.public.items()}
    told = _best(answers, public) if view is None else view.conditions
    unknown = unsupervised.UNKNOWN if view is not None else _unknown(answers, has_conditions=told is not None)
    if told is None:
        told = [replace(kinds.UNKNOWN.found(f"unknown: {unknown}"), degrades=(kinds.HEALING, kinds.BACKUPS))]
    of_ray = list(_of_ray(answers, told))
    if answers.head and not of_ray:
        told = while_head_answers(told)
    conditions = _with_reads(answers, [*of_ray, *told])
    found = diagnose(conditions)
    is_unsupervised = bool(kinds.SUPERVISOR_DOWN.among(conditions))
    listed = {name for probe in answers.probes.values() for name in probe.listed.values()}
    silent = sorted(one.subject for one in kinds.MEMBER_DOWN.among(conditions))
    members = sorted(listed.difference(silent)) if view is None else [one.name for one in view.members]
    headline = f"{_cluster(answers)} {found.state}"
    if kinds.is_ready(conditions):
        headline = f"{_cluster(answers)} {'still serves' if is_unsupervised else 'serves'}"
    if answers.reading:
        headline += f" at {','.join(sorted(answers.reading)[:ENDPOINTS_SHOWN])} with {', '.join(members)}"
    content = {"members": [{"name": name} for name in members], "silent_members": silent}
    details, warnings = [f"unknown: {unknown}"] if answers.public else [], [headline]
    if view is not None:
        content, details = msgspec.to_builtins(view), list(_lines_of(view))
        warnings.append(view.warning)
        headline += f"; {view.leader} leads" if view.leader and answers.reading else ""
    content |= {
        "name": answers.name,
        "serving": bool(answers.reading),
        "endpoints": sorted(answers.probes),
        "unknown": unknown,
        "supervised": False if is_unsupervised else None,
        "warning": "; ".join(filter(None, warnings)),
    }
    return Answer(content, [headline, *found.lines(), *details], conditions)


def _with_subject(public: Condition) -> Condition:
    """A public condition has only its kind's message, which does not say whom it is about."""
    if public.name == kinds.HOST_DOWN.name:
        return replace(public, message=rules.host_down(public.host).message)
    is_named = public.subject and public.name != kinds.UNKNOWN.name
    return replace(public, message=f"{public.subject}: {public.message}") if is_named else public


def _of_ray(answers: Answers, told: Sequence[Condition]) -> Iterator[Condition]:
    """Why the gateway misses the supervisor, as far as this machine knows."""
    if not kinds.SUPERVISOR_DOWN.among(told) and not kinds.UNKNOWN.among(told):
        return
    if answers.head_problem:
        yield _head_down(answers)
    elif answers.head and isinstance(answers.ray_error, ClusterNotFoundError):
        yield _forgotten(answers)


def _unknown(answers: Answers, *, has_conditions: bool) -> str:
    what = "the details of the conditions" if has_conditions else "alarms, the supervisor and backups"
    why = answers.refusal or sources.NO_ANSWER
    if why == USER_EMPTY.message:
        why = "log in with --user" if answers.reading else "they need a login, which needs a quorum"
    return f"the leader, and {what}: {why}"


def _with_reads(answers: Answers, conditions: Sequence[Condition]) -> tuple[Condition, ...]:
    failing = {
        endpoint: "leader" if probe.listed else "member"
        for endpoint, probe in sorted(answers.probes.items())
        if endpoint not in answers.reading
    }
    return explain(unsupervised.with_reads(conditions, failing, has_succeeded=bool(answers.reading)))


def _lines_of(view: GatewayView) -> Iterator[str]:
    rows: list[tuple[str, ...]] = [("member", "id", "role", "term", "applied", *MATCH_TITLES)]
    for member in view.members:
        role = "learner" if member.learner else member.role
        numbers = str(member.term), str(member.applied_index), *match_cells(member)
        rows.append((member.name, member.id, role, *numbers))
    yield from columns([*rows, *((name, "?", "unknown", *"????") for name in view.silent_members)])
    if (history := view.history) is None:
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
