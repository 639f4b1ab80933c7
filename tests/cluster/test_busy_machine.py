"""Three Ray nodes at Ray's default nice value share a busy machine, without elections or critical alarms."""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcray import Cluster
from etcray.protocol.conditions import Severity
from etcray_bench.programs import tasks
from tests.cluster.ray_nodes import RayNodes

pytestmark = [pytest.mark.cluster, pytest.mark.long(part="busy"), pytest.mark.timeout(1500)]

RAY_NICENESS = 15


@pytest.fixture
def launch(monkeypatch, tmp_path):
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")
    nodes = RayNodes("a", "b", "c", niceness=RAY_NICENESS)
    yield lambda: Cluster.launch(address=nodes.address, data_dir=tmp_path, listen="127.0.0.1:0")
    nodes.kill_everything()


def watch(cluster, is_over):
    first = cluster.status()
    assert len({member.node for member in first.members}) == 3
    assert {os.getpriority(os.PRIO_PROCESS, member.process_id) for member in first.members} == {RAY_NICENESS}
    term = max(member.term for member in first.members)
    while not is_over():
        now = cluster.status()
        assert (now.leader, max(member.term for member in now.members)) == (first.leader, term)
        assert [one for one in now.conditions if one.severity is Severity.CRITICAL] == []
        time.sleep(0.2)


def watch_for(cluster, seconds):
    end = time.monotonic() + seconds
    watch(cluster, lambda: time.monotonic() > end)


@pytest.fixture
def load():
    """Returns a function that occupies every core, as Ray's tasks would, until the test ends."""
    command = [sys.executable, "-c", f"import os\nos.nice({RAY_NICENESS})\nwhile True: pass"]
    processes = []
    yield lambda: processes.extend(subprocess.Popen(command) for _ in os.sched_getaffinity(0))
    for process in processes:
        process.kill()
        process.wait()


def test_ten_starts(launch, load):
    load()
    for _ in range(10):
        with launch() as cluster:
            watch_for(cluster, 10)


def test_ten_minutes_with_100_000_short_tasks(launch, load):
    def work():
        for line in tasks.soak(cluster, 100_000):
            print(line, flush=True)
        load()

    with launch() as cluster, ThreadPoolExecutor(1) as pool:
        end, working = time.monotonic() + 600, pool.submit(work)
        watch(cluster, lambda: working.done() and (working.exception() or time.monotonic() > end))
        working.result()
