"""Every experiment is really run, at one quick point. What the figures are is not a matter of tests; that
they are there, and that the store was checked, is."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from etcray_bench.catalog.registry import experiments
from etcray_bench.etcd import EtcdCluster, find_etcd
from etcray_bench.experiments.experiment import Experiment, Settings
from etcray_bench.experiments.sweep import Clusters, measure_once
from etcray_bench.results.records import COSTS, Point, Sample, Value
from tests.etcd_tools import etcd_program

pytestmark = pytest.mark.cluster

SMALL: dict[str, dict[str, tuple[Value, ...]]] = {
    "parts": {"part": ("log append", "maintained log")},
    "clients": {"clients": (4,)},
    "mixes": {"workload": ("ycsb-a",), "clients": (4,)},
    "reads": {"workload": ("range",), "clients": (4,)},
    "value-size": {"value_bytes": (1024,), "clients": (4,)},
    "gateways": {"gateways": (1,), "workload": ("range", "watch"), "clients": (4,)},
    "watchers": {"watchers": (5,), "writers": (1,)},
    "versus-etcd-watch": {"watchers": (5,), "writers": (1,)},
    "versus-etcd": {"load": ("put-1", "watch-1", "watch-create-10")},
    "versus-redis": {"operation": ("admitted", "refused", "write", "read", "cached-read"), "clients": (4,)},
    "versus-celery": {
        "runner": ("celery-prefork", "celery-solo", "celery-threads", "etcray"),
        "clients": (4,),
    },
    "idle-watchers": {"watchers": (200,), "system": ("etcd",)},
    "performance": {"row": ("get-1", "watch", "silent-leader"), "cluster": ("etcd", "ray-1")},
    "history": {"history": (True,), "clients": (4,)},
    "durability": {"durability": ("synced",), "clients": (4,)},
    "disk-writes": {},
    "failover": {},
    "overload": {},
    "memory": {"keys": (0,)},
    "history-lag": {},
    "members": {"members": (1,), "clients": (4,)},
    "keys": {"keys": (1_000,), "clients": (4,)},
    "transport": {"transport": ("direct",), "clients": (4,)},
    "batching": {"batch_requests": (16,), "batches_in_flight": (4,), "clients": (4,)},
    "history-queries": {"clients": (4,)},
    "history-rebuild": {"files": ("lost",)},
    "versus-etcd-history": {"changes": (1_500,), "question": ("most changed keys", "what changed between")},
    "learners": {"learners": (1,), "clients": (4,)},
    "slow-disk": {"role": ("follower",), "delay_ms": (20.0,), "clients": (4,)},
    "slow-peer": {"delay_ms": (20.0,), "clients": (4,)},
    "calibrate": {"transport": ("ray",), "members": (3,), "gateways": (1,), "load": ("put-16",)},
    "validate": {"configuration": ("60ms",)},
    "geo": {"placement": ("2+2+1",), "leader": ("us-west",)},
    "start": {"keys": (100,), "system": ("etcray", "etcd")},
    "data-size": {"megabytes": (5,)},
    "idle": {"system": ("etcray", "etcd", "bare Ray"), "members": (1,)},
    "follow-lag": {},
    "follow-source": {},
    "follow-footprint": {},
    "query-cost": {},
    "ten-questions": {},
    "kubernetes-decoding": {},
    "timeline-cost": {},
    "survey": {},
    "postgres-latency": {"rows": (100,)},
}
"""In an order in which as many as possible share the clusters that run."""

SAMPLE = ("reads", "watchers", "failover")
"""They share one cluster."""
ON_ITS_OWN_CLUSTER = pytest.mark.long(part="laboratory")


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clusters]:
    with Clusters(settings_in(tmp_path_factory.mktemp("laboratory")), lambda doing: None) as running:
        yield running


def settings_in(directory: Path) -> Settings:
    etcd = find_etcd() if etcd_program() is not None else None
    return Settings(
        seconds=1.2, warmup_seconds=0.2, repetitions=1, quick=True, etcd=etcd, directory=directory
    )


def run(experiment: Experiment, clusters: Clusters) -> list[Point]:
    points = experiment.points(SMALL[experiment.name], quick=True)
    if clusters.settings.etcd is None:
        points = [
            point for point in points if "etcd" not in (point.get("system"), experiment.spec(point).system)
        ]
    clusters.want(frozenset(map(experiment.spec, points)))
    settings = settings_of(experiment, clusters)
    return [measure_once(experiment, point, settings, clusters, lambda doing: None) for point in points]


def settings_of(experiment: Experiment, clusters: Clusters) -> Settings:
    seconds = clusters.settings.seconds
    if experiment.name.startswith("slow-"):
        seconds = 3.0  # it has three phases
    elif experiment.name == "overload":
        seconds = experiment.seconds  # an answer may take until the deadline of its request
    seconds = max(seconds, experiment.seconds_min)
    return replace(
        clusters.settings, seconds=seconds, trace_seconds=60.0 if experiment.name == "failover" else 0.0
    )


def check_raft(sample: Sample) -> None:
    """What a sample with a load has about Raft."""
    costs = {name: value for name, value in sample.figures.items() if name in COSTS}
    if sample.system == "etcd":
        assert not any((costs, sample.lag, sample.raft_events, sample.messages))
        return
    assert costs.keys() == set(COSTS)
    assert (costs["ray_calls_per_request"] > 0) == (sample.conditions["transport"] == "ray")
    has_peers = sample.conditions["members"] != 1
    assert (costs["bytes_per_request"] > costs["raft_messages_per_request"] > 0) == has_peers
    assert bool(sample.lag) == has_peers


def check_failover(sample: Sample) -> None:
    """The killed member was the leader, and the trace has messages from it and to its dead process."""
    (kill,) = (event for event in sample.events if event.name == "kill")
    first = sample.raft_events[:3]
    assert len({one.member for one in first if (one.at_seconds, one.event) == (0, "role")}) == 3
    leaders = [one for one in sample.raft_events if (one.event, one.role) == ("role", "leader")]
    before = [one for one in leaders if one.at_seconds < kill.at_seconds]
    assert kill.members == (before[-1].member,)
    assert leaders[-1].term > before[-1].term
    assert any(one.sender in kill.members and one.sent_seconds < kill.at_seconds for one in sample.messages)
    assert any(one.receiver in kill.members and one.received_seconds is None for one in sample.messages)
    assert len(sample.messages) <= round(sample.figures["raft_messages_per_request"] * sample.requests)


def test_there_is_a_point_for_every_experiment() -> None:
    """The test of the manual's example runs `first-minutes`, which installs etcray."""
    assert {*SMALL, "first-minutes"} == experiments().keys()


