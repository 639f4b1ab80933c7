"""A member that stays sick is restarted, and then replaced on another machine."""

from concurrent.futures import Future

import pytest
from msgspec.structs import replace

from etcray.protocol import member as api
from etcray.protocol.goals import Replace
from etcray.supervisor.sickness import RESTART_AFTER_SECONDS
from etcray_storage.errors import DataDirectoryInUseError
from tests.simulation.control_plane.actors import Member
from tests.simulation.control_plane.test_stories import hosts_of_members, started

pytestmark = pytest.mark.slow


@pytest.fixture
def scenario(request):
    return started(hosts=getattr(request, "param", 4))


@pytest.fixture
def sick(scenario):
    world = scenario.world
    return next(one for one in world.running(Member) if one.leader != one.id and one.node != world.own_node)


def stall(monkeypatch, is_stalled):
    well = Member.status

    def status(member):
        stalled = replace(api.decode_status(well(member)), stall="applying entries", stalled_seconds=60.0)
        return api.encode(stalled) if is_stalled(member) else well(member)

    monkeypatch.setattr(Member, "status", status)


def restarts(scenario):
    return {member.name: member.restarts for member in scenario.loop.status().members if member.restarts}


def test_a_stuck_thread_costs_one_restart(scenario, sick, monkeypatch):
    before = hosts_of_members(scenario)
    stall(monkeypatch, lambda member: member is sick)
    scenario.run(RESTART_AFTER_SECONDS - 1)
    assert not restarts(scenario)
    scenario.run(100)
    assert (restarts(scenario), hosts_of_members(scenario)) == ({sick.name: 1}, before)
    assert any("because applying entries has stalled" in event for event in scenario.world.events)


@pytest.mark.parametrize("then", ["stalls again", "cannot open", "is silent"])
def test_a_member_that_a_restart_does_not_cure_is_replaced(scenario, sick, monkeypatch, then):
    opened = Member.open

    def open_unless_locked(member):
        if member.host is sick.host and then == "cannot open":
            raise DataDirectoryInUseError("the old process has not ended")
        return opened(member)

    monkeypatch.setattr(Member, "open", open_unless_locked)
    stall(monkeypatch, lambda member: member.host is sick.host)
    sick.host.is_paused = then == "is silent"
    scenario.run(100)
    assert scenario.missing_members() == ""
    assert sick.host not in hosts_of_members(scenario).values()
    if then == "cannot open":
        assert any("its previous process has not ended" in event for event in scenario.world.events)


def test_a_silent_leader_is_not_shown_beside_its_successor(scenario, sick):
    old = scenario.loop.lifecycle.records[sick.name]
    sick.host.is_paused = True
    scenario.run(3)
    old.status = replace(old.status, role="leader", leader=sick.id, term=old.status.term - 1)
    assert sorted(one.role for one in scenario.loop.status().members) == ["follower", "leader", "unknown"]


def test_no_member_is_restarted_without_the_head(scenario, sick, monkeypatch):
    stall(monkeypatch, lambda member: member is sick)
    monkeypatch.setattr(type(scenario.loop.machines), "head_silent_seconds", 9.0)
    scenario.run(100)
    assert not restarts(scenario)


def test_a_stall_that_all_members_share_restarts_none(scenario, monkeypatch):
    stall(monkeypatch, lambda member: True)
    scenario.run(100)
    assert not restarts(scenario)


@pytest.mark.parametrize("scenario", [3], indirect=True)
@pytest.mark.parametrize("then", ["it recovers", "a host joins", "the operator insists"])
def test_without_a_spare_host_a_replacement_waits(scenario, sick, monkeypatch, then):
    before, hung = hosts_of_members(scenario), {sick.host}
    stall(monkeypatch, lambda member: member.host in hung)
    scenario.run(200)
    assert hosts_of_members(scenario) == before
    assert f"waiting for {sick.name} to return, or for another machine" in scenario.loop.status().membership
    if then == "it recovers":
        hung.clear()
    elif then == "a host joins":
        scenario.add_host(None)
    else:
        scenario.pursue(Replace(sick.id, "member4"))
    scenario.run(20)
    hosts = set(hosts_of_members(scenario).values())
    assert (scenario.missing_members(), hosts & hung) == ("", set())
    assert len(hosts) == (2 if then == "the operator insists" else 3)


@pytest.mark.parametrize("scenario", [3], indirect=True)
def test_a_host_is_used_again_as_soon_as_its_disk_responds(scenario, sick, monkeypatch):
    renamed = Future()
    monkeypatch.setattr(scenario.world, "set_aside", lambda *_: renamed)
    stall(monkeypatch, lambda member: member.host is sick.host and not renamed.done())
    scenario.run(100)
    scenario.pursue(Replace(sick.id, "member4"))
    scenario.run(100)
    assert sick.host not in hosts_of_members(scenario).values()
    renamed.set_result(None)
    scenario.run(20)
    assert sick.host in hosts_of_members(scenario).values()


def test_members_are_restarted_while_the_supervisors_disk_hangs(scenario, sick, monkeypatch):
    world, hung = scenario.world, Future()
    with monkeypatch.context() as frozen:
        frozen.setattr(world, "save_spec", lambda *_: hung)
        for _ in range(2):
            next(one for one in world.running(Member) if one.id == sick.id).is_alive = False
            scenario.run(15)
    assert (restarts(scenario), scenario.missing_members()) == ({sick.name: 2}, "")
    assert "its disk does not respond" in scenario.loop.status().warning
    hung.set_result(None)
    scenario.run(1)
    assert world.host_of(world.own_node).disk.spec == scenario.loop.spec_store.spec
    assert not scenario.loop.status().warning
