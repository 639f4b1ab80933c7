"""Runs the command of `etcray lock` so that it also stops if etcray is killed.

A small process, the *guard*, stands between them and has a socket to etcray. It sends the command's outcome
there. When etcray dies, the socket closes, and the guard stops the command with all its descendants. The
kernel's signal on a parent's death would reach only the command, and not what a shell script has started.

The guard blocks the signals that reach a whole process group, so that it is the last to end.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, Self

from etcray.cli.keys.process_tree import ProcessTree
from etcray.errors import OptionsError

POLL_SECONDS: Final = 0.1
LOST_KILL_SECONDS: Final = 0.5
"""The time between SIGTERM and SIGKILL when the lock is lost, or nobody renews it."""
OUTCOME_BYTES_MAX: Final = 65_536
GROUP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


class GuardedCommand:
    """A command below a guard in `tree`. Use it in `with`, and stop the tree inside that block."""

    def __init__(self, tree: ProcessTree) -> None:
        self._tree = tree
        self._line, self._guards_line = socket.socketpair()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self._line.close()
        self._guards_line.close()

    def start(self, command: list[str], environment: Mapping[str, str]) -> None:
        descriptor = self._guards_line.fileno()
        guard = [sys.executable, "-P", "-m", __name__, str(descriptor), *command]
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, GROUP_SIGNALS)  # the guard inherits that
        try:
            self._tree.start(guard, environment, pass_fds=[descriptor])
        finally:
            self._guards_line.close()
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)

    def wait(self, seconds: float) -> int | None:
        """As `ProcessTree.wait`. Raises OptionsError if the command cannot be started."""
        if not _is_readable(self._line, seconds):
            return None
        if not (sent := self._line.recv(OUTCOME_BYTES_MAX)):  # the guard has died
            return -signal.SIGKILL
        outcome: int | str = json.loads(sent)
        if isinstance(outcome, str):
            raise OptionsError(outcome)
        return outcome


def _is_readable(line: socket.socket, seconds: float) -> bool:
    return bool(select.select([line], [], [], seconds)[0])


def _report(line: socket.socket, outcome: int | str) -> None:
    with suppress(OSError):  # etcray has died
        line.sendall(json.dumps(outcome).encode())


def _is_stopping() -> bool:
    return signal.SIGTERM in signal.sigpending()


def _guard(line: socket.socket, command: list[str]) -> None:
    """etcray sends nothing, so `line` is readable only when it is closed."""
    if _is_stopping() or _is_readable(line, 0):
        return
    with ProcessTree() as tree:
        try:
            tree.start(command, os.environ, unblocked=GROUP_SIGNALS)
        except OptionsError as error:
            _report(line, str(error))
            return
        code = None
        while code is None and not _is_readable(line, 0):
            code = tree.wait(POLL_SECONDS)
        if code is not None:
            _report(line, code)
            if code >= 0 and not _is_stopping():
                return
        # etcray stops what is left, unless it dies first.
        while tree.has_processes():
            if _is_readable(line, POLL_SECONDS):
                tree.stop(lambda: LOST_KILL_SECONDS)
                return


if __name__ == "__main__":
    _guard(socket.socket(fileno=int(sys.argv[1])), sys.argv[2:])
