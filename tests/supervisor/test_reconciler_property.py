"""Whatever happens to nodes, disks and supervisors, the membership stays safe and becomes whole again."""

from __future__ import annotations

import random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from etcray.protocol.goals import Add, Goal, Lead, Promote, Remove, Replace, Resize
from etcray.supervisor.facts import Node
from etcray.supervisor.membership.reconciler import next_name
from tests.supervisor.model import DEADLINE, Model, id_of

EVENTS = st.lists(
    st.tuples(
        st.sampled_from(["break", "lose", "return", "pause", "start", "step", "step", "step", "later"]),
        st.integers(min_value=0, max_value=6),
    ),
    max_size=60,
)


def happen(model: Model, event: str, number: int, goal: Goal | None) -> None:
    members = sorted(model.members.values(), key=lambda member: member.name)
    member = members[number % len(members)]
    match event:
        case "break":
            model.change(member, serves=False, is_quarantined=True)
        case "lose" if member.gone_since is None:
            model.change(member, serves=False, gone_since=model.now)
        case "return":
            model.change(member, gone_since=None)
        case "pause":
            model.change(member, serves=False)
        case "start":
            model.start_all()
        case "later":
            model.now += DEADLINE / 2
        case "step":
            model.step(goal)


def losing_the_successor(position: int) -> list[tuple[str, int]]:
    """After the voter that it replaces is removed, and before it is promoted."""
    return [("step", 0), ("step", 0), ("start", 0), ("step", 0), ("step", 0), ("break", position)]


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@example(3, [("break", 0), *losing_the_successor(2)], None)
@example(3, [("break", 0), *losing_the_successor(2), *[("step", 0)] * 5, ("break", 2)], None)
@example(5, [("break", 0), *losing_the_successor(4), ("step", 0), ("break", 0)], None)
@given(st.integers(min_value=1, max_value=5), EVENTS, st.one_of(st.none(), st.sampled_from([1, 3, 5])))
def test_no_step_costs_a_majority_and_faults_that_end_are_healed(
    count: int, events: list[tuple[str, int]], size: int | None
) -> None:
    """The model asserts, at each change, what etcd's rules and a living majority ask for."""
    model = Model.of(count)
    goal = None if size is None else Resize(size)
    for event, number in events:
        happen(model, event, number, goal)
        assert len([member for member in model.members.values() if member.is_learner]) <= 1
    for member in list(model.members.values()):
        if member.gone_since is not None:
            model.change(member, gone_since=None)
    model.start_all()
    if not model.leader:
        return  # Too many disks are lost: nobody can heal that through the log.
    if goal is not None:
        model.settle(goal, steps=200)
    model.settle(steps=200)
    assert all(member.serves for member in model.members.values())
    assert len(model.voters) == len(model.members) == (count if size is None else size)
    assert sorted(model.actors.values()) == sorted(model.members)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(st.data())
def test_any_goal_ends_and_changes_nothing_more(data: st.DataObject) -> None:
    model = Model.of(data.draw(st.integers(min_value=1, max_value=5)))
    for _ in range(data.draw(st.integers(min_value=1, max_value=4))):
        member = data.draw(st.sampled_from(sorted(model.members)))
        goals: list[Goal] = [Resize(3), Resize(1), Resize(5), Remove(member), Lead(member), Promote(member)]
        goal = data.draw(st.sampled_from(goals))
        decided = model.settle(goal)
        assert decided.is_done or decided.refusal
        assert model.settle().change is None
        assert len(model.voters) >= 1


def race(seed: int) -> None:
    """An operator looks at a cluster that repairs itself, and asks for a change a little later."""
    rng = random.Random(seed)
    model = Model.of(intended := rng.choice((3, 5, 7)))
    model.records_at_once = False

    def run(steps: int, goal: Goal | None = None) -> bool:
        for _ in range(steps):
            decided = model.step(goal)
            if decided.refusal or decided.is_done:
                return decided.is_done
            if rng.random() < 0.8:
                model.start_all()
        return False

    lost = rng.sample(model.voters, rng.randint(1, intended // 2))
    healthy = [one for one in model.voters if one not in lost]
    for one in lost:
        model.change(one, serves=False, is_quarantined=True)
    run(rng.randint(0, 20))
    name = rng.choice((next_name(model.facts()), "fresh"))
    run(rng.randint(0, 3))
    learner = next((one.id for one in model.facts().learners), None)
    match rng.choice(("replace", "add", "resize", "remove", "promote", "etcdctl")):
        case "replace":
            old = rng.choice(lost + healthy)
            is_done = run(rng.choice((200, rng.randint(1, 20))), Replace(old.id, name))  # or it times out
            assert not is_done or old.id in model.removed, seed
        case "add":
            intended += run(200, Add(name))
        case "resize":
            intended = rng.choice((1, 3, 5, 7))
            assert run(200, Resize(intended)), seed
        case "remove" if learner:
            assert run(200, Remove(learner)), seed
        case "remove":
            intended -= run(200, Remove(rng.choice(healthy).id))
        case "promote" if learner:
            run(200, Promote(learner))
        case "etcdctl" if learner:  # which does not ask the supervisor
            model.removed.add(model.members.pop(learner).id)
    model.start_all()
    model.settle(steps=200)
    assert len(model.voters) == len(model.members) == intended, (seed, model.log)
    assert all(one.serves for one in model.voters), seed
    assert not model.facts().outgoing, seed


@pytest.mark.slow
def test_a_manual_change_during_a_repair_ends_with_the_intended_number_of_voters() -> None:
    for seed in range(1000):
        race(seed)


@pytest.mark.parametrize("old", ["member1", "member2", "member3"])
def test_the_successor_of_a_healthy_member_takes_its_machine_if_none_is_free(old: str) -> None:
    model = Model.of(3)
    model.nodes = [Node(name) for name in model.names]
    assert model.settle(Replace(id_of(old), "new")).is_done
    assert model.named("new").place == old
