"""Gathers the facts for the reconciler, and executes its steps.

The member list is taken from the member with the highest applied index. One membership change is in flight at
a time, and the next is decided only after the list shows its effect."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from etcray.protocol.goals import (
    Add,
    Change,
    Goal,
    HandOver,
    RecordIntents,
    Replace,
    Resize,
    StartActor,
    StopActor,
)
from etcray.protocol.member import (
    Outcome,
    ProposeReply,
    TransferReply,
    TransferRequest,
    encode,
)
from etcray.protocol.spec import MemberSpec, client_urls, cluster_directory
from etcray.supervisor import calls
from etcray.supervisor.calls import CallError
from etcray.supervisor.facts import Facts, Node, ObservedMember
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.membership.reconciler import Plan, next_name, plan, unsettled
from etcray.supervisor.minimum_state import STORE_SECONDS
from etcray.supervisor.placement import spread
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.placement.matching import nodes_at, pin_of, suited
from etcray.supervisor.records import MemberRecord, members_of
from etcray.supervisor.report import find_leader, newest_status
from etcray.supervisor.spec_store import SpecStore
from etcray.supervisor.supervision import Phase
from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.protocol.commands import encode_member_command
from etcray_storage.protocol.types import NOBODY, MemberId

CHANGE_SECONDS: Final = 15.0
"""A change without an answer for this long is planned again, from the current member list."""

SILENT_SECONDS: Final = 10.0
"""A member that has not answered for this long does not count towards a quorum."""

RETRY_SECONDS: Final = 0.5
"""The pause after a transient refusal by the leader."""

LATE_STATUS_SECONDS: Final = 1.0
"""A goal that has waited this long for the leader's status says so."""

UNFIT_DEATHS: Final = 3
UNFIT_SECONDS: Final = 600.0
"""A node is avoided for this long after a new member fell sick there before its promotion. It is also
avoided after one was refused there, or died repeatedly, until that member opens."""

_AWAITED: Final = {
    errors.LEARNER_NOT_READY.number: "waiting for it to catch up with the leader",
    errors.UNHEALTHY.number: "waiting until the leader has been in contact with the voters for a while",
    errors.TOO_MANY_LEARNERS.number: "waiting until another learner is promoted or removed",
    errors.MEMBER_NOT_ENOUGH_STARTED.number: "waiting for more members to start",
    errors.TIMEOUT.number: "waiting for the leader",
    errors.NO_LEADER.number: "waiting for a leader",
    errors.LEADER_CHANGED.number: "waiting for the new leader",
    errors.MEMBER_EXIST.number: "waiting for the new member list",
    errors.PEER_URL_EXIST.number: "waiting for the new member list",
}
"""Errors that mean that the cluster is not ready for the change, or that the change was already made, with
the words for that wait. All others are final."""


@dataclass(slots=True, eq=False)
class PendingGoal:
    """A goal that a caller waits for."""

    goal: Goal
    ended: threading.Event = field(default_factory=threading.Event)
    refusal: str = ""
    asked_at: dict[tuple[MemberId, int], float] = field(default_factory=dict)
    """When each leader was last asked for its status on behalf of this goal, by ID and actor generation."""
    refreshed: set[MemberId] = field(default_factory=set)
    """The leaders for which such a call has returned."""


@dataclass(slots=True)
class _ChangeInFlight:
    """A change that was sent to the leader."""

    change: Change
    leader: MemberId
    """The member that was asked. It may never answer once another member leads."""
    until: float
    """No other change is decided before this time, unless the result arrives."""


