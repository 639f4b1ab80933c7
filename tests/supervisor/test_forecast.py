"""What is said before a change of the members is what then happens."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.protocol.goals import Add, Forecast, Goal, Lead, Promote, Remove, Replace, Resize, Update
from etcray.supervisor.membership.forecast import forecast_for
from tests.supervisor.model import Model, id_of


def test_a_replacement_in_words() -> None:
    assert forecast_for(Model.of(3).facts(), Replace(id_of("member1"), "new")) == Forecast(
        (
            "new is added as a learner, starts, and copies all data.",
            "new is promoted to a voter: 4 voters, with a quorum of 3.",
            "member2 takes over from member1 as the leader.",
            (
                "member1 is removed: 3 voters, with a quorum of 2. "
                "Its directory is set aside, and its name cannot be reused."
            ),
        )
    )


@pytest.mark.parametrize(
    ("goal", "words"),
    [
        (Lead(id_of("member2")), "member2 takes over from member1 as the leader."),
        (Update(id_of("member2"), ("http://x:1",)), "member2 is listed with http://x:1."),
        (Lead(id_of("member1")), ""),
    ],
)
def test_small_changes_in_words(goal: Goal, words: str) -> None:
    assert forecast_for(Model.of(3).facts(), goal) == Forecast((words,) if words else ())


def test_what_would_be_refused_is_said_before() -> None:
    forecast = forecast_for(Model.of(1).facts(), Remove(id_of("member1")))
    assert forecast == Forecast((), "member1 is the only voter")


def test_what_would_wait_says_for_what() -> None:
    model = Model.of(3)
    model.change(model.named("member3"), serves=False)
    assert forecast_for(model.facts(), Resize(3)).steps == ("Then the change waits: member3 is not serving.",)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(st.data())
def test_a_forecast_ends_as_the_change_does(data: st.DataObject) -> None:
    """The model carries the plans out by itself; every step of it that counts was foretold."""
    model = Model.of(data.draw(st.sampled_from([1, 3, 5])))
    member = data.draw(st.sampled_from(sorted(model.members)))
    goals: list[Goal] = [Resize(1), Resize(7), Remove(member), Lead(member), Promote(member), Add("x")]
    goal = data.draw(st.sampled_from([*goals, Replace(member, "x")]))
    forecast = forecast_for(model.facts(), goal)
    assert model.settle(goal).refusal == forecast.refusal
    silent = ("publishing",)
    assert len(forecast.steps) == len([line for line in model.log if not any(s in line for s in silent)])
