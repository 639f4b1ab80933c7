"""What needs a real cluster and does it no harm."""

from __future__ import annotations

import json
import os
import urllib.request
from pathlib import Path
from typing import Any

import pytest
import ray

from etcray import Cluster
from etcray.runtime import actor_settings, idle_agent
from etcray.support.processes import descendants
from etcray_bench import failures
from tests.benchmarks.load.test_workloads import run_answered, short_load
from tests.cluster.leaders import leader_of, without_unplanned_election
from tests.cluster.test_cli_sql import run
from tests.gateway.metrics.reading import read_page
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster


@pytest.mark.filterwarnings("default")
def test_members_and_gateways_run_with_the_settings_of_our_own_ray(cluster: Cluster) -> None:
    wait_for(
        lambda: all(actor.process_id for actor in (*cluster.status().members, *cluster.status().gateways)),
        "all actors",
    )  # it was ready with a majority
    status = cluster.status()
    actors = (*status.members, *status.gateways)
    assert len(actors) == 4
    for actor in actors:
        process = Path(f"/proc/{actor.process_id}")
        assert "libjemalloc" in (process / "maps").read_text()
        inline = f"RAY_max_direct_call_object_size={actor_settings.INLINE_BYTES}"
        assert inline.encode() in (process / "environ").read_bytes().split(b"\0")


def test_actors_load_and_start_only_what_they_use(cluster: Cluster) -> None:
    wait_for(lambda: cluster.status().history.phase == "serving", "the history")
    if descendants(queried := cluster.status().history.process_id):
        failures.kill(queried)
        wait_for(lambda: cluster.status().history.process_id != queried, "a history that has had no query")
    wait_for(
        lambda: all(one.phase == "serving" and one.process_id for one in cluster.status().actors) or None,
        "all actors",
    )
    status = cluster.status()
    for actor in (*status.actors, status.supervisor):
        mapped = Path(f"/proc/{actor.process_id}/maps").read_text()
        loaded = {name for name in ("numpy", "pandas", "pydantic_core", "pyarrow") if f"/{name}/" in mapped}
        assert loaded == (set() if actor in (status.supervisor, *status.gateways) else {"pyarrow"}), actor
    assert descendants(status.history.process_id) == []
    cluster.sql("SELECT 1")
    assert len(descendants(status.history.process_id)) == 1


@pytest.mark.usefixtures("cluster")
@pytest.mark.filterwarnings("default")
def test_our_own_ray_has_only_the_processes_that_a_cluster_needs() -> None:
    """Each of the others takes a second of CPU at a start."""
    worker: Any = ray._private.worker
    started = {kind for kind, processes in worker._global_node.all_processes.items() if processes}
    assert {"raylet", "gcs_server"} <= started
    assert started.isdisjoint({"monitor", "log_monitor", "dashboard"}), started
    (raylet,) = worker._global_node.all_processes["raylet"]
    below = [Path(f"/proc/{process}/cmdline").read_bytes() for process in descendants(raylet.process.pid)]
    agents = [
        command for command in below if b"dashboard/agent.py" in command or b"DashboardAgent" in command
    ]
    assert all(os.fsencode(idle_agent.__file__) in command for command in agents), agents
    assert ray._private.node.Node.start_monitor.__name__ == "start_monitor"


@pytest.mark.usefixtures("cluster")
@pytest.mark.filterwarnings("default")
def test_tasks_have_runtime_environments_in_our_own_ray() -> None:
    """The runtime environment agent starts when it is first needed."""
    task = ray.remote(num_cpus=0, runtime_env={"env_vars": {"WORD": "said"}})(lambda: os.environ["WORD"])
    assert ray.get(task.remote()) == "said"


