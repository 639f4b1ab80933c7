"""The output of `up`: a live table on a terminal, plain lines elsewhere, or JSON."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final, Protocol, TextIO

import msgspec

from etcray.cli.output import columns
from etcray.config.option_types import show_age
from etcray.health import kinds
from etcray.health.diagnosis import condition_line, diagnose
from etcray.launching.serving.readiness import describe_missing
from etcray.protocol.conditions import Condition, Severity
from etcray.protocol.gateway_view import MemberView
from etcray.protocol.history import BackupStatus
from etcray.protocol.spec import ClientTls
from etcray.protocol.status import (
    ActorReport,
    ClusterStatus,
    Death,
    HistoryReport,
    MemberReport,
    SupervisorReport,
    as_json,
)
from etcray.protocol.tuning import DEFAULT_TUNING, WRITTEN_WARNING, Durability, Tuning
from etcray.support.quantities import show_bytes, show_seconds, show_size, show_time
from etcray.support.shell import shell_word

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.table import Table


MISSING_SECONDS: Final = 5.0
"""The interval between progress lines during a start."""


ENDPOINTS_SHOWN: Final = 3
"""The number of endpoints in example commands: enough for a client to find one that serves."""

STYLES: Final = {Severity.CRITICAL: "bold red", Severity.WARNING: "yellow", Severity.INFO: "dim"}


class Screen(Protocol):
    """The display of `up`'s progress. `close` is called once, last."""

    def step(self, text: str) -> None: ...

    def show(self, status: ClusterStatus) -> None: ...

    def close(self) -> None: ...


def open_screen(
    file: TextIO, data_directory: str, *, as_json: bool, forward: Callable[[str], None] = lambda line: None
) -> Screen:
    """Choose the screen that suits the output. For `forward`, see `LineScreen`."""
    if as_json:
        return JsonScreen(file, data_directory)
    return LiveScreen(file, data_directory) if file.isatty() else LineScreen(file, data_directory, forward)


class LineScreen:
    """Plain lines: each step, how to use the cluster once it serves, and then what changes."""

    def __init__(
        self, file: TextIO, data_directory: str, forward: Callable[[str], None] = lambda line: None
    ) -> None:
        """`forward` also gets the steps and the warnings, but not the status."""
        self._forward = forward
        self._file = file
        self._data_directory = data_directory
        self._was: ClusterStatus | None = None
        self._told_all = False
        self._first_actors: set[str] = set()
        self._missing = ""
        self._missing_reported_at = time.monotonic()

    def step(self, text: str) -> None:
        self._print(text, is_forwarded=True)

    def show(self, status: ClusterStatus) -> None:
        status = without_routine(status)
        warnings = {WRITTEN_WARNING, *(line for line, _ in alarm_lines(status.conditions))}
        warnings.update(condition_changes((), status.conditions))
        if status.serving and not self._told_all:
            self._told_all = True
            self._first_actors = {actor.name for actor in status.actors}
            for line in welcome(status, self._data_directory):
                self._print(line, is_forwarded=line in warnings)
        elif self._told_all:
            for line in changes(self._was, status, self._first_actors):
                self._print(line, is_forwarded=line in warnings)
        else:
            self._report_missing(describe_missing(status), time.monotonic())
        self._was = status

    def _report_missing(self, missing: str, now: float) -> None:
        """Print what a slow start is waiting for, at most once per `MISSING_SECONDS`."""
        if missing != self._missing and now >= self._missing_reported_at + MISSING_SECONDS:
            self._missing, self._missing_reported_at = missing, now
            self.step(f"waiting: {missing}")

    def close(self) -> None:
        self._file.flush()

    def _print(self, line: str, *, is_forwarded: bool) -> None:
        stamped = f"{time.strftime('%H:%M:%S')} {line}" if line else ""
        print(stamped, file=self._file, flush=True)
        if is_forwarded:
            self._forward(stamped)


