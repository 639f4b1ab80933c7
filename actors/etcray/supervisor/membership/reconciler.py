# etcray: pure
"""Decides the next step that makes the actors, the replicated member list and the user's goal agree.

The reconciler keeps no state between calls. The replicated list and the intents in the cluster's settings
record the progress of a change, so a new supervisor continues where the last one stopped.

Replacing a lost member:
1. A voter is lost: its disk is damaged, or no Ray node has had its directory for longer than the deadline.
   The next steps wait until there is a machine that `spread` allows.
2. An intent says which voter a new id replaces. Then a learner with that id is added.
3. An actor is created for it, on the node that `spread` chooses. It catches up.
4. The lost voter is removed, and the learner is promoted.
Until 4 the number of voters does not change, and between the two halves of 4 the quorum shrinks with it:
no step makes a majority harder to reach than it was. If the voter comes back before it was removed, the
learner is removed instead. An intent records the vacancy from before the removal until a successor votes, so
the place is filled even if the learner is lost, or somebody removes it, between the two halves.

When a node is drained, its leader hands over at once. Its voter is replaced in the same way, while it still
serves, but only if `spread` allows it; otherwise the cluster waits for the node's return.

A healthy voter is moved when that improves the spread. Its successor is promoted before it is removed, so
that the cluster tolerates as many failures throughout. An operator's replacement is such a move. Only the
successor's intent, and never its name, lets a voter be removed.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from etcray.protocol.goals import (
    Add,
    Change,
    Goal,
    HandOver,
    Lead,
    Promote,
    Propose,
    RecordIntents,
    Remove,
    Replace,
    Resize,
    StartActor,
    StopActor,
    Update,
)
from etcray.protocol.spec import Intent, derive_member_id, peer_url
from etcray.supervisor.facts import Facts, ObservedMember
from etcray.supervisor.placement import spread
from etcray.support.shell import shell_word
from etcray_storage.errors import BAD_LEADER_TRANSFEREE
from etcray_storage.protocol.commands import (
    CommandKind,
    MemberAdd,
    MemberPromote,
    MemberPublish,
    MemberRemove,
    MemberUpdate,
)
from etcray_storage.protocol.types import NOBODY, MemberId

INTENTS_MAX: Final = 16
"""The most earlier intents that are kept. Only one change runs at a time, so nearly all of them are
obsolete."""
_INTENT_IN_URL: Final = re.compile(r"(ray://[^?]*)\?(?:voter|(replaces|moves|vacancy)=([0-9a-f]{1,16}))")
"""How a log that was written below cluster version 9 holds an intent."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The actions to take now. The caller executes all of them, and plans again after the results."""

    change: Change | None = None
    """The next change. No second one is decided before the first is seen in the member list."""
    doing: str = ""
    """The current step, for `etcray status`; empty if there is nothing to do."""
    actors: tuple[StartActor | StopActor, ...] = ()
    is_done: bool = False
    """The goal is reached."""
    refusal: str = ""
    """Why the goal cannot be reached. The goal is then dropped."""


def plan(facts: Facts, goal: Goal | None) -> Plan:
    """The next steps. Call it whenever a fact may have changed."""
    facts = replace(facts, goal=goal)
    actors = _actors_due(facts)
    if facts.leader == NOBODY:
        return Plan(actors=actors, doing="waiting for a leader" if goal else "")
    urgent = _leave_drained_node(facts) or _publication(facts) or _intent_from_url(facts)
    urgent = urgent or _track_vacancy(facts)
    step = _name_clash(facts) or (_next(facts, goal) if urgent is None else Plan(urgent))
    if step is not None:
        return replace(step, actors=actors, doing=step.change.reason if step.change else step.doing)
    waiting = unsettled(facts)
    is_waited_for = bool(actors) or (bool(waiting) and isinstance(goal, Resize | Add | Replace))
    return Plan(actors=actors, doing=waiting, is_done=goal is not None and not is_waited_for)


def _next(facts: Facts, goal: Goal | None) -> Plan | None:
    """Return the next step, or None if the member list satisfies the goal and no member needs replacing."""
    match goal:
        case Remove() | Promote() | Update() | Lead():
            return _toward(facts, goal)
        case Resize() | Add():
            step = _resize(facts, goal.voters) if isinstance(goal, Resize) else _add(facts, goal)
            return _heal(facts) or step or _drop_lost_replica(facts)  # the goal waits for all members
        case Replace():
            return _exchange(facts, goal)
    return (
        _heal(facts)
        or _replicate(facts)
        or _place_leader(facts)
        or _respread(facts)
        or _await_drained(facts)
        or _await_machine(facts)
    )


