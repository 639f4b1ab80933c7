"""In a Ray of several nodes, experiments are spread, do not collide, and leave nothing behind."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from etcray.support.processes import descendants
from etcray_bench.experiments.trial import Settings
from etcray_bench.lab import Experiment, kill
from etcray_bench.systems.etcray_system import EtcraySystem
from etcray_bench.systems.spec import SystemSpec
from tests.cluster.ray_nodes import RayNodes

pytestmark = pytest.mark.cluster

NAMES = ("head", "left", "right")
WAIT_SECONDS_MAX = 180.0
COMMAND = """
import signal
from etcray_bench.commands.experiment import experiment_app
signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs ignore it
experiment_app()
"""


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> Iterator[RayNodes]:
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")
    started = RayNodes(*NAMES)
    yield started
    started.kill_everything()


def actors(nodes: RayNodes) -> list[str]:
    """Their classes, which Ray puts in the titles of their processes."""
    found = []
    for process in descendants(nodes._program.pid):
        with suppress(OSError):
            title = Path(f"/proc/{process}/cmdline").read_text(errors="replace")
            found += re.findall(r"^ray::(\w+Actor|Supervisor|Generator|Observer)", title)
    return found


def wait_for_actors(nodes: RayNodes, condition: Callable[[list[str]], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition(found := actors(nodes)):
        assert time.monotonic() < deadline, found
        time.sleep(0.25)


@pytest.mark.long(part="options")
def test_an_experiment_is_spread_and_outlasts_another_that_is_interrupted(
    nodes: RayNodes, tmp_path: Path
) -> None:
    def workload(client, worker):
        import ray

        client.put(f"nodes/{ray.get_runtime_context().get_node_id()}", "")
        worker.count("puts")

    experiment = Experiment(
        "spread",
        options={"clients": 6},
        workload=workload,
        faults=[kill("follower", at="90%")],
        measures={"nodes": lambda trial: len(trial.client.get_prefix("nodes/"))},
    )
    sweep = ["sweep", "members=1", "history=no", "clients=1", "rate=5", "--seconds=900"]
    sweep += [f"--address={nodes.address}", f"--results={tmp_path}/results", f"--data-dir={tmp_path}/other"]
    with EtcraySystem(SystemSpec(history=False, gateways=2), tmp_path / "system", nodes.address) as system:
        with subprocess.Popen([sys.executable, "-c", COMMAND, *sweep]) as other:
            try:
                wait_for_actors(nodes, lambda found: "Generator" in found or other.poll() is not None)
            finally:
                other.send_signal(signal.SIGINT)
        assert other.returncode == 130
        assert not os.listdir(tmp_path / "other")

        status = system.status()
        assert len({member["ray_node"] for member in status["members"]}) == len(NAMES)
        assert len({gateway["ray_node"] for gateway in status["gateways"]}) == 2
        settings = Settings(seconds=3.0, warmup_seconds=0.5, repetitions=1, trace_seconds=60.0)
        sample = experiment.measure(system, {}, settings, lambda doing: None)
        assert sample.figures["nodes"] == len(NAMES)
        assert sample.figures["puts"] > 0
        assert sample.figures["syncs_per_request"] > 0
        members = {member["name"] for member in status["members"]}
        assert (
            {one.sender for one in sample.messages} == {one.member for one in sample.raft_events} == members
        )
        assert sample.conditions["ray_nodes"] == sample.conditions["processes"] == len(NAMES)
        assert sample.conditions["hardware"].count(" cores, ") == len(NAMES)
        assert sample.figures["machine.generator_share"] > 0
        assert sample.roles["followers"].processes == 2
        for role in ("leader", "gateway"):
            assert sample.roles[role].cpu_seconds > 0, sample.roles
            assert sample.roles[role].resident_bytes > 2**20, sample.roles
        (places,) = (event.detail.split("; ") for event in sample.events if event.name == "places")
        assert ["generator" in place for place in places] == [True] * len(NAMES)

        before, after = (
            {one["process_id"] for one in found["members"]} for found in (status, system.status())
        )
        assert before != after, "the killed member has another process"
        assert system.is_spent
        system.is_spent = False  # a clean-up that fails would set it again

        with system.client() as kv:
            kv.put("large", os.urandom(500_000))
            experiment.clean_up(system, {})
            assert (system.is_spent, kv.status().db_size_in_use < 100_000) == (False, True)
    wait_for_actors(nodes, lambda found: not found)
    assert not (tmp_path / "system/data").exists()