class MembershipController:
    """Carries out membership changes. Only `submit`, `withdraw` and `facts` may be used outside the control
    loop."""

    def __init__(self, lifecycle: Lifecycle, spec_store: SpecStore, machines: Machines) -> None:
        self._lifecycle = lifecycle
        self._spec_store = spec_store
        self._machines = machines
        self._zones: dict[str, str] = {}
        """Each member's zone, by name. It is kept while the member's node is away."""
        self._unfit_until: dict[str, float] = {}
        """Until when each Ray node gets no new member."""
        self._sick_until: dict[str, Future[Any]] = {}
        """The nodes of replaced sick members. Such a disk is well once it has renamed the directory."""
        self._failing_since: dict[str, float] = {}
        """Since when each member that never had a directory has been failing to open, by name."""
        self._joined_at: dict[str, float] = {}
        """When each live Ray node was first seen."""
        self._missing: frozenset[str] = frozenset()
        self._store_at = 0.0
        self._in_flight: _ChangeInFlight | None = None
        self._refused: Change | None = None
        """The last change that the leader refused with a final error."""
        self._pending: list[PendingGoal] = []
        self._pending_lock = threading.Lock()
        self._ended: list[PendingGoal] = []
        """Goals that ended in this turn."""
        self.doing = ""
        """See `Plan.doing`."""
        self.problem = ""
        """What the current change waits for, or why it was refused, while it is tried again."""
        self._unplaced: MemberId | None = None
        """The member for which no node was found, if that was the last `problem`."""
        self.next_name = ""
        """An unused name for a new member."""
        self.facts: Facts | None = None
        """The facts of the last turn; None until the member list is known."""

    @property
    def described(self) -> str:
        """The current step, and what blocks it."""
        return "; ".join(text for text in (self.doing, self.problem) if text)

    @property
    def is_idle(self) -> bool:
        """Whether no change has begun or is asked for. `described` may still name members that are down."""
        facts = self.facts
        return facts is None or (facts.goal is None and self.described in ("", unsettled(facts)))

    @property
    def changes_voters(self) -> bool:
        """Whether a resize, a replacement or a move is under way, and has a node for its new member."""
        facts = self.facts
        if facts is None or self._unplaced is not None:
            return False
        has_successor = any(facts.member(one.predecessor) is not None for one in facts.voters)
        is_asked = isinstance(facts.goal, Resize | Replace) and bool(self.doing)
        return is_asked or has_successor or (bool(facts.vacancy) and bool(facts.learners))

    # --- goals --------------------------------------------------------------------------------

    def submit(self, pending: PendingGoal) -> None:
        """Queue a goal. Goals are pursued in order."""
        with self._pending_lock:
            self._pending.append(pending)

    def withdraw(self, pending: PendingGoal) -> None:
        """Drop a goal. Nothing is undone: a learner that was added is still promoted."""
        with self._pending_lock:
            if pending in self._pending:
                self._pending.remove(pending)

    def _first_pending(self) -> PendingGoal | None:
        with self._pending_lock:
            return self._pending[0] if self._pending else None

    def _reserved_names(self) -> frozenset[str]:
        with self._pending_lock:
            return frozenset(one.goal.name for one in self._pending if isinstance(one.goal, Add | Replace))

    def _end(self, pending: PendingGoal, refusal: str = "") -> None:
        self.withdraw(pending)
        pending.refusal = refusal
        self._ended.append(pending)

    def answer(self) -> None:
        """Wake the callers whose goals ended in this turn. Call it after the status is updated, which they
        may read at once."""
        while self._ended:
            self._ended.pop().ended.set()

    # --- a turn -------------------------------------------------------------------------------

    def turn(self, *, is_current: bool = True) -> None:
        """The membership is changed only while the spec `is_current`; see `supervisor.settings`."""
        self._note_nodes()
        self._store_minimums()
        self.facts = facts = self._facts()
        if facts is None:
            return
        now = self._lifecycle.clock()
        self._resolve_possible_voters(facts)
        if self._unplaced in facts.removed:
            self.problem, self._unplaced = "", None
        self.next_name = next_name(facts)
        pending = self._first_pending()
        decided = plan(facts, pending.goal if pending is not None else None)
        for step in decided.actors:
            self._act(step)
        if facts.leader != NOBODY and not decided.actors:
            self._lifecycle.end_strays()
        in_flight = self._in_flight
        if in_flight is not None:
            if facts.leader not in (NOBODY, in_flight.leader):
                in_flight.until = min(in_flight.until, now + RETRY_SECONDS)
            if now < in_flight.until:
                return
        self._in_flight = None
        if is_current or facts.leader == NOBODY:
            self._follow(decided, pending, now, facts)

    def _follow(self, decided: Plan, pending: PendingGoal | None, now: float, facts: Facts) -> None:
        if decided.doing != self.doing and self._unplaced is None:
            self.problem = ""
        self.doing = decided.doing
        would_end = bool(decided.refusal) or decided.is_done
        if pending is not None and would_end and facts.leader not in pending.refreshed:
            self._refresh_leader(pending, facts.leader, now)
        elif pending is not None and decided.refusal:
            self._end(pending, decided.refusal)
        elif pending is not None and decided.is_done:
            self.problem = ""
            self._end(pending)
        elif decided.change is not None:
            self._begin(decided.change, now, facts)

    def _refresh_leader(self, pending: PendingGoal, leader: MemberId, now: float) -> None:
        """A status that is older than the goal must not end it: `etcdctl` may just have moved the leader or
        changed the member list. A restarted actor is asked at once, because its predecessor's result is
        dropped."""
        record = self._record_of(leader)
        asked = leader, record.state.generation
        waited = now - pending.asked_at.get(asked, -inf)
        if waited >= CHANGE_SECONDS:
            pending.asked_at[asked] = now
            self._lifecycle.refresh(record, lambda: pending.refreshed.add(leader))
        if LATE_STATUS_SECONDS <= waited < inf:
            self.doing = f"waiting for the status of the leader, {record.name}"

    def _record_of(self, member: MemberId) -> MemberRecord:
        return next(one for one in members_of(self._lifecycle.records) if one.spec.id == member)

    # --- facts --------------------------------------------------------------------------------

    def _note_nodes(self) -> None:
        """Remember each member's zone, and the nodes on which a new member failed to start."""
        now, label = self._lifecycle.clock(), self._spec_store.settings.placement.zone_label
        ending = self._machines.ending  # read before `living`, which drops a node first
        zones = {node["NodeID"]: str(node.get("Labels", {}).get(label, "")) for node in self._machines.living}
        members = members_of(self._lifecycle.records)
        self._lifecycle.note_drains(zones, ending)
        self._zones = {one.name: zones.get(one.placed_on, self._zones.get(one.name, "")) for one in members}
        self._joined_at = {node: self._joined_at.get(node, now) for node in zones}
        self._sick_until = {
            node: done for node, done in self._sick_until.items() if node in zones and not done.done()
        }
        self._forget_failed_starts(members, now)
        self._note_failed_starts(members, now)

    def _forget_failed_starts(self, members: Sequence[MemberRecord], now: float) -> None:
        self._unfit_until = {node: until for node, until in self._unfit_until.items() if until > now}
        for member in members:
            if member.has_opened and member.name in self._failing_since:
                self._unfit_until.pop(member.ray_node, None)
        unopened = {member.name for member in members if not member.has_opened}
        self._failing_since = {name: at for name, at in self._failing_since.items() if name in unopened}

    def _note_failed_starts(self, members: Sequence[MemberRecord], now: float) -> None:
        for member in members:
            listed = self.facts and self.facts.member(member.spec.id)
            if listed and listed.is_coming and member.sickness.is_sick:
                self._unfit_until[listed.place] = now + UNFIT_SECONDS
            state = member.state
            has_failed = state.phase is Phase.REFUSED or state.deaths_in_a_row >= UNFIT_DEATHS
            if member.spec.joining and not member.has_opened and has_failed:
                self._failing_since.setdefault(member.name, now)
                if member.ray_node:
                    self._unfit_until[member.ray_node] = now + UNFIT_SECONDS

    def _store_minimums(self) -> None:
        members, now = members_of(self._lifecycle.records), self._lifecycle.clock()
        missing = frozenset(
            member.name for member in members if member.gone_since is not None or member.is_drained
        )
        if now >= self._store_at or not missing <= self._missing:
            self._store_at = now + STORE_SECONDS
            self._spec_store.record(members)
        self._missing = missing

    def _resolve_possible_voters(self, facts: Facts) -> None:
        """The leader's list shows which of the possible voters vote. The others may start empty."""
        possible_voters = {one.name for one in members_of(self._lifecycle.records) if one.may_have_voted}
        if possible_voters and facts.leader != NOBODY:
            voters = possible_voters & {voter.actor for voter in facts.voters}
            self._spec_store.require_directories(voters)
            self._lifecycle.set_possible_voters(voters)

    def _nodes(self) -> tuple[Node, ...] | None:
        placement, members = self._spec_store.settings.placement, members_of(self._lifecycle.records)
        if any(member.pin is None for member in self._spec_store.hints.members):
            return None
        label, awaited = (
            placement.zone_label,
            self._nodes_awaiting_volumes(members) | self._sick_nodes(members),
        )
        return tuple(
            Node(
                node_id,
                str(node.get("Labels", {}).get(label, "")),
                node_id not in self._unfit_until,
                pin_of(node),
            )
            for node in suited(self._machines.staying, placement.members_on)
            if (node_id := node["NodeID"]) in self._joined_at
            if not any(self._may_bring_back(node_id, member) for member in members)
            if node_id not in awaited
        )

    def _sick_nodes(self, members: list[MemberRecord]) -> set[str]:
        """The nodes whose disk may hang. A member that works beside a sick one shows that it does not."""
        sick = {
            one.placed_on or one.ray_node
            for one in members
            if one.sickness.is_sick and not one.is_quarantined
        }
        well = {one.placed_on for one in members if not one.sickness.is_sick and self._answers(one)}
        return (sick | self._sick_until.keys()) - well

    def _nodes_awaiting_volumes(self, members: list[MemberRecord]) -> set[str]:
        """The nodes of machines that have returned without a member, which is not given up yet. A new member
        there would be built under the bare mount point, and be hidden when the volume is mounted."""
        now, timeout = self._lifecycle.clock(), self._spec_store.settings.replace_after_seconds
        pending = self._first_pending()
        replaced = pending.goal.member if pending and isinstance(pending.goal, Replace) else NOBODY
        return {
            node
            for one in members
            if one.home is not None and one.has_had_directory and not one.is_quarantined
            if one.spec.id != replaced and (one.gone_since is None or not 0 < timeout <= now - one.gone_since)
            for node in nodes_at(one.home, self._machines.living)
            if one.gone_since is not None or one.state.last_answer < self._joined_at.get(node, now)
        }

    def _may_bring_back(self, node: str, member: MemberRecord) -> bool:
        """Whether a node may have the disk of a member that is missing, or that has not answered since its
        drain: a restarted pod often joins before Ray has noticed that the old one is dead."""
        if member.gone_since is not None and member.search is not None:
            return member.search.may_choose(node, self._lifecycle.clock())
        last_answer = member.state.last_answer
        return member.is_drained and last_answer < self._joined_at[node]

    def _facts(self) -> Facts | None:
        """Collect the facts. Returns None until the cluster is formed and a member has reported the list."""
        newest = newest_status(self._lifecycle)
        if newest is None or not self._spec_store.hints.formed:
            return None
        identity, settings = self._spec_store.identity, self._spec_store.settings
        records = {member.spec.id: member for member in members_of(self._lifecycle.records)}
        leader = find_leader(self._lifecycle)
        led_by = records[leader].status if leader in records else None
        return Facts(
            cluster=identity.name,
            token=identity.token,
            members=tuple(self._observe(member, records.get(member.id)) for member in newest.members),
            removed=frozenset(newest.removed_ids),
            actors=tuple((member.name, member_id) for member_id, member in records.items()),
            leader=leader,
            commit=led_by.commit_index if led_by is not None else newest.commit_index,
            client_urls=client_urls(self._lifecycle.gateways()),
            now=self._lifecycle.clock(),
            replace_after=settings.replace_after_seconds,
            replicas_wanted=settings.replicas,
            nodes=self._nodes(),
            node_count=len(self._machines.living),
            goal=pending.goal if (pending := self._first_pending()) else None,
            reserved=self._reserved_names(),
        ).with_intents(settings.intents)

    def _observe(self, member: Any, record: MemberRecord | None) -> ObservedMember:
        status = record.status if record is not None else None
        return ObservedMember(
            id=member.id,
            name=member.name,
            is_learner=member.is_learner,
            peer_urls=member.peer_urls,
            client_urls=member.client_urls,
            is_replica=member.is_replica,
            actor=record.name if record is not None else "",
            serves=record is not None and status is not None and self._answers(record),
            applied=status.applied_index if status is not None else 0,
            place=(record.placed_on or record.ray_node) if record is not None else "",
            place_name=record.pin.name if record is not None and record.pin else self._lifecycle.node_name,
            machine=(record.pin or self._lifecycle.node) if record is not None else None,
            zone=self._zones.get(record.name, "") if record is not None else "",
            is_quarantined=record is not None and record.is_quarantined,
            gone_since=self._gone_since(record, member.is_learner) if record is not None else None,
            is_leaving=record is not None and record.is_drained,
            may_lead=record is None or self._may_lead(record),
        )

    def _gone_since(self, record: MemberRecord, is_learner: bool) -> float | None:
        """A member that cannot create its directory counts as missing, like one whose directory is gone. A
        missing learner may be given up at once, so it counts only if another node could do better."""
        failing = self._failing_since.get(record.name)
        if is_learner and failing is not None and not self._has_better_node(record):
            failing = None
        return min(
            (
                time
                for time in (record.gone_since, failing, record.sickness.missing_since)
                if time is not None
            ),
            default=None,
        )

    def _has_better_node(self, record: MemberRecord) -> bool:
        if self.facts is None or (member := self.facts.member(record.spec.id)) is None:
            return False
        best = spread.node_for(self.facts, member)
        return best is not None and best.id not in self._unfit_until

    def _may_lead(self, record: MemberRecord) -> bool:
        words = self._spec_store.settings.placement.leader_on
        here = [node for node in self._machines.living if node["NodeID"] == record.ray_node]
        is_stalled = record.status is not None and bool(record.status.stall)
        return not words or (bool(suited(here, words)) and not is_stalled)

    def _answers(self, record: MemberRecord) -> bool:
        """Whether the member works. A paused or stalled one does not, although its actor is alive."""
        silent = record.state.silent_seconds(self._lifecycle.clock())
        stalled = record.status.stalled_seconds if record.status and record.status.role != "leader" else 0.0
        return record.is_serving and max(silent, stalled) < SILENT_SECONDS

    # --- actors -------------------------------------------------------------------------------

    def _act(self, step: StartActor | StopActor) -> None:
        if isinstance(step, StopActor):
            self._stop(step.name)
            return
        try:
            node = self._new_node(step.member)
        except LookupError as error:
            self.problem, self._unplaced = f"cannot place {step.name}: {error}", step.member
            return
        if self._unplaced == step.member:
            self.problem, self._unplaced = "", None
        # Only a member that has served is published. The spec lacks it if an earlier supervisor added it.
        listed = self.facts.member(step.member) if self.facts is not None else None
        has_voted = node is not None and listed is not None and not listed.is_learner and listed.client_urls
        spec = MemberSpec(
            id=step.member,
            name=step.name,
            data_directory=f"{cluster_directory(self._spec_store.spec)}/{step.name}",
            pin=pin_of(node) if node is not None else None,
            joining=not has_voted,
            is_replica=step.is_replica,
        )
        self._spec_store.add(spec)
        place = len(self._spec_store.hints.members) - 1
        record = MemberRecord(self._spec_store.identity.name, spec, place)
        self._lifecycle.adopt(
            record, "" if node is None or has_voted else node["NodeID"], self._machines.living
        )
        self._note_nodes()

    def _new_node(self, member_id: MemberId) -> dict[str, Any] | None:
        """The Ray node for a new member; None if all members run on the supervisor's node. Raises LookupError
        if no node may take the member."""
        facts = self._facts()  # with the members that were placed earlier in this turn
        if facts is None or facts.nodes is None or (member := facts.member(member_id)) is None:
            return None
        chosen = spread.node_for(facts, member)
        if chosen is not None and member.is_learner and not member.predecessor:
            self._check_not_renamed(chosen.id, facts)
        for node in self._machines.living:
            if chosen is not None and node["NodeID"] == chosen.id:
                return node
        if facts.nodes and chosen is None:
            raise LookupError(
                "it would give one machine a quorum, so that its loss would stop the cluster. "
                "Add a machine, or accept that with "
                f"`etcray resize {len(facts.voters) + (facts.member(member.predecessor) is None)}`"
            )
        words = " or ".join(self._spec_store.settings.placement.members_on)
        raise LookupError(f"no live Ray node matches {words}" if words else "no Ray node is available")

    def _check_not_renamed(self, node: str, facts: Facts) -> None:
        """Raises LookupError if the node may be a missing member's machine, back under another name and still
        without its volume. Replacements are more urgent, and do not wait for that."""
        members, pending = members_of(self._lifecycle.records), self._first_pending()
        if any(one.placed_on == node for one in members) or (pending and isinstance(pending.goal, Replace)):
            return
        for one in members:
            is_awaited = one.gone_since is not None and facts.now - one.gone_since < facts.replace_after
            if is_awaited and not one.is_drained and one.state.last_answer <= self._joined_at[node]:
                raise LookupError(f"the best node is new, and may yet mount the volume of {one.name}")

    def _stop(self, name: str) -> None:
        record = self._lifecycle.records[name]
        assert isinstance(record, MemberRecord), f"{name} is not a member"
        self._lifecycle.dismiss(name)
        self._spec_store.remove(name)
        renamed = self._lifecycle.set_aside(record, [node["NodeID"] for node in self._machines.living])
        if renamed is not None and record.sickness.is_sick:
            self._sick_until[record.placed_on or record.ray_node] = renamed

    def on_opened(self) -> None:
        """Store that a member has opened. The cluster is formed as soon as a majority of its founders has:
        they can acknowledge writes, so none of them may start empty again, and the others can be replaced. A
        committed entry proves the same to a supervisor that was restarted with the spec of the launch."""
        members = members_of(self._lifecycle.records)
        self._spec_store.record(members)
        late = {one.name for one in members if not one.has_opened and not one.minimum.incarnation}
        has_committed = any(one.status is not None and one.status.commit_index for one in members)
        if 2 * len(late) < len(members) or has_committed:
            self._spec_store.formed(late - {one.name for one in members if one.may_have_voted})

    # --- changes ------------------------------------------------------------------------------

    def _begin(self, change: Change, now: float, facts: Facts) -> None:
        if isinstance(change, RecordIntents):
            self._spec_store.set_settings(replace(self._spec_store.settings, intents=change.intents))
            return
        leader = self._record_of(facts.leader)
        self._in_flight = _ChangeInFlight(change, facts.leader, now + CHANGE_SECONDS)
        then = partial(self._on_reply, leader, self._in_flight)
        if isinstance(change, HandOver):
            request = encode(TransferRequest(change.to))
            self._lifecycle.call(leader, calls.TRANSFER_LEADERSHIP, request, then=then)
            return
        batch = calls.own_batch(change.kind, encode_member_command(change.content))
        self._lifecycle.call(leader, calls.PROPOSE, batch, then=then)

    def _on_reply(
        self,
        leader: MemberRecord,
        in_flight: _ChangeInFlight,
        reply: ProposeReply | TransferReply | CallError,
    ) -> None:
        """Fetch the leader's status before the next decision, so that the list shows the change."""
        if in_flight is not self._in_flight:
            return

        def on_status() -> None:
            in_flight.until = self._lifecycle.clock() + (RETRY_SECONDS if number else 0.0)

        number = _error_number(reply)
        in_flight.until = self._lifecycle.clock() + (RETRY_SECONDS if number is None else CHANGE_SECONDS)
        if number is not None:
            self._handle_error(number, in_flight.change)
            self._lifecycle.refresh(leader, on_status)

    def _handle_error(self, number: int, change: Change) -> None:
        """Handle the leader's error number. A final error ends the goal only when it comes twice:
        1. A leader commits a removal, and dies before it answers.
        2. The next leader's status does not show the removal yet, so it is proposed again.
        3. That leader answers that there is no such member. By then the list shows the removal."""
        if number == 0:
            self.problem, self._refused = "", None
            return
        self.problem, self._unplaced = _AWAITED.get(number, ""), None
        if number in _AWAITED:
            return
        if self._refused != change:
            self._refused = change
            return
        self.problem = error_by_number(number).message
        if (pending := self._first_pending()) is not None:
            self._refused = None
            self._end(pending, self.problem)


def _error_number(reply: ProposeReply | TransferReply | CallError) -> int | None:
    """Return the reply's error number: 0 for success, and None if the outcome is unknown."""
    if isinstance(reply, CallError) or reply.outcome != Outcome.ANSWERED:
        return None
    if isinstance(reply, TransferReply):
        return reply.error
    if reply.answer is None:
        return None
    return reply.answer.errors[0] if reply.answer.errors else errors.MALFORMED_REQUEST.number
