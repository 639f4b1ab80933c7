"""What a process may do with its clients when it forks."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from etcray_bench.etcd import EtcdCluster
from tests.client import forking

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def running(etcd: EtcdCluster) -> Iterator[dict[str, subprocess.Popen[str]]]:
    """All of them at once: they mostly wait."""
    command = [sys.executable, "-m", "tests.client.forking"]
    started = {
        program.__name__: subprocess.Popen(
            [*command, program.__name__, etcd.endpoints[0]],
            stderr=subprocess.PIPE,
            text=True,
            process_group=0,
        )
        for program in forking.PROGRAMS
    }
    yield started
    for process in started.values():
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.communicate()


@pytest.mark.long(part="costly")
@pytest.mark.parametrize("program", forking.PROGRAMS, ids=lambda program: program.__name__)
def test_clients_survive_forks(running: dict[str, subprocess.Popen[str]], program: Any) -> None:
    _, told = running[program.__name__].communicate(timeout=200)
    assert (running[program.__name__].returncode, told) == (0, "")
