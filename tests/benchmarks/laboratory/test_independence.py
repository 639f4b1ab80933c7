"""A point's result does not depend on the points before it. `test_several_nodes` resets an etcray."""

import pytest

from etcray_bench.lab import Experiment, run
from tests.etcd_tools import require_etcd

pytestmark = pytest.mark.slow


def test_repetitions_begin_with_an_empty_store_and_one_that_fills_it_fails(tmp_path):
    def note_size(trial):
        trial.figures["size_before"] = trial.client.status().db_size
        trial.client.put("bench/large", bytes(1_000_000))

    require_etcd()
    experiment = Experiment(
        "quota",
        points=[{"value_bytes": 20, "clients": 1}, {"value_bytes": 1_000_000, "clients": 32}],
        options={"system": "etcd", "members": 1, "quota_backend_bytes": "8M", "keys": 5},
        setup=note_size,
    )
    frame = run(experiment, results=tmp_path / "results", seconds=0.5, warmup_seconds=0, repetitions=3)
    assert list(frame[frame.clients == 1].size_before < 200_000) == [True] * 3
    assert "has filled the store: raise quota_backend_bytes" in frame.error.iloc[-1]
