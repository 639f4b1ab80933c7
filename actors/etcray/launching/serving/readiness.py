"""Decides how long to wait for a starting cluster: for as long as it makes progress.

Start-up time depends on the amount of data and the machine's load, so no fixed timeout fits. Instead,
`Waiting` keeps a high-water mark of each actor's progress: its process starts, it reads its tables, a leader
is elected. Only a new high-water mark counts as progress, so crash loops and endless elections time out.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from pathlib import Path
from typing import Final

from etcray.errors import NotReadyError, OptionsError
from etcray.protocol.history import SKIPPED
from etcray.protocol.status import ActorReport, ClusterStatus, MemberReport
from etcray.supervisor.supervision import Phase
from etcray.support.shell import shell_word

STILL_SECONDS: Final = 120.0
"""A start fails after this long without progress."""

OTHER_MEMBERS_SECONDS: Final = 5.0
"""Once a quorum serves, members that are starting for the first time are waited for this long. They are
usually a moment behind, and the caller expects to find all of them."""

FOLLOW_SECONDS: Final = 30.0
"""Once a cluster with `--follow` serves, its copying is waited for this long."""
RETRYING_SECONDS: Final = 15.0
"""The wait for the copying ends early if attempts have failed for this long. One attempt may take 10 s, and
until it ends the status shows the previous one's problem."""

_RANKS: Final = {Phase.OPENING: 1, Phase.SERVING: 2}

Mark = tuple[int, ...]
"""A measure of progress; a greater tuple means more progress."""


class Waiting:
    """Decides whether to keep waiting for a cluster to serve. Times are in seconds, from any clock."""

    def __init__(self, name: str, now: float, limit_seconds: float | None = None) -> None:
        """`limit_seconds` replaces the progress check with a fixed timeout."""
        self._name = name
        self._limit = limit_seconds
        self._began = self._moved_at = now
        self._serving_since = self._retrying_since = inf
        self.warning = ""
        """Set when the wait is over, if the cluster does not follow its source."""
        self._furthest: dict[str, Mark] = {}
        self._missing = "its supervisor has not answered yet"

    def is_over(self, status: ClusterStatus | None, now: float) -> bool:
        """True once the cluster serves. `status` is None if the supervisor did not answer. Raises
        NotReadyError, saying what is missing, if the start cannot succeed or has timed out, and
        OptionsError if its options do not fit the settings in the Raft log."""
        if status is not None:
            if status.launch_refusal:
                raise OptionsError(status.launch_refusal)
            if status.serving:
                self._serving_since = min(self._serving_since, now)
                is_late = self._limit is not None and now >= self._began + self._limit
                has_waited = now >= self._serving_since + OTHER_MEMBERS_SECONDS
                has_members = has_waited or not any(map(_is_about_to_serve, status.members))
                awaits_source = self._awaits_source(status, now)
                return is_late or (has_members and not awaits_source)
            if problem := no_quorum_error(status):
                raise NotReadyError(problem)
            self._missing = describe_missing(status)
            if self._has_moved(status):
                self._moved_at = now
        if self._limit is not None:
            if now > self._began + self._limit:
                raise NotReadyError(f"{self._name!r} is not ready after {self._limit:.0f} s: {self._missing}")
        elif now > self._moved_at + STILL_SECONDS:
            raise NotReadyError(
                f"{self._name!r} is not ready and has made no progress for {STILL_SECONDS:.0f} s: "
                f"{self._missing}. Its data is unchanged: fix the cause and start it again"
            )
        return False

    def _awaits_source(self, status: ClusterStatus, now: float) -> bool:
        follow = status.history.follow if status.history is not None else None
        state, problem = (follow.state, follow.problem) if follow is not None else ("", "")
        if not status.follows or state in ("copying", "following"):
            self.warning = ""
            return False
        self._retrying_since = min(self._retrying_since, now) if state == "retrying" else inf
        why = problem or ("it has not answered yet" if state else "the history has not started yet")
        self.warning = f"warning: not following {status.follows}: {why}"
        if state == "diverged":
            return False
        self.warning += ". etcray keeps trying, and `etcray status` shows the state"
        return now < min(self._serving_since + FOLLOW_SECONDS, self._retrying_since + RETRYING_SECONDS)

    def _has_moved(self, status: ClusterStatus) -> bool:
        further = {
            name: mark
            for name, mark in _marks(status).items()
            if name not in self._furthest or mark > self._furthest[name]
        }
        self._furthest |= further
        return bool(further)


