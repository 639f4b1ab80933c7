"""A copy of a member's files never completes a quorum. The simulation raises if two leaders commit different
entries, or if an acknowledged write is lost."""

from __future__ import annotations

import dataclasses
from unittest import mock

import pytest

from etcray.supervisor.placement import moved
from tests.simulation.control_plane.actors import Member, ViolationError
from tests.simulation.control_plane.scenario import Scenario
from tests.simulation.control_plane.test_stories import hosts_of_members
from tests.simulation.control_plane.world import Host

pytestmark = pytest.mark.slow

LONGER_THAN_ANY_WAIT = 2 * moved.ELECTION_SECONDS


def started(seed: int = 1, voters: int = 3, *, is_patient: bool = False) -> Scenario:
    """The supervisor is on the head. No client writes, so that a copy stays current."""
    scenario = Scenario(seed, voters, voters)
    scenario.world.is_patient = is_patient
    scenario.start_new()
    scenario.heal()
    scenario.world.has_clients = False
    scenario.run(5)
    return scenario


def copy_to_new_host(scenario: Scenario, source: Host) -> Host:
    """The new host is not booted."""
    scenario.copy_files(source, new := scenario.world.add_host())
    new.volume.spec = source.volume.spec
    return new


def has_leader(scenario: Scenario, hosts: list[Host]) -> bool:
    return any(one.has_quorum and one.host in hosts for one in scenario.world.running(Member))


def cut_off(scenario: Scenario, near: list[Host], seconds: float) -> None:
    """Unless Ray is patient, it gives up the other nodes, whose actors go on until the cut ends."""
    world = scenario.world
    far = [one for one in world.hosts if one not in near]
    for host in near:
        world.partition(host, far, seconds)
    if world.is_patient:
        return

    def give_up() -> None:
        for host in far:
            world.nodes.pop(host.node, None)
        for name, actor in list(world.actors.items()):
            if actor.host in far:  # Ray frees the name, and no kill arrives
                world.actors[f"orphan/{name}"] = orphan = type(actor).__new__(type(actor))
                vars(orphan).update(vars(actor))
                actor.is_alive = False

    def restart_ray() -> None:
        for host in far:
            world.halt(host)
            world.boot(host)

    world.after(15, give_up)
    world.after(seconds - 1, restart_ray)


def run_with_copies(seed: int) -> None:
    """A minority with the supervisor is cut off, and has or gets copies of the others' directories."""
    voters = 3 if seed % 3 else 5
    scenario = started(seed, voters, is_patient=seed % 2 == 0)
    world, random = scenario.world, scenario.random
    count = random.randint(1, voters // 2)
    near, far = world.hosts[:count], world.hosts[count:]
    for source in random.sample(far, random.randint(1, len(far))):
        if random.random() < 0.4:
            near.append(new := copy_to_new_host(scenario, source))
            world.after(random.randint(1, 60), lambda new=new: world.boot(new))
        else:
            target = random.choice(near)
            world.after(random.choice((1, 1, 30)), lambda pair=(source, target): scenario.copy_files(*pair))
    scenario.run(1)
    cut_off(scenario, near, LONGER_THAN_ANY_WAIT + 30)
    scenario.run(random.choice((0, 3)))
    world.has_clients = True
    if random.random() < 0.4:
        world.after(random.randint(1, 60), lambda: scenario.crash_supervisor(scenario.head))
    scenario.run(LONGER_THAN_ANY_WAIT)
    assert has_leader(scenario, far), seed
    assert not has_leader(scenario, near), seed
    scenario.heal()


@pytest.mark.parametrize(
    "seeds", [range(12), pytest.param(range(12, 300), marks=pytest.mark.long(part="seeds"))]
)
def test_a_minority_that_is_cut_off_forms_no_quorum_from_copies(seeds: range) -> None:
    for seed in seeds:
        run_with_copies(seed)


def test_it_does_if_the_copies_pass_for_moved_disks() -> None:
    copy_files = Scenario.copy_files

    def clone_blocks(scenario: Scenario, source: Host, target: Host) -> None:
        copy_files(scenario, source, target)
        for one in target.volume.directories.values():
            one.is_copied = False

    def run() -> None:
        for seed in range(12):
            run_with_copies(seed)

    is_lost = pytest.raises(ViolationError, match="acknowledged writes are lost")
    with mock.patch.object(Scenario, "copy_files", clone_blocks), is_lost:
        run()


def test_a_copy_takes_over_beside_a_quorum_and_is_the_original_from_then_on() -> None:
    scenario = started()
    world = scenario.world
    head, _, lost = world.hosts
    new = copy_to_new_host(scenario, lost)
    world.halt(lost)
    world.hosts.remove(lost)
    world.boot(new)
    scenario.heal()
    assert hosts_of_members(scenario)["member3"] is new
    new.name += "moved"
    scenario.start_on([head, new], {})
    scenario.run(moved.ABSENT_SECONDS + 15)
    assert has_leader(scenario, [head, new])


@pytest.mark.parametrize(
    ("was_stopped", "copies", "serves"), [(True, 3, True), (True, 2, False), (False, 3, False)]
)
def test_copies_alone_serve_only_if_they_are_the_whole_stopped_cluster(was_stopped, copies, serves) -> None:
    scenario = started()
    if was_stopped:
        scenario.loop.stop()
    new = [copy_to_new_host(scenario, one) for one in scenario.world.hosts[:copies]]
    scenario.start_on(new, {})
    scenario.run(15 if serves else LONGER_THAN_ANY_WAIT)
    assert has_leader(scenario, new) == serves
    if not serves:
        assert "a copy whose original may be in use" in scenario.loop.status().members[0].problem


def test_a_copy_that_was_restored_at_home_waits_for_the_disk_with_the_last_writes() -> None:
    scenario = started()
    world = scenario.world
    current, lagging, restored = world.hosts
    world.cut, world.has_clients = {frozenset((lagging, other)) for other in (current, restored)}, True
    scenario.run(2)
    copy = dataclasses.replace(restored.volume.directories["member3"], is_copied=True)
    scenario.run(3)
    world.cut.clear()
    restored.volume.directories["member3"] = copy
    scenario.start_on([lagging, restored], {})
    scenario.run(30)
    assert not has_leader(scenario, world.hosts)
    world.boot(current)
    scenario.heal()
