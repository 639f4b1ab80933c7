"""Ray's dashboard names each actor's role, and Ray's metrics endpoint has etcray's main metrics."""

from __future__ import annotations

import importlib.util
import json
import re
import sys
import time
from collections import Counter
from http.client import HTTPConnection

import pytest

from etcray import Cluster
from etcray.runtime import ray_runtime
from etcray.supervisor.ray_metrics import GAUGES
from tests.cluster.hosts import Hosts
from tests.cluster.leaders import (
    leader_of,
)

WAIT_SECONDS = 120.0
GAUGES_WHILE_HEALTHY = GAUGES.keys() - {"etcray_condition"}


@pytest.mark.cluster
@pytest.mark.skipif(importlib.util.find_spec("opentelemetry") is None, reason="needs ray[default]")
@pytest.mark.long(part="options")
def test_the_dashboard_shows_roles_and_metrics():
    hosts = Hosts(1)
    try:
        hosts.start_ray(1, options=["--include-dashboard=true"])
        print(hosts.run(1, "python", "-m", "tests.cluster.test_dashboard", f"{hosts.directory}/data"))
    finally:
        hosts.end()


def get(host: str, port: int, path: str) -> str:
    connection = HTTPConnection(host, port, timeout=WAIT_SECONDS)
    connection.request("GET", path)
    return connection.getresponse().read().decode()


def wait_for_metrics(is_wanted) -> dict[str, Counter[str]]:
    """By name, and by the label `actor`."""
    (node,) = ray_runtime.living_nodes()
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        page = get(node["NodeManagerAddress"], node["MetricsExportPort"], "/metrics")
        found: dict[str, Counter[str]] = {}
        for name, actor, value in re.findall(r'^ray_(etc\w+)\{.*\bactor="([^"]*)".*\} (\S+)$', page, re.M):
            found.setdefault(name, Counter())[actor] += float(value)
        if found.keys() >= GAUGES_WHILE_HEALTHY and is_wanted(found):
            return found
        assert time.monotonic() < deadline, found
        time.sleep(2.0)


def main(data: str) -> None:
    with Cluster.launch(address="auto", name="jobs", data_dir=data) as cluster, cluster.client(60) as client:
        for number in range(7):
            client.put(f"key{number}", "value")
        cluster.sql("SELECT 1")
        listed = json.loads(get("127.0.0.1", 8265, "/api/v0/actors?detail=1"))["data"]["result"]["result"]
        shown = {actor["repr_name"] for actor in listed if actor["state"] == "ALIVE"}
        print(shown)
        roles = ("supervisor", "gateway at 10.99.0.1:2379", "history", *(f"member member{n}" for n in "123"))
        assert shown == {f"etcray jobs: {role}" for role in roles}

        def is_current(found) -> bool:
            leader = leader_of(cluster).name
            return (
                +found["etcd_server_is_leader"] == {leader: 1}
                and found["etcd_debugging_mvcc_keys_total"][leader] == 7
                and found.get("etcray_gateway_commands_total", Counter()).total() == 7
            )

        print(wait_for_metrics(is_current))
        cluster.move_leader(next(one.id for one in cluster.status().members if one.role != "leader"))
        print(wait_for_metrics(is_current)["etcd_server_is_leader"])


if __name__ == "__main__":
    main(sys.argv[1])
