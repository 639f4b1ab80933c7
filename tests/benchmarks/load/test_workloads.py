"""Every workload on a real etcd and on a gateway of etcray: answered, and its data is there."""

from __future__ import annotations

import time

import msgspec
import pytest

from etcray.client import Client
from etcray_bench.etcd import EtcdCluster
from etcray_bench.load import WORKLOADS, Load, LoadResult, Progress, run_load
from etcray_bench.load.keys import KeySpace
from etcray_bench.load.workloads import YCSB_SHARES

pytestmark = pytest.mark.slow


def short_load(endpoint: str, workload: str, **options: object) -> Load:
    fields: dict[str, object] = {
        "endpoints": (endpoint,),
        "workload": workload,
        "clients": 8,
        "connections": 3,
        "seconds": 0.15,
        "warmup_seconds": 0.05,
        "keys": 200,
        "prefix": "load/",
        "watchers": 5 if workload == "watch" else 0,
    }
    return Load(**{**fields, **options})  # type: ignore[arg-type]


def run_answered(load: Load, least: int = 1) -> tuple[LoadResult, int, list[Progress]]:
    """The result, how many edges of the measured time were told, and all reports. A disk that others keep
    busy may stand still for all of a short load: with fewer operations and no failure, it is run for ten
    seconds."""
    edges: list[str] = []
    reports: list[Progress] = []
    result = run_load(load, lambda: edges.append("edge"), reports.append)
    if min(result.operations, result.latency.count) >= least or result.failures or load.seconds >= 10.0:
        return result, len(edges), reports
    return run_answered(msgspec.structs.replace(load, seconds=10.0))


@pytest.mark.parametrize("workload", WORKLOADS)
def test_every_workload_is_answered_and_its_data_is_there(server: str, workload: str) -> None:
    result, _, _ = run_answered(short_load(server, workload))
    assert result.failures == {}
    assert result.operations > 0
    assert result.checked.keys + result.checked.leases > 0
    assert 0 < result.latency.p50_ms <= result.latency.p99_ms <= result.latency.max_ms
    assert sum(result.series.completions) == result.operations


@pytest.mark.parametrize("value_bytes", [100_000, 1_000_000])
def test_values_may_be_larger_than_the_servers_window(server: str, value_bytes: int) -> None:
    result, _, _ = run_answered(short_load(server, "put", value_bytes=value_bytes, keys=4, seconds=0.5))
    assert result.failures == {}
    assert result.operations > 0
    assert result.checked.keys > 0


def in_turns(*workloads: str) -> pytest.MarkDecorator:
    """For what the generator does in the same way whoever answers: one server for each workload."""
    cases = [(("etcd", "etcray")[number % 2], workload) for number, workload in enumerate(workloads)]
    return pytest.mark.parametrize(("server", "workload"), cases, indirect=["server"])


@in_turns("put", "range", "txn", "mixed", "ycsb-e", "kubernetes")
def test_an_open_loop_begins_operations_at_its_rate(server: str, workload: str) -> None:
    result = run_load(short_load(server, workload, rate=400.0, seconds=0.25))
    # By the schedule, whatever the machine is busy with.
    assert 240 * result.seconds <= result.flow.offered <= 600 * result.seconds
    assert result.service_time.count == result.latency.count >= result.flow.offered - result.unstarted
    assert result.failures == {}


def test_an_open_loop_of_fixed_distances_has_as_many_operations_as_the_rate_says(server: str) -> None:
    result = run_load(short_load(server, "range", rate=200.0, arrivals="fixed", seconds=0.5))
    assert abs(result.flow.offered - 200.0 * result.seconds) <= 1


def test_operations_that_were_due_when_the_generator_was_late_count_too(server: str) -> None:
    def be_late(progress: Progress) -> None:
        if progress.phase == "run":
            time.sleep(max(0.1, 0.6 - progress.seconds))

    load = short_load(server, "range", rate=200.0, arrivals="fixed", seconds=0.5)
    result = run_load(load, on_progress=be_late)
    assert result.seconds > 0.59
    assert abs(result.flow.offered - 200.0 * result.seconds) <= 1


@pytest.mark.long(part="costly")
@in_turns("put", "kubernetes", "ycsb-e", "lease")
def test_several_processes_are_one_load(server: str, workload: str) -> None:
    result, edges, reports = run_answered(short_load(server, workload, processes=2, seconds=0.6))
    assert (result.failures, edges) == ({}, 2)
    assert result.operations > 0
    assert result.checked.keys + result.checked.leases > 0
    assert reports[-1].phase == "check"
    assert "run" in {report.phase for report in reports}


