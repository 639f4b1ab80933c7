"""`versus-etcd` on clusters that somebody else runs."""

from __future__ import annotations

import pytest
from typer.testing import CliRunner

from etcray.client import Client
from etcray_bench.commands.experiment import experiment_app
from etcray_bench.errors import LaboratoryError
from etcray_bench.etcd import EtcdCluster
from etcray_bench.results.reading import read_runs

pytestmark = pytest.mark.slow


def versus(results, *words):
    quick = ["--quick", "--seconds=0.3", "--warmup-seconds=0", "--repetitions=1", f"--results={results}"]
    return CliRunner().invoke(experiment_app, ["versus-etcd", *quick, *words])


def test_given_clusters_are_loaded_and_keep_their_other_keys(tmp_path):
    with EtcdCluster(tmp_path, members=1) as etcd, Client(etcd.endpoints) as client:
        for key in ("mine", "bench/00000001", "bench/idle/00000001"):
            client.put(key, "stays")
        before = client.get_prefix("").kvs
        both = [f"--{system}-endpoints={etcd.endpoints[0]}" for system in ("etcd", "etcray")]
        loads = ["--load=put-1,watch-create-10", "--load=range-64"]
        done = versus(tmp_path / "results.duckdb", *loads, "--etcd=/nowhere", *both)
        assert done.exit_code == 0, done.output
        assert client.get_prefix("").kvs == before
    (run,) = read_runs(tmp_path / "results.duckdb", 1)
    assert [point.samples[0].requests > 0 for point in run.points] == [True] * 6


@pytest.mark.parametrize("load", ["failover", "all"])
def test_a_given_cluster_is_neither_killed_nor_filled(load, tmp_path):
    done = versus(tmp_path / "results.duckdb", f"--load={load}", "--etcd-endpoints=127.0.0.1:1")
    assert isinstance(done.exception, LaboratoryError)
    assert "omit the endpoints" in str(done.exception)
