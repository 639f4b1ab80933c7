"""Builds the facts for the reconciler, and carries out its steps.

Facts come from the members' last answers; the list is believed as the member tells it that has applied
most. One change of the membership is under way at a time, and its effect has to be seen in the list before
the next is decided.
"""

from __future__ import annotations

import random
import threading
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.protocol.goals import Change, Goal, HandOver, StartActor, StopActor
from etcray.protocol.member import (
    Outcome,
    ProposeReply,
    TransferReply,
    TransferRequest,
    decode_propose_reply,
    decode_transfer_reply,
    encode,
)
from etcray.protocol.spec import MemberSpec, client_urls, cluster_directory
from etcray.runtime import ray_runtime, state_file
from etcray.supervisor.keeper import Keeper, News
from etcray.supervisor.membership.facts import Facts, Node, Seen
from etcray.supervisor.membership.minimum_state import STORE_SECONDS
from etcray.supervisor.membership.reconciler import Plan, next_name, plan
from etcray.supervisor.placement import spread
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.placement.matching import pin_of, suited
from etcray.supervisor.report import find_leader, newest_status
from etcray.supervisor.spec_store import SpecStore
from etcray.supervisor.supervision import Phase
from etcray.supervisor.watched import WatchedMember, members_of
from etcray_storage import errors
from etcray_storage.commands import INTERNAL_SESSION, Batch, encode_batch, encode_member_command
from etcray_storage.errors import error_by_number
from etcray_storage.types import NOBODY, MemberId

CHANGE_SECONDS: Final = 15.0
"""After this long without an answer a change is decided anew, from what the list says by then."""

SILENT_SECONDS: Final = 10.0
"""Who has not answered for so long is not counted on for a majority."""

RETRY_SECONDS: Final = 0.5
"""Before the next attempt, when the leader refused a change for a reason that passes."""

FOUNDERS_SECONDS: Final = 10.0
"""A new cluster that has had a leader for so long is formed without the founders that have not opened."""

UNFIT_DEATHS: Final = 3
UNFIT_SECONDS: Final = 600.0
"""A node on which a new member was refused, or died so often before it opened, is avoided for this long."""

_PASSING: Final = frozenset(
    {
        errors.LEARNER_NOT_READY.number,
        errors.UNHEALTHY.number,
        errors.TOO_MANY_LEARNERS.number,
        errors.MEMBER_NOT_ENOUGH_STARTED.number,
        errors.TIMEOUT.number,
        errors.NO_LEADER.number,
        errors.LEADER_CHANGED.number,
        errors.MEMBER_EXIST.number,
        errors.PEER_URL_EXIST.number,
    }
)
"""The cluster is not ready for the change yet, or it was made already and the list does not show it yet.
All others refuse it for good."""


@dataclass(slots=True, eq=False)
class Wish:
    """A goal that somebody waits for."""

    goal: Goal
    ended: threading.Event = field(default_factory=threading.Event)
    refusal: str = ""


@dataclass(slots=True)
class _UnderWay:
    """A change that the leader was asked for."""

    change: Change
    leader: MemberId
    """Who was asked. When another one leads, there may never be an answer."""
    until: float
    """Nothing else is decided before, unless its effect is seen earlier."""


