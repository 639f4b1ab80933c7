"""Starts from moved and cloned disks. The simulation raises if an acknowledged write is lost."""

from __future__ import annotations

from dataclasses import replace
from itertools import permutations

import pytest

from etcray.supervisor.placement import locating, moved
from tests.simulation.control_plane.actors import Disk, ViolationError
from tests.simulation.control_plane.scenario import Scenario
from tests.simulation.control_plane.test_stories import hosts_of_members, other_hosts, started
from tests.simulation.control_plane.world import Host

pytestmark = pytest.mark.slow


def clone_of(scenario: Scenario, host: Host) -> Host:
    """The new host is not booted."""
    directories = {name: replace(one, inode=-1) for name, one in host.volume.directories.items()}
    return scenario.world.add_host(Disk(directories, host.volume.spec))


def rename(*hosts: Host) -> None:
    for host in hosts:
        host.name += "moved"


def serves_soon(scenario: Scenario) -> bool:
    scenario.run(15)
    return scenario.loop.status().serving


def with_recent_clone(order: tuple[int, ...] = (0, 1, 2)) -> tuple[Scenario, Host, Host, Host, Host]:
    """Only `current` and `original` have the last writes, and no stored minimum state includes them."""
    scenario = started()
    current, lagging, original = (scenario.world.hosts[one] for one in order)
    scenario.world.cut = {frozenset((lagging, other)) for other in (current, original)}
    scenario.run(2)
    clone = clone_of(scenario, original)
    scenario.run(3)
    scenario.world.cut.clear()
    return scenario, current, lagging, original, clone


@pytest.mark.parametrize("returning", ["the original", "the third member"])
def test_a_recent_clone_waits_until_a_disk_with_the_last_writes_returns(returning: str) -> None:
    scenario, current, lagging, original, clone = with_recent_clone()
    scenario.start_on([lagging, clone], {})
    assert not serves_soon(scenario)
    assert "outdated clone, so it waits up to 60 s for member1" in scenario.loop.status().members[2].problem
    scenario.world.boot(original if returning == "the original" else current)
    assert serves_soon(scenario)


def test_a_cluster_that_moves_with_one_recent_clone_loses_nothing() -> None:
    for order in permutations(range(3)):
        scenario, current, lagging, _, clone = with_recent_clone(order)
        rename(current, lagging)
        scenario.start_on([current, lagging, clone], {})
        assert serves_soon(scenario)
        assert hosts_of_members(scenario).keys() == {"member1", "member2", "member3"}


def test_an_original_is_not_trusted_after_its_clone_has_taken_over() -> None:
    scenario, current, lagging, original, clone = with_recent_clone()
    scenario.start_on([current, lagging, clone], {})
    assert serves_soon(scenario)
    scenario.world.halt(lagging)
    scenario.run(3)
    scenario.start_on([original], {})
    scenario.run(5)
    scenario.world.boot(lagging)
    assert not serves_soon(scenario)
    scenario.world.boot(clone)
    assert serves_soon(scenario)


@pytest.mark.parametrize(
    ("module", "rule", "broken", "story"),
    [
        (
            locating,
            "_learn_homes",
            lambda *_: None,
            test_an_original_is_not_trusted_after_its_clone_has_taken_over,
        ),
        (
            moved,
            "completing_quorum",
            lambda voters, *_: voters,
            test_a_cluster_that_moves_with_one_recent_clone_loses_nothing,
        ),
    ],
    ids=["recorded moves", "latest writes first"],
)
def test_writes_are_lost_without_a_rule(monkeypatch, module, rule, broken, story) -> None:
    monkeypatch.setattr(module, rule, broken)
    with pytest.raises(ViolationError, match="acknowledged writes are lost"):
        story()


def test_a_moved_majority_serves_by_itself_after_the_wait() -> None:
    scenario = started()
    rename(*(left := scenario.world.hosts[:2]))
    scenario.start_on(left, {})
    assert not serves_soon(scenario)
    scenario.run(moved.ABSENT_SECONDS - 15)
    assert serves_soon(scenario)


def test_the_documented_limit_a_clone_that_outlasts_the_wait_loses_writes_with_a_warning() -> None:
    scenario, _, lagging, _, clone = with_recent_clone()
    scenario.start_on([lagging, clone], {})
    scenario.run(moved.ABSENT_SECONDS)
    with pytest.raises(ViolationError, match="acknowledged writes are lost"):
        scenario.run(15)
    assert sum("after waiting in vain for member1" in one for one in scenario.world.events) == 1


def test_a_member_that_the_supervisor_has_watched_does_not_wait_for_an_absent_one() -> None:
    scenario = started()
    for host in (hosts := other_hosts(scenario)):
        scenario.world.halt(host)
    rename(hosts[0])
    scenario.world.boot(hosts[0])
    assert serves_soon(scenario)


def run_with_clones(seed: int) -> None:
    """Power failures, after which some hosts return late or renamed, and so do clones of one disk."""
    voters = 3 if seed % 3 else 5
    scenario = Scenario(seed, voters, voters)
    world, random = scenario.world, scenario.random
    scenario.up()
    scenario.heal()
    original = random.choice(world.hosts)
    for _ in range(3):
        clone_of(scenario, original)
        scenario.run(random.randint(1, 4))
        rename(*(host for host in world.hosts if random.random() < 0.2))
        first, *others = random.sample(world.hosts, len(world.hosts) - random.randint(0, 2))
        scenario.start_on([first], {})
        for host in others:
            scenario.run(random.randint(0, 2))
            world.boot(host)
        scenario.run(random.randint(3, 12))
    for host in world.hosts:
        world.boot(host)
    scenario.heal()


@pytest.mark.parametrize(
    "seeds", [range(12), pytest.param(range(12, 500), marks=pytest.mark.long(part="seeds"))]
)
def test_no_order_in_which_disks_and_clones_return_loses_a_write(seeds: range) -> None:
    for seed in seeds:
        run_with_clones(seed)