class JsonScreen:
    """Prints one JSON object when the cluster first serves, and one for each significant change after
    that."""

    def __init__(self, file: TextIO, data_directory: str) -> None:
        self._file = file
        self._data_directory = data_directory
        self._was: ClusterStatus | None = None

    def step(self, text: str) -> None:
        """Steps go to standard error, so that warnings are not lost."""
        print(f"{time.strftime('%H:%M:%S')} {text}", file=sys.stderr, flush=True)

    def show(self, status: ClusterStatus) -> None:
        if self._was is None and not status.serving:
            return
        if self._was is not None and not changes(self._was, status):
            return
        self._was = status
        content = {"data_directory": self._data_directory, **as_json(status)}
        print(msgspec.json.encode(content).decode(), file=self._file, flush=True)

    def close(self) -> None:
        self._file.flush()


class LiveScreen:
    """Output for a terminal: scrolling steps above a live table."""

    def __init__(self, file: TextIO, data_directory: str) -> None:
        from rich.console import Console
        from rich.live import Live

        self._data_directory = data_directory
        self._console = Console(file=file)
        self._live = Live(console=self._console, auto_refresh=False, redirect_stdout=False)
        self._live.start()
        self._started = time.monotonic()

    def step(self, text: str) -> None:
        from rich.markup import escape

        seconds = time.monotonic() - self._started
        self._console.print(f"[dim]{seconds:5.1f} s[/]  {escape(text)}", highlight=False)
        self._live.refresh()

    def show(self, status: ClusterStatus) -> None:
        self._live.update(self._render(without_routine(status)), refresh=True)

    def close(self) -> None:
        self._live.stop()

    def _render(self, status: ClusterStatus) -> RenderableType:
        from rich.console import Group
        from rich.text import Text

        parts: list[RenderableType] = [Text(headline(status), style="bold"), cluster_table(status)]
        parts += [Text(line, style=style) for line, style in alarm_lines(status.conditions)]
        parts += [Text(death_line(one), style="dim") for one in status.deaths]
        parts += [Text(line, style="bold red") for line in deviations(status.tuning)]
        if status.serving:
            parts += [Text(line) for line in how_to_connect(status)]
            parts.append(Text(f"data in {self._data_directory}; transport {status.transport}", style="dim"))
            if status.history is not None:
                parts.append(Text(f"the history {retention_of(status.history)}", style="dim"))
            parts.append(Text("Ctrl-C stops the cluster cleanly.", style="dim"))
        return Group(*parts)


# --- the same facts in several shapes ---------------------------------------------------------


def headline(status: ClusterStatus) -> str:
    leader = next((member.name for member in status.members if member.id == status.leader), "")
    changing = f"; {status.membership}" if status.membership else ""
    leading = f"{leader} leads" if leader else "no leader"
    state = kinds.state_of(status.conditions)
    return f"cluster {status.name} ({status.cluster_id:x}) {state}; {leading}{changing}"


def alarm_lines(conditions: Sequence[Condition]) -> list[tuple[str, str]]:
    """The diagnosis without the conditions that need no person. Each line comes with its style."""
    found = diagnose(conditions)
    lines = [(line, STYLES[kinds.worst_first(conditions)[0].severity]) for line in found.summary]
    return lines + [(condition_line(one), STYLES[one.severity]) for one in found.others if one.needs_person]


def death_line(death: Death) -> str:
    when = show_time(death.time_ms).partition(".")[0]
    return f"died at {when}: {death.name} (pid {death.process_id} on {death.node}): {death.cause}"


def how_to_connect(status: ClusterStatus) -> list[str]:
    endpoints = ",".join(status.endpoints[:ENDPOINTS_SHOWN])
    files, arguments = files_to_show(status.client_tls)
    command, call = "put greeting hello", 'put("greeting", "hello")'
    if status.follows:  # a copy refuses writes
        command, call = 'get "" --prefix --keys-only --limit 10', 'get_prefix("", limit=10)'
    lines = [
        f"endpoint {','.join(status.endpoints)}",
        f"  etcdctl --endpoints={shell_word(endpoints)}{files} {command}",
    ]
    if status.history is not None:
        lines.append(f'  etcray sql --endpoints={shell_word(endpoints)}{files} "SELECT * FROM history"')
    return [*lines, f'  in Python: from etcray import Client; Client("{endpoints}"{arguments}).{call}']


def files_to_show(tls: ClientTls | None) -> tuple[str, str]:
    """The TLS flags for command lines, and the same as Python arguments. A client can trust the gateway's
    certificate directly."""
    if tls is None:
        return "", ""
    files = {"cacert": tls.cert_file}
    if tls.asks_for_certificates:
        files |= {"cert": "CERT", "key": "KEY"}
    flags = "".join(f" --{name}={shell_word(path)}" for name, path in files.items())
    return flags, "".join(
        f", {name.replace('cacert', 'ca')}={_in_python(path)}" for name, path in files.items()
    )


