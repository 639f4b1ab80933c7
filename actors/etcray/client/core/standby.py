"""Renews the leases of queue consumers from a second process, while their own process cannot.

A long call into C can hold the GIL, and blocking code an event loop, for longer than a lease's TTL. So a
process with such leases starts `standby_program`, and reports their deadlines to it through a pipe.
"""

from __future__ import annotations

import logging
import os
import pickle
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol

REPORT_SECONDS: Final = 0.25
IDLE_SECONDS: Final = 10.0
"""The program is ended after so long without a lease."""
PROGRAM: Final = os.path.join(os.path.dirname(__file__), "standby_program.py")


class _Lease(Protocol):
    id: int
    ttl: int
    deadline: float


class _Standby:
    """The parent process's handle of the standby process."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._leases: list[tuple[bytes, _Lease, Callable[[], bool]]] = []
        self._process: subprocess.Popen[bytes] | None = None

    def add(self, access: bytes, lease: _Lease, is_kept: Callable[[], bool]) -> None:
        with self._lock:
            if self._process is None:
                command = [sys.executable, "-P", PROGRAM, str(os.getpid()), *map(str, sys.path)]
                # A session of its own, so that Ctrl-C does not reach it.
                self._process = subprocess.Popen(
                    command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, start_new_session=True
                )
                threading.Thread(target=self._run, name="etcray-standby", daemon=True).start()
            self._leases.append((access, lease, is_kept))
            self._report()  # now: the caller may take the GIL next

    def _report(self) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        self._leases = [entry for entry in self._leases if entry[2]()]
        report = [(access, lease.id, lease.ttl, lease.deadline) for access, lease, _ in self._leases]
        with suppress(BrokenPipeError):  # `_run` sees that it has ended
            self._process.stdin.write(pickle.dumps(report))
            self._process.stdin.flush()

    def _run(self) -> None:
        process, used_at = self._process, time.monotonic()
        assert process is not None
        while True:
            time.sleep(REPORT_SECONDS)
            with self._lock:
                self._report()
                if self._leases:
                    used_at = time.monotonic()
                if process.poll() is not None or time.monotonic() - used_at > IDLE_SECONDS:
                    self._process = None
                    break
        if process.returncode is not None:
            _warn(f"it ended with status {process.returncode}")
        process.kill()
        process.communicate()


_standby = _Standby()


def guard(access: bytes, lease: _Lease, is_kept: Callable[[], bool]) -> None:
    """Have the lease renewed in this process's place, for as long as `is_kept()`."""
    try:
        _standby.add(access, lease, is_kept)
    except OSError as error:
        _warn(str(error))


def _warn(reason: str) -> None:
    logging.getLogger("etcray.client").warning(
        "no standby process renews queue leases (%s): a call that holds the GIL for their TTL loses them",
        reason,
    )


def _after_fork() -> None:
    global _standby
    _standby = _Standby()


os.register_at_fork(after_in_child=_after_fork)
