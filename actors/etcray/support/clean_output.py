"""Keeps what Ray prints out of a command's standard output, which other programs parse."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from traceback import walk_stack
from typing import Any, TextIO, cast


class _Diverting:
    def __init__(self, output: TextIO) -> None:
        self._output = output

    def write(self, text: str) -> int:
        # Check the whole stack, because Ray may replace `print` with a function of its own.
        modules = (frame.f_globals.get("__name__", "") for frame, _ in walk_stack(sys._getframe(1)))
        is_thread_of_ray = all(module.startswith("ray.") or module == "threading" for module in modules)
        return (sys.stderr if is_thread_of_ray else self._output).write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._output, name)


@contextmanager
def ray_messages_on_stderr() -> Iterator[None]:
    """Ray prints worker and node deaths to every driver's `sys.stdout`, even with `log_to_driver=False`."""
    if sys.stdout is None:  # it was closed when the process started
        yield
        return
    with redirect_stdout(cast(TextIO, _Diverting(sys.stdout))):
        yield


def hide_grpc_exit_error() -> None:
    """A command registers this with `atexit` before it joins Ray, so that it runs after Ray's own handlers.

    With Ray's TLS, gRPC waits in a C exit handler for a shutdown that never comes, and logs that as an error.
    `GRPC_VERBOSITY=NONE` would also hide why a handshake fails. Python's standard error stays as it is."""
    has_tls = os.environ.get("RAY_USE_TLS", "0").lower() in ("1", "true")
    if has_tls and "ray" in sys.modules and sys.stderr is not None:
        sys.stderr.flush()
        sys.stderr = os.fdopen(os.dup(2), "w", buffering=1, errors="backslashreplace")
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
