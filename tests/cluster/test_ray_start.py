"""The Ray that is started for a cluster. One that does not come up in time is ended, and started again."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
import ray
from ray.exceptions import ActorDiedError, RayTaskError

from etcray import Cluster
from etcray.errors import RayError
from etcray.runtime import actor_settings, idle_agent, ray_connection, ray_runtime
from etcray.runtime.ray_connection import RaySession
from etcray.support.processes import descendants
from tests.waiting import wait_for


class SlowRay:
    """Stands for Ray's own start: leaves a process behind and fails, so many times."""

    def __init__(self, failures: int, text: str) -> None:
        self.failures = failures
        self.text = text
        self.left: list[subprocess.Popen[bytes]] = []
        self.directories: list[Path] = []

    def start(self, directory: Path, dashboard: bool) -> RaySession:
        self.directories.append(directory)
        if len(self.directories) > self.failures:
            return RaySession(address="here", worker="this", is_own=True, directory=str(directory))
        command = [sys.executable, "-c", "import time; time.sleep(600)", str(directory)]
        self.left.append(subprocess.Popen(command))
        raise RayError(f"Ray could not be started on this machine: {self.text}")


@pytest.fixture
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Of a process without a connection to Ray, which this one may have."""
    monkeypatch.setattr(ray_connection, "is_connected", lambda: False)
    monkeypatch.setattr(ray_connection, "_connection", None)
    monkeypatch.setenv("ETCRAY_RAY_DIR", str(tmp_path))
    return tmp_path


def test_a_ray_that_starts_too_slowly_is_ended_and_started_once_more(
    temporary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow = SlowRay(1, "The current node timed out during startup.")
    monkeypatch.setattr(ray_connection, "_start_in", slow.start)
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as other:
        session = ray_connection.start_own()
        assert session.directory == str(slow.directories[1])
        assert slow.left[0].wait() == -9
        assert other.poll() is None
    assert not slow.directories[0].exists()


def test_a_dashboard_without_its_packages_says_what_to_install(
    temporary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(sys.modules, "ray.dashboard.optional_deps", raising=False)
    monkeypatch.setitem(sys.modules, "aiohttp", None)
    with pytest.raises(RayError, match=re.escape("pip install 'etcray[dashboard]'")):
        ray_connection.start_own(dashboard=True)
    assert list(temporary.iterdir()) == []


@pytest.mark.parametrize(("failures", "text"), [(2, "it timed out during startup"), (1, "no such option")])
def test_a_second_timeout_and_other_errors_are_not_retried(
    temporary: Path, monkeypatch: pytest.MonkeyPatch, failures: int, text: str
) -> None:
    slow = SlowRay(failures, text)
    monkeypatch.setattr(ray_connection, "_start_in", slow.start)
    with pytest.raises(RayError, match=text):
        ray_connection.start_own()
    assert [process.wait() for process in slow.left] == [-9] * failures
    assert list(temporary.glob("etcray-ray-*")) == []


def test_a_ray_that_is_too_old_is_refused_as_by_pip(monkeypatch: pytest.MonkeyPatch) -> None:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    oldest = ".".join(map(str, ray_connection.RAY_OLDEST))
    assert f"ray>={oldest}" in project["dependencies"]
    monkeypatch.setattr(ray, "__version__", "2.51.2")
    with pytest.raises(
        RayError, match=rf"needs Ray {oldest} or newer, and this Python has Ray 2\.51\.2: pip"
    ):
        ray_connection.join("auto")


def test_an_actor_that_cannot_be_created_says_why() -> None:
    cause = ModuleNotFoundError("No module named 'duckdb'")
    text = f"Traceback:\n  ...\nModuleNotFoundError: {cause}"
    new_error: Any = RayTaskError  # typed or not, by Ray's version
    raised = new_error("MemberActor.__init__", text, cause)
    assert ray_runtime.problem_of(ActorDiedError(raised)) == "ModuleNotFoundError: No module named 'duckdb'"
    assert ray_runtime.problem_of(raised) == "ModuleNotFoundError: No module named 'duckdb'"
    assert ray_runtime.problem_of(ActorDiedError()).startswith("The actor died unexpectedly")
    assert ray_runtime.problem_of(ValueError()) == "ValueError"


@pytest.mark.cluster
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


@pytest.mark.cluster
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


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster")
@pytest.mark.filterwarnings("default")
def test_tasks_have_runtime_environments_in_our_own_ray() -> None:
    """The runtime environment agent starts when it is first needed."""
    task = ray.remote(num_cpus=0, runtime_env={"env_vars": {"WORD": "said"}})(lambda: os.environ["WORD"])
    assert ray.get(task.remote()) == "said"
