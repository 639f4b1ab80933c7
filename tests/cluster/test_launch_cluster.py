"""`etcray up` in a foreground, beside a cluster of this process: each has a Ray of its own."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from etcray import Cluster
from etcray.client import Client
from etcray.errors import ClusterRunningError
from etcray.support.processes import process_lives, wait_until_gone

pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("default")]

PATIENCE_SECONDS = 60.0


@pytest.fixture(autouse=True)
def own_run_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(path for path in sys.path if path))


@contextmanager
def up(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    """`etcray up --json` as a shell would start it."""
    command = [sys.executable, "-m", "etcray.cli", "up", "--json", "--nodes", "1", "--name", "other"]
    command += ["--listen", "127.0.0.1:0", "--data-dir", str(tmp_path / "data")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.wait(PATIENCE_SECONDS)


def check_served(endpoints: Sequence[str], name: str) -> None:
    with Client(endpoints, timeout=20) as kv:
        pair = kv.get("who")
    assert pair is not None
    assert pair.text == name


def test_two_clusters_live_side_by_side_and_ctrl_c_leaves_no_process(
    cluster: Cluster, tmp_path: Path
) -> None:
    with up(tmp_path) as process:
        assert process.stdout is not None
        line = process.stdout.readline()
        assert line, f"`etcray up` ended with {process.wait()}"
        status: dict[str, Any] = json.loads(line)
        for endpoints, name in ((cluster.endpoints, "shared"), (status["endpoints"], "other")):
            with Client(endpoints, timeout=20) as kv:
                kv.put("who", name)
        check_served(cluster.endpoints, "shared")
        check_served(status["endpoints"], "other")
        actors = (*status["members"], *status["gateways"], status["history"])
        processes = [actor["process_id"] for actor in actors if actor["process_id"]]
        assert all(process_lives(process_id) for process_id in processes)
        # As a terminal does it: to everybody in the foreground.
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait(PATIENCE_SECONDS) == 0
        assert wait_until_gone([*processes, status["supervisor"]["process_id"]], 5.0) == []
        in_session = ["ps", "-o", "pid=", "-s", str(process.pid)]
        left = subprocess.run(in_session, capture_output=True, text=True, check=False)
        assert left.stdout.split() == []
    assert not list((tmp_path / "run").glob("*.json"))
    check_served(cluster.endpoints, "shared")


def test_a_launch_can_be_repeated_as_in_a_notebook(own_ray: None, tmp_path: Path) -> None:
    def cell(**more: Any) -> Cluster:
        return Cluster.launch(1, name="cell", data_dir=tmp_path, listen="127.0.0.1:0", history=False, **more)

    with cell() as first:
        with first.client(20) as kv:
            kv.put("who", "cell")
        assert cell() is first
        with pytest.raises(ClusterRunningError, match=r"other values of max_txn_ops\. Call its stop"):
            cell(max_txn_ops=7)
        check_served(first.endpoints, "cell")
        Cluster.connect("cell").stop()
        with cell(max_txn_ops=7) as second:
            assert second is not first
            check_served(second.endpoints, "cell")