@pytest.mark.parametrize(
    "name",
    [name if name in SAMPLE else pytest.param(name, marks=ON_ITS_OWN_CLUSTER) for name in SMALL],
)
def test_an_experiment_measures(name: str, clusters: Clusters) -> None:
    experiment = experiments()[name]
    for point in run(experiment, clusters):
        assert point.error == "", f"{point.name}: {point.error}"
        (sample,) = point.samples
        assert sample.failures == 0 or name in ("failover", "overload", "performance"), sample.first_failure
        figures = [value for figure, value in sample.figures.items() if not figure.startswith("machine.")]
        events = [event.name for event in sample.events if event.name != "election"]
        if figures and not sample.series:
            assert any(value > 0 for value in figures), sample.figures
        else:
            assert sample.requests > 0
            assert sample.latency_ms["max"] >= sample.latency_ms["p50"] > 0
            assert sample.histogram
            assert sum(each.requests for each in sample.series) == pytest.approx(
                sample.requests, rel=0.02, abs=5
            )
            assert sum(use.cpu_seconds for use in sample.roles.values()) > 0
        if sample.roles and sample.system == "etcray":
            assert ("history" in sample.roles) == sample.conditions["history"]
        if sample.series:
            assert {"system", "members", "workload", "clients", "value_bytes"} <= sample.conditions.keys()
            check_raft(sample)
        if name == "failover" and sample.system == "etcray":
            check_failover(sample)
        else:
            assert not sample.messages
        if point.variables.get("load") == "put-1":
            assert (sample.conditions["clients"], sample.conditions["value_bytes"]) == (1, 256)
        if name == "calibrate":
            assert sample.figures["machine.counted.gateway_write_batches"] > 0
        if name == "validate":
            assert sample.latency_ms["p50"] >= 60
        if name == "failover":
            assert sample.figures["pause_ms"] > 0
            assert events == ["kill"]
        if name.startswith("slow-"):
            assert events == [name.replace("-", " "), "healed"]
            assert sample.figures["before_per_second"] > 0


@ON_ITS_OWN_CLUSTER
def test_a_leader_whose_disk_hangs_is_replaced_and_named(clusters: Clusters, monkeypatch) -> None:
    # An etcd that does not sync its log goes on leading.
    monkeypatch.delitem(EtcdCluster.environment, "ETCD_UNSAFE_NO_FSYNC")
    for point in run(experiments()["failover"].variant(["fault"]), clusters):
        assert point.error == "", f"{point.name}: {point.error}"
        (sample,) = point.samples
        assert sample.figures["elections"] >= 1
        if sample.system == "etcray":
            assert sample.figures["lost_leases"] == 0
            assert len(sample.events[0].members) == 1
            assert any(one.event == "campaign" for one in sample.raft_events)
            assert "MemberStalled" in [event.detail for event in sample.events]
