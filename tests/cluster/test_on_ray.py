"""On a joined Ray cluster, members are spread over its nodes and tasks find the cluster.

Runs in its own process, because a process can connect to only one Ray, and pytest's may be connected
already."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.cluster

SCRIPT = """
import asyncio
import ray
from ray.cluster_utils import Cluster as RayCluster
from etcray import Client, Cluster
from etcray.runtime.ray_settings import without_helpers

nodes = RayCluster()
for number, (disk, rack) in enumerate(zip(["ssd", "ssd", "hdd", "ssd", "ssd"], "aabcd"), 1):
    with without_helpers():
        nodes.add_node(
            num_cpus=1,
            include_dashboard=False,
            node_ip_address=f"127.0.0.{number}",
            labels={"disk": disk, "rack": rack},
        )

with Cluster.launch(
    nodes=3,
    name="spread",
    data_dir="data",
    listen="127.0.0.1:0",
    address=nodes.address,
    members_on="disk=ssd",
    zone_label="rack",
) as cluster:
    assert [member.node for member in cluster.status().members] == ["127.0.0.1", "127.0.0.4", "127.0.0.5"]
    with Client(cluster.endpoints[0]) as client:
        client.put("from", "outside")

    @ray.remote(num_cpus=0)
    def blocking():
        with Cluster.connect("spread").client() as kv:
            kv.put("from", "a task")
            return kv.get("from").value

    @ray.remote(num_cpus=0)
    def concurrent():
        async def puts():
            async with Cluster.connect("spread").async_client() as kv:
                answers = await asyncio.gather(*(kv.put(f"task/{n}", "x") for n in range(20)))
                return sorted(answer.revision for answer in answers)

        return asyncio.run(puts())

    assert ray.get(blocking.remote()) == b"a task"
    assert ray.get(concurrent.remote()) == list(range(4, 24))

ray.shutdown()
nodes.shutdown()
print("done")
"""


def test_members_are_spread_over_the_nodes_and_tasks_find_the_cluster(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT],
        cwd=tmp_path,
        env={**os.environ, "RAY_AUTH_MODE": "disabled"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-3000:]
    assert done.stdout.splitlines()[-1] == "done"
