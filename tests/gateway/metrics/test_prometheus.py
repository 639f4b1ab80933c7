"""A real Prometheus, configured as operators are told to, over members that break one after the other."""

from __future__ import annotations

import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcray.client import Client, EtcrayError
from etcray.protocol.spec import ClientTls
from etcray_storage.protocol.limits import DISK_FREE_LOW_BYTES, KIB
from tests.examples.blocks import example
from tests.gateway.metrics.monitoring import Prometheus
from tests.gateway.metrics.served_cluster import SHORT_TIMING, ServedCluster
from tests.gateway.tls.authority import Authority
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.skipif(shutil.which("prometheus") is None, reason="no prometheus is installed"),
    pytest.mark.slow,
]

OF_CLUSTER = 'job=~".*etcd.*",cluster="test"'
SLOWEST = "histogram_quantile(0.99, sum by (instance, le)(rate(NAME_bucket{%s}[10s])))"
DASHBOARD = [
    "sum(etcd_server_has_leader{%s})",
    'sum(rate(grpc_server_started_total{%s,grpc_type="unary"}[10s]))',
    'sum(rate(grpc_server_handled_total{%s,grpc_type="unary",grpc_code=~"Unknown|Unavailable"}[10s]))',
    'sum(grpc_server_started_total{%s,grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"})',
    'sum(grpc_server_handled_total{%s,grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"})',
    "etcd_mvcc_db_total_size_in_bytes{%s}",
    SLOWEST.replace("NAME", "etcd_disk_wal_fsync_duration_seconds"),
    SLOWEST.replace("NAME", "etcd_disk_backend_commit_duration_seconds"),
    "process_resident_memory_bytes{%s}",
    "rate(etcd_network_client_grpc_received_bytes_total{%s}[10s])",
    "rate(etcd_network_client_grpc_sent_bytes_total{%s}[10s])",
    "sum by (instance)(rate(etcd_network_peer_received_bytes_total{%s}[10s]))",
    "sum by (instance)(rate(etcd_network_peer_sent_bytes_total{%s}[10s]))",
    "changes(etcd_server_leader_changes_seen_total{%s}[1d])",
    SLOWEST.replace("NAME", "etcd_network_peer_round_trip_time_seconds"),
    "rate(etcd_server_proposals_committed_total{%s}[10s])",
    "etcd_server_proposals_pending{%s}",
]
"""What the panels of etcd's dashboard ask."""


@contextmanager
def load(address: str) -> Iterator[None]:
    """Ten puts a second, for as long as they succeed."""
    stop = threading.Event()

    def write() -> None:
        with Client(address) as client:
            while not stop.wait(0.1):
                try:
                    client.put("key", "v")
                except EtcrayError:
                    return

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        stop.set()
        writer.join()


def test_each_fault_raises_its_alerts_and_no_others(tmp_path: Path) -> None:
    with (
        ServedCluster(tmp_path / "cluster", timing=SHORT_TIMING) as cluster,
        Prometheus(tmp_path / "prometheus", cluster.address) as prometheus,
        load(cluster.address),
    ):
        leader = cluster.leader().spec.id
        slow, full = cluster.followers()
        everybody = dict.fromkeys(
            ["m1", "m2", "m3", "queues", cluster.address, f"conditions@{cluster.address}"], "1"
        )
        wait_for(lambda: prometheus.up() == everybody or None, "all targets")
        for panel in DASHBOARD:
            wait_for(lambda panel=panel: prometheus.query(panel % OF_CLUSTER) or None, panel)
        assert prometheus.firing() == set()

        cluster.room[full] = DISK_FREE_LOW_BYTES + KIB
        assert prometheus.await_firing(("QuotaNear", cluster.name_of(full))) == {
            ("QuotaNear", cluster.name_of(full))
        }
        del cluster.room[full]
        wait_for(lambda: prometheus.firing() == set() or None, "the end of an alert")

        cluster.slow_disk(slow, 0.6)
        assert prometheus.await_firing(("SlowDisk", cluster.name_of(slow))) == {
            ("SlowDisk", cluster.name_of(slow))
        }
        documented = example("monitoring.md", "histogram_quantile")
        alerting = wait_for(lambda: prometheus.query(documented) or None, "the manual's alert")
        assert [one["metric"]["instance"] for one in alerting] == [cluster.name_of(slow)]

        cluster.stop(slow)
        down = prometheus.await_firing(("MemberDown", "member"), ("PeerUnreachable", "member"))
        assert not {name for name, _ in down} & {"MajorityDown", "NoLeader"}

        cluster.stop(leader)
        lost = prometheus.await_firing(("NoLeader", cluster.name_of(full)), ("MajorityDown", "member"))
        assert not {about for _, about in lost} & {"gateway", cluster.address}


def test_gateways_that_speak_tls_are_scraped_with_a_certificate(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "certificates")
    server, _ = authority.issue("server"), authority.issue("me")
    tls = ClientTls(cert_file=server.cert, key_file=server.key, trusted_ca_file=str(authority.cert))
    with (
        ServedCluster(tmp_path / "cluster", 1, tls) as cluster,
        Prometheus(tmp_path / "prometheus", cluster.address, tmp_path / "certificates") as prometheus,
    ):
        everybody = dict.fromkeys(["m1", "queues", cluster.address, f"conditions@{cluster.address}"], "1")
        wait_for(lambda: prometheus.up() == everybody or None, "all targets")