# --- actors -----------------------------------------------------------------------------------


def _actors_due(facts: Facts) -> tuple[StartActor | StopActor, ...]:
    # A member that led when it was removed may be needed until there is another leader.
    stops = [
        StopActor(name)
        for name, member_id in facts.actors
        if member_id in facts.removed and facts.leader not in (NOBODY, member_id)
    ]
    known = {member_id for _, member_id in facts.actors}
    names = {name for name, _ in facts.actors} | {member.name for member in facts.members}
    starts = []
    for member in facts.members:
        if member.id in known or member.id in facts.removed:
            continue
        name = member.name or next_name(facts, names)
        names.add(name)
        starts.append(StartActor(member.id, name, member.is_replica))
    return (*stops, *starts)


def next_name(facts: Facts, taken: set[str] | None = None) -> str:
    """The first `memberN` that was never used. IDs are derived from names, and a removed ID cannot return."""
    names = taken or {name for name, _ in facts.actors} | {member.name for member in facts.members}
    names = names | facts.reserved | ({facts.goal.name} if isinstance(facts.goal, Add | Replace) else set())
    ids = facts.removed | {member.id for member in facts.members}
    number = 1
    while f"member{number}" in names or _id_of(facts, f"member{number}") in ids:
        number += 1
    return f"member{number}"


def _id_of(facts: Facts, name: str) -> MemberId:
    return derive_member_id(facts.cluster, facts.token, name)


def _is_unused(facts: Facts, name: str) -> bool:
    return _id_of(facts, name) not in facts.removed and all(one.name != name for one in facts.members)


def _publication(facts: Facts) -> Propose | None:
    """Publish a serving member's name and client URLs."""
    for member in facts.members:
        if member.serves and (member.name, member.client_urls) != (member.actor, facts.client_urls):
            content = MemberPublish(member.id, member.actor, facts.client_urls)
            return Propose(
                CommandKind.MEMBER_PUBLISH, content, f"publishing the client URL of {member.actor}"
            )
    return None


def _intent_from_url(facts: Facts) -> Change | None:
    """Record an intent that is in a peer URL. Then remove it there."""
    for member in facts.members:
        if found := _INTENT_IN_URL.fullmatch(" ".join(member.peer_urls)):
            url, kind, other = found[1], found[2], MemberId(int(found[3] or "0", 16))
            intent = Intent(member.id, moves=other) if kind == "moves" else Intent(member.id, other)
            intent = Intent(NOBODY, other) if kind == "vacancy" else intent
            reason = "recording the progress of a membership change"
            removal = Propose(CommandKind.MEMBER_UPDATE, MemberUpdate(member.id, (url,)), reason)
            return _recording(facts, intent.member, intent, reason) or removal
    return None


def unsettled(facts: Facts) -> str:
    waiting = [member.name or f"{member.id:x}" for member in facts.members if not member.serves]
    return f"{', '.join(waiting)} {'are' if len(waiting) > 1 else 'is'} not serving" if waiting else ""


# --- replacement ------------------------------------------------------------------------------


def _leave_drained_node(facts: Facts) -> HandOver | None:
    leader = facts.member(facts.leader)
    staying = [voter for voter in facts.voters if voter.serves and not voter.is_leaving]
    if leader is None or not leader.is_leaving or not staying:
        return None
    successor = max(staying, key=lambda one: (facts.is_caught_up(one), one.may_lead, one.applied, one.id))
    return HandOver(
        successor.id,
        f"transferring leadership to {successor.name}: the node of {leader.name} is being drained",
    )


def _track_vacancy(facts: Facts) -> RecordIntents | None:
    """Record a place that a learner is yet to fill, and forget one that is filled or was not vacated."""
    succeeded = [one.predecessor for one in facts.learners if one.replaces or one.moves in facts.removed]
    if succeeded and not facts.outgoing:
        return _recording(facts, NOBODY, Intent(NOBODY, succeeded[0]), "recording that a voter is replaced")
    if facts.vacancy or facts.outgoing in succeeded:
        return None
    return _recording(facts, NOBODY, None, "recording that no voter is missing")


