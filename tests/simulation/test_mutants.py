"""The tester's tester: mistakes that are planted must be found."""

from __future__ import annotations

import gc
import re
import traceback
from pathlib import Path

import pytest

from etcray.raft import leader
from etcray_bench.simulation import invariants
from tests.simulation.mutants import MUTANTS, Planted
from tests.simulation.profiles import profile_named
from tests.simulation.simulation import run_seed
from tests.suites import planted

pytestmark = pytest.mark.slow

SEEDS_MAX = 80
CHECKERS = {
    *(
        Path(__file__).with_name(f"{name}.py")
        for name in ("checker", "sickness", "simulation", "users", "watchers")
    ),
    Path(invariants.__file__),
}


def is_verdict(error: Exception) -> bool:
    """Any other error may only mean that the mistake was planted badly."""
    raised_in = Path(traceback.extract_tb(error.__traceback__)[-1].filename)
    return isinstance(error, AssertionError) and raised_in in CHECKERS


@pytest.mark.parametrize("name", planted(MUTANTS, usual="double apply on retry"))
def test_the_simulation_finds_the_mistake(name: str) -> None:
    mistake = MUTANTS[name]
    profile = profile_named(mistake.profile)
    for seed in range(SEEDS_MAX):
        try:
            run_seed(seed, profile, mistake.plant)
        except Exception as error:
            if is_verdict(error) or (mistake.crash and re.match(mistake.crash, str(error))):
                break
            raise
    else:
        pytest.fail(f"{SEEDS_MAX} seeds of {mistake.profile} did not notice: {name}")
    gc.collect()  # a call that the failed run left unfinished fails this test, and not a later one


@pytest.mark.parametrize("kind", [AssertionError, IndexError])
def test_a_mistake_that_merely_crashes_does_not_count_as_found(kind, monkeypatch) -> None:
    def crash(*_):
        raise kind

    def plant(replacements):
        replacements.replace(leader.maybe_commit, crash, "etcray.raft")

    monkeypatch.setitem(MUTANTS, "a crash", Planted(plant, "storm"))
    with pytest.raises(kind):
        test_the_simulation_finds_the_mistake("a crash")
