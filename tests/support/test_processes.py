"""Deaths are noticed at once, also where the kernel gives no file descriptor for a process."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator

import pytest

from etcray.support.processes import Process, ProcessWatch, process_lives, process_started

LONG_SECONDS = 60.0
"""No test waits so long, unless it fails."""


@pytest.fixture(params=["given", errno.ENOSYS, errno.EPERM, errno.EMFILE], autouse=True)
def pidfd(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """By the kernel; or refused: an old one, a strict container, too many open files."""

    def refuse(_process_id: int) -> int:
        raise OSError(request.param, os.strerror(request.param))

    if request.param != "given":
        monkeypatch.setattr(os, "pidfd_open", refuse, raising=False)


@pytest.fixture
def sleeper() -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-c", "import time; time.sleep(600)"]
    with subprocess.Popen(command) as process:
        yield process
        process.kill()


def test_an_end_is_told_once_and_no_other_process_is_meant(sleeper: subprocess.Popen[bytes]) -> None:
    watch = ProcessWatch()
    assert watch.watch("self", os.getpid())
    assert watch.watch("sleeper", sleeper.pid)
    assert watch.wait(0.2) == []
    threading.Timer(0.1, sleeper.kill).start()
    assert watch.wait(LONG_SECONDS) == ["sleeper"]  # not collected yet: it is a zombie
    assert watch.wait(0.0) == []
    sleeper.wait()
    assert not watch.watch("sleeper", sleeper.pid)


def test_a_wait_is_ended_by_another_thread(sleeper: subprocess.Popen[bytes]) -> None:
    watch = ProcessWatch()
    assert watch.watch("sleeper", sleeper.pid)
    threading.Timer(0.1, watch.wake).start()
    began = time.monotonic()
    assert watch.wait(LONG_SECONDS) == []
    assert time.monotonic() - began < LONG_SECONDS / 2


def test_who_is_forgotten_is_not_told(sleeper: subprocess.Popen[bytes]) -> None:
    watch = ProcessWatch()
    assert watch.watch("sleeper", sleeper.pid)
    watch.forget("sleeper")
    sleeper.kill()
    sleeper.wait()
    assert watch.wait(0.1) == []


def test_a_process_is_killed_and_a_dead_one_is_left_alone(sleeper: subprocess.Popen[bytes]) -> None:
    process = Process(sleeper.pid)
    process.kill()
    assert sleeper.wait() == -9
    process.kill()
    process.close()
    with pytest.raises(ProcessLookupError):
        Process(sleeper.pid)


def test_another_process_with_the_same_id_does_not_pass_for_the_first() -> None:
    started = process_started(os.getpid())
    assert process_lives(os.getpid(), started)
    assert not process_lives(os.getpid(), started - 1)


def test_the_soft_limit_of_open_files_is_raised_to_the_hard_one() -> None:
    program = """
from resource import RLIMIT_NOFILE, getrlimit, setrlimit
from etcray.support.processes import raise_open_files_limit
setrlimit(RLIMIT_NOFILE, (256, 1000))
raise_open_files_limit()
print(*getrlimit(RLIMIT_NOFILE))
"""
    assert subprocess.check_output([sys.executable, "-c", program]).split() == [b"1000", b"1000"]