def _heal(facts: Facts) -> Plan | None:
    for new in facts.voters:
        if (old := facts.member(new.predecessor)) is not None:
            step = _remove(facts, new if old.serves and not new.serves else old)
            return Plan(step.change, step.refusal)
    # Lost voters first: one on a draining node still counts towards a majority.
    going = sorted(filter(facts.has_to_go, facts.voters), key=lambda voter: not facts.is_lost(voter))
    lost = [voter for voter in going if spread.can_replace(facts, voter)]
    for learner in facts.learners:
        # A learner that the user added stays in the list, unless it blocks a new voter.
        if facts.is_lost(learner) and (learner.is_coming or lost or facts.vacancy):
            return Plan(_removal(learner, f"removing {learner.name}, which was lost before it could vote"))
    for coming in facts.learners:
        if coming.is_coming:
            return _give_up(facts, coming) or _bring_in(facts, coming)
    if facts.vacancy:
        return _fill_vacancy(facts)
    return _replace(facts, lost[0]) if lost else None


def _fill_vacancy(facts: Facts) -> Plan:
    if not facts.learners:
        name = next_name(facts)
        reason = f"adding {name} in place of the missing voter"
        return Plan(_addition(facts, name, Intent(NOBODY, facts.vacancy), reason))
    learner = facts.learners[0]
    return Plan(doing=f"a voter is missing; promote or remove the learner {learner.name} to let one be added")


def _give_up(facts: Facts, coming: ObservedMember) -> Plan | None:
    """Remove a learner that the supervisor added, if it is no longer of use where it is."""
    old = facts.member(coming.predecessor)
    if old is None or coming.is_asked:
        return None
    if coming.is_leaving or coming.gone_since is not None:
        return Plan(_removal(coming, f"removing {coming.name}, whose node is drained or gone"))
    if coming.moves and not spread.is_worth_moving(facts, old, coming):
        return Plan(_removal(coming, f"removing {coming.name}: {old.name} is not moved after all"))
    if coming.replaces and not spread.can_replace(facts, old, coming):
        return Plan(_removal(coming, f"removing {coming.name}, which would not keep the spread"))
    return None


def _respread(facts: Facts) -> Plan | None:
    crowded = spread.voter_to_move(facts)
    if crowded is not None:
        name = next_name(facts)
        reason = f"adding {name} to spread the members: it takes over from {crowded.name}"
        return Plan(_addition(facts, name, Intent(NOBODY, moves=crowded.id), reason))
    replica = spread.replica_to_move(facts)
    if replica is not None:
        return Plan(_removal(replica, f"removing the replica {replica.name}: another node has fewer members"))
    return None


def _await_drained(facts: Facts) -> Plan | None:
    names = ", ".join(voter.name for voter in facts.voters if voter.is_leaving and facts.replace_after > 0)
    if not names:
        return None
    return Plan(
        doing=f"waiting for the drained node of {names} to return, or for a node that keeps the spread"
    )


def _await_machine(facts: Facts) -> Plan | None:
    lost = next(filter(facts.is_lost, facts.voters), None)
    if lost is None or not facts.nodes:
        return None
    return Plan(
        doing=f"waiting for {lost.name} to return, or for another machine: a replacement would give one "
        "machine a quorum, so that its loss would stop the cluster. "
        f"To accept that, run `etcray member replace {shell_word(lost.name)}`"
    )


def _replace(facts: Facts, lost: ObservedMember) -> Plan:
    asked = facts.goal.name if isinstance(facts.goal, Replace) and facts.goal.member == lost.id else ""
    if lost.serves and len(facts.voters) % 2 == 0 and not asked:
        # With an even number of voters, one fewer tolerates as many failures.
        return Plan(_removal(lost, f"removing {lost.name}, whose node is being drained"))
    if not facts.leaves_majority(lost) and not lost.serves:
        return Plan(doing=f"{lost.name} is lost, but removing it would leave no quorum")
    if facts.learners:
        in_the_way = facts.learners[0].name
        return Plan(
            doing=f"{lost.name} is lost; promote or remove the learner {in_the_way} to let it be replaced"
        )
    name = asked if asked and _is_unused(facts, asked) else next_name(facts)
    return Plan(_addition(facts, name, Intent(NOBODY, lost.id), f"adding {name} to replace {lost.name}"))