def test_every_prometheus_target_has_a_page(cluster: Cluster, prefix: str) -> None:
    with cluster.client() as client:
        revision = client.put(prefix, "v").revision
    cluster.sql("SELECT 1")  # waits for the history, which starts last
    with urllib.request.urlopen(f"http://{cluster.endpoints[0]}/metrics/targets", timeout=10) as response:
        targets = json.load(response)
    pages = {}
    for target in targets:
        labels = target["labels"]
        assert labels["cluster"] == "shared"
        url = f"http://{target['targets'][0]}{labels['__metrics_path__']}"
        with urllib.request.urlopen(url, timeout=10) as response:
            pages[labels["role"], labels["instance"]] = read_page(response.read().decode())
        if labels["role"] == "history":
            wait_for(lambda url=url: _history_revision(url) >= revision or None, "the history to follow")
    names = {member.name for member in cluster.status().members}
    assert {name for role, name in pages if role == "member"} == names
    assert {name for role, name in pages if role == "gateway"} == set(cluster.endpoints)
    assert ("history", "history") in pages
    assert "etcray_healthy" in pages["conditions", f"conditions@{cluster.endpoints[0]}"]
    of_members = [page for (role, _), page in pages.items() if role == "member"]
    assert sum(page["etcd_server_is_leader"].value() for page in of_members) == 1
    assert len({labels for page in of_members for _, labels in page["etcd_server_id"].samples}) == len(names)


def _history_revision(url: str) -> float:
    with urllib.request.urlopen(url, timeout=10) as response:
        return read_page(response.read().decode())["etcray_history_revision"].value()


def test_history_status_names_revisions_source_and_prefixes(cluster: Cluster, prefix: str) -> None:
    def is_followed() -> bool:
        history = cluster.status().history
        return history is not None and history.is_following

    wait_for(is_followed, "the history to follow")
    with cluster.client() as kv:
        kv.put(f"{prefix}key", "value")
        kv.sql("SELECT 1")
    code, out, _ = run("", "history", "status", "--name", cluster.name, "--json")
    report = json.loads(out)
    assert (code, report["phase"], report["first_revision"]) == (0, "serving", 1)
    assert report["source"] in [member.name for member in cluster.status().members]
    assert sum(one["bytes"] for one in report["prefixes"]) > 0
    lines = run("", "history", "status", "--name", cluster.name)[1].partition("space by prefix, estimated")[2]
    assert "%  " in lines
    [space] = ask(cluster, "/cluster/history-space")
    assert sum(one["bytes"] for one in space["prefixes"]) > 0


def ask(cluster: Cluster, path: str, body: object = None) -> list[Any]:
    """What each line has."""
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(f"http://{cluster.endpoints[0]}{path}", data, timeout=60) as response:
        return [json.loads(line) for line in response.read().splitlines()]


@pytest.mark.cluster(elections=True)
def test_a_follower_is_made_the_leader_over_http(cluster: Cluster) -> None:
    def current() -> Any:
        [now] = ask(cluster, "/cluster")
        return [one["name"] for one in now["members"] if one["is_leader"]] == [
            leader_of(cluster).name
        ] and now

    seen = wait_for(current, "the gateway's view of the leader")
    leader = next(member["name"] for member in seen["members"] if member["id"] == seen["leader"])

    def have_all_told() -> bool:
        [now] = ask(cluster, "/cluster")
        return {event["actor"] for event in now["events"]} >= {"supervisor", "gateway0", leader}

    wait_for(have_all_told, "the events of three actors")
    assert seen["history"]["phase"]
    follower = next(member["name"] for member in seen["members"] if not member["is_leader"])
    wanted = {"change": "lead", "member": follower}
    [forecast] = ask(cluster, "/cluster/changes", {**wanted, "dry_run": True})
    assert forecast["steps"] == [f"{follower} takes over from {leader} as the leader."]
    assert ask(cluster, "/cluster/changes", wanted)[-1] == {"done": True}
    status = cluster.status()
    assert [member.name for member in status.members if member.id == status.leader] == [follower]


@pytest.mark.cluster(elections=True)
def test_an_unplanned_election_fails_a_test(cluster: Cluster) -> None:
    leader = leader_of(cluster)
    follower = next(member for member in cluster.status().members if member.id != leader.id)
    with pytest.raises(AssertionError, match="unplanned election"), without_unplanned_election(cluster):
        cluster.move_leader(follower.name)


@pytest.mark.parametrize(
    "workload", ["put", "mixed", "compare-and-put", "lease", "watch", "ycsb-e", "kubernetes"]
)
def test_workloads_are_answered_and_their_data_is_there(cluster: Cluster, workload: str) -> None:
    result, _, _ = run_answered(short_load(cluster.endpoints[0], workload))
    assert result.failures == {}
    assert result.checked.keys + result.checked.leases > 0
