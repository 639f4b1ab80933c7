"""The examples of the README and the manual, run as printed except for ports, folders, cluster names and
numbers of members."""

from __future__ import annotations

import re
import shlex
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from etcray import Client, Cluster
from tests.manual.markdown import DOCS, ROOT, blocks

pytestmark = pytest.mark.cluster

PAGES = (ROOT / "README.md", DOCS / "python-client.md", DOCS / "ray-cluster.md")
EXAMPLES = [example for page in PAGES for example in blocks(page, "python")]


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def run(source: str, directory: Path) -> str:
    done = subprocess.run([sys.executable, "-c", source], cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.usefixtures("cluster")
def test_a_cluster_is_launched_as_shown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """In this process, whose Ray runs; `test_scripts` launches from a program of its own."""
    (source,) = [example for example in EXAMPLES if "Cluster.launch(nodes=3" in example]
    monkeypatch.chdir(tmp_path)
    names: dict[str, Any] = {"__name__": "__main__"}
    exec(source.replace(":2399", f":{free_port()}").replace("nodes=3", "nodes=1"), names)
    names["kv"].close()
    assert capsys.readouterr().out.splitlines()[-1] == "running"


def test_the_resumable_job_is_the_example_that_test_map_runs() -> None:
    (source,) = [example for example in EXAMPLES if "cluster.map" in example]
    assert (DOCS / "examples" / "resumable_job.py").read_text().strip().endswith(source.strip())


def test_locks_and_watches_work_as_shown(cluster: Cluster, tmp_path: Path) -> None:
    (source,) = [example for example in EXAMPLES if "kv.lock" in example]
    printed = run(source.replace("127.0.0.1:2379", cluster.endpoints[0]), tmp_path)
    assert re.fullmatch(r"token \d+\n/reports/today running\n", printed)


def test_etc_is_loaded_as_shown(cluster: Cluster, tmp_path: Path) -> None:
    (source,) = [example for example in EXAMPLES if 'Path("/etc")' in example]
    printed = run(source.replace("127.0.0.1:2379", cluster.endpoints[0]), tmp_path)
    assert re.fullmatch(r"\d+ files\n", printed)
    with Client(cluster.endpoints[0]) as client:
        stored = client.get_prefix("/etc/").kvs
        assert stored
        assert all(Path(pair.key_text).read_bytes() == pair.value for pair in stored)
        client.delete("/etc/", prefix=True)


def test_transactions_sessions_and_elections_work_as_shown(cluster: Cluster, tmp_path: Path) -> None:
    (source,) = [example for example in EXAMPLES if "kv.election" in example]
    printed = run(source.replace("127.0.0.1:2379", cluster.endpoints[0]), tmp_path)
    assert "/jobs/18/owner" in printed
    with cluster.client() as client:
        assert client.get("/jobs/18/owner").text == "worker-3"
        assert client.get("/workers/3") is None


def test_tasks_find_the_cluster_as_shown(cluster: Cluster) -> None:
    """In this process, which is connected to Ray already."""
    (source,) = [example for example in EXAMPLES if "@ray.remote" in example]
    exec(
        source.replace('"jobs"', repr(cluster.name)).replace('ray.init("auto")', ""), {"__name__": "__main__"}
    )
    with cluster.client() as client:
        assert [client.get(f"/work/{number}").text for number in range(3)] == ["done"] * 3


def test_every_python_example_of_these_pages_has_a_test() -> None:
    assert len(EXAMPLES) == 6


def test_the_quick_start_works_as_shown(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    (commands,) = [block for block in blocks(DOCS / "quick-start.md", "sh") if "etcray put" in block]
    monkeypatch.setenv("ETCRAY_ENDPOINTS", cluster.endpoints[0])
    script = f'etcray() {{ {shlex.quote(sys.executable)} -m etcray.cli "$@"; }}\n{commands}'
    done = subprocess.run(["bash", "-ec", script], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("OK\ngreeting\nhello\nonly one of these runs at a time\n")


def test_http_requests_work_as_shown(cluster: Cluster) -> None:
    responses = {}
    for command in "".join(blocks(DOCS / "http-api.md", "sh")).splitlines():
        _, url, *body = shlex.split(command)
        path = url.removeprefix("127.0.0.1:2379")
        data = body[1].encode() if body else None
        with urllib.request.urlopen(f"http://{cluster.endpoints[0]}{path}", data, timeout=60) as response:
            responses[path] = response.read().decode()
    assert "aGVsbG8=" in responses["/v3/kv/range"]
    assert "hello" in responses["/sql"]
    assert "member2 is removed" in responses["/cluster/changes"]
