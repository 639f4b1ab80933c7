"""Reads the settings from the Raft log, and changes them there by compare-and-swap.

1. The members start with the settings of `cluster.json`, which may be outdated. Their statuses show the
   log's. The newest replace the spec's, and the options of the start are applied to them, after those of
   earlier starts that ended without a quorum.
2. Once a leader has applied all earlier entries, the result is proposed. Every supervisor writes once, so
   that a late proposal of its predecessor fails.
3. The settings are *known* when the log has this start's. Only then do gateways and the history open.
   `lifecycle` restarts any process that began with other settings.

The actors read a user's change from the log. Only the `Overrides` are sent to them, before their commit.
The cluster version is one of them. So a log that is too old to hold settings is raised to `versions.FLOOR`
between steps 1 and 2, and nothing serves before that.

`State` says where the controller is in this protocol, and `Stage` where each user's change is.
"""

from __future__ import annotations

import queue
import secrets
import threading
from collections import deque
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from etcray.config.settings import changed, changes, decode_changes, with_launch
from etcray.errors import OptionsError
from etcray.protocol import logged_settings
from etcray.protocol.logged_settings import PROGRESS, is_complete, taking
from etcray.protocol.spec import ClusterSpec, Settings
from etcray.supervisor import calls
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.links import SILENT_SECONDS
from etcray.supervisor.records import MemberRecord, members_of
from etcray.supervisor.report import find_leader, newest_status
from etcray.supervisor.spec_store import FIRST_VERSION, SpecStore
from etcray.support.event_log import Note
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import CommandKind

PROPOSE_SECONDS: Final = 2.0
"""A proposal whose result does not show is repeated at this interval."""
PROPOSALS_MAX: Final = 4
"""Unanswered proposals at one process of a member."""
REQUESTS_MAX: Final = 64
"""Changes that are kept until they are committed."""

NO_QUORUM: Final = "there is no quorum"
_VERSION: Final = {"cluster_version", "hold_cluster_version"}
_OVERRIDES: Final = {*_VERSION, "quota_backend_bytes", "quota_prefix"}
"""The options that change nothing but the `Overrides`."""


class State(Enum):
    READING = auto()
    """No member is known to have applied all that was committed before this supervisor started, and to
    have reached `versions.FLOOR`."""
    IDLE = auto()
    """The log was read, and no proposal is under way."""
    PROPOSING = auto()
    """One proposal is repeated until the log has a newer record, from this supervisor or another."""


_NEXT_STATES: Final = {
    State.READING: {State.IDLE},
    State.IDLE: {State.PROPOSING},
    State.PROPOSING: {State.IDLE},
}


class Stage(Enum):
    QUEUED = auto()
    """The change has no effect yet, but may be part of the proposal."""
    IN_FORCE = auto()
    """It changes only overrides, and the spec has it. It is kept until its commit, also without a caller."""
    COMMITTED = auto()
    REFUSED = auto()


_NEXT_STAGES: Final[dict[Stage, set[Stage]]] = {
    Stage.QUEUED: {Stage.IN_FORCE, Stage.COMMITTED, Stage.REFUSED},
    Stage.IN_FORCE: {Stage.COMMITTED, Stage.REFUSED},
    Stage.COMMITTED: set(),
    Stage.REFUSED: set(),
}


@dataclass(eq=False)
class Request:
    """A change that a caller waits for."""

    options: str
    """See `config.settings.encode_changes`."""
    lines: list[str] = field(default_factory=list)
    """One line for each setting that the request has changed."""
    refusal: str = ""
    stage: Stage = Stage.QUEUED
    waits_for: str = "the supervisor has not begun it"
    done: threading.Event = field(default_factory=threading.Event)
    """The caller has its answer, or has given up."""

    @property
    def needs_commit(self) -> bool:
        return self.stage is Stage.IN_FORCE or (self.stage is Stage.QUEUED and not self.done.is_set())

    def changes_only(self, names: set[str]) -> bool:
        return decode_changes(self.options).keys() <= names

    def advance(self, stage: Stage) -> None:
        assert stage in _NEXT_STAGES[self.stage], f"a request goes from {self.stage} to {stage}"
        self.stage = stage

    def refuse(self, reason: str) -> None:
        self.advance(Stage.REFUSED)
        self.refusal = reason
        self.done.set()

    def apply(self, spec: ClusterSpec) -> ClusterSpec:
        """The spec with this change. If it does not fit, the request is refused and the spec stays."""
        try:
            after = changed(spec, self.options)
        except OptionsError as error:
            self.refuse(str(error))
            return spec
        self.lines = list(changes(spec, after)) or self.lines
        return after


class _Proposal(NamedTuple):
    """It is repeated unchanged until the log has a newer version."""

    writer: int
    spec: ClusterSpec
    requests: list[Request]


@dataclass
class _Sending:
    """What was sent to one process of a leader."""

    process: tuple[str, int]
    """The member's name and generation."""
    writer: int | None = None
    """Identifies the last proposal."""
    repeat_at: float = 0.0
    unanswered: int = 0

    def is_due(self, writer: int, now: float) -> bool:
        return self.unanswered < PROPOSALS_MAX and (writer != self.writer or now >= self.repeat_at)


