"""Several users, whose rights change meanwhile, are answered as by etcd."""

from __future__ import annotations

import pytest

from tests.differential import stores
from tests.differential.comparison import Comparison
from tests.differential.recorded import ANSWERS, Recorded
from tests.differential.users import UserGenerator


@pytest.mark.slow
def test_users_are_answered_as_by_etcd() -> None:
    oracle = Recorded(ANSWERS)
    comparison = Comparison(generator=UserGenerator)
    with stores.one_member()() as subject:
        difference = comparison.generated(oracle, subject, oracle.seed, oracle.requests)
    if difference is not None:
        pytest.fail(difference.describe())
    texts = {text for _, text in comparison.tally.answers}
    assert {"OK", "etcdserver: permission denied", "etcdserver: invalid auth token"} <= texts
