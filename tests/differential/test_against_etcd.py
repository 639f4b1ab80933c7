"""etcray answers as etcd does."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.differential import stores
from tests.differential.calls import Side
from tests.differential.comparison import Comparison
from tests.differential.meant import MEANT, UNASKED
from tests.differential.recorded import Recorded, Recorder
from tests.differential.stores import Store
from tests.etcd_tools import distributions
from tests.recorded import FOLDER, ORACLE, oracle

SEEDS = (1, 2, 3, 4)
"""Several short histories find more than one long one: a store is never young again."""

REQUESTS = 1_000
"""Of each history."""

RELEASES = [found.version for found in distributions() if found.etcd is not None]


def compare(comparison: Comparison, etcd: Store, subject: Store, seed: int, requests: int) -> None:
    with etcd() as first, subject() as second:
        difference = comparison.generated(first, second, seed, requests)
    if difference is not None:
        pytest.fail(f"seed {seed}, {difference.describe()}")
    print(comparison.tally.describe())
    assert comparison.tally.requests == requests


def recorded(comparison: Comparison, seed: int) -> Store:
    """What etcd 3.7 answered to the history of this seed."""
    path = FOLDER / f"requests_{seed}"
    if ORACLE:
        with oracle() as endpoint, Side(endpoint) as side:
            recorder = Recorder(side)
            list(comparison.recorded(recorder, seed, REQUESTS))
        recorder.save(path, seed, REQUESTS)
    return lambda: nullcontext(Recorded(path))


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_member_answers_as_etcd_does(seed: int) -> None:
    comparison = Comparison()
    compare(comparison, recorded(comparison, seed), stores.one_member(), seed, REQUESTS)


@pytest.mark.slow
@pytest.mark.skipif(not RELEASES, reason="no etcd on PATH")
@pytest.mark.parametrize("version", RELEASES or [""])
def test_two_releases_of_etcd_agree_with_each_other(version: str, tmp_path: Path) -> None:
    """This shows that a difference is etcray's, and not a fault of the comparison or the recording."""
    comparison = Comparison(subject_is_etcd=True)
    record = recorded(comparison, 5)
    with stores.etcd(version, tmp_path)() as installed, record() as newest:
        # The older release is the oracle: `meant` explains differences in that direction.
        difference = comparison.generated(installed, newest, 5, REQUESTS)
    assert difference is None, difference.describe()


def test_every_intended_difference_has_a_unique_name_and_a_reason() -> None:
    names = [entry.name for entry in UNASKED] + [entry.name for entry in MEANT]
    reasons = [entry.reason for entry in UNASKED] + [entry.reason for entry in MEANT]
    assert len(set(names)) == len(names)
    assert all(len(reason) > 20 for reason in reasons)
