"""A look tells real processes that hang from those that work."""

import signal
import subprocess
import sys
from concurrent.futures import Future
from unittest import mock

import pytest

from etcray.runtime import activity_probe

SLEEPS = "threading.Event().wait()"
COMPUTES = "threading.Thread(target=lambda: sum(itertools.repeat(0))).start()"


@pytest.mark.parametrize(
    ("program", "is_stopped", "answer", "works"),
    [
        (SLEEPS, False, None, False),
        (SLEEPS, False, ConnectionError(), False),
        (SLEEPS, False, b"status", True),
        (COMPUTES, False, None, True),
        (COMPUTES, True, None, False),
    ],
)
def test_a_process_works_if_it_answers_or_computes(monkeypatch, program, is_stopped, answer, works):
    monkeypatch.setattr(activity_probe, "SAMPLE_SECONDS", 0.03)
    handle, reply = mock.Mock(), Future()
    handle.status.remote().future.return_value = reply
    if answer is not None:
        (reply.set_result if isinstance(answer, bytes) else reply.set_exception)(answer)
    command = [sys.executable, "-c", f"import itertools, threading; print(flush=True); {program}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            if is_stopped:
                process.send_signal(signal.SIGSTOP)
            assert activity_probe.probe_function()(handle, process.pid, "status") is works
        finally:
            process.kill()
