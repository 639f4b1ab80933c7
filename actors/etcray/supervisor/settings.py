"""Keeps the spec's settings and the Raft log's equal, and applies changes to them.

A change is made in the spec first. Whenever the spec differs from the log, it is proposed as a
compare-and-swap on the version from which it was derived. The members' statuses show the result:

- This supervisor's own write. The spec was current, and is committed now. A new supervisor always writes
  once, which makes that a linearizable read.
- Another write. The spec was outdated: it takes the log's settings, and waiting changes are applied again.

Callers are answered, and controllers act, only on what is committed. Below cluster version 9 the log cannot
hold settings: the controllers then rely on the spec, and users' changes are refused.
"""

from __future__ import annotations

import queue
import secrets
import threading
from collections import deque
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from etcray.config.settings import changed, changes, decode_changes
from etcray.errors import OptionsError
from etcray.protocol import logged_settings
from etcray.protocol.logged_settings import LoggedSettings, logged_in
from etcray.protocol.spec import ClusterSpec
from etcray.supervisor import calls
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.links import SILENT_SECONDS
from etcray.supervisor.records import MemberRecord, members_of
from etcray.supervisor.report import find_leader
from etcray.supervisor.spec_store import SpecStore
from etcray.support.event_log import Note
from etcray_storage import versions
from etcray_storage.commands import CommandKind

PROPOSE_SECONDS: Final = 2.0
"""A proposal whose result does not show is repeated at this interval."""
PROPOSALS_MAX: Final = 4
"""Unanswered proposals at one process of a member."""
REQUESTS_MAX: Final = 64
"""Changes that are kept until they are committed, to be applied again if the spec was outdated."""

NO_QUORUM: Final = "there is no quorum"
_VERSION: Final = {"cluster_version", "hold_cluster_version"}
_WITHOUT_LOG: Final = {*_VERSION, "quota_backend_bytes", "quota_prefix"}
"""These settings are needed for recovery, so they take effect even while they cannot be committed."""


@dataclass(eq=False)
class Request:
    """A change that a caller waits for."""

    options: str
    """See `config.settings.encode_changes`."""
    lines: list[str] = field(default_factory=list)
    """One line for each setting that the request has changed."""
    refusal: str = ""
    is_applied: bool = False
    waits_for: str = "the supervisor has not begun it"
    done: threading.Event = field(default_factory=threading.Event)


