"""Whole clusters from seeds, and that a seed is a seed."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from functools import cache

import pytest

from tests.simulation.profiles import PROFILES, Profile, profile_named
from tests.simulation.simulation import Outcome, run_seed

pytestmark = pytest.mark.slow


def test_clusters_keep_their_promises_whatever_goes_wrong(simulated_seeds: range) -> None:
    for seed in simulated_seeds:
        run_seed(seed)


def test_the_same_holds_when_nearly_every_value_is_read_from_disk(simulated_seeds: range) -> None:
    for seed in simulated_seeds[: len(simulated_seeds) // 2]:
        run_seed(seed, is_uncached=True)


@cache
def outcome_of(seed: int, profile: str) -> Outcome:
    return run_seed(seed, profile_named(profile))


@pytest.mark.parametrize("profile", [profile for _, profile in PROFILES], ids=lambda profile: profile.name)
def test_each_profile_does_what_it_is_for(profile: Profile, is_long: bool) -> None:
    """A fault that never strikes, or a cluster that never does anything, would test nothing."""
    seeds = range(4 if is_long else 2)
    counts = sum((outcome_of(seed, profile.name).counts for seed in seeds), start=Counter[str]())
    assert counts["put ok"] > 5 * len(seeds), f"{profile.name}: {counts}"
    if profile.faults:
        assert sum(counts[fault] for fault in profile.faults) > 5, f"{profile.name}: {counts}"


_TRACES = """
import sys
from tests.simulation.profiles import profile_named
from tests.simulation.simulation import run_seed
for name in sys.argv[1:]:
    print(name, run_seed(0, profile_named(name)).trace)
"""


def test_a_seed_replays_exactly_in_another_process(is_long: bool) -> None:
    """Also if sets have another order there."""
    hash_seed = "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1"
    names = [profile.name for _, profile in PROFILES[:: 1 if is_long else 3]]
    traces = subprocess.run(
        [sys.executable, "-c", _TRACES, *names],
        env=os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True,
        text=True,
        check=True,
    ).stdout.splitlines()
    assert traces == [f"{name} {outcome_of(0, name).trace}" for name in names]
    assert len({outcome_of(0, name).trace for name in names}) == len(names)