def _bring_in(facts: Facts, coming: ObservedMember) -> Plan:
    """Let a learner catch up, remove the voter that it replaces, and promote it."""
    name = coming.name or coming.actor or f"{coming.id:x}"
    old = facts.member(coming.replaces)
    if old is not None and not facts.has_to_go(old) and old.serves:
        return Plan(_removal(coming, f"removing {name}: {old.name} is back"))
    if not facts.is_caught_up(coming):
        return Plan(doing=f"{name} is catching up ({coming.applied} of {facts.commit} entries)")
    if old is None or (old.serves and len(facts.voters) == 1):
        return Plan(Propose(CommandKind.MEMBER_PROMOTE, MemberPromote(coming.id), f"promoting {name}"))
    if not facts.leaves_majority(old):
        return Plan(doing=f"{old.name} is not removed: that would leave no quorum")
    return Plan(_removal(old, f"removing {old.name}, which {name} replaces"))


def _drop_lost_replica(facts: Facts) -> Plan | None:
    gone = [replica for replica in facts.replicas if facts.is_lost(replica)]
    if gone:
        return Plan(_removal(gone[0], f"removing {gone[0].name}, a replica whose disk or node is lost"))
    return None


def _replicate(facts: Facts) -> Plan | None:
    """Keep the requested number of read replicas, and remove lost ones."""
    surplus = len(facts.replicas) - facts.replicas_wanted
    if (step := _drop_lost_replica(facts)) is not None:
        return step
    if surplus > 0:
        spare = min(facts.replicas, key=lambda replica: (replica.serves, -facts.members.index(replica)))
        return Plan(_removal(spare, f"removing {spare.name}, a surplus replica"))
    if surplus < 0:
        name = next_name(facts)
        return Plan(_addition(facts, name, None, f"adding the replica {name}", is_replica=True))
    return None


def _place_leader(facts: Facts) -> Plan | None:
    """Transfer leadership to a voter that matches `--leader-on` and has caught up."""
    leader = facts.member(facts.leader)
    able = [
        voter
        for voter in facts.voters
        if voter.may_lead and facts.is_caught_up(voter) and not voter.is_leaving
    ]
    if leader is None or leader.may_lead or not able:
        return None
    successor = max(able, key=lambda voter: (voter.applied, voter.id))
    return Plan(
        HandOver(successor.id, f"transferring leadership to {successor.name}, which matches --leader-on")
    )


def _addition(
    facts: Facts, name: str, why: Intent | None, reason: str, *, is_replica: bool = False
) -> Change:
    """Record the new member's intent, or that it has none, and then add it."""
    member, url = _id_of(facts, name), peer_url(facts.cluster, name)
    content = MemberAdd(member, name, (url,), True, is_replica)
    intent = why and Intent(member, why.replaces, why.moves, why.is_asked)
    return _recording(facts, member, intent, reason) or Propose(CommandKind.MEMBER_ADD, content, reason)


def _recording(facts: Facts, member: MemberId, intent: Intent | None, reason: str) -> RecordIntents | None:
    """Return the change that records an intent, or None if the member has it already. Fulfilled intents are
    dropped. One whose learner was never added stays, because a delayed proposal may still add it."""
    if intent == next((one for one in facts.intents if one.member == member), None):
        return None
    arrived = {one.id for one in facts.voters if facts.member(one.predecessor) is None}
    kept = [one for one in facts.intents if one.member not in {member, *arrived, *facts.removed}]
    return RecordIntents((*kept[-INTENTS_MAX:], *([intent] if intent else ())), reason)


def _removal(member: ObservedMember, reason: str) -> Propose:
    return Propose(CommandKind.MEMBER_REMOVE, MemberRemove(member.id), reason)


# --- the user's goals -------------------------------------------------------------------------


def _toward(facts: Facts, goal: Remove | Promote | Update | Lead) -> Plan | None:
    member = facts.member(goal.member)
    if member is None:
        if isinstance(goal, Remove) and goal.member in facts.removed:
            return None
        absent = _absent(goal.member)
        return _bad_transferee(absent) if isinstance(goal, Lead) else Plan(refusal=absent)
    match goal:
        case Remove():
            return _remove(facts, member)
        case Promote():
            if member.is_replica:
                return Plan(
                    refusal=f"{member.name} is a read replica and cannot be promoted: `etcray resize` adds "
                    "voters"
                )
            if not member.is_learner:
                return None
            change = Propose(CommandKind.MEMBER_PROMOTE, MemberPromote(member.id), f"promoting {member.name}")
            return Plan(change) if facts.is_caught_up(member) else Plan(doing=f"{member.name} is catching up")
        case Update():
            if member.peer_urls == goal.peer_urls:
                return None
            content = MemberUpdate(member.id, goal.peer_urls)
            return Plan(Propose(CommandKind.MEMBER_UPDATE, content, f"updating {member.name}"))
    if member.is_learner:
        return _bad_transferee(f"{member.name} is a learner and cannot lead")
    if member.is_leaving and facts.leader != member.id:
        return _bad_transferee(f"the node of {member.name} is being drained")
    return (
        None
        if facts.leader == member.id
        else Plan(HandOver(member.id, f"transferring leadership to {member.name}"))
    )


