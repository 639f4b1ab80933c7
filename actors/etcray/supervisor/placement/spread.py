# etcray: pure
"""Decides how members are spread over zones and Ray nodes: where a new one goes, which one is worth moving,
and which single failure would cost the quorum.

Two spreads are compared by the numbers of voters per zone, largest first, and then by those per node. Every
move makes these strictly smaller, so the moves terminate.

No automatic change gives one machine a quorum of the voters, unless a machine has one already. That machine's
disk alone could acknowledge writes, and its failure would stop the cluster, so waiting is safer.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from etcray.protocol.goals import Replace, Resize
from etcray.supervisor.facts import Facts, Node, ObservedMember
from etcray_storage.protocol.types import NOBODY, MemberId

Crowding = tuple[list[int], list[int]]
"""Voters per zone and per node, largest first. Less is better."""


def _crowding(
    voters: Iterable[ObservedMember], without: ObservedMember | None = None, added: Node | None = None
) -> Crowding:
    nodes = [_node_of(voter) for voter in voters if without is None or voter.id != without.id]
    nodes += [added] if added is not None else []
    zones, places = Counter(node.zone for node in nodes), Counter(node.id for node in nodes)
    return sorted(zones.values(), reverse=True), sorted(places.values(), reverse=True)


def _node_of(member: ObservedMember) -> Node:
    return Node(member.place or member.name, member.zone, machine=member.machine)


def _has_one_machine_a_quorum(nodes: Sequence[Node]) -> bool:
    """`nodes` has one entry for each voter."""
    return any(2 * count > len(nodes) for count in Counter(one.machine or one.id for one in nodes).values())


def _would_drains_cost_the_quorum(facts: Facts, old: ObservedMember) -> bool:
    staying = [voter for voter in facts.voters if not voter.is_leaving]
    return (
        old.is_leaving and old.serves and len(staying) * 2 <= len(facts.voters) and facts.leaves_majority(old)
    )


def may_succeed(facts: Facts, old_id: MemberId, node: Node) -> bool:
    """Whether a new voter on this node may take the place of an old one, which may have been removed."""
    old = facts.member(old_id)
    if isinstance(facts.goal, Resize) or (isinstance(facts.goal, Replace) and facts.goal.member == old_id):
        return True
    if old is not None and _would_drains_cost_the_quorum(facts, old):
        return True
    before = [_node_of(voter) for voter in facts.voters]
    after = [node, *(_node_of(voter) for voter in facts.voters if voter.id != old_id)]
    return _has_one_machine_a_quorum(before) or not _has_one_machine_a_quorum(after)


def _best_node(
    facts: Facts, beside: Sequence[ObservedMember], succeeds: MemberId = NOBODY, *, is_replica: bool = False
) -> Node | None:
    """The least crowded node for one more member, given the members in `beside`."""

    def load(node: Node) -> tuple[bool, int, int, int, str]:
        in_zone = sum(one.zone == node.zone for one in beside if one.place)
        on_node = sum(one.place == node.id for one in beside)
        first, second = (on_node, in_zone) if is_replica else (in_zone, on_node)
        return not node.is_fit, first, second, sum(one.place == node.id for one in facts.members), node.id

    allowed = [node for node in facts.nodes or () if not succeeds or may_succeed(facts, succeeds, node)]
    return min(allowed, key=load, default=None)


def _successor_node(facts: Facts, old: ObservedMember) -> Node | None:
    return _best_node(facts, [voter for voter in facts.voters if voter.id != old.id], old.id)


def node_for(facts: Facts, new: ObservedMember) -> Node | None:
    """The node for a member that has no actor yet; None if no node may take it."""
    if new.is_replica:
        return _best_node(facts, facts.members, is_replica=True)
    gone = (new.id, new.predecessor)
    return _best_node(
        facts, [one for one in facts.members if not one.is_replica and one.id not in gone], new.predecessor
    )


def can_replace(facts: Facts, old: ObservedMember, new: ObservedMember | None = None) -> bool:
    """Whether a lost or drained voter may be replaced, by `new` or on the best node. Replacing a drained
    voter must not worsen the spread, unless the drains would cost the quorum."""
    node = _node_of(new) if new is not None and new.place else _successor_node(facts, old)
    if node is None:
        return facts.nodes is None and not old.is_leaving
    if not may_succeed(facts, old.id, node):
        return False
    if not old.is_leaving or _would_drains_cost_the_quorum(facts, old):
        return True
    return _crowding(facts.voters, old, node) <= _crowding(facts.voters)


def _is_steady(facts: Facts) -> bool:
    return facts.replace_after > 0 and all(
        one.serves and one.place and not one.is_leaving for one in facts.voters
    )


def is_worth_moving(facts: Facts, old: ObservedMember, new: ObservedMember | None = None) -> bool:
    """Whether the spread improves if `new`, or a member on the best node, takes the place of `old`."""
    node = _successor_node(facts, old)
    if new is not None and new.place:
        node = next((one for one in facts.nodes or () if one.id == new.place), None)
    if node is None or not node.is_fit or not _is_steady(facts) or not may_succeed(facts, old.id, node):
        return False
    return _crowding(facts.voters, old, node) < _crowding(facts.voters)


def voter_to_move(facts: Facts) -> ObservedMember | None:
    """The voter whose move improves the spread most, preferring followers and later members."""
    if facts.learners:
        return None

    def cost(voter: ObservedMember) -> tuple[Crowding, bool, bool, int]:
        after = _crowding(facts.voters, voter, _successor_node(facts, voter))
        return after, voter.may_lead, voter.id == facts.leader, -facts.members.index(voter)

    return min((voter for voter in facts.voters if is_worth_moving(facts, voter)), key=cost, default=None)


def replica_to_move(facts: Facts) -> ObservedMember | None:
    """A replica that should move, because another node has fewer members than its own. If its own node is
    draining, a node with equally many members suffices."""
    for replica in facts.replicas if facts.replace_after > 0 else ():
        others = [one for one in facts.members if one.id != replica.id]
        node = _best_node(facts, others, is_replica=True)
        if node is not None and node.is_fit and replica.place and (replica.serves or replica.is_leaving):
            here, there = (sum(one.place == at for one in others) for at in (replica.place, node.id))
            if there < here or (replica.is_leaving and there == here):
                return replica
    return None


def quorum_risk(facts: Facts) -> str:
    """Which single failure of a node or a zone would cost the quorum; empty if none would. The loss of a Ray
    cluster's only node or only zone is not reported."""
    needed = len(facts.voters) // 2 + 1
    serving = [voter for voter in facts.voters if voter.serves]
    domains: dict[str, list[ObservedMember]] = {}
    for voter in serving if facts.node_count > 1 else ():
        domains.setdefault(voter.place, []).append(voter)
    groups = [(f"node {voters[0].place_name}", voters) for voters in domains.values()]
    zones = sorted(({voter.zone for voter in serving} | {node.zone for node in facts.nodes or ()}) - {""})
    for zone in zones if len(zones) > 1 else ():
        groups.append((f"zone {zone}", [voter for voter in serving if voter.zone == zone]))
    for name, voters in groups:
        if len(serving) - len(voters) < needed:
            names = ", ".join(voter.name for voter in voters)
            return f"one more failure would cost the quorum: the loss of {name}, which has {names}"
    staying = [voter for voter in serving if not voter.is_leaving]
    if len(staying) <= needed < len(serving):
        names = ", ".join(voter.name for voter in serving if voter.is_leaving)
        return f"once the drained node of {names} ends, one more failure would cost the quorum"
    return ""
