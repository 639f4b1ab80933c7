"""Each fault on small processes: it holds up what it should and nothing else, says so, and heals."""

from __future__ import annotations

import os
import select
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from etcray_bench.injection import faults
from etcray_bench.injection.interceptor import Rule, command_prefix

PROGRAM = """
import os, socket, sys, threading
from concurrent.futures import ThreadPoolExecutor

file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
synced = os.open(sys.argv[1], os.O_RDWR | os.O_DSYNC)
listener, worker = socket.create_server(("127.0.0.1", 0)), ThreadPoolExecutor(1)

def echo(connection):
    while data := connection.recv(1):
        connection.send(data)

def accept():
    while True:
        threading.Thread(target=echo, args=(listener.accept()[0],), daemon=True).start()

def dial(port):
    return socket.create_connection(("127.0.0.1", port))

def ping(connection):
    return connection.send(b".") and len(connection.recv(1))

threading.Thread(target=accept, daemon=True).start()
for line in sys.stdin:
    try:
        print(eval(line), flush=True)
    except OSError as error:
        print(error.strerror, flush=True)
"""
READ, WRITE = "os.pread(file, 1, 0)", "os.pwrite(file, b'.', 0)"
SYNCS = ("os.fsync(file)", "os.fdatasync(file)", "os.pwritev(synced, [b'.'], 0)")
SECONDS_MAX = 30.0


class Child:
    """A process that evaluates expressions."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self.process, self.id, self._input, self._output = process, process.pid, process.stdin, process.stdout
        self.port = self.ask("listener.getsockname()[1]")

    def ask(self, expression: str) -> str:
        print(expression, file=self._input, flush=True)
        return self.answer()

    def answer(self) -> str:
        assert select.select([self._output], [], [], SECONDS_MAX)[0], "it hangs"
        return self._output.readline().strip()

    def hangs_in(self, expression: str, has_effect: faults.HasEffect) -> bool:
        print(expression, file=self._input, flush=True)
        deadline = time.monotonic() + SECONDS_MAX
        while not has_effect():
            assert time.monotonic() < deadline, "the fault has no effect"
            time.sleep(0.005)
        return not select.select([self._output], [], [], 0.05)[0]


Start = Callable[[], Child]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    def started() -> Child:
        command = [*command_prefix(tmp_path), sys.executable, "-c", PROGRAM, str(tmp_path / "file")]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.enter_context(process)
        stack.callback(process.kill)
        return Child(process)

    with ExitStack() as stack:
        yield started


def test_a_disk_fault_holds_its_calls_and_no_others(tmp_path: Path, start: Start) -> None:
    child = start()
    for process, rule, held in (
        (child.id, faults.HUNG_WRITES, (WRITE, *SYNCS)),
        (child.id, faults.HUNG_READS, (READ,)),
        (child.id, Rule(sync_seconds=3600), SYNCS),
        (os.getpid(), faults.HUNG_WRITES, ()),
    ):
        for call in (READ, WRITE, *SYNCS):
            with faults.disk(tmp_path, [process], rule) as has_effect:
                if call not in held:
                    assert child.ask(call)
                    assert not has_effect()
                    continue
                assert child.hangs_in(call, has_effect)
            assert child.answer()


def test_a_slow_disk_answers_late_and_a_broken_one_fails(tmp_path: Path, start: Start) -> None:
    child = start()
    with faults.disk(tmp_path, [child.id], Rule(sync_seconds=0.05)):
        begun = time.monotonic()
        assert child.ask(SYNCS[0]) == "None"
        assert time.monotonic() - begun >= 0.05
    with faults.disk(tmp_path, [child.id], faults.BROKEN):
        assert {child.ask(call) for call in (WRITE, *SYNCS)} == {"Input/output error"}
        assert child.ask(READ) == "b''"


def test_a_stuck_thread_stops_alone_and_its_process_can_be_killed(start: Start) -> None:
    child = start()
    thread = int(child.ask("worker.submit(threading.get_native_id).result()"))
    with faults.stuck(thread) as has_effect:
        assert child.ask("1") == "1"
        assert child.hangs_in("worker.submit(int).result()", has_effect)
    assert child.answer() == "0"
    with faults.stuck(thread):
        child.process.kill()
        child.process.wait(SECONDS_MAX)


@pytest.mark.slow
def test_a_partition_holds_old_and_new_connections_of_one_direction(tmp_path: Path, start: Start) -> None:
    caller, callee = start(), start()
    assert caller.ask(f"ping(old := dial({callee.port}))") == "1"
    for connection in ("old", f"dial({callee.port})"):
        with faults.partition(tmp_path, [(caller.id, callee.id)]) as has_effect:
            assert callee.ask(f"ping(dial({caller.port}))") == "1"
            assert callee.ask(f"ping(dial({callee.port}))") == "1"
            assert caller.hangs_in(f"ping({connection})", has_effect)
        assert caller.answer() == "1"
