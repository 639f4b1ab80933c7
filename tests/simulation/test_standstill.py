"""A machine that stands still for a while, and all members with it, keeps its leader."""

from __future__ import annotations

import pytest

from tests.simulation.profiles import Profile
from tests.simulation.simulation import run_seed
from tests.suites import seeds

pytestmark = pytest.mark.slow

STANDSTILLS = Profile(
    "standstills",
    clock_rates=(0.9, 1.0, 1.1),
    faults_per_second=0.7,
    faults={"stand_still": 1},
    fault_seconds=3.0,
)


@pytest.mark.parametrize("seed", seeds(3, long=12))
def test_nobody_loses_the_leader_when_everything_stands_still(seed: int) -> None:
    counts = run_seed(seed, STANDSTILLS).counts
    assert counts["stand_still"] > 0
    assert counts["leaders lost"] == 0
