from __future__ import annotations

import re

import pytest

from tests.storage.backup.model.planted import PLANTED
from tests.storage.backup.model.scenario import Violation, run_seed
from tests.suites import planted

SEEDS = 2000
PLANTED_SEEDS_MAX = 100


def test_one_seed() -> None:
    counts = run_seed(3).counts
    assert counts["claims"] > 0
    assert counts["restore"] > 0


@pytest.mark.slow
def test_a_cluster_whose_generation_is_gone_still_learns_that_it_is_superseded() -> None:
    assert any("was superseded by" in event for event in run_seed(1840).events)


@pytest.mark.slow
def test_a_listing_confirms_no_time_after_a_part_has_expired() -> None:
    assert run_seed(1421).counts["expire"]


@pytest.mark.slow
def test_every_fiftieth_seed() -> None:
    for seed in range(0, SEEDS, 50):
        run_seed(seed)


@pytest.mark.long(part="backup-model")
@pytest.mark.parametrize("first", range(0, SEEDS, 200))
def test_all_seeds(first: int) -> None:
    for seed in range(first, first + 200):
        run_seed(seed)


@pytest.mark.slow
@pytest.mark.parametrize("name", planted(PLANTED, usual="no alarm"))
def test_a_planted_fault_is_found(name: str) -> None:
    def is_found(seed: int) -> bool:
        try:
            run_seed(seed)
        except Violation as violation:
            return re.search(PLANTED[name].symptom, str(violation)) is not None
        return False

    with PLANTED[name].patch():
        assert any(map(is_found, range(PLANTED_SEEDS_MAX)))
