"""The metrics pages have correct values, and etcd's names, types and labels."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcray.client import Client, FutureRevisionError
from etcray.gateway.metrics.targets import list_targets
from etcray_storage.machine.members import ListedMember
from etcray_storage.protocol.types import MemberId
from tests.etcd_tools import require_etcdctl, run_etcdctl
from tests.gateway.metrics.reading import Family, read_page
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.member.local_cluster import STEADY
from tests.recorded import answers_of_etcd
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ServedCluster]:
    with ServedCluster(tmp_path / "cluster", timing=STEADY) as served:
        served.leader()
        yield served


def read(url: str) -> dict[str, Family]:
    with urllib.request.urlopen(url, timeout=10) as response:
        return read_page(response.read().decode())


def page(cluster: ServedCluster, path: str = "/metrics") -> dict[str, Family]:
    status, text = cluster.get(path)
    assert status == 200, text
    return read_page(text)


def test_a_member_counts_what_it_does(cluster: ServedCluster) -> None:
    leader = cluster.leader()

    def all_have_answered() -> bool | None:
        status = leader.status()
        return [peer.match_index for peer in status.peers] == [status.last_index] * 2 or None

    with Client(cluster.address) as client:
        for number in range(20):
            client.put(f"key{number}", "v")
            # A put needs one follower. The other would answer later, once for many entries.
            wait_for(all_have_answered, "an answer of each follower")
        client.delete("key0")
        wait_for(all_have_answered, "an answer of each follower")
        client.get("key1")
    found = page(cluster, f"/metrics/members/{leader.spec.id:x}")
    values = {name: family.value() for name, family in found.items() if len(family.samples) == 1}
    assert values["etcd_server_is_leader"] == values["etcd_server_has_leader"] == 1
    assert (values["etcd_mvcc_put_total"], values["etcd_mvcc_delete_total"]) == (20, 1)
    assert (values["etcd_debugging_mvcc_keys_total"], values["etcd_mvcc_range_total"]) == (19, 1)
    assert values["etcd_debugging_mvcc_current_revision"] == 22
    assert values["etcd_server_proposals_applied_total"] == leader.status().applied_index
    assert values["etcd_server_leader_changes_seen_total"] == 1
    assert values["etcd_mvcc_db_total_size_in_bytes"] < values["etcd_server_quota_backend_bytes"]
    writes = found["etcd_disk_wal_fsync_duration_seconds"].samples
    assert writes["etcd_disk_wal_fsync_duration_seconds_count", ()] >= 21
    assert 0 < writes["etcd_disk_wal_fsync_duration_seconds_sum", ()] < 60
    for follower in cluster.followers():
        peer = f"{follower:x}"
        assert found["etcd_network_active_peers"].value(Remote=peer) == 1
        assert found["etcd_network_peer_sent_bytes_total"].value(To=peer) > 21 * 50
        assert found["etcd_network_peer_received_bytes_total"].value(From=peer) > 21 * 50
        assert page(cluster, f"/metrics/members/{peer}")["etcd_server_is_leader"].value() == 0


def watch_streams(cluster: ServedCluster) -> float:
    """Open ones, as etcd's dashboard computes them."""
    found, of = page(cluster, "/metrics/gateway"), {"grpc_service": "etcdserverpb.Watch"}
    ended = sum(found["grpc_server_handled_total"].values(grpc_type="bidi_stream", **of))
    return found["grpc_server_started_total"].value(grpc_type="bidi_stream", **of) - ended


def test_a_gateway_counts_calls_by_how_they_end(cluster: ServedCluster) -> None:
    with Client(cluster.address) as client:
        client.put("key", "v")
        with pytest.raises(FutureRevisionError):
            client.get("key", revision=99)
        watch = client.watch("key")

        wait_for(lambda: watch_streams(cluster) == 1 or None, "a watch")
        watch.cancel()
    wait_for(lambda: watch_streams(cluster) == 0 or None, "its end")
    found = page(cluster, "/metrics/gateway")
    handled = found["grpc_server_handled_total"]
    assert handled.value(grpc_method="Put", grpc_code="OK") == 1
    assert handled.value(grpc_method="Range", grpc_code="OutOfRange") == 1
    assert found["grpc_server_msg_received_total"].value(grpc_method="Put") == 1
    took = found["grpc_server_handling_seconds"].samples
    counts = [
        count
        for (name, of), count in took.items()
        if name.endswith("_count") and ("grpc_method", "Put") in of
    ]
    assert counts == [1]
    assert found["etcd_network_client_grpc_received_bytes_total"].value() > 100


