"""`etcray lock NAME -- COMMAND`: no process of the command outlives the lock, and the terminal works."""

from __future__ import annotations

import os
import pty
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray.client import Client
from etcray.testing import LocalServer
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="orphans are adopted only on Linux"),
]

FAMILY = """
sleep 60 & echo $!
(setsid sleep 60 & echo $!)
sh -c 'trap "" TERM HUP; echo $$; exec sleep 60' &
trap 'exit 0' TERM
echo $$
wait
"""
"""Prints the ids of a child, an orphan in a new session, a child that ignores signals, and itself."""


@pytest.fixture
def kv() -> Iterator[Client]:
    with LocalServer() as server, server.client() as client:
        yield client


def locked(kv: Client, script: str) -> list[str]:
    options = ["--endpoints", kv.endpoints[0], "--ttl", "3"]
    return [sys.executable, "-m", "etcray.cli", "lock", "job", *options, "--", "sh", "-c", script]


def read_pids(process: subprocess.Popen[bytes], count: int) -> list[int]:
    assert process.stdout is not None
    return [int(process.stdout.readline()) for _ in range(count)]


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_after_a_signal_the_next_holder_is_alone(kv: Client, number: int) -> None:
    command = ["env", "--default-signal", *locked(kv, FAMILY)]  # the tests may run under nohup
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        pids = read_pids(process, 4)
        process.send_signal(number)
        assert not kv.lock("job").acquire(1)
        process.send_signal(number)
        with kv.lock("job", timeout=20):
            assert not any(map(is_running, pids))
        assert process.wait(10) == 128 + number


@pytest.mark.parametrize("is_stopping", [False, True])
def test_after_sigkill_the_next_holder_is_alone(kv: Client, is_stopping: bool) -> None:
    with subprocess.Popen(locked(kv, FAMILY), stdout=subprocess.PIPE) as process:
        pids = read_pids(process, 4)
        if is_stopping:
            process.terminate()
            wait_for(lambda: sum(map(is_running, pids)) == 1)
        process.kill()
        with kv.lock("job", timeout=20):
            assert not any(map(is_running, pids))


def test_the_death_of_the_guard_stops_the_command(kv: Client) -> None:
    with subprocess.Popen(locked(kv, "echo $$; kill -9 $PPID; exec sleep 60"), stdout=subprocess.PIPE) as run:
        (pid,) = read_pids(run, 1)
        assert (run.wait(20), is_running(pid)) == (137, False)


def test_a_command_that_cannot_start_is_named(kv: Client) -> None:
    done = subprocess.run([*locked(kv, "")[:-3], "/nowhere"], capture_output=True, text=True, timeout=20)
    assert (done.returncode, "/nowhere: No such file" in done.stderr) == (2, True)
    assert kv.get_prefix("job/").count == 0


def test_a_lost_lock_stops_every_process(kv: Client) -> None:
    with subprocess.Popen(locked(kv, FAMILY), stdout=subprocess.PIPE) as process:
        pids = read_pids(process, 4)
        (key,) = kv.get_prefix("job/")
        kv.find_lease(key.lease).revoke()
        assert process.wait(20) == 1
        assert not any(map(is_running, pids))


@pytest.mark.parametrize(("end", "code", "stays"), [("exit 0", 0, True), ("kill -9 $$", 137, False)])
def test_only_a_command_that_exits_leaves_a_daemon(kv: Client, end: str, code: int, stays: bool) -> None:
    with subprocess.Popen(locked(kv, f"sleep 60 & echo $!; {end}"), stdout=subprocess.PIPE) as process:
        (pid,) = read_pids(process, 1)
        assert (process.wait(20), is_running(pid)) == (code, stays)
        if stays:
            os.kill(pid, signal.SIGKILL)


def test_nohup_is_respected_and_orphans_are_reaped(kv: Client) -> None:
    script = "(true & echo $!); read line; exit 7"
    with subprocess.Popen(
        ["nohup", *locked(kv, script)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as run:
        (orphan,) = read_pids(run, 1)
        run.send_signal(signal.SIGHUP)
        assert not kv.lock("job").acquire(1)
        assert not Path(f"/proc/{orphan}").exists()
        run.communicate(b"\n", timeout=20)
        assert run.returncode == 7


def test_a_script_reads_the_terminal_and_ctrl_c_ends_it(kv: Client) -> None:
    script = 'read word </dev/tty; nohup sleep 60 >/dev/null 2>&1 & echo "got $word $! end"; sleep 60'
    ours, theirs = pty.openpty()
    command = ["env", "--default-signal", "setsid", "--ctty", *locked(kv, script)]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs) as process:
        os.write(ours, b"yes\n")
        shown = b""
        while b" end" not in shown:
            assert select.select([ours], [], [], 20)[0], shown
            shown += os.read(ours, 1000)
        os.write(ours, b"\x03")
        assert process.wait(20) == 130
    assert not is_running(int(shown.partition(b"got yes ")[2].split()[0]))
    assert kv.get_prefix("job/").count == 0
    os.close(ours)
    os.close(theirs)