def _in_python(text: str) -> str:
    return f'"{text}"' if text.isprintable() and not {'"', "\\"} & set(text) else ascii(text)


def is_spread(status: ClusterStatus) -> bool:
    """Whether the cluster spans several Ray nodes. If so, each actor is shown with its node."""
    return len({status.supervisor.node, *(actor.node for actor in status.actors)}) > 1


def process_of(status: ClusterStatus, actor: ActorReport | SupervisorReport) -> str:
    """The actor's node and process ID."""
    process = f"pid {actor.process_id}" if actor.process_id else "no process"
    return f"node {actor.node}, {process}" if is_spread(status) else process


def member_cells(member: MemberReport) -> list[str]:
    is_unknown = member.is_silent or (member.role == "unknown" and not member.term)
    numbers = ["?", "?"] if is_unknown else [str(member.term), str(member.applied_index)]
    return [
        member.name,
        f"{member.id:x}",
        "unknown" if member.is_silent else role_of(member),
        *numbers,
        *match_cells(member),
        str(member.process_id or "-"),
        state_of(member),
    ]


def match_cells(member: MemberReport | MemberView) -> list[str]:
    """The cells under MATCH_TITLES. The leader has no match index, and a follower's may be unknown."""
    if member.match_index is None:
        return ["-" if member.role == "leader" else "?"] * len(MATCH_TITLES)
    return [str(member.match_index), str(member.match_lag)]


def role_of(member: MemberReport) -> str:
    """The member's role, with the lag of a learner or replica."""
    if not member.learner or member.role != "follower":
        return member.role
    return ("replica" if member.replica else "learner") + (f", {member.lag} behind" if member.lag else "")


def history_cells(history: HistoryReport) -> list[str]:
    """The copy's name, size, replication state and revision."""
    behind = "not replicating" if history.note else "starting to replicate"
    if history.is_following:
        behind = "replicating"
    if history.lag_revisions:
        behind = f"{history.lag_revisions} behind"
    if history.is_silent:
        return [history.name, show_size(history.size_bytes), "unknown", "?"]
    return [history.name, show_size(history.size_bytes), history.building or behind, str(history.revision)]


def _with_role(status: ClusterStatus, copy: HistoryReport, text: str) -> str:
    return f"{copy.role}, {text}" if status.history_standbys and copy.phase == "serving" else text


def history_lines(status: ClusterStatus) -> list[str]:
    """One line for each history copy."""
    lines = []
    for copy in status.histories:
        if copy.is_silent:
            lines.append(f"{copy.name}, {process_of(status, copy)}, {state_of(copy)}")
            continue
        if copy.phase != "serving":
            where = f" on {copy.node}" if is_spread(status) and copy.node else ""
            where += f" (pid {copy.process_id})" if copy.process_id else ""
            state = f"is down{where}, {copy.phase}" if copy.problem else f"is {copy.phase}{where}"
            lines.append(f"{copy.name} {state}" + (f": {copy.explanation}" if copy.explanation else ""))
            continue
        name, held, behind, revision = history_cells(copy)
        holds = f"at revision {revision}, {_with_role(status, copy, behind)}, {held}"
        if copy.gaps != status.histories[0].gaps:
            holds += f", lacks revisions {', '.join(f'{a} to {b}' for a, b in copy.gaps) or 'none'}"
        note = f"; {copy.note}" if copy.note and not copy.is_usable else ""
        lines.append(f"{name} {holds}, {process_of(status, copy)}, {state_of(copy)}{note}")
    return lines + [
        f"{copy.name} on {copy.node} was replaced by another copy: {state_of(copy)}"
        for copy in status.lost_histories
    ]


