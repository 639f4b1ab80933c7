"""Random runs of the control plane, and that they find the faults that it has had."""

from __future__ import annotations

import pytest

from tests.simulation.control_plane.actors import ViolationError
from tests.simulation.control_plane.planted import PLANTED
from tests.simulation.control_plane.scenario import run_seed
from tests.suites import planted

CAMPAIGN = 2000
GROUP = 40
"""The seeds of one test."""
LONG = pytest.mark.long(part="seeds")
ABSENT_NODES = pytest.mark.long(part="absent-nodes")


def run_seeds(seeds: range) -> None:
    for seed in seeds:
        run_seed(seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    "first", [0, *(pytest.param(one, marks=LONG) for one in range(GROUP, CAMPAIGN, GROUP))]
)
def test_the_invariants_hold_and_the_cluster_heals(first: int) -> None:
    run_seeds(range(first, first + GROUP))


@pytest.mark.slow
@pytest.mark.parametrize(
    "first", [0, *(pytest.param(one, marks=ABSENT_NODES) for one in range(GROUP, CAMPAIGN, GROUP))]
)
def test_they_hold_while_ray_lists_nodes_that_are_cut_off_or_gone(first: int) -> None:
    for seed in range(first, first + GROUP):
        run_seed(seed, is_patient=True)


def test_a_seed_repeats_its_run() -> None:
    assert run_seed(1).world.events == run_seed(1).world.events


@pytest.mark.slow
@pytest.mark.parametrize("fault", planted(PLANTED, usual="two clusters"))
def test_a_fault_that_is_put_back_is_found(fault: str) -> None:
    patch, symptom, side_effects, first = PLANTED[fault]
    with patch:
        for seed in range(first, first + 200):
            try:
                run_seed(seed)
            except ViolationError as error:
                if symptom in str(error):
                    return
                if not any(one in str(error) for one in side_effects):
                    raise
    pytest.fail(f"no seed ends with: {symptom}")
