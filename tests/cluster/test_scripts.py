"""Programs of users, which may have their own use for Ray: see `ray_user`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from etcray import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("default")]


def run(*arguments: str) -> None:
    command = [sys.executable, "-m", "tests.cluster.ray_user", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=240)
    assert done.returncode == 0, done.stderr[-3000:]
    assert done.stdout.splitlines()[-1] == "done"


@pytest.mark.long(part="scenarios")
def test_a_program_that_launches_clusters_uses_ray_before_and_after(tmp_path: Path) -> None:
    run("launch", str(tmp_path))


def test_threads_share_a_connection_and_leave_ray_to_the_program(cluster: Cluster) -> None:
    run("connect", cluster.name)