def retention_of(history: HistoryReport) -> str:
    """Describe the retention limits in force."""
    limits = [
        None if history.retention_seconds is None else show_seconds(history.retention_seconds),
        None if history.retention_revisions is None else f"{history.retention_revisions} revisions",
        None if history.retention_bytes is None else show_bytes(history.retention_bytes),
    ]
    told = [limit for limit in limits if limit is not None]
    general = f"at most {', '.join(told)}" if told else ""
    if not history.retention_prefixes:
        return f"keeps {general}" if general else "has no retention limit"
    own = ", ".join(
        f"{prefix} {'' if seconds is None else 'at most '}{show_age(seconds)}"
        for prefix, seconds in history.retention_prefixes
    )
    return f"keeps {own}, and otherwise {general or 'everything'}"


def backups_of(history: HistoryReport) -> str:
    """Describe the newest scheduled backup; empty without a schedule."""
    newest = history.backup
    if newest is None:
        return ""
    is_known = history.phase == "serving" and not history.is_silent
    text = backup_text(newest) if is_known else f"unknown, because {history.name} does not answer"
    return f"newest backup in {history.backup_directory}: {text}"


def backup_text(newest: BackupStatus) -> str:
    text = show_time(newest.time_ms) if newest.time_ms else "none" if newest.problem else "not confirmed yet"
    text += "; the next one is overdue" if newest.is_overdue else ""
    text += f"; the last attempt failed: {newest.problem}" if newest.problem else ""
    return text + (f"; warning: {newest.warning}" if newest.warning else "")


def state_of(actor: ActorReport) -> str:
    """The actor's phase and its explanation."""
    if actor.is_silent:
        return f"unknown: no answer for {actor.silent_seconds:.0f} s"
    state = actor.phase
    if actor.phase == "serving" and actor.restarts:
        state += f", restarted {actor.restarts} times" if actor.restarts > 1 else ", restarted once"
    if actor.explanation:
        state += f": {actor.explanation}"
    return state


MATCH_TITLES = ("match", "match lag")
MEMBER_TITLES = ("member", "id", "role", "term", "applied", *MATCH_TITLES, "pid", "state")


def cluster_table(status: ClusterStatus) -> Table:
    """All actors as one table for the terminal."""
    from rich.table import Table

    table = Table(box=None, pad_edge=False, header_style="dim")
    for title in MEMBER_TITLES:
        is_number = title in ("term", "applied", *MATCH_TITLES, "pid")
        table.add_column(title, justify="right" if is_number else "left")
    if is_spread(status):
        table.add_column("node")

    def add(actor: ActorReport | SupervisorReport, cells: list[str], style: str | None) -> None:
        table.add_row(*cells, *([actor.node] if is_spread(status) else []), style=style)

    for member in status.members:
        style = "green" if member.role == "leader" else _style_of(member)
        add(member, member_cells(member), style)
    for gateway in status.gateways:
        cells = [gateway.name, gateway.endpoint, "gateway", "", "", "", "", str(gateway.process_id or "-")]
        add(gateway, [*cells, state_of(gateway)], _style_of(gateway))
    for copy in status.histories:
        name, held, behind, revision = history_cells(copy)
        cells = [
            name,
            held,
            _with_role(status, copy, behind),
            "",
            revision,
            "",
            "",
            str(copy.process_id or "-"),
        ]
        add(copy, [*cells, state_of(copy)], _style_of(copy))
    add(
        status.supervisor, ["supervisor", "", "", "", "", "", "", str(status.supervisor.process_id), ""], None
    )
    return table


def _style_of(actor: ActorReport) -> str | None:
    return None if actor.phase == "serving" and not actor.is_silent else "red"


def without_routine(status: ClusterStatus) -> ClusterStatus:
    """Leaves out the membership steps of every start, unless they take so long that they need a person."""
    is_late = any(one.needs_person for one in status.conditions)
    is_changing = any(member.learner and not member.replica for member in status.members)
    return status if is_late or is_changing else msgspec.structs.replace(status, membership="")


def welcome(status: ClusterStatus, data_directory: str) -> list[str]:
    """What `up` prints once the cluster serves."""
    of_name = "" if status.name == "default" else f" --name {status.name}"
    return [
        f"{headline(status)}; data in {data_directory}",
        *(line for line, _ in alarm_lines(status.conditions)),
        *map(death_line, status.deaths),
        *deviations(status.tuning),
        *how_to_connect(status),
        f"`etcray status{of_name}` shows the members",
    ]


