"""Keeps `--history-replicas` copies of the history, and one of them active. `history_plan` decides.

Gateways send queries to the active copy, and it alone makes scheduled backups. They also know the other
usable copies, in case the supervisor is lost with it.

A lost copy stays in the spec after it was replaced: if its disk returns, it is opened, repeats the erasures
that the log has, gives the others what they lack, and then one copy is surplus.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from etcray.health.supervised import Copies
from etcray.protocol.history import SILENT_SECONDS
from etcray.protocol.history_copies import copies_of, copy_name
from etcray.protocol.spec import HISTORY_NAME, HistoryCopy, HistorySpec, NodePin
from etcray.supervisor.calls import DISCARD, CallError
from etcray.supervisor.history.history_plan import (
    CopyRole,
    ObservedCopy,
    choose_active,
    place_to_add,
    ranked,
    surplus,
)
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.records import ActorRecord, HistoryRecord, members_of
from etcray.supervisor.spec_store import SpecStore
from etcray.supervisor.supervision import Phase
from etcray.support.event_log import Note
from etcray_storage.revisions.extents import Extent

BEHIND_SECONDS: Final = 10.0
"""A copy is unusable if it lacks revisions of this age, or has been erasing for this long."""
STEADY_SECONDS: Final = 3.0
"""A copy has caught up once it has run for this long, and lacks no revision older than this."""
ALONE_SECONDS: Final = 30.0
"""A copy leaves a node that has had no member for this long."""
START_SECONDS: Final = 60.0
"""The history starts after the members. It does not count as down for this long, unless it reports an
error."""
RETRY_SECONDS: Final = 1.0
DEATHS_MAX: Final = 3
"""A copy whose process dies this many times in a row is treated as unable to open."""
LOST_COPIES_MAX: Final = 4
"""The most replaced copies whose directories are still searched for."""


class Peers(NamedTuple):
    """The information that a copy receives about the other copies."""

    running: tuple[tuple[str, int], ...]
    """The names and generations of the running copies, best first."""
    is_active: bool
    is_one_starting: bool


class HistoryController:
    """Used only by the supervisor's control loop."""

    def __init__(self, lifecycle: Lifecycle, spec_store: SpecStore, machines: Machines, note: Note) -> None:
        self._lifecycle = lifecycle
        self._spec_store = spec_store
        self._machines = machines
        self._note = note
        self._now = lifecycle.clock()
        self._starts_until = inf
        """The time counts from the first leader, without which no copy can become usable."""
        self._has_served = False
        self._new = set() if spec_store.hints.formed else {HISTORY_NAME}
        """Copies that had no directory when this supervisor first saw them."""
        self._active = ""
        self._seen: list[ObservedCopy] = []
        self._revisions: deque[tuple[float, int]] = deque()
        """Samples of the cluster's revision from the last `BEHIND_SECONDS`, and one earlier sample."""
        self._since: dict[tuple[str, str], float] = {}
        """When each condition became true, by copy and condition."""
        self.roles: dict[str, CopyRole] = {}
        """Each copy's role, as of the last turn."""
        self._discarding = ""
        self._adding = ("", "")
        """The name and the Ray node of the copy that was last added to the spec."""

    def turn(self, *, is_current: bool = True) -> None:
        """Copies are added and removed only while the spec `is_current`; see `supervisor.settings`."""
        history = self._spec_store.spec.history
        if history is None:
            for record in self._copies():  # the start had an outdated spec
                self._lifecycle.dismiss(record.name, seconds=0.0)
            return
        self._now = self._lifecycle.clock()
        self._sample_revision()
        if is_current:
            self._follow_spec(history)
        copies = {one.name: one for one in self._copies()}
        places = self._member_places()
        self._seen = seen = [self._observe(one, places) for one in copies.values()]
        self._activate(choose_active(seen, self._active))
        usable = sum(copy.is_usable for copy in seen)
        # A copy that has just opened is usable until it learns that it has to catch up.
        self._has_served |= any(copy.is_current for copy in seen)
        self.roles = {self._discarding: CopyRole("lost")} if self._discarding else {}
        for copy in seen:
            is_replaced = not copy.has_process and usable > 0 and (copy.is_lost or usable >= history.replicas)
            role = "active" if copy.name == self._active else "lost" if is_replaced else "standby"
            self.roles[copy.name] = CopyRole(role, copy.is_usable)
            self._lifecycle.repeat_search(copies[copy.name], not is_replaced)
        if is_current:
            self._store()
            self._resize(copies, history.replicas)

    def active(self) -> ActorRecord | None:
        """The active copy; None while none serves."""
        active = self._lifecycle.records.get(self._active)
        return active if active is not None and active.is_serving else None

    def usable(self) -> list[HistoryRecord]:
        """The copies that can answer queries, best first."""
        serving = {one.name: one for one in self._copies() if one.is_serving}
        return [serving[one.name] for one in ranked(self._seen) if one.is_usable and one.name in serving]

    def peers_of(self, record: HistoryRecord) -> Peers:
        others = {one.name: one for one in self._copies() if one is not record}
        running = [others[one.name] for one in ranked(self._seen) if one.is_running and one.name in others]
        return Peers(
            running=tuple((one.name, one.state.generation) for one in running),
            is_active=record.name == self._active,
            is_one_starting=any(not one.is_serving and not one.state.problem for one in others.values()),
        )

    def arguments_for(self, peers: Peers) -> tuple[Any, ...]:
        """The arguments of `set_peers`."""
        handles = {name: self._lifecycle.records[name].handle for name, _ in peers.running}
        return handles, peers.is_active, peers.is_one_starting

    def count(self) -> Copies:
        """How many copies are usable, and how many should be."""
        history = self._spec_store.spec.history
        if history is None:
            return Copies()
        usable = len({copy.place for copy in self._seen if copy.is_usable})
        has_failed = any(
            one.state.problem for one in self._copies() if self.roles.get(one.name, CopyRole()).role != "lost"
        )
        is_starting = (
            self._now < self._starts_until and not has_failed and (usable > 0 or not self._has_served)
        )
        return Copies(usable, min(history.replicas, len(set(self._member_places().values()))), is_starting)

    # --- facts --------------------------------------------------------------------------------

    def _copies(self) -> list[HistoryRecord]:
        records = self._lifecycle.records.values()
        return [one for one in records if isinstance(one, HistoryRecord) and one.name != self._discarding]

    def _member_places(self) -> dict[str, NodePin | None]:
        """The members' pins, keyed by Ray node ID, or by the member's name if it has no node."""
        return {one.placed_on or one.name: one.pin for one in members_of(self._lifecycle.records)}

    def _sample_revision(self) -> None:
        statuses = [one.status for one in members_of(self._lifecycle.records) if one.status is not None]
        if any(status.leader for status in statuses):
            self._starts_until = min(self._starts_until, self._now + START_SECONDS)
        samples = self._revisions
        if statuses and (not samples or self._now >= samples[-1][0] + RETRY_SECONDS):
            samples.append((self._now, max(status.revision for status in statuses)))
        while len(samples) > 1 and samples[1][0] <= self._now - BEHIND_SECONDS:
            samples.popleft()

    def _revision_before(self, seconds: float) -> int:
        return max((revision for at, revision in self._revisions if at <= self._now - seconds), default=0)

    def _lasted(self, record: HistoryRecord, condition: str, holds: bool) -> float:
        """For how many seconds the condition has held; negative if it does not hold."""
        if not holds:
            self._since.pop((record.name, condition), None)
            return -1.0
        return self._now - self._since.setdefault((record.name, condition), self._now)

    def _observe(self, record: HistoryRecord, places: dict[str, NodePin | None]) -> ObservedCopy:
        status = record.status
        has_process = record.is_serving and record.gone_since is None
        is_running = has_process and record.state.silent_seconds(self._now) < SILENT_SECONDS
        own = status.copy if status is not None else None
        extent = Extent(0)
        if status is not None:
            extent = Extent(status.revision, tuple(status.gaps), own.dropped_through if own else 0)
        erasing_seconds = self._lasted(record, "erasing", own is not None and own.is_erasing)
        is_behind = (
            extent.position < self._revision_before(BEHIND_SECONDS) or erasing_seconds > BEHIND_SECONDS
        )
        is_usable = is_running and not is_behind and not (own and own.building)
        is_steady = self._lasted(record, "running", is_running) >= STEADY_SECONDS
        has_caught_up = extent.position >= self._revision_before(STEADY_SECONDS) and erasing_seconds < 0
        place = places.get(record.placed_on, record.pin)
        is_alone = has_process and place not in places.values()
        return ObservedCopy(
            name=record.name,
            place=place,
            extent=extent,
            has_process=has_process,
            is_running=is_running,
            is_usable=is_usable,
            is_steady=is_steady,
            is_current=is_usable and is_steady and has_caught_up,
            is_draining=has_process and record.placed_on in self._machines.ending,
            is_alone=self._lasted(record, "alone", is_alone) >= ALONE_SECONDS,
            is_lost=self._is_lost(record, has_process=has_process),
        )

    def _is_lost(self, record: HistoryRecord, *, has_process: bool) -> bool:
        state = record.state
        cannot_open = state.phase is Phase.REFUSED or state.deaths_in_a_row >= DEATHS_MAX
        is_away = record.gone_since is not None or cannot_open or (record.name, "away") in self._since
        away_seconds = self._lasted(record, "away", is_away and not has_process)
        is_empty = record.name in self._new and not record.has_opened  # it has no data to wait for
        timeout = SILENT_SECONDS if is_empty else self._spec_store.settings.replace_after_seconds
        may_still_open = state.phase is Phase.OPENING and not (cannot_open or record.is_stranded)
        return 0 < timeout <= away_seconds and not may_still_open

    # --- actions ------------------------------------------------------------------------------

    def _activate(self, name: str) -> None:
        if name != self._active:
            if name and len(self._seen) > 1:
                self._note("history_active", who=name)
            self._active = name

    def _follow_spec(self, history: HistorySpec) -> None:
        spec, lifecycle = self._spec_store.spec, self._lifecycle
        listed = {copy.name: copy for copy in copies_of(spec)}
        for record in [one for one in self._copies() if one.name not in listed]:
            self._remove(record.name)
        for copy in [one for one in listed.values() if one.name not in lifecycle.records]:
            node = self._adding[1] if copy.name == self._adding[0] else ""
            lifecycle.adopt(HistoryRecord(spec.name, history, copy), node, self._machines.living)
            if node:
                self._new.add(copy.name)
                self._note("history_added", who=copy.name, node=copy.pin.name if copy.pin else "")

    def _on_discarded(self, record: HistoryRecord, result: CallError | None) -> None:
        if record.is_serving:
            if result is not None:
                self._note("trouble", reason=f"files of {record.name} remain: {result.problem}")
            self._remove(record.name)

    def _resize(self, copies: dict[str, HistoryRecord], wanted: int) -> None:
        if self._discarding:
            record = self._lifecycle.records[self._discarding]
            if not record.is_serving or record.is_stranded:
                self._discarding = ""  # it died first; its next process is judged anew
            return
        lost = [copy.name for copy in self._seen if copy.is_lost]
        if len(lost) > LOST_COPIES_MAX:
            self._remove(lost[0])
        elif name := surplus(self._seen, self._active, wanted):
            self._discarding, self.roles[name] = name, CopyRole("lost")
            self._lifecycle.call(copies[name], DISCARD, then=partial(self._on_discarded, copies[name]))
        else:
            self._add_if_needed(wanted)

    def _add_if_needed(self, wanted: int) -> None:
        """Avoids the supervisor's node where possible: a failover would have to wait for the supervisor's
        restart."""
        lifecycle, staying = self._lifecycle, {node["NodeID"] for node in self._machines.staying}
        members = [one for one in members_of(lifecycle.records) if one.is_serving]
        members.sort(key=lambda one: one.placed_on == lifecycle.node)
        homes = {one.pin: one.placed_on for one in members if one.pin and one.placed_on in staying}
        pin = place_to_add(self._seen, list(homes), wanted)
        spec = self._spec_store.spec
        if pin is not None:
            number = spec.last_history_copy + 1
            self._adding = copy_name(number), homes[pin]
            copies = (*copies_of(spec), HistoryCopy(name=copy_name(number), pin=pin))
            self._spec_store.set_settings(
                replace(spec.settings, history_copies=copies, last_history_copy=number)
            )

    def _remove(self, name: str) -> None:
        self._lifecycle.dismiss(name, seconds=0.0)
        self._since = {key: since for key, since in self._since.items() if key[0] != name}
        self._new.discard(name)
        self._discarding = ""
        self._note("history_removed", who=name)
        spec = self._spec_store.spec
        copies = tuple(one for one in copies_of(spec) if one.name != name)
        self._spec_store.set_settings(replace(spec.settings, history_copies=copies))

    def _store(self) -> None:
        """Store where each copy last opened."""
        spec, records = self._spec_store.spec, self._lifecycle.records
        copies = tuple(HistoryCopy(name=one.name, pin=records[one.name].home) for one in copies_of(spec))
        if copies != copies_of(spec):
            self._spec_store.set_settings(replace(spec.settings, history_copies=copies))