class SettingsController:
    """Applies changes of settings. Only `submit` may be used outside the control loop."""

    def __init__(
        self, lifecycle: Lifecycle, spec_store: SpecStore, launched: ClusterSpec, note: Note
    ) -> None:
        self._lifecycle = lifecycle
        self._store = spec_store
        self._launched = launched
        self._note = note
        self._writer = secrets.randbits(63)
        self._logged: LoggedSettings | None = None
        """The log's settings at the spec's version; None until a write of this supervisor has shown them."""
        self._has_launch = not launched.launch_options
        """The log has the options of the start, or cannot hold settings yet."""
        self._leader: MemberRecord | None = None
        self._proposed: tuple[object, float] = None, 0.0
        """What was last proposed to which process, and when to repeat that."""
        self._unanswered: tuple[object, int] = None, 0
        self._submitted: queue.SimpleQueue[Request] = queue.SimpleQueue()
        """Bounded by the number of the supervisor's threads, because each waits for its request."""
        self._requests: deque[Request] = deque(maxlen=REQUESTS_MAX)

    def submit(self, request: Request) -> None:
        self._submitted.put(request)

    @property
    def is_committed(self) -> bool:
        return self._logged == logged_in(self._store.spec)

    @property
    def is_current(self) -> bool:
        """Whether controllers may act on the spec."""
        return self.is_committed or (self._leader is not None and not self._has_log)

    @property
    def awaits_launch(self) -> bool:
        """Whether the options of the start are about to be committed."""
        return self._has_log and not self._has_launch

    @property
    def _has_log(self) -> bool:
        statuses = [one.status for one in members_of(self._lifecycle.records) if one.status is not None]
        is_raised = any(one.cluster_version >= versions.CONTROL_RECORDS for one in statuses)
        return is_raised or self._store.spec.settings_version > 0

    def turn(self) -> None:
        leader = find_leader(self._lifecycle)
        self._leader = next(
            (one for one in members_of(self._lifecycle.records) if one.spec.id == leader), None
        )
        self._read_log()
        self._has_launch |= self._leader is not None and not self._has_log
        if self._store.spec.launch_id != self._launched.launch_id:
            self._apply_launch()
        self._raise_version()
        while not self._submitted.empty():
            self._requests.append(self._submitted.get())
        for request in self._requests:
            if not request.is_applied and not request.done.is_set():
                self._begin(request)

    def propose(self) -> None:
        """Call this after all controllers have had their turn."""
        leader, spec, now = self._leader, self._store.spec, self._lifecycle.clock()
        if leader is None or not leader.is_serving or not self._has_log or self.is_committed:
            return
        process = leader.name, leader.state.generation
        unanswered = self._unanswered[1] if self._unanswered[0] == process else 0
        attempt = process, spec.settings_version
        if unanswered >= PROPOSALS_MAX or (attempt == self._proposed[0] and now < self._proposed[1]):
            return

        def on_reply(_reply: object) -> None:
            if self._unanswered[0] == process:
                self._unanswered = process, self._unanswered[1] - 1
            if leader.is_serving:
                self._lifecycle.refresh(leader, lambda: None)

        self._proposed, self._unanswered = (attempt, now + PROPOSE_SECONDS), (process, unanswered + 1)
        batch = calls.own_batch(CommandKind.CONTROL, logged_settings.command_for(spec, self._writer))
        self._lifecycle.call(leader, calls.PROPOSE, batch, then=on_reply)

    def answer(self, behind: list[str]) -> None:
        """Wake the callers whose change is committed, once no actor is `behind` it."""
        is_committed = self.is_committed
        for request in [one for one in self._requests if one.is_applied and not one.done.is_set()]:
            names, obstacle = decode_changes(request.options).keys(), "" if is_committed else self._obstacle()
            if not is_committed and not (obstacle and names <= _WITHOUT_LOG):
                request.waits_for = (
                    f"it is not committed, but may still be: {obstacle or 'no leader answers'}"
                )
            elif behind:
                request.waits_for = f"it is stored, but not yet applied by {', '.join(behind)}"
            else:
                if obstacle and not names <= _VERSION:
                    until = "there is a quorum" if obstacle == NO_QUORUM else "the cluster version is raised"
                    request.lines.append(f"warning: this is in force, but only in cluster.json until {until}")
                request.done.set()
        for request in [one for one in self._requests if one.done.is_set()]:
            if is_committed or not request.is_applied:
                self._requests.remove(request)

    def _read_log(self) -> None:
        statuses = [one.status for one in members_of(self._lifecycle.records) if one.status is not None]
        newest, spec = max(statuses, key=lambda one: one.settings_version, default=None), self._store.spec
        if newest is None or newest.settings_version <= spec.settings_version:
            return
        found, writer = logged_settings.decode(newest.settings, spec.token)
        self._has_launch |= found.launch_id == self._launched.launch_id
        if writer == self._writer:
            self._logged = found
            self._store.replace(replace(spec, settings_version=newest.settings_version))
            return
        self._logged = None if self._logged is None else found
        self._store.replace(logged_settings.with_logged(spec, newest.settings_version, newest.settings))
        for request in [one for one in self._requests if one.is_applied]:
            self._apply(request)

    def _apply_launch(self) -> None:
        """The launch has applied its options to a spec that was outdated."""
        self._apply(request := Request(self._launched.launch_options))
        self._store.replace(replace(self._store.spec, launch_id=self._launched.launch_id))
        if request.refusal:
            self._note("trouble", reason=f"the options of this start are not applied: {request.refusal}")

    def _raise_version(self) -> None:
        """The leader raises the cluster version to the spec's, once all members support that."""
        upkeep = self._store.spec.upkeep
        if upkeep.cluster_version < versions.NEWEST and not upkeep.is_version_held and not self._outdated():
            upkeep = replace(upkeep, cluster_version=versions.NEWEST)
            self._store.replace(replace(self._store.spec, upkeep=upkeep))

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
        if self._has_log:
            return ""
        needs, upkeep = f"changes need cluster version {versions.CONTROL_RECORDS}", self._store.spec.upkeep
        if upkeep.cluster_version < versions.CONTROL_RECORDS and upkeep.is_version_held:
            release = f"`etcray config set cluster-version={versions.NEWEST}` raises it"
            return f"{needs}, which is held back. {release}, and ends the chance of a rollback"
        if upkeep.cluster_version < versions.CONTROL_RECORDS:
            return (
                f"{needs}, which waits for the upgrade of {', '.join(self._outdated())}: run `etcray restart`"
            )
        away = [one.name for one in members_of(self._lifecycle.records) if not one.is_serving]
        return f"{needs}, which waits until {', '.join(away)} serves or is replaced" if away else ""

    def _begin(self, request: Request) -> None:
        obstacle = self._obstacle()
        if not obstacle or decode_changes(request.options).keys() <= _WITHOUT_LOG:
            self._logged = None  # also a request that changes nothing is committed
            self._apply(request)
        elif obstacle == NO_QUORUM:
            request.waits_for = f"nothing was changed: {obstacle}"
        else:
            request.refusal = f"nothing was changed: {obstacle}"
            request.done.set()

    def _apply(self, request: Request) -> None:
        before = self._store.spec
        try:
            after = changed(before, request.options)
        except OptionsError as error:
            request.refusal, request.is_applied = str(error), False
            request.done.set()
        else:
            request.lines, request.is_applied = list(changes(before, after)), True
            self._store.replace(after)
