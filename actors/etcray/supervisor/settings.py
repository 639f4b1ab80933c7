"""Reads the settings from the Raft log, and changes them there by compare-and-swap.

1. The members start with the settings of `cluster.json`, which may be outdated. Their statuses show the
   log's. The newest replace the spec's, and the options of the start are applied to them.
2. Once a leader has applied all earlier entries, the result is proposed. Every supervisor writes once, so
   that a late proposal of its predecessor fails.
3. The settings are *known* when the log has this start's. Only then do gateways and the history open.
   `lifecycle` restarts any process that began with other settings.

The actors read a user's change from the log. Only the `Overrides` are sent to them, before their commit.
Below cluster version 9 the log cannot hold settings: the spec's then count, and other changes are refused.
"""

from __future__ import annotations

import queue
import secrets
import threading
from collections import deque
from dataclasses import dataclass, field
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
from etcray_storage import versions
from etcray_storage.commands import CommandKind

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


@dataclass(eq=False)
class Request:
    """A change that a caller waits for."""

    options: str
    """See `config.settings.encode_changes`."""
    lines: list[str] = field(default_factory=list)
    """One line for each setting that the request has changed."""
    refusal: str = ""
    is_applied: bool = False
    is_committed: bool = False
    waits_for: str = "the supervisor has not begun it"
    done: threading.Event = field(default_factory=threading.Event)

    def refuse(self, reason: str) -> None:
        self.refusal = reason
        self.done.set()

    def apply(self, spec: ClusterSpec) -> ClusterSpec:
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
        self._read_version = 0
        self._read_index = inf
        """The lowest last index that any leader has reported to this supervisor. Every entry that was
        committed before the supervisor started is at or below it."""
        self._has_read = self._has_log = False
        self._logged: Settings | None = None
        """The log's settings, if this supervisor wrote them."""
        self._leader: MemberRecord | None = None
        self._proposal: _Proposal | None = None
        self._sent: tuple[object, float] = None, 0.0
        """What was last sent to which process, and when to repeat that."""
        self._unanswered: tuple[object, int] = None, 0
        self._submitted: queue.SimpleQueue[Request] = queue.SimpleQueue()
        """Bounded by the number of the supervisor's threads, because each waits for its request."""
        self._requests: deque[Request] = deque(maxlen=REQUESTS_MAX)

    def submit(self, request: Request) -> None:
        self._submitted.put(request)

    @property
    def is_committed(self) -> bool:
        return self._logged == self._store.settings

    @property
    def is_current(self) -> bool:
        """Whether controllers may act on the spec."""
        return self.is_committed or (self._has_read and self._leader is not None and not self._has_log)

    def turn(self) -> None:
        self._read_log()
        self._raise_version()
        while not self._submitted.empty():
            request = self._submitted.get()
            if self._has_log and len(self._requests) == REQUESTS_MAX:  # a dropped override could expire
                request.refuse(f"nothing was changed: {REQUESTS_MAX} earlier changes wait for a quorum")
                continue
            self._requests.append(request)
            if not request.done.is_set() and decode_changes(request.options).keys() <= _OVERRIDES:
                self._store.set_settings(request.apply(self._store.spec).settings)
                request.is_applied = True

    def propose(self) -> None:
        """Call this after all controllers have had their turn."""
        leader, spec, now = self._leader, self._store.spec, self._lifecycle.clock()
        if leader is None or not (leader.is_serving and self._has_read and self._has_log) or self._obstacle():
            return
        if self._proposal is None:
            requests = [one for one in self._requests if not one.is_committed]
            if self.is_committed and not requests:
                return
            requests = [one for one in requests if one.is_applied or not one.done.is_set()]
            for request in requests:
                spec = spec if request.is_applied else request.apply(spec)
            self._proposal = _Proposal(secrets.randbits(63), spec, requests)
        process, (writer, spec, _) = (leader.name, leader.state.generation), self._proposal
        unanswered = self._unanswered[1] if self._unanswered[0] == process else 0
        if unanswered >= PROPOSALS_MAX or ((process, writer) == self._sent[0] and now < self._sent[1]):
            return

        def on_reply(_reply: object) -> None:
            if self._unanswered[0] == process:
                self._unanswered = process, self._unanswered[1] - 1
            if leader.is_serving:
                self._lifecycle.refresh(leader, lambda: None)

        self._sent, self._unanswered = ((process, writer), now + PROPOSE_SECONDS), (process, unanswered + 1)
        batch = calls.own_batch(CommandKind.CONTROL, logged_settings.command_for(spec, writer))
        self._lifecycle.call(leader, calls.PROPOSE, batch, then=on_reply)

    def answer(self, behind: list[str]) -> None:
        """Wake the callers whose change is committed, once no actor is `behind` it."""
        for request in list(self._requests):
            if not request.done.is_set():
                self._answer(request, behind)
            if request.done.is_set() and (request.is_committed or request.refusal or not request.is_applied):
                self._requests.remove(request)

    def _answer(self, request: Request, behind: list[str]) -> None:
        obstacle = "" if request.is_committed else self._obstacle()
        if request.is_committed or (request.is_applied and obstacle):
            if obstacle:  # overrides concern only the members
                behind = [one.name for one in self._store.hints.members if one.name in behind]
            request.waits_for = f"it is stored, but not yet applied by {', '.join(behind)}"
            if not behind:
                if obstacle and not decode_changes(request.options).keys() <= _VERSION:
                    until = "there is a quorum" if obstacle == NO_QUORUM else "the cluster version is raised"
                    request.lines.append(f"warning: this is in force, but only in cluster.json until {until}")
                request.done.set()
        elif not obstacle or (self._proposal is not None and request in self._proposal.requests):
            request.waits_for = f"it is not committed, but may still be: {obstacle or 'no leader answers'}"
        elif obstacle == NO_QUORUM:
            request.waits_for = f"nothing was changed: {obstacle}"
        else:
            request.refuse(f"nothing was changed: {obstacle}")

    def _read_log(self) -> None:
        members, leader = members_of(self._lifecycle.records), find_leader(self._lifecycle)
        self._leader = next((one for one in members if one.spec.id == leader), None)
        if self._leader is not None and self._leader.status is not None:
            self._read_index = min(self._read_index, self._leader.status.last_index)
        if (newest := newest_status(self._lifecycle)) is None:
            return
        self._has_read |= newest.applied_index >= self._read_index
        self._has_log |= newest.cluster_version >= versions.CONTROL_RECORDS
        self.are_known |= self._has_read and not (self._has_log or self._store.are_settings_logged)
        if newest.settings_version > self._read_version:
            try:
                self._take(newest.settings_version, newest.settings)
                self._read_version, self.refusal = newest.settings_version, ""
            except OptionsError as error:
                if self._has_read:  # a newer record may still fit
                    self.refusal = (
                        f"this start does not fit the settings that the cluster has stored: {error}"
                    )

    def _take(self, version: int, stored: bytes) -> None:
        """Take a record of the log. Raises OptionsError if the start cannot use it."""
        record, own, proposal = logged_settings.decode(stored), self._store.spec, self._proposal
        has_launch = record.settings.launch_id == self._launch.launch_id
        if proposal is not None and record.writer == proposal.writer:
            self._logged = proposal.spec.settings
            settings = taking(self._logged, own.settings, *PROGRESS)  # the controllers may have gone on
            for request in proposal.requests:
                request.is_committed = not request.refusal
            for line in () if self.are_known else settings.launch_changes:
                self._note("setting", reason=line)
        elif version < own.settings_version:  # the member lags, or a recovery lost the end of the log
            self.are_known |= has_launch
            return
        else:
            logged, self._logged = logged_settings.with_logged(own, version, stored), None
            settings = logged.settings
            if not has_launch:
                settings = with_launch(logged, self._launch, is_complete=is_complete(stored))
            if version == own.settings_version:  # an earlier supervisor could not commit these
                settings = replace(settings, upkeep=own.overrides.applied_to(settings.upkeep))
                settings = taking(settings, own.settings, *PROGRESS)
        for override in [one for one in self._requests if one.is_applied and not one.is_committed]:
            settings = override.apply(own.with_settings(settings)).settings  # or it would expire now
        self._store.set_settings(settings, version)
        self._proposal, self.are_known = None, self.are_known or has_launch

    def _raise_version(self) -> None:
        """The leader raises the cluster version to the spec's, once all members support that."""
        upkeep = self._store.settings.upkeep
        is_held = upkeep.is_version_held or (self._store.spec.settings_version and not self.are_known)
        if upkeep.cluster_version < versions.NEWEST and not is_held and not self._outdated():
            upkeep = replace(upkeep, cluster_version=versions.NEWEST)
            self._store.set_settings(replace(self._store.settings, upkeep=upkeep))

    def _outdated(self) -> list[str]:
        """The actors that are not known to run this release. One that is down will when it starts."""
        alive = [one for one in self._lifecycle.records.values() if one.state.is_alive]
        return [
            one.name for one in alive if one.status is None or one.status.supported_version < versions.NEWEST
        ]

    def _obstacle(self) -> str:
        """Why no change can be committed; empty if one can, or will in a moment."""
        if self._leader is None or self._leader.silent_seconds(self._lifecycle.clock()) >= SILENT_SECONDS:
            return NO_QUORUM
        if self._has_log or not self._has_read:
            return self.refusal
        needs = f"changes need cluster version {versions.CONTROL_RECORDS}"
        upkeep = self._store.settings.upkeep
        if upkeep.cluster_version < versions.CONTROL_RECORDS and upkeep.is_version_held:
            release = f"`etcray config set cluster-version={versions.NEWEST}` raises it"
            return f"{needs}, which is held back. {release}, and ends the chance of a rollback"
        if upkeep.cluster_version < versions.CONTROL_RECORDS:
            return (
                f"{needs}, which waits for the upgrade of {', '.join(self._outdated())}: run `etcray restart`"
            )
        away = [one.name for one in members_of(self._lifecycle.records) if not one.is_serving]
        return f"{needs}, which waits until {', '.join(away)} serves or is replaced" if away else ""
