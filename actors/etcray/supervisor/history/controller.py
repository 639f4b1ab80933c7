"""Keeps `--history-replicas` copies of the history, and one of them active. `history_plan` decides.

Gateways send queries to the active copy, and it alone makes scheduled backups. A lost copy stays in the spec
after it was replaced: if its disk returns, it is opened, repeats the erasures that it has missed, gives the
others what they lack, and then one copy is surplus.
"""

from __future__ import annotations

from collections import deque
from typing import Final

import msgspec

from etcray.protocol.history import SILENT_SECONDS
from etcray.protocol.history_copies import copies_of, copy_name
from etcray.protocol.spec import HISTORY_NAME, HistoryCopy, NodePin
from etcray.protocol.status import ClusterStatus
from etcray.runtime.ray_runtime import call_if_present, problem_of
from etcray.supervisor.history.history_plan import ObservedCopy, choose_active, place_to_add, ranked, surplus
from etcray.supervisor.lifecycle import CallResult, Lifecycle
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.records import HistoryRecord, members_of
from etcray.supervisor.spec_store import SpecStore
from etcray.supervisor.supervision import Phase
from etcray.support.event_log import Note
from etcray_storage.extents import Extent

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

PEERS: Final = "set_peers"
DISCARD: Final = "discard"


class HistoryController:
    """Used only by the supervisor's control loop."""

    def __init__(self, lifecycle: Lifecycle, spec_store: SpecStore, machines: Machines, note: Note) -> None:
        self._lifecycle = lifecycle
        self._spec_store = spec_store
        self._machines = machines
        self._note = note
        self._now = lifecycle.clock()
        self._starts_until = self._now + START_SECONDS
        self._has_served = False
        self._new = set() if spec_store.spec.formed else {HISTORY_NAME}
        """Copies that had no directory when this supervisor first saw them."""
        self._active = ""
        self._seen: list[ObservedCopy] = []
        self._revisions: deque[tuple[float, int]] = deque()
        """Samples of the cluster's revision from the last `BEHIND_SECONDS`, and one earlier sample."""
        self._since: dict[tuple[str, str], float] = {}
        """By copy and condition: when the condition became true."""
        self._told: dict[str, object] = {}
        self._calls: dict[str, int] = {}
        """By copy: the generation that has a call in flight. Ray may reorder two calls."""
        self._retry_at = 0.0
        self._discarding = ""

    def turn(self) -> None:
        history = self._spec_store.spec.history
        if history is None:
            return
        self._now = self._lifecycle.clock()
        self._sample_revision()
        copies = {one.name: one for one in self._copies()}
        places = self._member_places()
        self._seen = seen = [self._observe(one, places) for one in copies.values()]
        self._activate(choose_active(seen, self._active))
        usable = sum(copy.is_usable for copy in seen)
        self._has_served |= usable > 0
        for copy in seen:
            record = copies[copy.name]
            is_replaced = not copy.has_process and usable > 0 and (copy.is_lost or usable >= history.replicas)
            record.role = "active" if copy.name == self._active else "lost" if is_replaced else "standby"
            if record.search is not None:
                record.search.repeats = not is_replaced
            if copy.has_process:
                self._tell_peers(record, copies)
        self._resize(copies, history.replicas)
        self._store()

    def handle_result(self, result: CallResult) -> None:
        if result.call == PEERS:
            self._calls.pop(result.name, None)
            if result.error is not None:
                self._told.pop(result.name, None)
                self._retry_at = self._now + RETRY_SECONDS
        elif result.call == DISCARD and self._lifecycle.is_serving(self._lifecycle.records[result.name]):
            if result.error is not None:
                self._note("trouble", reason=f"files of {result.name} remain: {problem_of(result.error)}")
            self._remove(result.name)

    def complete(self, status: ClusterStatus) -> ClusterStatus:
        """Add the history's warnings and its effect on readiness."""
        history, states = self._spec_store.spec.history, self._lifecycle.supervision.states
        if history is None or status.history is None:
            return status
        has_failed = any(states[one.name].problem for one in self._copies() if one.role != "lost")
        is_starting = self._now < self._starts_until and not has_failed
        usable = len({copy.place for copy in self._seen if copy.is_usable})
        if not usable and (self._has_served or not is_starting):
            return msgspec.structs.replace(status, ready=False, is_history_down=True)
        wanted = min(history.replicas, len(set(self._member_places().values())))
        if not 0 < usable < wanted or is_starting:
            return status
        warning = f"only {usable} of {wanted} copies of the history {'is' if usable == 1 else 'are'} complete"
        return msgspec.structs.replace(status, history_warning=warning)

    # --- facts --------------------------------------------------------------------------------

    def _copies(self) -> list[HistoryRecord]:
        record = self._lifecycle.records.values()
        return [one for one in record if isinstance(one, HistoryRecord) and one.name != self._discarding]

    def _member_places(self) -> dict[str, NodePin | None]:
        """The members' pins, keyed by Ray node ID, or by the member's name if it has no node."""
        return {one.placed_on or one.name: one.pin for one in members_of(self._lifecycle.records)}

    def _sample_revision(self) -> None:
        statuses = [one.status for one in members_of(self._lifecycle.records) if one.status is not None]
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
        supervision, status = self._lifecycle.supervision, record.status
        has_process = self._lifecycle.is_serving(record)
        is_running = has_process and supervision.silent_seconds(record.name, self._now) < SILENT_SECONDS
        own = status.copy if status is not None else None
        extent = Extent(0)
        if status is not None:
            extent = Extent(status.revision, tuple(status.gaps), own.dropped_through if own else 0)
        erasing_seconds = self._lasted(record, "erasing", own is not None and own.is_erasing)
        is_behind = (
            extent.position < self._revision_before(BEHIND_SECONDS) or erasing_seconds > BEHIND_SECONDS
        )
        record.is_usable = is_running and not is_behind and not (own and own.building)
        is_steady = self._lasted(record, "running", is_running) >= STEADY_SECONDS
        has_caught_up = extent.position >= self._revision_before(STEADY_SECONDS) and erasing_seconds < 0
        place = places.get(record.placed_on, record.pin)
        state = supervision.states[record.name]
        cannot_open = state.phase is Phase.REFUSED or state.deaths_in_a_row >= DEATHS_MAX
        is_away = record.gone_since is not None or cannot_open or (record.name, "away") in self._since
        away_seconds = self._lasted(record, "away", is_away and not has_process)
        is_empty = record.name in self._new and not record.has_opened  # it has no data to wait for
        timeout = SILENT_SECONDS if is_empty else self._spec_store.spec.replace_after_seconds
        is_alone = has_process and place not in places.values()
        return ObservedCopy(
            name=record.name,
            place=place,
            extent=extent,
            has_process=has_process,
            is_running=is_running,
            is_usable=record.is_usable,
            is_steady=is_steady,
            is_current=record.is_usable and is_steady and has_caught_up,
            is_draining=has_process and record.placed_on in self._machines.ending,
            is_alone=self._lasted(record, "alone", is_alone) >= ALONE_SECONDS,
            is_lost=0 < timeout <= away_seconds and (state.phase is not Phase.OPENING or cannot_open),
        )

    # --- actions ------------------------------------------------------------------------------

    def _activate(self, name: str) -> None:
        if name != self._active:
            if name and len(self._seen) > 1:
                self._note("history_active", who=name)
            self._active = name
            self._lifecycle.introduce_soon()

    def _tell_peers(self, record: HistoryRecord, copies: dict[str, HistoryRecord]) -> None:
        states = self._lifecycle.supervision.states
        generation, others = states[record.name].generation, copies.keys() - {record.name}
        running = [copy.name for copy in ranked(self._seen) if copy.is_running and copy.name in others]
        peers = [name for name in running if copies[name].knows_copies]
        is_one_starting = any(
            states[name].phase is not Phase.SERVING and not states[name].problem for name in others
        )
        is_active = record.name == self._active
        view = generation, [(name, states[name].generation) for name in peers], is_active, is_one_starting
        is_free = self._calls.get(record.name) != generation and self._now >= self._retry_at
        if is_free and self._told.get(record.name) != view:
            self._told[record.name], self._calls[record.name] = view, generation
            arguments = {name: copies[name].handle for name in peers}, is_active, is_one_starting
            self._lifecycle.call(
                record, PEERS, record.handle.__ray_call__, call_if_present(PEERS), *arguments
            )

    def _resize(self, copies: dict[str, HistoryRecord], wanted: int) -> None:
        if self._discarding:
            if not self._lifecycle.is_serving(self._lifecycle.records[self._discarding]):
                self._discarding = ""  # it died first; decide again after its restart
            return
        if not all(copies[copy.name].knows_copies for copy in self._seen if copy.has_process):
            return  # until `etcray restart` has upgraded it
        lost = [copy.name for copy in self._seen if copy.is_lost]
        if len(lost) > LOST_COPIES_MAX:
            self._remove(lost[0])
        elif name := surplus(self._seen, self._active, wanted):
            self._discarding, copies[name].role = name, "lost"
            self._lifecycle.call(copies[name], DISCARD, copies[name].handle.discard)
        else:
            self._add_if_needed(wanted)

    def _add_if_needed(self, wanted: int) -> None:
        """Avoids the supervisor's node where possible: a failover would have to wait for the supervisor's
        restart."""
        lifecycle, staying = self._lifecycle, {node["NodeID"] for node in self._machines.staying}
        members = [one for one in members_of(lifecycle.records) if lifecycle.is_serving(one)]
        members.sort(key=lambda one: one.placed_on == lifecycle.node)
        homes = {one.pin: one.placed_on for one in members if one.pin and one.placed_on in staying}
        pin = place_to_add(self._seen, list(homes), wanted)
        spec = self._spec_store.spec
        if pin is None or spec.history is None:
            return
        number = spec.last_history_copy + 1
        while copy_name(number) in lifecycle.records:
            number += 1
        copy = HistoryCopy(name=copy_name(number), pin=pin)
        self._spec_store.record_history((*copies_of(spec), copy), number)
        record = HistoryRecord(spec.name, spec.history, copy)
        record.move_to(homes[pin], pin, (str(node["NodeID"]) for node in self._machines.living))
        lifecycle.adopt(record)
        self._new.add(copy.name)
        self._note("history_added", who=copy.name, node=pin.name)

    def _remove(self, name: str) -> None:
        self._lifecycle.dismiss(name, seconds=0.0)
        self._since = {key: since for key, since in self._since.items() if key[0] != name}
        self._new.discard(name)
        self._told.pop(name, None)
        self._calls.pop(name, None)
        self._discarding = ""
        self._note("history_removed", who=name)

    def _store(self) -> None:
        """Store where each copy last opened."""
        spec, record = self._spec_store.spec, self._lifecycle.records.values()
        copies = tuple(HistoryCopy(name=w.name, pin=w.home) for w in record if isinstance(w, HistoryRecord))
        if copies != copies_of(spec):
            self._spec_store.record_history(copies, spec.last_history_copy)