class MembershipKeeper:
    """Used by the supervisor's thread alone, but for `add_wish`, `give_up` and the `facts`."""

    def __init__(self, keeper: Keeper, spec_store: SpecStore, machines: Machines) -> None:
        self._keeper = keeper
        self._spec_store = spec_store
        self._machines = machines
        self._zones: dict[str, str] = {}
        """By member name; kept while its node is away."""
        self._unfit_until: dict[str, float] = {}
        """By Ray node."""
        self._failing_since: dict[str, float] = {}
        """By member name: since when one that never had a directory has failed to open."""
        self._joined_at: dict[str, float] = {}
        """When each live Ray node was first seen."""
        self._missing: frozenset[str] = frozenset()
        self._store_at = 0.0
        self._random = random.Random()
        self._under_way: _UnderWay | None = None
        self._refused: Change | None = None
        """The change that the leader refused last, for a reason that does not pass."""
        self._wishes: list[Wish] = []
        self._wishes_lock = threading.Lock()
        self._ended: list[Wish] = []
        """In this turn."""
        self.doing = ""
        """For people; see `Plan.doing`."""
        self.problem = ""
        """Why the last change was refused, while it is tried again."""
        self.next_name = ""
        """Free for a member that is to be added."""
        self.facts: Facts | None = None
        """Of the last turn; None before the members are known."""

    @property
    def described(self) -> str:
        """What is being done, and what is in the way."""
        return "; ".join(text for text in (self.doing, self.problem) if text)

    @property
    def quorum_warning(self) -> str:
        return spread.quorum_warning(self.facts) if self.facts is not None else ""

    # --- wishes -------------------------------------------------------------------------------

    def add_wish(self, wish: Wish) -> None:
        """From any thread. Wishes come true one after the other."""
        with self._wishes_lock:
            self._wishes.append(wish)
        self._keeper.wake()

    def give_up(self, wish: Wish) -> None:
        """From any thread. What was begun stays as it is: a member that is on its way goes on."""
        with self._wishes_lock:
            if wish in self._wishes:
                self._wishes.remove(wish)

    def _first_wish(self) -> Wish | None:
        with self._wishes_lock:
            return self._wishes[0] if self._wishes else None

    def _end(self, wish: Wish, refusal: str = "") -> None:
        self.give_up(wish)
        wish.refusal = refusal
        self._ended.append(wish)

    def answer(self) -> None:
        """Wake whoever waits for a wish that this turn ended. Not before the status shows the turn: he may
        ask for it at once."""
        while self._ended:
            self._ended.pop().ended.set()

    # --- a turn -------------------------------------------------------------------------------

    def turn(self) -> None:
        """Look, decide, act."""
        self._form_without_late_founders()
        self._note_nodes()
        self._store_minimums()
        self.facts = facts = self._facts()
        if facts is None:
            return
        now = self._keeper.clock()
        self.next_name = next_name(facts)
        wish = self._first_wish()
        decided = plan(facts, wish.goal if wish is not None else None)
        for step in decided.actors:
            self._act(step)
        self._copy_book()
        under_way = self._under_way
        if under_way is not None:
            if facts.leader not in (NOBODY, under_way.leader):
                under_way.until = min(under_way.until, now + RETRY_SECONDS)
            if now < under_way.until:
                return
        self._under_way = None
        self._follow(decided, wish, now, facts)

    def _follow(self, decided: Plan, wish: Wish | None, now: float, facts: Facts) -> None:
        self.doing = decided.doing
        if wish is not None and decided.refusal:
            self._end(wish, decided.refusal)
        elif wish is not None and decided.is_done:
            self.problem = ""
            self._end(wish)
        elif decided.change is not None:
            self._begin(decided.change, now, facts)

    # --- facts --------------------------------------------------------------------------------

    def _form_without_late_founders(self) -> None:
        """Nothing is healed or changed before the cluster is formed."""
        if self._spec_store.spec.formed:
            return
        members, leader = members_of(self._keeper.watched), find_leader(self._keeper)
        since = next((member.leadership[1] for member in members if member.spec.id == leader), inf)
        if self._keeper.clock() - since >= FOUNDERS_SECONDS:
            late = [member for member in members if not member.has_opened and not member.minimum.incarnation]
            self._spec_store.formed({member.name for member in late})
            for member in late:
                member.spec = msgspec.structs.replace(member.spec, joining=True)

    def _note_nodes(self) -> None:
        """What has to be remembered of a node after it is gone, or after a member has failed on it."""
        now, label = self._keeper.clock(), self._spec_store.spec.placement.zone_label
        ending = self._machines.ending  # before `living`, which drops a node first
        zones = {node["NodeID"]: str(node.get("Labels", {}).get(label, "")) for node in self._machines.living}
        members = members_of(self._keeper.watched)
        self._zones = {one.name: zones.get(one.placed_on, self._zones.get(one.name, "")) for one in members}
        self._joined_at = {node: self._joined_at.get(node, now) for node in zones}
        self._unfit_until = {node: until for node, until in self._unfit_until.items() if until > now}
        unopened = {member.name for member in members if not member.has_opened}
        self._failing_since = {name: at for name, at in self._failing_since.items() if name in unopened}
        for member in members:
            if member.placed_on in zones:
                member.is_drained = member.placed_on in ending
            charge = self._keeper.supervision.charges[member.name]
            has_failed = charge.phase is Phase.REFUSED or charge.deaths_in_a_row >= UNFIT_DEATHS
            if member.spec.joining and not member.has_opened and has_failed:
                self._failing_since.setdefault(member.name, now)
                if member.ray_node:
                    self._unfit_until[member.ray_node] = now + UNFIT_SECONDS

    def _store_minimums(self) -> None:
        members, now = members_of(self._keeper.watched), self._keeper.clock()
        missing = frozenset(
            member.name for member in members if member.gone_since is not None or member.is_drained
        )
        if now >= self._store_at or not missing <= self._missing:
            self._store_at = now + STORE_SECONDS
            self._spec_store.record(members)
        self._missing = missing

    def _nodes(self) -> tuple[Node, ...] | None:
        spec, members = self._spec_store.spec, members_of(self._keeper.watched)
        if any(member.pin is None for member in spec.members):
            return None
        label = spec.placement.zone_label
        return tuple(
            Node(node_id, str(node.get("Labels", {}).get(label, "")), node_id not in self._unfit_until)
            for node in suited(self._machines.staying, spec.placement.members_on)
            if (node_id := node["NodeID"]) in self._joined_at
            if not any(self._may_bring_back(node_id, member) for member in members)
        )

    def _may_bring_back(self, node: str, member: WatchedMember) -> bool:
        """Whether a node may have the disk of a member that is missing, or that has not answered since its
        drain: a restarted pod often joins before Ray has noticed that the old one is dead."""
        if member.gone_since is not None and member.search is not None:
            return not member.search.has_covered(node, self._keeper.clock())
        last_answer = self._keeper.supervision.charges[member.name].last_answer
        return member.is_drained and last_answer < self._joined_at[node]

    def _facts(self) -> Facts | None:
        """None as long as no member has told the list."""
        newest = newest_status(self._keeper)
        if newest is None or not self._spec_store.spec.formed:
            return None
        spec = self._spec_store.spec
        watched = {member.spec.id: member for member in members_of(self._keeper.watched)}
        leader = find_leader(self._keeper)
        led_by = watched[leader].status if leader in watched else None
        return Facts(
            cluster=spec.name,
            token=spec.token,
            members=tuple(self._seen(member, watched.get(member.id)) for member in newest.members),
            removed=frozenset(newest.removed_ids),
            actors=tuple((member.name, member_id) for member_id, member in watched.items()),
            leader=leader,
            commit=led_by.commit_index if led_by is not None else newest.commit_index,
            client_urls=client_urls(self._keeper.gateways()),
            now=self._keeper.clock(),
            replace_after=spec.replace_after_seconds,
            replicas_wanted=spec.replicas,
            nodes=self._nodes(),
            node_count=len(self._machines.living),
        )

    def _seen(self, member: Any, watched: WatchedMember | None) -> Seen:
        status = watched.status if watched is not None else None
        return Seen(
            id=member.id,
            name=member.name,
            is_learner=member.is_learner,
            peer_urls=member.peer_urls,
            client_urls=member.client_urls,
            is_replica=member.is_replica,
            actor=watched.name if watched is not None else "",
            serves=watched is not None and status is not None and self._answers(watched),
            applied=status.applied_index if status is not None else 0,
            place=(watched.placed_on or watched.ray_node) if watched is not None else "",
            place_name=watched.pin.name if watched is not None and watched.pin else self._keeper.node_name,
            zone=self._zones.get(watched.name, "") if watched is not None else "",
            is_quarantined=watched is not None and watched.is_quarantined,
            gone_since=self._gone_since(watched, member.is_learner) if watched is not None else None,
            is_leaving=watched is not None and watched.is_drained,
            may_lead=watched is None or self._may_lead(watched),
        )

    def _gone_since(self, watched: WatchedMember, is_learner: bool) -> float | None:
        """A voter that cannot create its directory is as absent as one whose directory is missing."""
        times = (watched.gone_since, None if is_learner else self._failing_since.get(watched.name))
        return min((time for time in times if time is not None), default=None)

    def _may_lead(self, watched: WatchedMember) -> bool:
        words = self._spec_store.spec.placement.leader_on
        here = [node for node in self._machines.living if node["NodeID"] == watched.ray_node]
        return not words or bool(suited(here, words))

    def _answers(self, watched: WatchedMember) -> bool:
        """A paused process serves nobody, though nobody takes its actor for dead."""
        supervision = self._keeper.supervision
        silent = supervision.silent_seconds(watched.name, self._keeper.clock())
        return self._keeper.is_serving(watched) and silent < SILENT_SECONDS

    # --- actors -------------------------------------------------------------------------------

    def _act(self, step: StartActor | StopActor) -> None:
        if isinstance(step, StopActor):
            self._stop(step.name)
            return
        has_no_place = f"cannot place {step.name}: "
        try:
            node = self._new_node(step.member)
        except LookupError as error:
            self.problem = f"{has_no_place}{error}"
            return
        if self.problem.startswith(has_no_place):
            self.problem = ""
        spec = MemberSpec(
            id=step.member,
            name=step.name,
            data_directory=f"{cluster_directory(self._spec_store.spec)}/{step.name}",
            pin=pin_of(node) if node is not None else None,
            joining=True,
            is_replica=step.is_replica,
        )
        self._spec_store.add(spec)
        place = len(self._spec_store.spec.members) - 1
        watched = WatchedMember(self._spec_store.spec.name, spec, place)
        if node is not None:
            watched.move_to(node["NodeID"], pin_of(node), (one["NodeID"] for one in self._machines.living))
        self._keeper.adopt(watched)
        self._note_nodes()

    def _new_node(self, member_id: MemberId) -> dict[str, Any] | None:
        """None if all members run with the supervisor. Raises LookupError if no node may take one."""
        facts = self._facts()  # with the members that were placed earlier in this turn
        if facts is None or facts.nodes is None or (member := facts.member(member_id)) is None:
            return None
        chosen = spread.node_for(facts, member)
        for node in self._machines.living:
            if chosen is not None and node["NodeID"] == chosen.id:
                return node
        words = " or ".join(self._spec_store.spec.placement.members_on)
        raise LookupError(f"no live Ray node matches {words}" if words else "no Ray node is available")

    def _stop(self, name: str) -> None:
        watched = self._keeper.watched[name]
        assert isinstance(watched, WatchedMember), f"{name} is not a member"
        self._keeper.dismiss(name)
        self._spec_store.remove(name)
        self._keeper.introduce_soon()
        directory = Path(watched.spec.data_directory)
        node = self._keeper.node if watched.pin is None else watched.placed_on or watched.ray_node
        if node == self._keeper.node:
            state_file.set_aside(directory)
        elif any(one["NodeID"] == node for one in self._machines.living):
            ray_runtime.run_on(node, state_file.set_aside, directory)

    def _copy_book(self) -> None:
        for member in members_of(self._keeper.watched):
            if self._keeper.is_serving(member):
                self._spec_store.copy_to(member, self._keeper.call)

    # --- changes ------------------------------------------------------------------------------

    def _begin(self, change: Change, now: float, facts: Facts) -> None:
        leader = next(m for m in members_of(self._keeper.watched) if m.spec.id == facts.leader)
        self._under_way = _UnderWay(change, facts.leader, now + CHANGE_SECONDS)
        if isinstance(change, HandOver):
            request = encode(TransferRequest(change.to))
            self._keeper.call(leader, "hand over", leader.handle.transfer_leadership, request)
            return
        request = encode_member_command(change.content)
        sequence = self._random.getrandbits(62)
        batch = Batch(INTERNAL_SESSION, sequence, 0, bytes([change.kind]), [request])
        self._keeper.call(leader, "propose", leader.handle.propose, encode_batch(batch))

    def hear(self, news: News) -> None:
        """What the keeper heard of calls that were made here, and of members that opened."""
        now = self._keeper.clock()
        under_way = self._under_way
        if news.call == "open" and news.error is None:
            self._opened(news.name)
        elif news.call == "copy" and news.error is not None:
            self._spec_store.copy_failed(news.name)
        elif news.call == "look":
            if news.error is None:
                self._keeper.watched[news.name].answered(news.answer)
            if under_way is not None:
                under_way.until = now + (RETRY_SECONDS if self.problem else 0.0)
        elif news.call in ("propose", "hand over") and under_way is not None:
            if news.error is not None:
                under_way.until = now + RETRY_SECONDS
            elif news.call == "propose":
                self._proposed(news, decode_propose_reply(news.answer), under_way, now)
            else:
                self._handed_over(news, decode_transfer_reply(news.answer), under_way, now)

    def _opened(self, name: str) -> None:
        self._spec_store.copy_failed(name)
        members = members_of(self._keeper.watched)
        self._spec_store.record(members)
        if all(member.has_opened for member in members):
            self._spec_store.formed()

    def _proposed(self, news: News, reply: ProposeReply, under_way: _UnderWay, now: float) -> None:
        if reply.outcome != Outcome.ANSWERED or reply.answer is None:
            under_way.until = now + RETRY_SECONDS
            return
        number = reply.answer.errors[0] if reply.answer.errors else errors.MALFORMED_REQUEST.number
        self._settle(number, under_way)
        self._look(news, under_way, now)

    def _handed_over(self, news: News, reply: TransferReply, under_way: _UnderWay, now: float) -> None:
        if reply.outcome != Outcome.ANSWERED:
            under_way.until = now + RETRY_SECONDS
            return
        self._settle(reply.error, under_way)
        self._look(news, under_way, now)

    def _settle(self, number: int, under_way: _UnderWay) -> None:
        """The leader's answer. A refusal for good ends the wish only when it comes twice:
        1. A leader commits a removal, and dies before it answers. 2. The next one has not applied it when
        the list is looked at, and is asked for the removal again. 3. It says that there is no such
        member. By then the list shows that all is well."""
        if number == 0:
            self.problem, self._refused = "", None
            return
        self.problem = error_by_number(number).message
        wish = self._first_wish()
        if number in _PASSING or wish is None:
            return
        if self._refused == under_way.change:
            self._refused = None
            self._end(wish, self.problem)
        else:
            self._refused = under_way.change

    def _look(self, news: News, under_way: _UnderWay, now: float) -> None:
        """What the leader says of itself after its answer shows what the answer did."""
        under_way.until = now + CHANGE_SECONDS
        leader = self._keeper.watched[news.name]
        self._keeper.call(leader, "look", leader.handle.status)
