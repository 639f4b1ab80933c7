"""A gateway or a history copy that hangs is restarted. One that is silent for another reason is not."""

import pytest

from etcray.supervisor.hanging import WORKING_PAUSE_SECONDS
from tests.simulation.control_plane.actors import Gateway, History
from tests.simulation.control_plane.test_absent_nodes import started

pytestmark = pytest.mark.slow


@pytest.fixture
def scenario():
    return started()


@pytest.fixture(params=[Gateway, History])
def actor(request, scenario):
    return next(one for one in scenario.world.running(request.param) if one.host is not scenario.head)


def restarts(scenario):
    return sum("because it hung" in event for event in scenario.world.events)


def test_a_hang_costs_one_restart(scenario, actor):
    actor.trouble = "hung"
    scenario.run(9)
    assert actor.is_alive
    scenario.run(20)
    assert (restarts(scenario), scenario.unfinished()) == (1, "")


def test_a_new_supervisor_restarts_an_actor_that_has_never_answered_it(scenario, actor):
    actor.trouble = "hung"
    scenario.crash_supervisor(scenario.head)
    scenario.run(110)
    assert (restarts(scenario), scenario.unfinished()) == (1, "")


@pytest.mark.parametrize("trouble", ["busy", "out of reach"])
def test_an_actor_that_works_is_left_alone_and_seldom_looked_at(scenario, actor, trouble):
    actor.trouble = trouble
    scenario.run(200)
    assert actor.is_alive
    assert 0 < scenario.world.calls["task", "look"] <= 1 + 200 / WORKING_PAUSE_SECONDS


def test_an_actor_that_is_slow_to_open_is_left_alone(scenario, actor, monkeypatch):
    actor.is_alive = False
    monkeypatch.setattr(type(actor), "trouble", property(lambda _: "busy", lambda *_: None), raising=False)
    scenario.run(5)
    successor = scenario.world.actors[actor.ray_name]
    scenario.run(200)
    assert (successor.is_alive, successor.is_open) == (True, False)


def test_a_machine_that_answers_late_restarts_nothing(scenario, actor):
    actor.trouble = "hung"
    for _ in range(4):
        actor.host.is_paused = True
        scenario.run(55)
        actor.host.is_paused = False
        scenario.run(1)
    assert not restarts(scenario)


@pytest.mark.parametrize("away", ["its node", "the head"])
def test_a_restart_waits_for_the_network(scenario, actor, monkeypatch, away):
    actor.trouble = "hung"
    with monkeypatch.context() as patch:
        if away == "the head":
            patch.setattr(type(scenario.loop.machines), "head_silent_seconds", 9.0)
        else:
            scenario.world.partition(scenario.head, [actor.host], 60)
        scenario.run(59)
    assert not restarts(scenario)
    scenario.heal()


def test_restarts_that_do_not_help_become_rare(scenario):
    for _ in range(600):
        for gateway in scenario.world.running(Gateway):
            gateway.trouble = "hung" * (gateway.host is scenario.head)
        scenario.run(1)
    assert restarts(scenario) == 5
