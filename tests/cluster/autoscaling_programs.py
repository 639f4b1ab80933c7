"""The drivers of `test_autoscaling`: `python -m tests.cluster.autoscaling_programs NAME DATA_DIRECTORY`."""

from __future__ import annotations

import json
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
import ray
from ray._private.state import state
from ray.autoscaler.sdk import request_resources
from ray.core.generated import autoscaler_pb2, gcs_pb2

from etcray import Client, Cluster
from etcray.client.errors import EtcrayError
from etcray.errors import NotBackedUpError
from etcray.operations import stopping
from etcray.runtime import ray_runtime
from etcray_bench import failures
from tests.waiting import wait_for

IDLE_SECONDS = 2
WAIT_SECONDS = 120.0


@ray.remote
class Work:
    """Takes no resources while it runs, like most actors."""


def until(condition: Callable[[], object], what: str, cluster: Cluster) -> None:
    began = time.monotonic()
    wait_for(condition, lambda: f"no {what}: {cluster.status()}", WAIT_SECONDS)
    print(f"{what} after {time.monotonic() - began:.1f} s", flush=True)


def serving(cluster: Cluster) -> set[str]:
    return {one.address.partition(":")[0] for one in cluster.status().gateways if one.phase == "serving"}


def gateway_processes(cluster: Cluster, addresses: set[str]) -> set[int]:
    return {one.process_id for one in cluster.status().gateways if one.address.partition(":")[0] in addresses}


def nodes() -> dict[str, str]:
    """Ids by address."""
    return {node["NodeManagerAddress"]: node["NodeID"] for node in ray_runtime.living_nodes()}


def ray_status() -> autoscaler_pb2.ClusterResourceState:
    reply = ray._private.worker.global_worker.gcs_client.get_cluster_status(30)
    return autoscaler_pb2.GetClusterStatusReply.FromString(reply).cluster_resource_state


def is_idle(address: str) -> bool:
    states = [one.status for one in ray_status().node_states if one.node_ip_address == address]
    return states == [autoscaler_pb2.IDLE]


def descriptions() -> set[str]:
    """Of live actors, as the dashboard has them."""
    ids = state.actor_table(None, actor_state_name="ALIVE")
    infos = (state.get_actor_info(ray.ActorID.from_hex(one)) for one in ids)
    return {gcs_pb2.ActorTableData.FromString(info).repr_name for info in infos}


def answers(address: str) -> bool:
    with suppress(EtcrayError), Client(f"{address}:2379") as client:
        return client.get("key") is None
    return False


def idle_and_back(cluster: Cluster, address: str) -> None:
    until(lambda: is_idle(address), "idle node", cluster)
    until(lambda: f"{address}:2379" not in cluster.endpoints, "endpoints without it", cluster)

    work = Work.options(scheduling_strategy=ray_runtime.on_node(nodes()[address])).remote()
    until(lambda: answers(address), "gateway for new work", cluster)
    ray.kill(work)


def fixed(data: str) -> None:
    with Cluster.launch(nodes=1, data_dir=data, history=False, gateway_idle_timeout=IDLE_SECONDS) as cluster:
        roles = ("supervisor", "member member1", "gateway at 10.99.0.1:2379")
        assert {f"etcray default: {role}" for role in roles} <= descriptions()
        idle_and_back(cluster, "10.99.0.2")


def homes(cluster: Cluster) -> set[str]:
    """The live nodes of the members, once there are three voters and no others."""
    members = cluster.status().members
    are_done = len(members) == 3 and all(one.ready and not one.learner for one in members)
    return {one.ray_node for one in members if are_done} & set(nodes().values())


def is_settled(cluster: Cluster) -> bool:
    return len(homes(cluster)) == 3 and not any("reserves" in one for one in descriptions())


def spreading(data: str) -> None:
    with Cluster.launch(data_dir=data, members_on="disk=ssd") as cluster, cluster.client(60) as client:
        client.put("kept", "value")
        until(lambda: is_settled(cluster), "members on three nodes", cluster)
        assert client.get("kept").text == "value"
        assert len(nodes()) == 3
        assert client.put("last", "value").revision == stopping._revision_of_leader(cluster.status())
        with pytest.raises(NotBackedUpError, match="autoscaler may remove the nodes of member"):
            cluster.stop()
        cluster.stop(accept_data_loss=True)


def autoscaled(data: str) -> None:
    request_resources(bundles=[{"head": 1}])
    # Ray's first autoscaler may launch a node too many, and remove it before its gateway has a process.
    failures.expect("died", matching="process=0 who=gateway.*its node has died")
    options = {"members_on": "disk", "replace_after": 5, "gateway_idle_timeout": IDLE_SECONDS}
    with Cluster.launch(data_dir=data, history=False, **options) as cluster:
        # 1. The launch had no node for members, and requested three.
        until(lambda: is_settled(cluster), "members on three nodes", cluster)
        first = homes(cluster)

        # 2. A node comes for the user's work, and goes when that is over. The members' nodes stay.
        before = set(nodes())
        work = Work.options(resources={"compute": 1}).remote()
        until(lambda: set(nodes()) - before, "node for the work", cluster)
        (address,) = set(nodes()) - before
        until(lambda: address in serving(cluster), "gateway for the work", cluster)
        with Client(f"{address}:2379", timeout=60) as client:
            client.put("kept", "value")
            # The autoscaler may have launched a surplus node, whose idle gateway stops meanwhile.
            in_use = {"10.99.0.1", address} | {host for host, node in nodes().items() if node in first}
            processes = gateway_processes(cluster, in_use)
            assert len(processes) == len(in_use)
            ray.kill(work)
            time.sleep(3 * IDLE_SECONDS)
            assert gateway_processes(cluster, in_use) == processes, "it has a client"
        idle_and_back(cluster, address)
        until(lambda: address not in nodes(), "scale-down", cluster)
        assert homes(cluster) == first

        # 3. A member's node is lost with its disk: another one is requested, and gets the new member.
        member = cluster.status().members[0]
        raylet = int(Path(f"/proc/{member.process_id}/stat").read_text().rpartition(")")[2].split()[1])
        failures.expect("died")
        for process in (raylet, member.process_id):
            os.kill(process, signal.SIGKILL)
        until(lambda: "waiting for the autoscaler" in cluster.status().membership, "request", cluster)
        until(lambda: is_settled(cluster) and homes(cluster) != first, "member on a new node", cluster)
        with cluster.client(60) as client:
            assert client.get("kept").text == "value"
        assert len(nodes()) == 4
        cluster.stop(accept_data_loss=True)

    if os.environ["RAY_enable_autoscaler_v2"] == "1":  # noqa: SIM112
        (constraint,) = ray_status().cluster_resource_constraints
        requested = [dict(one.request.resources_bundle) for one in constraint.resource_requests]
    else:
        requested = json.loads(ray.experimental.internal_kv._internal_kv_get(b"autoscaler_resource_request"))
    assert requested == [{"head": 1}], "the user's own request"


if __name__ == "__main__":
    ray.init("auto", log_to_driver=False)
    {"fixed": fixed, "autoscaled": autoscaled, "spreading": spreading}[sys.argv[1]](sys.argv[2])
