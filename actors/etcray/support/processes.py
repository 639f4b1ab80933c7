"""Processes on this machine: whether one is alive, and waiting for one to end.

Ray reports a death within about a second; the kernel does it in microseconds through a pidfd (Linux 5.3),
which becomes readable when the process ends. Unlike a process id, a pidfd never mistakes a zombie or a later
process with the same id for the living one.

Older kernels and strict containers have no pidfd. There a process is identified by its id and start time, and
polled.
"""

from __future__ import annotations

import contextlib
import os
import resource
import select
import signal
import time
from pathlib import Path
from typing import Final

POLL_SECONDS: Final = 0.05
"""The polling interval for a process without a pidfd."""

_PIDFD_OPEN: Final = 434
"""The number of the system call."""

OPEN_FILES_MAX: Final = 65_536
"""Enough for all connections of a gateway. Some systems allow a billion, which slows down child processes."""


def process_started(process_id: int) -> float:
    """When the process started, in clock ticks since boot; 0.0 if it is gone or this is not Linux."""
    fields = stat_fields(process_id)
    return float(fields[19]) if fields else 0.0


def boot_id() -> str:
    """Changes with every boot of the kernel; empty if it is not known."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""


def process_lives(process_id: int, started: float = 0.0) -> bool:
    """Whether the process exists and is not a zombie. With `started`, its start time must match too."""
    is_anothers = False
    try:
        os.kill(process_id, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        is_anothers = True
    fields = stat_fields(process_id)
    if not fields:  # It has just ended, unless /proc hides it (`hidepid`) or is not mounted.
        return is_anothers or not Path("/proc/self/stat").exists()
    # The state is the main thread's. Until the other threads have ended too, ports and locks are held.
    has_ended = fields[0] in ("Z", "X") and int(fields[17]) <= 1
    return not has_ended and (started == 0.0 or float(fields[19]) == started)


def avoid_oom_killer() -> None:
    """Let the kernel kill Ray's other workers before this one when memory runs out. Ray gives each worker the
    highest `oom_score_adj`; this restores the raylet's value, or the nearest that a container allows."""
    with contextlib.suppress(OSError, ValueError):
        own = Path("/proc/self/oom_score_adj")
        ancestor, scores = os.getpid(), [int(own.read_text())]
        for _ in range(2):  # with a runtime environment, a shell may be between the raylet and its worker
            ancestor = int((stat_fields(ancestor) or ["", "0"])[1])
            with contextlib.suppress(OSError):
                scores.append(int(Path(f"/proc/{ancestor}/oom_score_adj").read_text()))
        own.write_text(str(next((score for score in scores[1:] if score < scores[0]), scores[0])))


def raise_open_files_limit() -> None:
    """Raise the soft limit, often 1,024, to `OPEN_FILES_MAX` or the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, OPEN_FILES_MAX)), hard))


def wait_until_gone(process_ids: list[int], seconds: float) -> list[int]:
    """Wait up to `seconds` for the processes to end. Returns those that are still alive."""
    deadline = time.monotonic() + seconds
    left = [process_id for process_id in process_ids if process_lives(process_id)]
    while left and time.monotonic() < deadline:
        time.sleep(0.02)
        left = [process_id for process_id in left if process_lives(process_id)]
    return left


def stat_fields(process_id: int) -> list[str]:
    """The fields of /proc/<pid>/stat after the name, which may contain any character. Empty if the process is
    gone."""
    try:
        text = Path(f"/proc/{process_id}/stat").read_text()
    except OSError:
        return []
    return text.rpartition(")")[2].split()


def descendants(process_id: int) -> list[int]:
    """All processes below this one."""
    import psutil

    try:
        return [child.pid for child in psutil.Process(process_id).children(recursive=True)]
    except psutil.Error:
        return []


class Process:
    """A process handle that is safe against process id reuse. The caller must `close` it."""

    __slots__ = ("_started", "file", "id")

    def __init__(self, process_id: int) -> None:
        """Raises ProcessLookupError if the process has exited."""
        self.id = process_id
        self._started = process_started(process_id)
        self.file = _open_pidfd(process_id)
        """The pidfd, which becomes readable when the process ends. None if pidfds are unavailable."""
        if self.file is None and not self.lives:
            raise ProcessLookupError(f"process {process_id} is gone")

    @property
    def lives(self) -> bool:
        return process_lives(self.id, self._started)

    def kill(self) -> None:
        """Kill the process, unless it has already exited."""
        if self.lives:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.id, signal.SIGKILL)

    def close(self) -> None:
        """Close the pidfd. The process keeps running."""
        if self.file is not None:
            os.close(self.file)
            self.file = None


def _open_pidfd(process_id: int) -> int | None:
    try:
        return os.pidfd_open(process_id) if hasattr(os, "pidfd_open") else _call_pidfd_open(process_id)
    except ProcessLookupError:
        raise
    except OSError:
        return None


def _call_pidfd_open(process_id: int) -> int | None:
    """For a Python that was built for older kernels, such as conda's, which Ray's images use."""
    import ctypes

    system = os.uname()
    if system.sysname != "Linux" or system.machine not in ("x86_64", "aarch64"):
        return None
    file: int = ctypes.CDLL(None, use_errno=True).syscall(_PIDFD_OPEN, process_id, 0)
    if file < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open")
    return file


class ProcessWatch:
    """Waits for the end of watched processes, or for `wake`. One thread waits, any may wake it."""

    def __init__(self) -> None:
        self._poll = select.poll()
        self._wake_reader, self._wake_writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._poll.register(self._wake_reader, select.POLLIN)
        self._watched: dict[str, Process] = {}

    def watch(self, name: str, process_id: int) -> bool:
        """Watch a process under `name`, replacing any earlier one. Returns False if it is already gone."""
        self.forget(name)
        try:
            process = Process(process_id)
        except ProcessLookupError:
            return False
        self._watched[name] = process
        if process.file is not None:
            self._poll.register(process.file, select.POLLIN)
        return True

    def forget(self, name: str) -> None:
        """Stop watching this process, if it is watched."""
        process = self._watched.pop(name, None)
        if process is not None:
            if process.file is not None:
                self._poll.unregister(process.file)
            process.close()

    def wait(self, seconds: float) -> list[str]:
        """Wait up to `seconds`, and return the names whose processes ended. Each is reported once."""
        deadline = time.monotonic() + seconds
        while True:
            left = max(0.0, deadline - time.monotonic())
            has_to_poll = any(process.file is None for process in self._watched.values())
            pause = min(left, POLL_SECONDS) if has_to_poll else left
            ready = {file for file, _ in self._poll.poll(pause * 1000)}
            if self._wake_reader in ready:
                os.read(self._wake_reader, 4096)
            ended = [
                name
                for name, process in self._watched.items()
                if (not process.lives if process.file is None else process.file in ready)
            ]
            for name in ended:
                self.forget(name)
            if ready or ended or pause == left:
                return ended

    def wake(self) -> None:
        """End the current or the next `wait` early. Thread-safe."""
        with contextlib.suppress(BlockingIOError):  # The pipe is full of wake-ups already.
            os.write(self._wake_writer, b"x")
