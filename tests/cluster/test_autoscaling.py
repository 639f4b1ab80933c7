"""Unused machines become idle for Ray, and a real autoscaler adds and removes nodes around a cluster."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest
from ray.autoscaler._private.fake_multi_node.node_provider import FAKE_HEAD_NODE_ID

from tests.cluster.hosts import PROGRAMS, RAY_PORT, Hosts

pytestmark = pytest.mark.cluster

SCALING = re.compile(r"Launching|Terminating|last used|took \d\d+\.|took [2-9]\.")
"""The autoscaler's log lines about new nodes, removed nodes and its own delays."""


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    machine = Hosts(2)
    yield machine
    machine.end()


def drive(hosts: Hosts, name: str) -> None:
    program = hosts.start(
        1, "python", "-m", "tests.cluster.autoscaling_programs", name, f"{hosts.directory}/data"
    )
    out, err = program.communicate(timeout=600)
    print(out)
    logs = [
        *hosts.disk(1).glob("data/*/supervisor.log"),
        *hosts.disk(1).glob("ray/session_2*/logs/monitor.*"),
    ]
    texts = [log.read_text() for log in logs]
    print(*(line for text in texts for line in text.splitlines() if SCALING.search(line)), sep="\n")
    assert program.returncode == 0, "\n".join([err[-6000:], *(text[-3000:] for text in texts)])


def test_an_unused_machine_becomes_idle_and_has_its_endpoint_again_for_new_work(hosts: Hosts) -> None:
    hosts.start_ray(1, 2)
    drive(hosts, "fixed")


def start_autoscaler(hosts: Hosts, version: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def kind(resource: str, count: int) -> dict[str, object]:
        return {
            "resources": {"CPU": 1, resource: 1},
            "node_config": {},
            "min_workers": 0,
            "max_workers": count,
        }

    config = {
        "cluster_name": "fake",
        "max_workers": 8,
        # A node is idle until a worker has started, and the workers of all nodes share this machine's cores.
        "idle_timeout_minutes": 0.75,
        "upscaling_speed": 10,
        "provider": {
            "type": "external",
            "module": "tests.cluster.fake_provider.Provider",
            "gcs_address": f"{hosts.address(1)}:{RAY_PORT}",
            "data_directory": f"{hosts.directory}/data",
            "launch_multiple": True,
            "use_node_id_as_ip": True,
            "disable_node_updaters": True,
            "disable_launch_config_check": True,
        },
        "available_node_types": {
            "ray.head.default": kind("head", 0),
            "storage": kind("disk", 5) | {"labels": {"disk": "ssd"}},
            "worker": kind("compute", 1),
        },
        "head_node_type": "ray.head.default",
        "auth": {},
        "file_mounts": {},
        "cluster_synced_files": [],
        **{f"{name}_commands": [] for name in ("initialization", "setup", "head_setup", "worker_setup")},
        **{f"{name}_start_ray_commands": [] for name in ("head", "worker")},
    }
    (hosts.disk(1) / "data").mkdir()
    (hosts.disk(1) / "autoscaling.yaml").write_text(json.dumps(config))
    variables = {
        "RAY_FAKE_CLUSTER": "1",
        "RAY_CLOUD_INSTANCE_ID": FAKE_HEAD_NODE_ID,
        "RAY_enable_autoscaler_v2": str(int(version == "v2")),
        "AUTOSCALER_UPDATE_INTERVAL_S": "1",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    hosts.run(
        1,
        *(
            "env",
            f"RAY_OVERRIDE_NODE_ID_FOR_TESTING={FAKE_HEAD_NODE_ID}",
            f"{PROGRAMS}/ray",
            "start",
            "--head",
        ),
        *(f"--node-ip-address={hosts.address(1)}", "--num-cpus=1", '--resources={"head": 1}'),
        *("--include-dashboard=false", "--disable-usage-stats", "--object-store-memory=80000000"),
        "--labels=disk=ssd",
        f"--autoscaling-config={hosts.directory}/autoscaling.yaml",
    )


@pytest.mark.long(part="hosts")
@pytest.mark.timeout(700)
@pytest.mark.parametrize("version", ["v2", "v1"])
def test_the_autoscaler_brings_nodes_for_members_and_removes_only_idle_ones(hosts, version, monkeypatch):
    start_autoscaler(hosts, version, monkeypatch)
    drive(hosts, "autoscaled")


@pytest.mark.timeout(700)
@pytest.mark.long(part="options")
def test_members_that_start_on_the_head_move_to_nodes_requested_by_label(hosts, monkeypatch):
    start_autoscaler(hosts, "v2", monkeypatch)
    drive(hosts, "spreading")
