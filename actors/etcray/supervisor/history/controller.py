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
from etcray.supervisor.history.history_plan import SeenCopy, choose_active, place_to_add, ranked, surplus
from etcray.supervisor.keeper import Keeper, News
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.spec_store import SpecStore
from etcray.supervisor.supervision import Phase
from etcray.supervisor.watched import WatchedHistory, members_of
from etcray.support.event_log import Note
from etcray_storage.extents import Extent

BEHIND_SECONDS: Final = 10.0
"""Queries fail on a copy that lacks revisions of this age, or has been erasing for so long."""
STEADY_SECONDS: Final = 3.0
"""A copy has caught up once it has run for so long, and has the revisions of this age."""
ALONE_SECONDS: Final = 30.0
"""A copy leaves a node that has had no member for so long."""
START_SECONDS: Final = 60.0
"""The history starts after the members. Without an error, it does not count as down for so long."""
RETRY_SECONDS: Final = 1.0
DEATHS_MAX: Final = 3
"""A copy whose process ends so often in a row counts as one that cannot open."""
LOST_COPIES_MAX: Final = 4
"""Replaced copies whose directories are still looked for."""

PEERS: Final = "set_peers"
DISCARD: Final = "discard"


class HistoryKeeper:
    """Used by the supervisor's thread alone."""

    def __init__(self, keeper: Keeper, spec_store: SpecStore, machines: Machines, note: Note) -> None:
        self._keeper = keeper
        self._spec_store = spec_store
        self._machines = machines
        self._note = note
        self._now = keeper.clock()
        self._starts_until = self._now + START_SECONDS
        self._has_served = False
        self._new = set() if spec_store.spec.formed else {HISTORY_NAME}
        """Copies that had no directory when this supervisor first knew them."""
        self._active = ""
        self._seen: list[SeenCopy] = []
        self._revisions: deque[tuple[float, int]] = deque()
        """The cluster's revision during the last `BEHIND_SECONDS`, and one before."""
        self._since: dict[tuple[str, str], float] = {}
        """By copy and condition: since when that has held."""
        self._told: dict[str, object] = {}
        self._calls: dict[str, int] = {}
        """By copy: the generation that has a call under way. Ray keeps no order between two."""
        self._retry_at = 0.0
        self._discarding = ""

    def turn(self) -> None:
        history = self._spec_store.spec.history
        if history is None:
            return
        self._now = self._keeper.clock()
        self._sample_revision()
        copies = {one.name: one for one in self._copies()}
        places = self._member_places()
        self._seen = seen = [self._see(one, places) for one in copies.values()]
        self._activate(choose_active(seen, self._active))
        usable = sum(copy.is_usable for copy in seen)
        self._has_served |= usable > 0
        for copy in seen:
            watched = copies[copy.name]
            is_replaced = not copy.has_process and usable > 0 and (copy.is_lost or usable >= history.replicas)
            watched.role = "active" if copy.name == self._active else "lost" if is_replaced else "standby"
            if watched.search is not None:
                watched.search.repeats = not is_replaced
            if copy.has_process:
                self._tell_peers(watched, copies)
        self._resize(copies, history.replicas)
        self._store()

    def hear(self, news: News) -> None:
        if news.call == PEERS:
            self._calls.pop(news.name, None)
            if news.error is not None:
                self._told.pop(news.name, None)
                self._retry_at = self._now + RETRY_SECONDS
        elif news.call == DISCARD and self._keeper.is_serving(self._keeper.watched[news.name]):
            if news.error is not None:
                self._note("trouble", reason=f"files of {news.name} remain: {problem_of(news.error)}")
            self._remove(news.name)

    def complete(self, status: ClusterStatus) -> ClusterStatus:
        """With what is wrong with the history."""
        history, charges = self._spec_store.spec.history, self._keeper.supervision.charges
        if history is None or status.history is None:
            return status
        has_failed = any(charges[one.name].problem for one in self._copies() if one.role != "lost")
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

    def _copies(self) -> list[WatchedHistory]:
        watched = self._keeper.watched.values()
        return [one for one in watched if isinstance(one, WatchedHistory) and one.name != self._discarding]

    def _member_places(self) -> dict[str, NodePin | None]:
        """By Ray node, or by the name of a member that has none."""
        return {one.placed_on or one.name: one.pin for one in members_of(self._keeper.watched)}

    def _sample_revision(self) -> None:
        statuses = [one.status for one in members_of(self._keeper.watched) if one.status is not None]
        samples = self._revisions
        if statuses and (not samples or self._now >= samples[-1][0] + RETRY_SECONDS):
            samples.append((self._now, max(status.revision for status in statuses)))
        while len(samples) > 1 and samples[1][0] <= self._now - BEHIND_SECONDS:
            samples.popleft()

    def _revision_before(self, seconds: float) -> int:
        return max((revision for at, revision in self._revisions if at <= self._now - seconds), default=0)

    def _lasted(self, watched: WatchedHistory, condition: str, holds: bool) -> float:
        """Seconds; negative if it does not hold."""
        if not holds:
            self._since.pop((watched.name, condition), None)
            return -1.0
        return self._now - self._since.setdefault((watched.name, condition), self._now)

    def _see(self, watched: WatchedHistory, places: dict[str, NodePin | None]) -> SeenCopy:
        supervision, status = self._keeper.supervision, watched.status
        has_process = self._keeper.is_serving(watched)
        is_running = has_process and supervision.silent_seconds(watched.name, self._now) < SILENT_SECONDS
        own = status.copy if status is not None else None
        extent = Extent(0)
        if status is not None:
            extent = Extent(status.revision, tuple(status.gaps), own.dropped_through if own else 0)
        erasing_seconds = self._lasted(watched, "erasing", own is not None and own.is_erasing)
        is_behind = (
            extent.position < self._revision_before(BEHIND_SECONDS) or erasing_seconds > BEHIND_SECONDS
        )
        watched.is_usable = is_running and not is_behind and not (own and own.building)
        is_steady = self._lasted(watched, "running", is_running) >= STEADY_SECONDS
        has_caught_up = extent.position >= self._revision_before(STEADY_SECONDS) and erasing_seconds < 0
        place = places.get(watched.placed_on, watched.pin)
        charge = supervision.charges[watched.name]
        cannot_open = charge.phase is Phase.REFUSED or charge.deaths_in_a_row >= DEATHS_MAX
        is_away = watched.gone_since is not None or cannot_open or (watched.name, "away") in self._since
        away_seconds = self._lasted(watched, "away", is_away and not has_process)
        is_empty = watched.name in self._new and not watched.has_opened  # nothing is worth waiting for
        patience = SILENT_SECONDS if is_empty else self._spec_store.spec.replace_after_seconds
        is_alone = has_process and place not in places.values()
        return SeenCopy(
            name=watched.name,
            place=place,
            extent=extent,
            has_process=has_process,
            is_running=is_running,
            is_usable=watched.is_usable,
            is_steady=is_steady,
            is_current=watched.is_usable and is_steady and has_caught_up,
            is_draining=has_process and watched.placed_on in self._machines.ending,
            is_alone=self._lasted(watched, "alone", is_alone) >= ALONE_SECONDS,
            is_lost=0 < patience <= away_seconds and (charge.phase is not Phase.OPENING or cannot_open),
        )

    # --- actions ------------------------------------------------------------------------------

    def _activate(self, name: str) -> None:
        if name != self._active:
            if name and len(self._seen) > 1:
                self._note("history_active", who=name)
            self._active = name
            self._keeper.introduce_soon()

    def _tell_peers(self, watched: WatchedHistory, copies: dict[str, WatchedHistory]) -> None:
        charges = self._keeper.supervision.charges
        generation, others = charges[watched.name].generation, copies.keys() - {watched.name}
        running = [copy.name for copy in ranked(self._seen) if copy.is_running and copy.name in others]
        peers = [name for name in running if copies[name].knows_copies]
        is_one_starting = any(
            charges[name].phase is not Phase.SERVING and not charges[name].problem for name in others
        )
        is_active = watched.name == self._active
        news = generation, [(name, charges[name].generation) for name in peers], is_active, is_one_starting
        is_free = self._calls.get(watched.name) != generation and self._now >= self._retry_at
        if is_free and self._told.get(watched.name) != news:
            self._told[watched.name], self._calls[watched.name] = news, generation
            arguments = {name: copies[name].handle for name in peers}, is_active, is_one_starting
            self._keeper.call(watched, PEERS, watched.handle.__ray_call__, call_if_present(PEERS), *arguments)

    def _resize(self, copies: dict[str, WatchedHistory], wanted: int) -> None:
        if self._discarding:
            if not self._keeper.is_serving(self._keeper.watched[self._discarding]):
                self._discarding = ""  # it died first; its next process is judged anew
            return
        if not all(copies[copy.name].knows_copies for copy in self._seen if copy.has_process):
            return  # until `etcray restart` has upgraded it
        lost = [copy.name for copy in self._seen if copy.is_lost]
        if len(lost) > LOST_COPIES_MAX:
            self._remove(lost[0])
        elif name := surplus(self._seen, self._active, wanted):
            self._discarding, copies[name].role = name, "lost"
            self._keeper.call(copies[name], DISCARD, copies[name].handle.discard)
        else:
            self._add_if_needed(wanted)

    def _add_if_needed(self, wanted: int) -> None:
        """Not beside the supervisor if there is a choice: a failover would wait for its restart."""
        keeper, staying = self._keeper, {node["NodeID"] for node in self._machines.staying}
        members = [one for one in members_of(keeper.watched) if keeper.is_serving(one)]
        members.sort(key=lambda one: one.placed_on == keeper.node)
        homes = {one.pin: one.placed_on for one in members if one.pin and one.placed_on in staying}
        pin = place_to_add(self._seen, list(homes), wanted)
        spec = self._spec_store.spec
        if pin is None or spec.history is None:
            return
        number = spec.last_history_copy + 1
        while copy_name(number) in keeper.watched:
            number += 1
        copy = HistoryCopy(name=copy_name(number), pin=pin)
        self._spec_store.record_history((*copies_of(spec), copy), number)
        watched = WatchedHistory(spec.name, spec.history, copy)
        watched.move_to(homes[pin], pin, (str(node["NodeID"]) for node in self._machines.living))
        keeper.adopt(watched)
        self._new.add(copy.name)
        self._note("history_added", who=copy.name, node=pin.name)

    def _remove(self, name: str) -> None:
        self._keeper.dismiss(name, seconds=0.0)
        self._since = {key: since for key, since in self._since.items() if key[0] != name}
        self._new.discard(name)
        self._told.pop(name, None)
        self._calls.pop(name, None)
        self._discarding = ""
        self._note("history_removed", who=name)

    def _store(self) -> None:
        """Where each copy last opened."""
        spec, watched = self._spec_store.spec, self._keeper.watched.values()
        copies = tuple(HistoryCopy(name=w.name, pin=w.home) for w in watched if isinstance(w, WatchedHistory))
        if copies != copies_of(spec):
            self._spec_store.record_history(copies, spec.last_history_copy)