class SettingsController:
    """Only `submit` may be used outside the control loop."""

    def __init__(
        self, lifecycle: Lifecycle, spec_store: SpecStore, launched: ClusterSpec, note: Note
    ) -> None:
        self.are_known = launched.version == FIRST_VERSION  # a new log has no other settings
        self.refusal = ""
        """Why the options of the start do not fit the log's settings."""
        self._lifecycle = lifecycle
        self._store = spec_store
        self._launch = launched.launch
        self._note = note
        self._state = State.READING
        self._read_version = 0
        self._read_index = inf
        """The lowest last index that any leader has reported to this supervisor. Every entry that was
        committed before the supervisor started is at or below it."""
        self._logged: Settings | None = None
        """The log's settings, if this supervisor wrote them."""
        self._leader: MemberRecord | None = None
        self._proposal: _Proposal | None = None
        self._sending: _Sending | None = None
        self._submitted: queue.SimpleQueue[Request] = queue.SimpleQueue()
        """Bounded by the number of the supervisor's threads, because each waits for its request."""
        self._requests: deque[Request] = deque(maxlen=REQUESTS_MAX)

    def submit(self, request: Request) -> None:
        self._submitted.put(request)

    @property
    def is_committed(self) -> bool:
        """Whether the log has the spec's settings, so that controllers may act on them."""
        return self._logged == self._store.settings

    def turn(self) -> None:
        self._read_log()
        self._raise_version()
        while not self._submitted.empty():
            self._admit(self._submitted.get())

    def _enter(self, state: State, proposal: _Proposal | None = None) -> None:
        assert state in _NEXT_STATES[self._state], f"the settings go from {self._state} to {state}"
        assert (proposal is not None) == (state is State.PROPOSING), f"the proposal does not fit {state}"
        self._state, self._proposal = state, proposal

    # --- requests -----------------------------------------------------------------------------

    def _admit(self, request: Request) -> None:
        if len(self._requests) == REQUESTS_MAX:  # a dropped override could expire
            request.refuse(f"nothing was changed: {REQUESTS_MAX} earlier changes wait for a quorum")
            return
        self._requests.append(request)
        if request.needs_commit and request.changes_only(_OVERRIDES):
            request.advance(Stage.IN_FORCE)
            self._store.set_settings(request.apply(self._store.spec).settings)

    def answer(self, behind: list[str]) -> None:
        """Wake the callers whose change is committed, once no actor is `behind` it."""
        for request in list(self._requests):
            if not request.done.is_set():
                self._answer(request, behind)
            if request.done.is_set() and not request.needs_commit:
                self._requests.remove(request)

    def _answer(self, request: Request, behind: list[str]) -> None:
        assert request.stage is not Stage.REFUSED, "a refusal is an answer"
        obstacle = self._obstacle()
        is_proposed = self._proposal is not None and request in self._proposal.requests
        if request.stage is Stage.COMMITTED:
            _finish_unless_behind(request, behind)
        elif request.stage is Stage.IN_FORCE and obstacle:
            self._answer_override(request, behind, obstacle)
        elif is_proposed or not obstacle:
            request.waits_for = f"it is not committed, but may still be: {obstacle or 'no leader answers'}"
        elif obstacle == NO_QUORUM:
            request.waits_for = f"nothing was changed: {obstacle}"
        else:
            request.refuse(f"nothing was changed: {obstacle}")

    def _answer_override(self, request: Request, behind: list[str], obstacle: str) -> None:
        """An override that cannot be committed now is answered once the members have it."""
        members = [one.name for one in self._store.hints.members if one.name in behind]
        if not members and not request.changes_only(_VERSION):
            until = "there is a quorum" if obstacle == NO_QUORUM else "the next start"
            request.lines.append(f"warning: this is in force, but only in cluster.json until {until}")
        _finish_unless_behind(request, members)

    # --- writing the log ----------------------------------------------------------------------

    def propose(self) -> None:
        """Call this after all controllers have had their turn."""
        leader = self._leader
        if leader is None or not leader.is_serving or self._obstacle():
            return
        if self._state is State.IDLE:
            requests = [one for one in self._requests if one.needs_commit]
            if requests or not self.is_committed:
                self._enter(State.PROPOSING, self._proposal_for(requests))
        if self._state is State.PROPOSING:
            self._send(leader)

    def _proposal_for(self, requests: list[Request]) -> _Proposal:
        spec = self._store.spec
        for request in requests:
            if request.stage is Stage.QUEUED:
                spec = request.apply(spec)
        return _Proposal(secrets.randbits(63), spec, requests)

    def _send(self, leader: MemberRecord) -> None:
        proposal, now = self._proposal, self._lifecycle.clock()
        assert proposal is not None, f"nothing is proposed in {self._state}"
        process = leader.name, leader.state.generation
        if self._sending is None or self._sending.process != process:
            self._sending = _Sending(process)
        sending = self._sending
        if not sending.is_due(proposal.writer, now):
            return

        def on_reply(_reply: object) -> None:
            assert sending.unanswered > 0, f"{leader.name} has answered more proposals than it got"
            sending.unanswered -= 1
            if leader.is_serving:
                self._lifecycle.refresh(leader, lambda: None)

        sending.writer, sending.repeat_at = proposal.writer, now + PROPOSE_SECONDS
        sending.unanswered += 1
        command = logged_settings.command_for(proposal.spec, proposal.writer)
        self._lifecycle.call(
            leader, calls.PROPOSE, calls.own_batch(CommandKind.CONTROL, command), then=on_reply
        )

    # --- reading the log ----------------------------------------------------------------------

    def _read_log(self) -> None:
        members, leader = members_of(self._lifecycle.records), find_leader(self._lifecycle)
        self._leader = next((one for one in members if one.spec.id == leader), None)
        if self._leader is not None and self._leader.status is not None:
            self._read_index = min(self._read_index, self._leader.status.last_index)
        if (newest := newest_status(self._lifecycle)) is None:
            return
        has_all = newest.applied_index >= self._read_index and newest.cluster_version >= versions.FLOOR
        if self._state is State.READING and has_all:
            self._enter(State.IDLE)
        if newest.settings_version > self._read_version:
            try:
                self._take(newest.settings_version, newest.settings)
                self._read_version, self.refusal = newest.settings_version, ""
            except OptionsError as error:
                if self._state is not State.READING:  # until then, a newer record may still fit
                    self.refusal = (
                        f"this start does not fit the settings that the cluster has stored: {error}"
                    )

    def _take(self, version: int, stored: bytes) -> None:
        """Take a record of the log. Raises OptionsError if the start cannot use it."""
        record, own = logged_settings.decode(stored), self._store.spec
        has_launch = record.settings.launch_id == self._launch.launch_id
        if self._proposal is not None and record.writer == self._proposal.writer:
            settings = self._take_own(self._proposal)
        elif version < own.settings_version:  # the member lags, or a recovery lost the end of the log
            self.are_known |= has_launch
            return
        else:
            settings = self._take_foreign(version, stored, has_launch=has_launch)
        for request in self._requests:
            if request.stage is Stage.IN_FORCE:  # it would otherwise expire now
                settings = request.apply(own.with_settings(settings)).settings
        self._store.set_settings(settings, version, has_launch=has_launch)
        self.are_known |= has_launch
        if self._state is State.PROPOSING:  # the proposal is committed, or its compare-and-swap will fail
            self._enter(State.IDLE)

    def _take_own(self, proposal: _Proposal) -> Settings:
        self._logged = proposal.spec.settings
        for request in proposal.requests:
            if request.stage is not Stage.REFUSED:
                request.advance(Stage.COMMITTED)
        if not self.are_known:
            for line in self._logged.launch_changes:
                self._note("setting", reason=line)
        return taking(self._logged, self._store.spec.settings, *PROGRESS)  # the controllers may have gone on

    def _take_foreign(self, version: int, stored: bytes, *, has_launch: bool) -> Settings:
        """Take the record of another supervisor. Raises OptionsError."""
        own = self._store.spec
        logged = logged_settings.with_logged(own, version, stored)
        self._logged = None
        settings = logged.settings
        if not has_launch:
            settings = with_launch(logged, self._launch, is_complete=is_complete(stored))
        if version == own.settings_version:  # an earlier supervisor could not commit these
            settings = replace(settings, upkeep=own.overrides.applied_to(settings.upkeep))
            settings = taking(settings, own.settings, *PROGRESS)
        return settings

    # --- the cluster version ------------------------------------------------------------------

    def _raise_version(self) -> None:
        """The leader raises the cluster version to the spec's; see `member.maintenance.duties`."""
        upkeep = self._store.settings.upkeep
        is_held = upkeep.is_version_held or (self._store.spec.settings_version and not self.are_known)
        may_rise = upkeep.cluster_version < versions.NEWEST and not is_held and self._are_all_upgraded()
        version = versions.NEWEST if may_rise else versions.FLOOR
        if upkeep.cluster_version < version:
            upkeep = replace(upkeep, cluster_version=version)
            self._store.set_settings(replace(self._store.settings, upkeep=upkeep))

    def _are_all_upgraded(self) -> bool:
        """Whether all live actors are known to run this release. One that is down will when it starts."""
        statuses = [one.status for one in self._lifecycle.records.values() if one.state.is_alive]
        return all(one is not None and one.supported_version >= versions.NEWEST for one in statuses)

    def _obstacle(self) -> str:
        """Why no change can be committed; empty if one can, or will in a moment."""
        if self._leader is None or self._leader.silent_seconds(self._lifecycle.clock()) >= SILENT_SECONDS:
            return NO_QUORUM
        return self.refusal


def _finish_unless_behind(request: Request, behind: list[str]) -> None:
    request.waits_for = f"it is stored, but not yet applied by {', '.join(behind)}"
    if not behind:
        request.done.set()