def _bad_transferee(why: str) -> Plan:
    return Plan(refusal=f"{BAD_LEADER_TRANSFEREE.message}: {why}")


def _remove(facts: Facts, member: ObservedMember) -> Plan:
    name = member.name or f"{member.id:x}"
    if member.is_learner:
        return Plan(_removal(member, f"removing {name}"))
    if len(facts.voters) == 1:
        return Plan(refusal=f"{name} is the only voter")
    if not facts.leaves_majority(member):
        return Plan(refusal=f"removing {name} would leave no quorum")
    if facts.leader == member.id:
        successor = _successor(facts, member)
        return Plan(
            HandOver(successor.id, f"transferring leadership to {successor.name} before removing {name}")
        )
    return Plan(_removal(member, f"removing {name}"))


def _successor(facts: Facts, leaving: ObservedMember) -> ObservedMember:
    """The most advanced other voter. One exists, because a majority serves without `leaving`."""
    others = [voter for voter in facts.voters if voter.id != leaving.id and voter.serves]
    return max(others, key=lambda voter: (not voter.is_leaving, voter.applied, voter.id))


def _name_clash(facts: Facts) -> Plan | None:
    """The supervisor may have used a name after the caller chose it. That member is not the one to add."""
    name = facts.goal.name if isinstance(facts.goal, Add) else None
    named = next((member for member in facts.members if member.name == name), None)
    return _name_taken(named.name) if named and (named.predecessor or named.is_replica) else None


def _name_taken(name: str) -> Plan:
    return Plan(refusal=f"another change has just added a member {name}: try again")


def _add(facts: Facts, goal: Add, instead_of: MemberId = NOBODY) -> Plan | None:
    if any(member.name == goal.name for member in facts.members):
        return _name_taken(goal.name) if instead_of else None
    if _id_of(facts, goal.name) in facts.removed:
        return Plan(refusal=f"the name {goal.name} belonged to a removed member: choose another name")
    if facts.learners:
        return Plan(refusal=f"{facts.learners[0].name} is still a learner; promote or remove it first")
    why = None if goal.is_learner else Intent(NOBODY, moves=instead_of, is_asked=bool(instead_of))
    return Plan(_addition(facts, goal.name, why, f"adding {goal.name}"))


def _exchange(facts: Facts, goal: Replace) -> Plan | None:
    """Add a successor for a voter that may be healthy. Healing does the rest, or all if the voter is lost."""
    old = facts.member(goal.member)
    if old is None:
        if goal.member not in facts.removed:
            return Plan(refusal=_absent(goal.member))
        return _heal(facts) or _drop_lost_replica(facts)
    if old.is_learner:
        return Plan(refusal=f"{old.name} is a learner: remove it, and add another one")
    return _heal(facts) or _add(facts, Add(goal.name), old.id)


def _absent(member: MemberId) -> str:
    return f"there is no member {member:x}"


def _resize(facts: Facts, wanted: int) -> Plan | None:
    voters = facts.voters
    if len(voters) < wanted:
        return _add(facts, Add(next_name(facts)))
    if len(voters) > wanted:
        return _remove(facts, _least_needed(facts, voters))
    return None


def _least_needed(facts: Facts, voters: Sequence[ObservedMember]) -> ObservedMember:
    """The voter to remove. In order of preference: lost, not serving, sharing a node, not the leader, last in
    the list."""

    def need(voter: ObservedMember) -> tuple[bool, bool, int, bool, int]:
        sharing = len([other for other in voters if other.place == voter.place])
        place_in_list = facts.members.index(voter)
        return (not facts.is_lost(voter), voter.serves, -sharing, voter.id == facts.leader, -place_in_list)

    return min(voters, key=need)
