"""A real cluster answers as etcd does. `test_against_etcd` checks the same without Ray."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.differential import stores
from tests.differential.comparison import Comparison
from tests.differential.test_against_etcd import REQUESTS, compare, recorded


@pytest.mark.cluster
def test_a_cluster_answers_as_etcd_does(own_ray: None, tmp_path: Path) -> None:
    comparison = Comparison(serializable=False)
    compare(comparison, recorded(comparison, 6), stores.whole_cluster(tmp_path), 6, REQUESTS)