def test_a_port_shows_its_member_and_its_gateway(cluster: ServedCluster) -> None:
    own, member = page(cluster), page(cluster, f"/metrics/members/{cluster.leader().spec.id:x}")
    others = {name for path in ("gateway", "conditions") for name in page(cluster, f"/metrics/{path}")}
    assert own.keys() == member.keys() | others | page(cluster, "/metrics/queues").keys()
    assert own["etcd_server_id"].value(server_id=f"{cluster.leader().spec.id:x}") == 1
    with Client(cluster.address) as client:
        urls = {member.id: member.client_urls[0] for member in client.members()}
    for member_id, url in urls.items():
        assert read(f"{url}/metrics")["etcd_server_id"].value(server_id=f"{member_id:x}") == 1


def test_an_unreachable_actor_has_no_page(cluster: ServedCluster) -> None:
    gone = cluster.followers()[0]
    cluster.stop(gone)
    assert cluster.get(f"/metrics/members/{gone:x}")[0] == 503
    assert cluster.get("/metrics/members/nobody")[0] == 404
    assert cluster.get("/metrics/history")[0] == 404, "this cluster has none"
    assert cluster.get("/metrics/other")[0] == cluster.get("/metrics/targets/other")[0] == 404
    assert len(json.loads(cluster.get("/metrics/targets")[1])) == 6, "it is a member all the same"
    cluster.stop_all()
    assert cluster.get("/metrics")[0] == cluster.get("/metrics/targets")[0] == 503
    assert cluster.get("/metrics/gateway")[0] == 200


def test_targets_are_the_same_at_each_gateway_and_name_everybody_once() -> None:
    members = [ListedMember(MemberId(id), name, (), ()) for id, name in ((7, "b"), (10, "a"), (9, ""))]
    endpoints = ["http://h1:1", "http://h2:2", "http://h3:3"]
    targets = list_targets("jobs", members, endpoints, has_history=True)
    assert [(t["targets"], t["labels"]["__metrics_path__"], t["labels"]["instance"]) for t in targets] == [
        (["h1:1"], "/metrics/members/a", "a"),
        (["h2:2"], "/metrics/members/7", "b"),
        (["h1:1"], "/metrics/gateway", "h1:1"),
        (["h2:2"], "/metrics/gateway", "h2:2"),
        (["h3:3"], "/metrics/gateway", "h3:3"),
        (["h1:1"], "/metrics/history", "history"),
        (["h1:1"], "/metrics/queues", "queues"),
        *(([at], "/metrics/conditions", f"conditions@{at}") for at in ("h1:1", "h2:2", "h3:3")),
    ]


def shapes_at(endpoint: str) -> dict[str, list[Any]]:
    """After a put, each metric's type and, if it has samples, its labels and bucket bounds."""
    with Client(endpoint) as client:
        client.put("key", "v")

    def shown() -> dict[str, Family] | None:
        found = read(f"http://{endpoint}/metrics")
        return found if "etcd_network_peer_round_trip_time_seconds" in found else None

    return {
        name: [one.kind, *([sorted(one.label_names), sorted(one.bounds)] if one.samples else [])]
        for name, one in wait_for(shown, "a round trip between members").items()
    }


def test_names_mean_what_they_mean_at_etcd(cluster: ServedCluster) -> None:
    """Compares types, labels and ranges of the shared metrics. All that etcd's rules and dashboard use must
    exist."""
    theirs = answers_of_etcd("metrics", shapes_at, members=2)
    ours = shapes_at(cluster.address)
    used = (Path(__file__).parent / "used_by_etcds_rules.txt").read_text().split()
    assert not set(used) - ours.keys()
    seldom = {"grpc_server_handling_seconds", "etcd_network_peer_sent_failures_total"}
    assert set(used) - theirs.keys() <= seldom, "which etcd has on demand, or when there are some"
    for name in ours.keys() & theirs.keys():
        known = min(len(ours[name]), len(theirs[name]))
        assert ours[name][:known] == theirs[name][:known], name


def test_etcdctl_reads_how_much_memory_a_load_takes(tmp_path: Path) -> None:
    program = require_etcdctl()
    with ServedCluster(tmp_path, 1) as cluster:  # the least load that it knows are 10,000 puts
        done = run_etcdctl(program, cluster.address, "check", "datascale", "--load=s")
    assert done.returncode == 0, done.stderr
    assert b"Approximate system memory used" in done.stdout