def describe(status: ClusterStatus, data_directory: str) -> list[str]:
    """The whole cluster as plain lines."""
    rows = [list(MEMBER_TITLES), *(member_cells(member) for member in status.members)]
    if is_spread(status):
        for row, node in zip(rows, ["node", *(member.node for member in status.members)], strict=True):
            row.insert(-1, node)
    lines = [headline(status) + (f"; data in {data_directory}" if data_directory else "")]
    lines += diagnose(status.conditions).lines()
    lines += columns(rows)
    lines += [
        f"{gateway.name} on {gateway.endpoint}, {process_of(status, gateway)}, {state_of(gateway)}"
        for gateway in status.gateways
    ]
    if status.history is not None:
        retention = f"the history {retention_of(status.history)}"
        lines += filter(None, [*history_lines(status), retention, backups_of(status.history)])
        if status.history.follow is not None:
            lines.append(status.history.follow.text)
    lines.append(f"supervisor, {process_of(status, status.supervisor)}")
    lines += map(death_line, status.deaths)
    lines.append(f"transport {status.transport}, cluster version {status.cluster_version}")
    if status.is_version_held and (newest := status.supported_version) > status.configured_version:
        lines[-1] += f", held back; to finish the upgrade: etcray config set cluster-version={newest}"
    lines += deviations(status.tuning)
    return lines + how_to_connect(status)


def deviations(tuning: Tuning) -> list[str]:
    """One line with the non-default tuning settings, and the durability warning if it applies."""
    chosen = [
        f"{name} {value}"
        for name, value in msgspec.to_builtins(tuning).items()
        if value != getattr(DEFAULT_TUNING, name)
    ]
    lines = [f"tuned: {', '.join(chosen)}"] if chosen else []
    return lines + ([WRITTEN_WARNING] if tuning.durability is Durability.WRITTEN else [])


def changes(
    before: ClusterStatus | None, now: ClusterStatus, start_quietly: Collection[str] = ()
) -> list[str]:
    """One line for each change of phase, process, leader or condition. Counters are ignored, and so is the
    first start of the actors in `start_quietly`."""
    lines: list[str] = []
    known = {actor.name: actor for actor in before.actors} if before else {}
    gone = known.keys() - {actor.name for actor in now.actors}
    lines += [f"{name} is no longer part of the cluster" for name in sorted(gone)]
    for actor in now.actors:
        was = known.get(actor.name)
        is_first_start = (
            was is not None
            and was.phase != "serving"
            and not (was.problem or actor.problem or actor.restarts)
        )
        if is_first_start and actor.name in start_quietly:
            continue
        moved = was is not None and actor.process_id and was.process_id and actor.process_id != was.process_id
        if (
            was is None
            or was.phase != actor.phase
            or moved
            or bool(was.unreachable) != bool(actor.unreachable)
        ):
            process = f" (pid {actor.process_id})" if actor.process_id else ""
            lines.append(f"{actor.name}{process} is {state_of(actor)}")
    lines += [death_line(one) for one in now.deaths if before is None or one not in before.deaths]
    if before is None or headline(before) != headline(now):
        lines.append(headline(now))
    lines += condition_changes(before.conditions if before else (), now.conditions)
    if before is not None and before.supervisor.process_id != now.supervisor.process_id:
        lines.append(f"the supervisor was restarted, pid {now.supervisor.process_id}")
    return lines


def condition_changes(before: Sequence[Condition], now: Sequence[Condition]) -> list[str]:
    """One line for each condition that has begun or ceased to need a person, or has another text. A
    consequence of another condition gets no line."""
    told = _alarms(before)
    begun = [
        condition_line(one)
        for key, one in _alarms(now).items()
        if key not in told or _gist_of(told[key]) != _gist_of(one)
    ]
    holding = {(one.name, one.subject) for one in now if one.needs_person}
    return begun + [f"resolved: {name} {subject}".rstrip() for name, subject in sorted(told.keys() - holding)]


def _alarms(conditions: Sequence[Condition]) -> dict[tuple[str, str], Condition]:
    return {(one.name, one.subject): one for one in diagnose(conditions).unexplained if one.needs_person}


def _gist_of(condition: Condition) -> str:
    """The text without figures. The socket error of a link to a host that is down keeps changing too."""
    text = condition.text
    if condition.name == kinds.LINK_BROKEN.name:
        text = re.sub(r"\([^()]*\)", "", text)
    return re.sub(r"\b\d[\w.,]*", "", text)
