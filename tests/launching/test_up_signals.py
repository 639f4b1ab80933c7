"""When `etcray up` reports its start, and what its end does to the cluster. Ray is faked."""

import itertools
import os
import signal
import subprocess
import sys
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from etcray.cli.cluster import clusters, up
from etcray.config.option_table import LaunchOptions
from etcray.errors import NotBackedUpError
from etcray.health import kinds
from etcray.runtime import ray_connection, ray_runtime, run_file
from tests.launching import test_readiness as reports
from tests.runtime.test_housekeeping import LIVING

SERVING = reports.cluster(replace(reports.member(1, "serving"), ray_node="here"), leader=1, serving=True)
GROWN = replace(SERVING, members=(replace(SERVING.members[0], ray_node="later"),))
STARTING = replace(SERVING, conditions=(kinds.HISTORY_STARTING.found(),))


@pytest.fixture
def serve(tmp_path, monkeypatch):
    """Runs the command through some statuses, until a signal or an error."""
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path))
    monkeypatch.setattr(up, "REFRESH_SECONDS", 0.0)
    monkeypatch.setattr(up, "PENDING_POLL_SECONDS", 0.0)
    monkeypatch.setattr(ray_connection, "calls", lambda _session: nullcontext())
    monkeypatch.setattr(ray_runtime, "own_address", lambda: "here")
    handlers = {number: signal.getsignal(number) for number in up.SIGNALS}

    def run(hosts, statuses, end, refusal=None):
        nodes = [{"NodeID": host, "NodeManagerAddress": host} for host in hosts]
        monkeypatch.setattr(ray_runtime, "living_nodes", lambda: nodes)
        cluster = Mock(_session=SimpleNamespace(address="ray:1", is_own=not hosts))
        cluster._launched.record, cluster.wait_ready.return_value = LIVING, statuses[0]
        around = up._Surroundings(Mock(), up._Signals(ray_runs=True), Mock(), Mock(), Mock())
        around.upgrade.is_due.return_value, later = False, list(statuses[1:])
        around.parent.finish = lambda _result: setattr(cluster, "unseen_at_start", len(later))

        def look():
            if later:
                return later.pop(0)
            if end is OSError:
                raise OSError
            signal.raise_signal(end)
            return SERVING

        cluster.look, cluster.stop.side_effect = look, refusal
        monkeypatch.setattr(up.Cluster, "launch_with", lambda *_, **__: cluster)
        with pytest.raises(OSError) if end is OSError else nullcontext():  # noqa: PT011
            up._serve(LaunchOptions(), around, resumes=False)
        return cluster

    yield run
    for number, handler in handlers.items():
        signal.signal(number, handler)


def test_only_an_interrupt_stops_a_cluster_on_several_machines(serve):
    rays = ((), SERVING, False), (["here"], SERVING, False), (["here"], GROWN, True)
    for (hosts, status, is_wide), end in itertools.product(
        (*rays, (["here", "there"], SERVING, True)), (*up.SIGNALS, OSError)
    ):
        run_file.write(LIVING)
        cluster = serve(hosts, [SERVING, status], end)
        is_stopped = cluster.stop.called or cluster._give_up.called
        assert is_stopped == (end == signal.SIGINT or not is_wide), (hosts, end)
        assert run_file.read(LIVING.name) == LIVING


def test_an_interrupt_leaves_a_cluster_running_if_a_stop_would_lose_its_disks(serve):
    run_file.write(LIVING)
    cluster = serve(["here", "there"], [SERVING], signal.SIGINT, NotBackedUpError("no backup"))
    assert (cluster.close.called, run_file.read(LIVING.name)) == (True, LIVING)


def test_the_start_is_reported_when_nothing_is_pending_or_after_a_limit(serve, monkeypatch):
    statuses = [STARTING, None, STARTING, SERVING, SERVING]
    assert serve((), statuses, signal.SIGINT).unseen_at_start == 1
    monkeypatch.setattr(up, "PENDING_SECONDS", -1.0)
    assert serve((), statuses, signal.SIGINT).unseen_at_start == 4


@pytest.mark.parametrize("has_left", [False, True])
def test_down_stops_a_cluster_that_its_launcher_has_just_left(tmp_path, monkeypatch, has_left):
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path))
    with subprocess.Popen(["sleep", "60"]) as launcher:
        run_file.write(replace(LIVING, process_id=launcher.pid, process_started=0.0, ray_address="ray:1"))
        if not has_left:
            monkeypatch.setattr(
                run_file.RunRecord, "wait_for_launcher", lambda *_: not run_file.remove(LIVING.name)
            )
        cluster, at = Mock(_loss_by_stop=str), Mock(address=None)
        at.name, at.connected = LIVING.name, lambda: nullcontext(cluster)
        clusters.down(at)
    assert (launcher.returncode, cluster.stop.called) == (-signal.SIGINT, has_left)


def test_ray_is_imported_as_a_driver_that_outlives_its_raylet(tmp_path):
    (tmp_path / "ray.py").write_text("import os; seen = os.environ['RAY_RAYLET_PID']; __version__ = '2.52'")
    program = (
        "import os, etcray.cli.cluster.up; from etcray.runtime import ray_connection; "
        "ray_connection._check_version(); import ray; "
        "assert ray.seen == str(os.getpid()) and 'RAY_RAYLET_PID' not in os.environ"
    )
    subprocess.run(
        [sys.executable, "-c", program], env={**os.environ, "PYTHONPATH": str(tmp_path)}, check=True
    )