def test_values_of_many_sizes_and_long_keys_arrive_whole(server: str) -> None:
    load = short_load(server, "mixed", value_bytes=20, value_bytes_max=30_000, key_bytes=100)
    result = run_load(load)
    assert (result.failures, result.checked.keys) == ({}, 200)
    with Client(server) as client:
        pairs = client.get_prefix("load/").kvs
    assert {len(pair.key) for pair in pairs} == {100}
    assert len({len(pair.value) for pair in pairs}) > 10


@pytest.mark.parametrize("distribution", ["sequential", "uniform", "zipfian"])
def test_keys_come_as_wanted(etcd: EtcdCluster, distribution: str) -> None:
    load = short_load(etcd.endpoints[0], "put", distribution=distribution, keys=1000)
    result = run_load(load)
    while distribution == "zipfian" and result.checked.puts < 500:  # fewer say little about shares
        load = msgspec.structs.replace(load, seconds=4 * load.seconds)
        result = run_load(load)
    with Client(etcd.endpoints) as client:
        pairs = client.get_prefix("load/").kvs
    versions = sorted((pair.version for pair in pairs), reverse=True)
    assert sum(versions) == result.checked.puts
    if distribution == "sequential":
        # Each client goes round its own keys: those from its number on, in steps.
        number = KeySpace(b"load/", load.key_bytes).number
        found = {number(pair.key): pair.version for pair in pairs}
        for client_number in range(load.clients):
            rounds = [found.get(key, 0) for key in range(client_number, load.keys, load.clients)]
            assert rounds == sorted(rounds, reverse=True)
            assert rounds[0] - rounds[-1] <= 1
    if distribution == "zipfian":
        # The most popular key of a thousand has a share of 13 %; with even shares it would have 0.1 %.
        assert versions[0] > 0.05 * sum(versions)


@pytest.mark.parametrize("workload", YCSB_SHARES)
def test_ycsb_has_the_shares_of_its_definition(etcd: EtcdCluster, workload: str) -> None:
    result, _, _ = run_answered(short_load(etcd.endpoints[0], workload))
    counts = {name: each.count for name, each in result.by_operation.items()}
    assert counts.keys() <= YCSB_SHARES[workload].keys()
    total = sum(counts.values())
    for name, share in YCSB_SHARES[workload].items():
        # Four standard deviations of a share among so many.
        assert abs(counts.get(name, 0) / total - share) <= 4 * (share * (1 - share) / total) ** 0.5 + 0.01


def test_ranges_have_as_many_keys_as_wanted(server: str) -> None:
    for workload in ("range", "serializable-range"):
        assert run_load(short_load(server, workload, keys_per_range=50)).failures == {}


def test_a_load_can_be_repeated_and_a_result_stored(etcd: EtcdCluster) -> None:
    result = run_load(short_load(etcd.endpoints[0], "mixed"))
    again = msgspec.json.decode(msgspec.json.encode(result), type=LoadResult)
    assert again == result
    assert again.latency.percentiles_ms([99]) == [result.latency.p99_ms]


def test_leases_of_a_run_do_not_outlive_it(etcd: EtcdCluster) -> None:
    with Client(etcd.endpoints) as client:
        before = set(client.leases())
        result = run_load(short_load(etcd.endpoints[0], "lease-grant"))
        assert result.checked.leases > 0
        assert set(client.leases()) == before


def test_a_load_of_leases_can_be_run_again_with_the_same_seed(server: str) -> None:
    for _ in range(2):
        assert run_load(short_load(server, "lease-grant")).failures == {}


@pytest.mark.parametrize("parts", [1, 2])
def test_deletions_go_on_when_no_key_is_left(server: str, parts: int) -> None:
    load = short_load(server, "delete", keys=20, processes=parts, value_bytes=2000, warmup_seconds=0.0)
    result = run_answered(load, least=2 * load.keys)[0]
    deleted = result.by_operation["delete"].count
    assert (result.failures, result.conflicts) == ({}, 0)
    assert deleted > 20
    assert result.by_operation["refill"].count < deleted


def test_what_is_created_is_new(server: str) -> None:
    for preload in (False, True):
        result = run_answered(short_load(server, "create", keys=50, preload=preload))[0]
        assert (result.failures, result.conflicts) == ({}, 0)
        with Client(server) as client:
            pairs = client.get_prefix("load/").kvs
        assert {pair.version for pair in pairs} == {1}
        assert len(pairs) == result.checked.puts
