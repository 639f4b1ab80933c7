"""The load generator on a whole cluster of etcray: three members, a gateway, real actors."""

from __future__ import annotations

import pytest

from etcray import Cluster
from tests.benchmarks.load.test_workloads import run_answered, short_load

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    "workload", ["put", "mixed", "compare-and-put", "lease", "watch", "ycsb-e", "kubernetes"]
)
def test_workloads_are_answered_and_their_data_is_there(cluster: Cluster, workload: str) -> None:
    result, _, _ = run_answered(short_load(cluster.endpoints[0], workload))
    assert result.failures == {}
    assert result.checked.keys + result.checked.leases > 0
