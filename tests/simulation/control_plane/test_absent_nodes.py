"""Ray lists nodes that are cut off or gone, and the supervisor goes by its own evidence."""

import dataclasses
import socket
from unittest import mock

import pytest

from etcray.runtime import raylets
from etcray.supervisor.stranding import LEADERLESS_SECONDS
from tests.simulation.control_plane.actors import Disk, Gateway, History, Member
from tests.simulation.control_plane.scenario import Scenario
from tests.simulation.control_plane.test_stories import hosts_of_members
from tests.simulation.control_plane.world import REPLACE_AFTER

pytestmark = pytest.mark.slow


def started(hosts=3):
    """The supervisor is on the head."""
    scenario = Scenario(1, hosts=hosts, gateways=8)
    scenario.world.is_patient = True
    scenario.start_new()
    scenario.heal()
    scenario.run(20)
    return scenario


def processes(scenario):
    return {one.process_id for kind in (Member, Gateway) for one in scenario.world.running(kind)}


def worker_with_history(scenario):
    return next(one.host for one in scenario.world.running(History) if one.host is not scenario.head)


@pytest.mark.parametrize("seconds", [5, 40, 150])
@pytest.mark.parametrize(("hosts", "kind"), [(3, "worker"), (4, "head"), (4, "link")])
def test_a_cut_ends_no_member_and_no_gateway(hosts, kind, seconds):
    scenario = started(hosts)
    world, before = scenario.world, processes(scenario)
    if kind == "link":
        leader = next(one for one in world.running(Member) if one.host is world.hosts[1])
        leader.directory.log = world.acknowledged[scenario.cluster_id]
        assert leader.campaign()
        world.partition(scenario.head, [world.hosts[2]], seconds)
    else:
        world.partition(scenario.head if kind == "head" else world.hosts[1], world.hosts, seconds)
    scenario.run(seconds + 1)
    for _ in range(30):
        scenario.run(1)
        assert "NoQuorum" not in [one.name for one in scenario.loop.status().conditions]
    scenario.heal()
    assert processes(scenario) == before


@pytest.mark.parametrize("seconds", [6, 10, 17])
@pytest.mark.parametrize("kind", [Member, History])
def test_an_actor_that_crashes_during_a_short_cut_is_not_replaced(kind, seconds):
    scenario = started(hosts=4)
    world, host = scenario.world, worker_with_history(scenario)
    before = {one.name: one.host for one in world.running(kind)}
    world.partition(host, world.hosts, seconds)
    scenario.run(3)
    next(one for one in world.running(kind) if one.host is host).is_alive = False
    scenario.run(4 * REPLACE_AFTER)
    scenario.heal()
    assert {one.name: one.host for one in world.running(kind)} == before


@pytest.mark.parametrize("has_new_supervisor", [False, True])
@pytest.mark.parametrize("away", [0, 1], ids=["head", "worker"])
def test_a_member_that_is_cut_off_does_not_start_again_from_a_copy(away, has_new_supervisor):
    scenario = started()
    world, before = scenario.world, processes(scenario)
    member = next(one for one in world.running(Member) if one.host is world.hosts[1])
    scenario.head.volume.directories[member.name] = dataclasses.replace(member.directory, inode=-1)
    world.partition(world.hosts[away], world.hosts, 150)
    if has_new_supervisor:
        scenario.crash_supervisor(scenario.head)
    scenario.heal()
    assert processes(scenario) == before


@pytest.mark.parametrize("has_new_supervisor", [False, True])
@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_rebooted_host_gets_its_actors_back(is_renamed, has_new_supervisor):
    scenario = started()
    world, before, host = scenario.world, hosts_of_members(scenario), worker_with_history(scenario)
    world.halt(host)
    scenario.run(10)
    host.name += "-new" * is_renamed
    world.boot(host)
    if has_new_supervisor:
        scenario.crash_supervisor(host)
    scenario.run(15 if has_new_supervisor else 8)
    assert len(world.nodes) == 4
    assert hosts_of_members(scenario) == before
    assert {type(one) for one in world.running(object) if one.host is host} == {Member, Gateway, History}


@pytest.mark.parametrize(("clones", "seconds"), [(1, 50), (2, 20)])
def test_a_clone_gives_a_supervisor_that_is_cut_off_no_second_quorum(clones, seconds):
    scenario = started()
    before = processes(scenario)
    scenario.world.partition(scenario.head, scenario.world.hosts, seconds)
    for host in scenario.world.hosts[1 : 1 + clones]:
        scenario.clone(host)
    scenario.heal()
    assert processes(scenario) >= before


