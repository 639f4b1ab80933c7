"""Chosen runs of the control plane: what the operator sees, and how many calls the supervisor makes."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import Future
from dataclasses import replace

import pytest

from etcray.protocol.goals import Lead, Remove, Replace, Resize
from etcray.protocol.member import TransferRequest, encode
from etcray.runtime.inventory import ANSWER_SECONDS
from etcray.supervisor.leftovers import DELAY_SECONDS, REPEAT_SECONDS, TASKS_MAX
from etcray.supervisor.links import BROKEN_SECONDS
from etcray.supervisor.membership.controller import CHANGE_SECONDS
from etcray.supervisor.minimum_state import HEARD_SECONDS
from etcray.supervisor.pacing import GATEWAY_CALLS_PER_SECOND
from etcray.supervisor.placement import locating
from etcray.supervisor.polling import IDLE_AFTER_SECONDS
from etcray.supervisor.spec_store import SpecStore
from tests.simulation.control_plane.actors import Directory, Disk, Gateway, History, Member
from tests.simulation.control_plane.scenario import Scenario
from tests.simulation.control_plane.world import REPLACE_AFTER, Host, World

pytestmark = pytest.mark.slow


def started(hosts: int = 3, gateways: int = 2) -> Scenario:
    scenario = Scenario(0, hosts, gateways=gateways)
    scenario.up()
    scenario.heal()
    return scenario


def hosts_of_members(scenario: Scenario) -> dict[str, Host]:
    return {member.name: member.host for member in scenario.world.running(Member)}


def a_worker(scenario: Scenario) -> Member:
    """A member that does not run beside the supervisor."""
    return next(one for one in scenario.world.running(Member) if one.node != scenario.world.own_node)


@pytest.mark.parametrize("tenths", range(0, 24, 3))
def test_a_goal_is_not_reached_by_a_status_from_before_it(tenths):
    """As when `etcdctl move-leader` is undone at once, at any time between two polls."""
    scenario = started()
    scenario.run(IDLE_AFTER_SECONDS + tenths / 10)
    members = list(scenario.world.running(Member))
    first = next(one for one in members if one.leader == one.id)
    second = next(one for one in members if one is not first)
    first.transfer_leadership(encode(TransferRequest(second.id)))
    assert first.leader == second.id
    pending = scenario.pursue(Lead(first.id))
    scenario.run(10)
    assert pending.ended.is_set()
    assert (pending.refusal, first.leader) == ("", first.id)


@pytest.mark.parametrize("steps_before_death", range(3))
@pytest.mark.parametrize("voters", [1, 2, 3])
@pytest.mark.parametrize("seed", range(3))
def test_a_goal_does_not_wait_for_the_status_of_a_dead_process(seed, voters, steps_before_death):
    """The member that led may lead again after its restart."""
    scenario = Scenario(seed, 3, voters=voters)
    scenario.up()
    scenario.heal()
    scenario.run(8)  # until the members' URLs are published, and no change is in flight
    leader = next(one for one in scenario.world.running(Member) if one.leader == one.id)
    pending = scenario.pursue(Resize(voters))
    scenario.run(steps_before_death)
    leader.is_alive = False
    scenario.run(CHANGE_SECONDS - 1 - steps_before_death)
    assert (pending.ended.is_set(), pending.refusal) == (True, "")


def test_a_goal_says_that_it_waits_for_a_silent_leader():
    scenario = Scenario(0, 1, voters=1, gateways=1)
    scenario.up()
    scenario.heal()
    membership = scenario.loop.membership
    [leader] = scenario.world.running(Member)
    pending = scenario.pursue(Remove(leader.id))
    scenario.loop.turn()
    assert membership.described == "", "an ordinary wait is not worth a line in the log"
    scenario.world.time += 2  # no call is delivered
    scenario.loop.turn()
    assert membership.described == "waiting for the status of the leader, member1"
    scenario.run(3)
    assert pending.refusal == "member1 is the only voter"


# --- a founder that never opens ---------------------------------------------------------------


@pytest.fixture
def founders() -> Scenario:
    scenario = Scenario(0, hosts=4)
    scenario.world.hosts[2].volume.is_read_only = True
    scenario.up()
    scenario.run(8)
    return scenario


def test_a_late_founder_is_reported_and_replaced_on_another_node(founders: Scenario) -> None:
    assert "one more failure would cost the quorum" in founders.loop.status().quorum_warning
    assert [member.joining for member in founders.loop.spec_store.spec.members] == [False, False, True]
    founders.heal()
    assert founders.world.time > REPLACE_AFTER
    assert hosts_of_members(founders)["member4"] is founders.world.hosts[3]


def test_a_late_founder_can_be_removed(founders: Scenario) -> None:
    pending = founders.pursue(Remove(founders.first_spec.members[2].id))
    founders.run(8)
    assert (pending.ended.is_set(), pending.refusal) == (True, "")
    assert len(founders.loop.status().members) == 2


def test_a_late_founder_that_opens_is_kept_and_may_never_start_empty_again(founders: Scenario) -> None:
    founders.world.hosts[2].volume.is_read_only = False
    founders.loop.lifecycle.records["member3"].state.due = 0.0
    founders.run(3 * REPLACE_AFTER)
    assert "member3" in hosts_of_members(founders)
    assert not any(member.joining for member in founders.loop.spec_store.spec.members)


# --- a restarted pod --------------------------------------------------------------------------


def restart_pod(scenario: Scenario, pod: Host) -> None:
    scenario.world.draining.add(pod.node)
    scenario.run(3)
    scenario.world.halt(pod)
    pod.name = "renamed"
    scenario.world.boot(pod)


def test_a_restarted_pod_keeps_its_member_whichever_node_answers_the_search_last() -> None:
    for slow in range(3):
        scenario = started()
        world, before = scenario.world, hosts_of_members(scenario)
        delay_searches(world, world.hosts[slow], 10)
        restart_pod(scenario, a_worker(scenario).host)
        scenario.heal()
        assert hosts_of_members(scenario).keys() == before.keys(), slow


@pytest.mark.parametrize("delay", [5, 10, 40])
def test_a_restarted_pod_keeps_its_member_whenever_a_leader_is_elected(monkeypatch, delay) -> None:
    """A new leader reports that it has just heard from every member."""
    for seconds in range(delay - 2, delay + 3):
        scenario = started()
        world, before = scenario.world, hosts_of_members(scenario)
        delay_searches(world, world.hosts[0], delay)
        restart_pod(scenario, a_worker(scenario).host)

        def is_heard(*_, world=world, elected=world.time + seconds):
            return 0 <= world.time - elected < HEARD_SECONDS

        monkeypatch.setattr(locating, "is_heard", is_heard)
        for _ in range(delay + 10):
            scenario.run(1)
            assert not scenario.loop.spec_store.settings.intents, scenario.loop.membership.described
        scenario.heal()
        assert hosts_of_members(scenario).keys() == before.keys(), seconds


@pytest.mark.parametrize(("seconds", "is_kept"), [(3, True), (12, True), (30, True), (10_000, False)])
def test_a_restarted_pod_keeps_its_member_unless_the_search_keeps_failing(seconds, is_kept) -> None:
    scenario = started()
    world, pod, before = scenario.world, a_worker(scenario).host, hosts_of_members(scenario)
    restart_pod(scenario, pod)
    inspect, until, failed = world.inspect_directory, world.time + seconds, Future()
    failed.set_exception(RuntimeError("the worker has died"))
    world.inspect_directory = lambda node, directory: (
        failed if node == pod.node and world.time < until else inspect(node, directory)
    )
    scenario.heal()
    assert (hosts_of_members(scenario).keys() == before.keys()) == is_kept


@pytest.mark.parametrize("crashing_seconds", range(0, 25, 3))
def test_a_restarted_pod_keeps_its_member_however_often_that_has_died_before(crashing_seconds) -> None:
    """Ray still lists the old node, where each attempt to start the member has lengthened its backoff."""
    for away_seconds in range(1, 30, 4):
        scenario = started()
        world, before, member = scenario.world, hosts_of_members(scenario), a_worker(scenario)
        world.draining.add(member.node)
        scenario.run(3)
        member.is_alive = False
        scenario.run(crashing_seconds)
        world.halt(member.host, noticed_after=60)
        scenario.run(away_seconds)
        member.host.name = "renamed"
        world.boot(member.host)
        for _ in range(40):
            scenario.run(1)
            assert not scenario.loop.spec_store.settings.intents, away_seconds
        scenario.heal()
        assert hosts_of_members(scenario).keys() == before.keys(), away_seconds


def delay_searches(world: World, host: Host, seconds: float) -> None:
    inspect = world.inspect_directory

    def inspect_late(node: str, directory: str) -> Future:
        answer, late = inspect(node, directory), Future()
        if node != host.node:
            return answer
        world.after(seconds, lambda: late.set_result(answer.result(0)))
        return late

    world.inspect_directory = inspect_late


# --- a supervisor whose spec is outdated ------------------------------------------------------


def lose_the_supervisors_host(scenario: Scenario, late: Host) -> None:
    """At the same moment, `late` reboots without its volume. Both are back 12 s later."""
    world = scenario.world
    own = world.host_of(world.own_node)
    world.halt(own)
    reboot_without_volume(scenario, late)
    scenario.run(8)
    assert not any(one.member for one in late.bare.directories.values()), "built under the bare mount point"
    late.bare = None
    world.boot(own)
    scenario.heal()


def other_hosts(scenario: Scenario) -> list[Host]:
    return [host for host in scenario.world.hosts if host.node != scenario.world.own_node]


@pytest.mark.parametrize("seconds", [1, 2, 3])
def test_no_founder_starts_empty_after_the_first_supervisor_is_lost(seconds: int) -> None:
    scenario = Scenario(0, hosts=3)
    scenario.up()
    scenario.run(seconds)
    lose_the_supervisors_host(scenario, other_hosts(scenario)[0])
    assert hosts_of_members(scenario).keys() == {"member1", "member2", "member3"}


def test_a_late_founder_does_not_start_empty_if_only_the_lost_supervisor_saw_it_open() -> None:
    scenario = Scenario(0, hosts=3)
    scenario.up()
    late = other_hosts(scenario)[0]
    late.volume.is_read_only = True
    scenario.run(8)
    late.volume.is_read_only = False
    for record in scenario.loop.lifecycle.records.values():
        record.state.due = 0.0
    while late not in hosts_of_members(scenario).values():
        scenario.run(1)
    lose_the_supervisors_host(scenario, late)
    assert hosts_of_members(scenario).keys() == {"member1", "member2", "member3"}


def test_a_supervisor_that_believes_its_outdated_spec_is_found(monkeypatch) -> None:
    monkeypatch.setattr(SpecStore, "possible_voters", lambda *_, **__: set())
    with pytest.raises(AssertionError, match=r"starts empty|bare mount point"):
        test_a_late_founder_does_not_start_empty_if_only_the_lost_supervisor_saw_it_open()


def test_a_clone_that_is_newer_than_the_stored_minimum_does_not_help_to_elect_a_leader() -> None:
    scenario = started()
    world = scenario.world
    survivor, (lagging, cloned) = world.host_of(world.own_node), other_hosts(scenario)
    world.halt(lagging)
    scenario.run(2)
    copy = Disk({name: replace(one, inode=-1) for name, one in cloned.volume.directories.items()})
    scenario.run(4)
    world.halt(cloned)
    scenario.crash_supervisor(scenario.head)
    world.boot(lagging)
    clone = world.add_host(copy)
    world.cut |= {frozenset((survivor, other)) for other in (lagging, clone)}
    scenario.run(5)
    world.boot(clone)
    scenario.run(10)
    assert clone not in hosts_of_members(scenario).values()
    world.cut.clear()
    world.boot(cloned)
    scenario.heal()


def test_a_supervisor_that_relies_on_the_stored_minimum_alone_is_found(monkeypatch) -> None:
    monkeypatch.setattr(locating, "_waits_of_moved", lambda *_: {})
    with pytest.raises(AssertionError, match="acknowledged writes are lost"):
        test_a_clone_that_is_newer_than_the_stored_minimum_does_not_help_to_elect_a_leader()


@pytest.mark.parametrize("is_ray_lost", [False, True])
def test_a_first_start_that_created_no_directory_can_be_continued(is_ray_lost: bool) -> None:
    scenario = Scenario(0, hosts=3)
    scenario.up()
    for host in scenario.world.hosts:
        host.volume.is_read_only = True
    scenario.run(3)
    for host in scenario.world.hosts:
        host.volume.is_read_only = False
    scenario.crash_supervisor(scenario.head)
    if is_ray_lost:
        scenario.halt_all()
        for host in scenario.world.hosts:
            scenario.world.boot(host)
        assert scenario.up() is not None
    scenario.heal()


# --- disks ------------------------------------------------------------------------------------


def reboot_without_volume(scenario: Scenario, host: Host) -> None:
    scenario.world.halt(host)
    host.bare = Disk()
    scenario.world.boot(host)
    scenario.run(4)


def test_a_machine_that_awaits_its_volume_keeps_its_member_and_gets_no_other() -> None:
    scenario = started()
    member = a_worker(scenario)
    reboot_without_volume(scenario, member.host)
    (report,) = (one for one in scenario.loop.status().members if one.name == member.name)
    assert "Mount its volume" in report.problem
    scenario.pursue(Resize(5))
    scenario.run(10)
    assert "member4" in hosts_of_members(scenario)
    assert not member.host.bare.directories
    member.host.bare = None
    scenario.run(8)
    assert hosts_of_members(scenario)[member.name] is member.host


@pytest.mark.parametrize("seconds", range(1, 7))
def test_a_new_supervisor_learns_where_the_last_one_found_a_directory(seconds: int) -> None:
    scenario = started()
    world = scenario.world
    host = next(one.host for one in world.running(History) if one.node != world.own_node)
    world.halt(host)
    scenario.run(3)
    host.name = "renamed"
    world.boot(host)
    scenario.run(seconds)
    scenario.crash_supervisor(host)
    scenario.heal()
    assert "renamed" in {member.pin.hostname for member in scenario.loop.spec_store.spec.members}


def test_a_renamed_machine_that_awaits_its_volume_gets_no_additional_member() -> None:
    scenario = started()
    host = a_worker(scenario).host
    host.name = "renamed"
    reboot_without_volume(scenario, host)
    scenario.pursue(Resize(5))
    scenario.run(10)
    assert "may yet mount the volume" in scenario.loop.status().membership
    host.bare, scenario.voters = None, 5
    scenario.pursue(Resize(5), 90)
    scenario.heal()


def test_a_new_supervisor_ends_a_removed_member_that_its_spec_lacks(monkeypatch) -> None:
    scenario = started()
    old = a_worker(scenario)
    monkeypatch.setattr(scenario.loop.lifecycle, "stop", lambda *_: None)
    scenario.pursue(Replace(old.id, "fresh"))
    scenario.run(25)
    assert old.is_alive
    scenario.crash_supervisor(scenario.head)
    scenario.run(5)
    assert not old.is_alive


def test_member_replace_uses_the_machine_whose_volume_is_lost() -> None:
    scenario = started()
    member = a_worker(scenario)
    member.host.volume = Disk()
    reboot_without_volume(scenario, member.host)
    scenario.pursue(Replace(member.id, "fresh"))
    scenario.run(8)
    assert hosts_of_members(scenario)["fresh"] is member.host


def test_a_supervisor_that_cannot_write_its_file_warns_heals_and_writes_it_later() -> None:
    scenario = started(hosts=4)
    disk = scenario.world.host_of(scenario.world.own_node).disk
    disk.is_read_only = True
    scenario.damage_log(a_worker(scenario).host)
    scenario.run(25)
    assert not scenario.missing_members()
    assert "cannot write cluster.json" in scenario.loop.status().warning
    disk.is_read_only = False
    scenario.run(31)
    assert (scenario.loop.status().warning, disk.spec) == ("", scenario.loop.spec_store.spec)


# --- data that the cluster does not use -------------------------------------------------------


def test_another_clusters_data_on_a_node_that_joins_is_reported_until_it_is_deleted() -> None:
    scenario = started()
    host = scenario.world.add_host(Disk({"member1": Directory(0xABC, 7, 1)}))
    scenario.world.boot(host)
    scenario.run(DELAY_SECONDS + 3)
    (warning,) = scenario.loop.status().warnings
    assert warning.startswith("ANOTHER CLUSTER named 'c' (abc) has data in /data/c")
    assert f"member1 on {host.name}" in warning
    assert warning.endswith("`etcray delete --name c --data-dir /data --address head:6379 --cluster-id abc`")
    host.volume.directories.clear()
    scenario.loop.leftovers.scan_again()
    scenario.run(3)
    assert not scenario.loop.status().warnings


def test_the_directory_of_a_replaced_member_is_reported() -> None:
    scenario = started(hosts=4)
    member = a_worker(scenario)
    scenario.run(DELAY_SECONDS + 3)
    scenario.pursue(Replace(member.id, "fresh"))
    scenario.run(DELAY_SECONDS + 20)
    (warning,) = scenario.loop.status().leftovers
    (name,) = member.host.volume.aside
    assert f"still hold keys and secrets: {name} on {member.host.name}." in warning
    assert warning.endswith(f"--cluster-id {scenario.cluster_id:x} --replaced`")


def test_only_the_nodes_that_the_cluster_keeps_busy_are_scanned_again() -> None:
    scenario = Scenario(0, hosts=20)
    scenario.start_new()
    scans = [calls_in(scenario, 1)["task", "scan"] for _ in range(30)]
    assert (sum(scans), max(scans)) == (20, TASKS_MAX)
    scenario.world.has_clients = False
    assert calls_in(scenario, int(REPEAT_SECONDS))["task", "scan"] == 3


def test_a_node_that_does_not_answer_a_scan_is_logged_and_asked_again() -> None:
    scenario = started()
    scenario.world.boot(host := scenario.world.add_host(Disk({"member1": Directory(0xABC, 7, 1)})))
    host.is_paused, scenario.world.has_clients = True, False
    scenario.run(DELAY_SECONDS + ANSWER_SECONDS + 3)
    assert scenario.world.events[-1].endswith(f"cannot look for unused data on {host.name}: no answer")
    host.is_paused = False
    scenario.run(REPEAT_SECONDS)
    assert scenario.loop.status().leftovers


# --- links between members --------------------------------------------------------------------


def unreachable(scenario: Scenario) -> dict[str, str]:
    return {one.name: one.unreachable for one in scenario.loop.status().members if one.unreachable}


def test_a_broken_link_is_named_while_it_lasts() -> None:
    scenario = started()
    members = scenario.world.running(Member)
    first, second = (one for one in members if one.leader != one.id)
    scenario.world.cut = {frozenset((first.host, second.host))}
    scenario.run(BROKEN_SECONDS + 3)
    assert unreachable(scenario).keys() == {first.name, second.name}
    assert unreachable(scenario)[first.name].startswith(f"cannot reach {second.name} on {second.host.name}")
    assert not scenario.loop.status().quorum_warning

    scenario.world.cut = {frozenset((one.host, other.host)) for one in members for other in members}
    scenario.run(BROKEN_SECONDS + 3)
    assert scenario.loop.status().quorum_warning.startswith(
        "there is no leader, and member1, member2, member3"
    )
    scenario.world.cut.clear()
    scenario.run(3)
    assert (unreachable(scenario), scenario.loop.status().quorum_warning) == ({}, "")


def test_a_member_that_is_paused_is_no_broken_link() -> None:
    scenario = started()
    host = a_worker(scenario).host
    for second in range(25):
        host.is_paused = second < 15
        scenario.run(1)
        assert not unreachable(scenario)


# --- the supervisor's calls -------------------------------------------------------------------


def calls_in(scenario: Scenario, seconds: int) -> Counter[tuple[str, str]]:
    scenario.world.calls.clear()
    scenario.run(seconds)
    return scenario.world.calls.copy()


def test_an_idle_cluster_is_polled_less_until_the_next_write() -> None:
    """A step lasts a second, so no actor is polled more often than that."""
    scenario = started()
    scenario.world.has_clients = False
    scenario.run(IDLE_AFTER_SECONDS + 40)
    idle = {("Member", "status"): 10 + 2 * 5, ("Gateway", "status"): 2 * 5, ("History", "status"): 2 * 10}
    assert calls_in(scenario, 10) == idle
    scenario.world.has_clients = True
    scenario.run(2)
    assert calls_in(scenario, 10)["Member", "status"] == 3 * 10


@pytest.mark.parametrize("count", [100, pytest.param(1000, marks=pytest.mark.long(part="larger"))])
def test_routine_calls_do_not_grow_with_the_number_of_gateways(count: int) -> None:
    scenario = Scenario(0, hosts=count, gateways=count)
    world, round_seconds = scenario.world, count // GATEWAY_CALLS_PER_SECOND + 3
    scenario.start_new()

    def run_round() -> None:
        for _ in range(round_seconds):
            calls = calls_in(scenario, 1)
            assert all(
                calls[key] <= GATEWAY_CALLS_PER_SECOND
                for key in calls
                if key[0] == "Gateway" and key[1] in paced
            )
            assert not any(
                gateway.silent_seconds > 1
                for gateway in scenario.loop.status().gateways
                if gateway.phase == "serving"
            )

    paced = {"create", "status"}
    run_round()
    assert len(world.running(Gateway)) == count

    # A machine leaves, and then a gateway crashes.
    scenario.run(2)
    paced |= {"set_client_urls"}
    used = {*hosts_of_members(scenario).values(), world.host_of(world.own_node)}
    crashed, gone = [one for one in world.running(Gateway) if one.host not in used][-2:]
    world.halt(gone.host)
    run_round()
    assert {len(one.urls) for one in world.running(Gateway)} == {count - 1}
    crashed.is_alive = False
    run_round()
    assert len(world.running(Gateway)) == count - 1

    # A member's new address reaches all of them at once.
    a_worker(scenario).is_alive = False
    scenario.run(5)
    addresses = {member.id: member.process_id for member in world.running(Member)}
    assert len(addresses) == 3
    assert all(one.addresses == addresses for one in world.running(Gateway))
