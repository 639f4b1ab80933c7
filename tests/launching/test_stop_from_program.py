"""A program stops a cluster that `etcray up` runs on a Ray of its own."""

import os
import signal
import subprocess
import sys

import pytest

from etcray.runtime import run_file

pytestmark = pytest.mark.cluster

IN_DRIVER = "import etcray; etcray.Cluster.connect('ending').stop()"
IN_TASK = """
import warnings, ray, etcray

@ray.remote
def stop(cluster):
    warnings.filterwarnings("error", ".*has not ended")
    cluster.stop()

cluster = etcray.Cluster.connect("ending")
ray.get(stop.remote(cluster))
"""


def python(*arguments):
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, done.stderr


@pytest.fixture
def record(tmp_path):
    options = ("--name=ending", "--nodes=1", "--listen=127.0.0.1:0", f"--data-dir={tmp_path}")
    python("-m", "etcray.cli", "up", "--detach", "--no-history", *options)
    record = run_file.read("ending")
    yield record
    if record.launcher_lives:
        os.kill(record.process_id, signal.SIGTERM)
        os.kill(record.process_id, signal.SIGCONT)
    assert record.wait_for_launcher(90)


def test_the_name_is_free_when_stop_returns(record):
    python("-c", IN_DRIVER)
    assert not record.launcher_lives


def test_a_task_does_not_wait_for_the_launcher_that_would_end_its_ray(record):
    os.kill(record.process_id, signal.SIGSTOP)  # so a task that waits gets the warning, and Ray stays
    python("-c", IN_TASK)