@pytest.mark.parametrize("away", [0, 1], ids=["head", "worker"])
def test_a_node_that_joins_with_a_shared_file_system_ends_no_member_that_is_cut_off(away):
    scenario = started()
    world, before = scenario.world, processes(scenario)
    shared = Disk({one.name: one.directory for one in world.running(Member)})
    seconds = REPLACE_AFTER if away else 150
    world.partition(world.hosts[away], world.hosts, seconds)
    scenario.run(3)
    world.boot(world.add_host(shared))
    scenario.run(seconds)
    assert processes(scenario) >= before


@pytest.mark.parametrize("returning", [[1], [2], [1, 2]])
def test_a_lost_quorum_returns_under_new_names(returning):
    scenario = started()
    world = scenario.world
    for host in world.hosts[1:]:
        world.halt(host)
        host.name += "-new"
    scenario.run(LEADERLESS_SECONDS)
    for number in returning:
        world.boot(world.hosts[number])
    scenario.run(10 if len(returning) == 2 else 70)
    assert any(one.has_quorum for one in world.running(Member))


def test_a_volume_is_followed_to_a_node_that_was_there_before():
    scenario = started(hosts=4)
    world, before = scenario.world, hosts_of_members(scenario)
    lost, spare = world.hosts[1], world.hosts[3]
    world.halt(lost)
    scenario.run(10)
    spare.volume, lost.volume = lost.volume, Disk()
    scenario.run(15)
    assert hosts_of_members(scenario) == {name: spare if one is lost else one for name, one in before.items()}


def test_a_silent_node_is_lost_after_the_timeout_and_a_stop_frees_all_names():
    scenario = started(hosts=4)
    world, host = scenario.world, worker_with_history(scenario)
    node, before = host.node, set(world.actors.values())
    world.halt(host)
    scenario.run(REPLACE_AFTER)
    assert set(world.actors.values()) == before
    scenario.run(30)
    assert scenario.unfinished() == ""
    assert scenario.loop.status().healthy
    assert node not in {one.node for one in set(world.actors.values()) - before}
    scenario.loop.stop()
    assert not world.actors


def use_names(world, monkeypatch, failure):
    """Makes the real probes. `failure` gives the resolver's error for a host's name, if any."""

    def connect(endpoint, _seconds):
        name = endpoint[0].removeprefix("address of ")
        host = next(one for one in world.hosts if one.name == name)
        if name == endpoint[0] and (error := failure(host)):
            raise socket.gaierror(error, "")
        if not host.node:
            raise TimeoutError
        connection = mock.MagicMock()
        connection.__enter__().getpeername.return_value = f"address of {name}", 1
        return connection

    monkeypatch.setattr(raylets, "_last_addresses", {})
    monkeypatch.setattr(socket, "create_connection", connect)
    monkeypatch.setattr(world, "contact", lambda node: raylets.probe(world.nodes[node], world.live_nodes()))


@pytest.mark.parametrize("error", [socket.EAI_NONAME, socket.EAI_AGAIN])
@pytest.mark.parametrize("lost", [0, 1], ids=["supervisor", "worker"])
def test_a_lost_host_whose_name_vanishes_is_given_up(monkeypatch, lost, error):
    scenario = started(hosts=4)
    world, host = scenario.world, scenario.world.hosts[lost]
    use_names(world, monkeypatch, lambda one: not one.node and error)
    node = host.node
    world.halt(host)
    scenario.run(REPLACE_AFTER - 1)
    assert (scenario.loop is None) == (lost == 0)
    scenario.heal()
    assert scenario.loop.lifecycle.presence.given_up == {node}


def test_a_resolver_that_fails_silences_no_node(monkeypatch):
    scenario = started(hosts=4)
    world, errors = scenario.world, [0]
    use_names(world, monkeypatch, lambda _host: errors[0])
    for node in world.nodes:
        world.contact(node)
    errors[0], world.hosts[1].is_paused = socket.EAI_AGAIN, True
    scenario.run(15)
    assert not scenario.loop.lifecycle.presence.absent


def test_a_stop_does_not_wait_for_the_actors_of_a_silent_node():
    scenario = started()
    world = scenario.world
    world.halt(worker_with_history(scenario))
    scenario.run(10)
    with mock.patch.object(world, "wait_for", wraps=world.wait_for) as wait_for:
        scenario.loop.stop()
    assert {call.done() for wait in wait_for.call_args_list for call in wait.args[0]} == {True}
    assert not world.actors


def test_the_status_suggests_ray_start_for_nodes_that_ray_has_ended():
    scenario = started()
    scenario.world.is_patient = False
    for host in scenario.world.hosts[1:]:
        scenario.world.halt(host)
    scenario.loop.status()
    scenario.run(70)
    advice = {one.name: one.advice for one in scenario.loop.status().conditions}
    assert all("`ray start`" in advice[name] for name in ("NoQuorum", "MemberDown"))
    assert "etcray recover" not in advice["NoQuorum"]
