"""The Ray that is started for a cluster. One that does not come up in time is ended, and started again."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
import ray
from ray.exceptions import ActorDiedError, RayTaskError

from etcray.errors import RayError
from etcray.runtime import ray_connection, ray_runtime
from etcray.runtime.ray_connection import RaySession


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