def notes_of_copy(status: ClusterStatus) -> Iterator[str]:
    """Yield the messages to print once a cluster with `--follow` serves."""
    follow = status.history.follow if status.history is not None else None
    if follow is not None and follow.catch_up:
        yield f"warning: {follow.catch_up}" if follow.catch_up.startswith(SKIPPED) else follow.catch_up


def _is_about_to_serve(member: MemberReport) -> bool:
    is_starting = member.phase in (Phase.WAITING, Phase.OPENING)
    return is_starting and not member.problem and not member.restarts


def _marks(status: ClusterStatus) -> dict[str, Mark]:
    marks: dict[str, Mark] = {"leader": (int(status.leader != 0),)}
    for actor in (*status.members, *status.gateways):
        mark: Mark = (_RANKS.get(Phase(actor.phase), 0), int(actor.process_id != 0))
        if isinstance(actor, MemberReport):
            marks[f"{actor.name} applied"] = (actor.applied_index,)
            if actor.opening is not None:
                opening = actor.opening
                mark = (*mark, opening.step, opening.done, opening.worked_seconds)
        marks[actor.name] = mark
    return marks


def no_quorum_error(status: ClusterStatus) -> str:
    """Returns an error message if so many members cannot open their data that the rest are no quorum.
    Otherwise returns an empty string.

    Only a leader can replace a member. So if disks are damaged, the message suggests `etcray recover`."""
    refused = [member for member in status.members if member.phase == Phase.REFUSED]
    if (len(status.members) - len(refused)) * 2 > len(status.members):
        return ""
    reasons = "; ".join(f"{member.name}: {member.problem}" for member in refused)
    way_out = ""
    if any(member.quarantined for member in refused):
        data = shell_word(str(Path(refused[0].data_directory).parent.parent))
        way_out = f". `etcray recover --name {status.name} --data-dir {data}` shows what can be recovered"
    return f"{len(refused)} of {len(status.members)} members cannot be opened: {reasons}{way_out}"


def describe_missing(status: ClusterStatus) -> str:
    """Says in one line what the cluster is still waiting for."""
    actors = [a for a in (*status.members, *status.gateways) if a.phase != Phase.SERVING]
    unborn = [
        actor.name
        for actor in actors
        if actor.phase in (Phase.WAITING, Phase.OPENING) and not actor.process_id and not actor.problem
    ]
    parts = [_describe(actor) for actor in actors if actor.name not in unborn]
    if unborn:
        parts.append(f"Ray is starting {', '.join(unborn)}")
    parts += [f"{a.name} {a.unreachable}" for a in (*status.members, *status.gateways) if a.unreachable]
    if not status.leader:
        serving = sum(member.phase == Phase.SERVING for member in status.members)
        parts.append(f"{serving} of {len(status.members)} members are serving, and there is no leader")
    return "; ".join(parts) or "reason unknown"


def _describe(actor: ActorReport) -> str:
    """Includes the actor's last problem, because an actor in a restart loop is mostly seen as opening."""
    if isinstance(actor, MemberReport) and actor.opening is not None:
        text = f"{actor.name} {actor.opening.doing}"
    else:
        text = f"{actor.name} is {actor.phase}"
    return text + (f" ({_on_node(actor)}{actor.problem})" if actor.problem else "")


def _on_node(actor: ActorReport) -> str:
    return f"on Ray node {actor.node}: " if actor.node else ""
