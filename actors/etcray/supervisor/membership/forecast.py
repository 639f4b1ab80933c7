# etcray: pure
"""Predicts the steps to a goal for a dry run, by applying the reconciler's plans to a copy of the facts.

New members are assumed to start successfully, and nothing else to change."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from etcray.protocol.goals import Change, Forecast, Goal, HandOver, Propose, RecordIntents, StartActor, Update
from etcray.supervisor.facts import Facts, ObservedMember
from etcray.supervisor.membership.reconciler import plan
from etcray.supervisor.placement.spread import node_for
from etcray_storage.protocol.commands import (
    MemberAdd,
    MemberPromote,
    MemberPublish,
    MemberRemove,
    MemberUpdate,
)

PLANS_MAX: Final = 100
"""Growing from one member to seven takes 37 plans."""


def forecast_for(facts: Facts, goal: Goal) -> Forecast:
    """The steps until the goal is reached, is refused, or has to wait."""
    facts = replace(facts, goal=goal)
    steps: list[str] = []
    for _ in range(PLANS_MAX):
        decided = plan(facts, goal)
        if decided.refusal:
            return Forecast(tuple(steps), decided.refusal)
        if decided.is_done:
            return Forecast(tuple(steps))
        if decided.change is None and not decided.actors:
            return Forecast((*steps, f"Then the change waits: {decided.doing}."))
        for action in decided.actors:
            act = _started if isinstance(action, StartActor) else _stopped
            facts = act(facts, action)
        if decided.change is not None:
            before, facts = facts, _changed(facts, decided.change)
            steps += _described(before, facts, decided.change)
    return Forecast(tuple(steps))


def _described(before: Facts, after: Facts, change: Change) -> Iterator[str]:
    """Describe a change, unless it is internal bookkeeping."""
    if isinstance(change, HandOver):
        yield f"{_name(before, change.to)} takes over from {_name(before, before.leader)} as the leader."
    match change.content if isinstance(change, Propose) else None:
        case MemberAdd(name=name):
            yield f"{name} is added as a learner, starts, and copies all data."
        case MemberPromote(id=member):
            yield f"{_name(before, member)} is promoted to a voter: {_majority(after)}."
        case MemberRemove(id=member):
            gone, where = _name(before, member), "Its directory is set aside, and its name cannot be reused."
            yield f"{gone} is removed: {_majority(after)}. {where}"
        case MemberUpdate(id=member, peer_urls=urls) if isinstance(before.goal, Update):
            yield f"{_name(before, member)} is listed with {', '.join(urls)}."


def _majority(facts: Facts) -> str:
    voters = len(facts.voters)
    needed = voters // 2 + 1
    return f"{voters} voter{'' if voters == 1 else 's'}, with a quorum of {needed}"


def _name(facts: Facts, member_id: Any) -> str:
    member = facts.member(member_id)
    return (member.name or member.actor) if member is not None else f"{member_id:x}"


def _started(facts: Facts, start: Any) -> Facts:
    facts = replace(facts, actors=(*facts.actors, (start.name, start.member)))
    member = facts.member(start.member)
    if member is not None and (node := node_for(facts, member)) is not None:
        facts = _with(facts, start.member, place=node.id, zone=node.zone, machine=node.machine)
    return _with(facts, start.member, actor=start.name, serves=True, applied=facts.commit)


def _stopped(facts: Facts, stop: Any) -> Facts:
    return replace(facts, actors=tuple(actor for actor in facts.actors if actor[0] != stop.name))


def _with(facts: Facts, member_id: Any, **changes: Any) -> Facts:
    members = tuple(replace(one, **changes) if one.id == member_id else one for one in facts.members)
    return replace(facts, members=members)


def _changed(facts: Facts, change: Change) -> Facts:
    if isinstance(change, HandOver):
        return replace(facts, leader=change.to)
    if isinstance(change, RecordIntents):
        return facts.with_intents(change.intents)
    match change.content:
        case MemberAdd(id=member, name=name, peer_urls=urls, is_learner=is_learner):
            added = ObservedMember(
                id=member, name=name, is_learner=is_learner, peer_urls=urls, client_urls=()
            )
            return replace(facts, members=(*facts.members, added)).with_intents(facts.intents)
        case MemberRemove(id=member):
            left = tuple(one for one in facts.members if one.id != member)
            return replace(facts, members=left, removed=facts.removed | {member})
        case MemberPromote(id=member):
            return _with(facts, member, is_learner=False)
        case MemberUpdate(id=member, peer_urls=urls):
            return _with(facts, member, peer_urls=urls)
        case MemberPublish(id=member, name=name, client_urls=urls):
            return _with(facts, member, name=name, client_urls=urls)
    raise AssertionError(f"no change of members: {change}")
