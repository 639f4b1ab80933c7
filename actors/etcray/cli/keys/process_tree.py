"""Runs a command, and stops it together with every process that it has started.

The command stays in this process group, so the terminal, Ctrl-C, Ctrl-Z and pipelines work as without etcray.
Its processes are found by their parents instead. On Linux this process adopts the orphans among them, so
neither a double fork nor a new session hides one.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, Self

from etcray.errors import OptionsError

POLL_SECONDS: Final = 0.02
_PR_SET_CHILD_SUBREAPER: Final = 36


class ProcessTree:
    """One command and its descendants. Use it in `with`, in the main thread."""

    def __init__(self) -> None:
        self._command: subprocess.Popen[bytes] | None = None
        self._unrelated = {pid for pid, parent in _processes() if parent == os.getpid()}
        """Children from before the command, such as those of a shell that ran etcray with `exec`."""

    def __enter__(self) -> Self:
        _adopt_orphans(True)
        return self

    def __exit__(self, *_error: object) -> None:
        _adopt_orphans(False)

    def start(
        self,
        command: list[str],
        environment: Mapping[str, str],
        *,
        pass_fds: Sequence[int] = (),
        unblocked: Sequence[int] = (),
    ) -> None:
        """Only a process without threads may name signals to be `unblocked` in the command."""
        unblock = partial(signal.pthread_sigmask, signal.SIG_UNBLOCK, unblocked) if unblocked else None
        try:
            self._command = subprocess.Popen(command, env=environment, pass_fds=pass_fds, preexec_fn=unblock)
        except OSError as error:
            raise OptionsError(f"{command[0]}: {error.strerror}") from error

    def wait(self, seconds: float) -> int | None:
        """The command's return code, or None if it still runs after `seconds`."""
        assert self._command is not None
        with suppress(subprocess.TimeoutExpired):
            return self._command.wait(seconds)
        if sys.platform == "linux":  # an adopted orphan stays a zombie until it is waited for
            while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                if ended.si_pid == self._command.pid:
                    break
                os.waitpid(ended.si_pid, 0)
        return None

    def has_processes(self) -> bool:
        return bool(self._living([]))

    def stop(self, grace_seconds: Callable[[], float]) -> None:
        """Send SIGTERM to all, and SIGKILL to those that outlast the grace period. Returns when they have
        ended, except those of another user. A further signal to this process does not cut that short."""
        numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        handlers = [signal.signal(number, signal.SIG_IGN) for number in numbers]
        try:
            start, living = time.monotonic(), self._living([])
            _send(living, signal.SIGTERM)
            while living and time.monotonic() - start < grace_seconds():
                time.sleep(POLL_SECONDS)
                living = self._living(living)
            while _send(living := self._living(living), signal.SIGKILL):
                time.sleep(POLL_SECONDS)
            if self._command is not None:
                self._command.poll()
        finally:
            for number, handler in zip(numbers, handlers, strict=True):
                signal.signal(number, handler)

    def _living(self, known: list[int]) -> list[int]:
        """The processes, parents first. Where orphans are not adopted, `known` keeps track of them."""
        parents = dict(_processes())
        children = defaultdict(list)
        for pid, parent in parents.items():
            children[parent].append(pid)
        found = [pid for pid in children.pop(os.getpid(), []) if pid not in self._unrelated]
        found += [pid for pid in known if pid in parents]
        for pid in found:
            found += children.pop(pid, [])
        return list(dict.fromkeys(found))


def _adopt_orphans(is_on: bool) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (is_on, 0, 0, 0)))


def _processes() -> Iterator[tuple[int, int]]:
    """The id of each live process, and that of its parent."""
    if sys.platform == "linux":
        for name in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError, ValueError):  # it has just ended
                state, parent, *_ = Path("/proc", name, "stat").read_bytes().rpartition(b")")[2].split()
                if state != b"Z":
                    yield int(name), int(parent)
    else:
        with subprocess.Popen(["ps", "-A", "-o", "pid=,ppid=,stat="], stdout=subprocess.PIPE) as ps:
            rows = [line.split() for line in ps.communicate()[0].splitlines()]
        yield from (
            (int(row[0]), int(row[1])) for row in rows if row[2][:1] != b"Z" and int(row[0]) != ps.pid
        )


def _send(pids: list[int], number: int) -> bool:
    """Returns whether any of the processes was still there, apart from those of another user."""
    was_any = False
    for pid in pids:
        with suppress(PermissionError):
            with suppress(ProcessLookupError):  # it may have left a child, so it counts
                os.kill(pid, number)
            was_any = True
    return was_any
