"""Drains, returning nodes and the quorum warning, on a model of a Ray cluster that changes."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import replace

import pytest

from etcray.health.rules import of_quorum
from etcray.protocol.goals import HandOver, Lead, Replace, Resize
from etcray.supervisor.facts import Node
from etcray.supervisor.membership.forecast import forecast_for
from etcray.supervisor.membership.reconciler import Plan, plan
from etcray.supervisor.placement.spread import quorum_risk
from tests.supervisor.model import DEADLINE, Model, id_of


def node(name: str) -> Node:
    """`a.x` is a node in zone x."""
    return Node(name, name.partition(".")[2])


def placed(voters: str, free: str = "") -> Model:
    """A voter on each of these nodes; member1 leads."""
    model = Model.of(len(voters.split()))
    model.nodes = [node(name) for name in dict.fromkeys(f"{voters} {free}".split())]
    for member, name in zip(list(model.members.values()), voters.split(), strict=True):
        model.change(member, place=name, place_name=name, zone=node(name).zone)
    return model


def places(model: Model) -> str:
    return " ".join(sorted(voter.place for voter in model.voters))


def drain(model: Model, name: str) -> None:
    model.nodes = [one for one in model.nodes if one.id != name]
    for member in list(model.members.values()):
        if member.place == name:
            model.change(member, is_leaving=True)


def end(model: Model, name: str) -> None:
    model.nodes = [one for one in model.nodes if one.id != name]
    for member in list(model.members.values()):
        if member.place == name:
            model.change(member, serves=False, gone_since=model.now)


def come_back(model: Model, name: str, new_name: str) -> None:
    """With its disk, as another Ray node."""
    model.nodes.append(node(new_name))
    for member in list(model.members.values()):
        if member.place == name:
            model.change(member, place=new_name, place_name=new_name, gone_since=None, is_leaving=False)


def changes(model: Model) -> list[str]:
    return [line for line in model.log if "publishing" not in line]


# --- drains -----------------------------------------------------------------------------------


def test_a_restarted_pod_gives_up_leadership_at_once_and_keeps_its_member() -> None:
    model = placed("a b c")
    drain(model, "a")
    assert isinstance(plan(replace(model.facts(), client_urls=("new",)), Resize(5)).change, HandOver)
    assert "waiting for the drained node of member1" in model.settle().doing
    assert "is being drained" in model.step(Lead(id_of("member1"))).refusal
    end(model, "a")
    model.now += 10 * DEADLINE
    assert "waiting for the drained node of member1" in model.settle().doing
    come_back(model, "a", "d")
    model.start_all()
    assert model.settle() == Plan()
    assert (len(model.log), model.names) == (1, ["member1", "member2", "member3"])


@pytest.mark.parametrize(
    ("voters", "free", "drained", "after"),
    [
        ("a b c", "d", "a", "b c d"),
        ("a", "b", "a", "b"),
        ("a", "", "a", "a"),
        ("a a b", "c", "b", "a a c"),
        ("a a b", "", "b", "a a b"),
        ("a a b", "", "a", "a b b"),  # the quorum would end with the node
        ("a b c", "", "a b", "b c c"),
        ("a.x b.y c.z", "d.x", "c.z", "a.x b.y c.z"),
        ("a.x b.y c.z", "d.x e.z", "c.z", "a.x b.y e.z"),
    ],
)
def test_a_drained_member_moves_only_where_that_keeps_the_spread_or_the_quorum(voters, free, drained, after):
    model = placed(voters, free)
    for name in drained.split():
        drain(model, name)
    model.settle()
    assert places(model) == after


def test_a_drained_member_that_is_gone_is_replaced_once_there_is_a_node_or_the_user_asks() -> None:
    for asks in (False, True):
        model = placed("a b c")
        drain(model, "c")
        end(model, "c")
        model.settle()
        if asks:
            assert model.settle(Replace(id_of("member3"), "new")).is_done
        else:
            model.nodes.append(node("d"))
        assert model.settle() == Plan()
        assert places(model) == ("a a b" if asks else "a b d")


def test_a_successor_whose_own_node_is_drained_is_given_up() -> None:
    model = placed("a b c", "d")
    drain(model, "c")
    model.step()
    model.step()
    drain(model, "d")
    model.settle()
    assert model.names == ["member1", "member2", "member3"]


def test_a_replica_does_not_keep_a_voter_from_its_node_and_moves_to_an_empty_one() -> None:
    model = placed("a b c", "d")
    model.replicas_wanted = 1
    model.settle()
    drain(model, "a")
    model.settle()
    assert places(model) == "b c d"
    model.nodes.append(node("e"))
    assert model.settle() == Plan()
    assert [one.place for one in model.facts().replicas] == ["e"]


# --- spreading again --------------------------------------------------------------------------


def test_a_member_moves_to_a_returning_node_and_goes_only_after_its_successor_votes() -> None:
    model = placed("a b c")
    end(model, "c")
    model.now += DEADLINE
    assert "would give one machine a quorum" in model.settle().doing
    model.settle(Resize(3))
    assert places(model) == "a a b"
    model.log.clear()
    come_back(model, "c", "d")
    assert model.settle() == Plan()
    assert places(model) == "a b d"
    assert changes(model) == [
        "adding member5 to spread the members: it takes over from member4",
        "promoting member5",
        "removing member4",
    ]


@pytest.mark.parametrize(
    ("voters", "free", "after"),
    [
        ("a a a", "b c d", "a b c"),
        ("a a b", "", "a a b"),
        ("a b c", "d", "a b c"),
        ("a a a a b", "", "a a a b b"),
        ("a.x b.x c.y", "d.z", "a.x c.y d.z"),
        ("a.x b.x c.y", "d.y", "a.x b.x c.y"),
    ],
)
def test_members_move_only_while_that_improves_the_spread(voters, free, after):
    model = placed(voters, free)
    assert model.settle() == Plan()
    assert places(model) == after
    assert model.leader == id_of("member1")


def test_nothing_moves_without_replacement_or_while_a_voter_is_down() -> None:
    model = placed("a a b", "c")
    assert plan(replace(model.facts(), replace_after=0), None).change is None
    model.change(model.named("member3"), serves=False)
    assert model.step().change is None


def test_a_move_to_a_node_where_members_do_not_start_is_given_up_and_not_repeated() -> None:
    model = placed("a a b", "c")
    model.step()
    model.step()
    model.nodes[-1] = Node("c", is_fit=False)
    assert "not moved after all" in model.step().doing
    assert model.settle() == Plan()
    assert places(model) == "a a b"


def test_a_forecast_includes_the_replacement_of_a_drained_member() -> None:
    model = placed("a b c", "d")
    drain(model, "c")
    forecast = forecast_for(model.facts(), Resize(3))
    assert [step.split(":")[0].split(",")[0] for step in forecast.steps] == [
        "member4 is added as a learner",
        "member3 is removed",
        "member4 is promoted to a voter",
    ]


# --- the warning ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("voters", "down", "says"),
    [
        ("a b c", 0, ""),
        ("a b c d e", 1, ""),
        ("a a b b c", 0, ""),
        ("a a a", 0, ""),
        ("a.x b.x c.x", 0, ""),
        ("a b c", 1, "one more failure would cost the quorum: 2 of 3 voters answer"),
        ("a a a", 1, "one more failure would cost the quorum: 2 of 3 voters answer"),
        ("a b c", 2, "there is no quorum: 1 of 3"),
        ("a a b", 0, "the loss of node a, which has member1, member2"),
        ("a a b b c", 1, "the loss of node a"),
        ("a.x b.x c.y", 0, "the loss of zone x, which has member1, member2"),
    ],
)
def test_the_status_names_the_failure_that_would_cost_the_quorum(voters, down, says):
    model = placed(voters)
    for member in list(model.members.values())[::-1][:down]:
        model.change(member, serves=False)
    facts = model.facts()
    counted = of_quorum(sum(one.serves for one in facts.voters), len(facts.voters), has_leader=True)
    warning = next((one.message for one in counted), quorum_risk(facts))
    assert says in warning
    assert bool(warning) == bool(says)


def test_the_status_warns_of_a_drain_and_of_a_single_member_among_several_nodes() -> None:
    model = placed("a b c")
    drain(model, "c")
    assert quorum_risk(model.facts()).startswith("once the drained node of member3 ends")
    assert "the loss of node a" in quorum_risk(placed("a", "b").facts())


# --- any churn --------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(start, start + 100) for start in (0, 100, 200)])
def test_after_any_churn_the_members_are_whole_and_spread_and_nothing_moves_any_more(seeds):
    """The model also asserts that no removal costs the majority."""
    for seed in seeds:
        rng = random.Random(seed)
        count, zones = rng.choice([1, 3, 5]), rng.choice([[""], ["x", "y", "z"]])
        names = [f"n{number}.{rng.choice(zones)}" for number in range(rng.randint(1, 5))]
        model = placed(" ".join(rng.choices(names, k=count)), " ".join(names))
        model.replicas_wanted = rng.choice([0, 1])
        living, away = set(names), set()
        for number in range(80):
            event = rng.choice(["drain", "end", "return", "return", "join", "later", "start", *["step"] * 6])
            if event in ("drain", "end") and living:
                name = rng.choice(sorted(living))
                (drain if event == "drain" else end)(model, name)
                if event == "end":
                    living.remove(name)
                    away.add(name)
            elif event == "return" and away:
                away.remove(name := rng.choice(sorted(away)))
                living.add(new := f"r{number}.{node(name).zone}")
                come_back(model, name, new)
            elif event == "join" and len(living | away) < 6:
                living.add(new := f"j{number}.{rng.choice(zones)}")
                model.nodes.append(node(new))
            elif event == "later":
                model.now += DEADLINE / 2
            elif event == "start":
                model.start_all()
            elif event == "step":
                model.step()
            assert len(model.voters) <= count + 1, seed
        for name in sorted((living - {one.id for one in model.nodes}) | away):
            come_back(model, name, f"last-{name}")
        model.start_all()
        assert model.settle(steps=200) == Plan(), seed
        assert (len(model.voters), len(model.members)) == (count, count + model.replicas_wanted), seed
        assert_spread(model, seed)


def assert_spread(model: Model, seed: int) -> None:
    """No zone has two voters more than another, and within a zone no node."""
    in_zone, on_node = Counter(one.zone for one in model.voters), Counter(one.place for one in model.voters)
    zones = {one.zone for one in model.nodes}
    groups = [[in_zone[zone] for zone in zones]]
    groups += [[on_node[one.id] for one in model.nodes if one.zone == zone] for zone in zones]
    assert all(max(counts) - min(counts) <= 1 for counts in groups), (seed, places(model), model.nodes)
