"""Asks a supervisor for its status in a child process, which can be killed at any time.

A thread cannot do that: `ray.init` holds the GIL while it waits for a frozen raylet. The child pickles each
step that it has reached, and then the outcome, to its standard output.
"""

from __future__ import annotations

import ast
import os
import pickle
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from importlib import import_module
from itertools import chain
from typing import Final, Literal

from etcray.errors import ClusterError, RayError
from etcray.operations import listing
from etcray.protocol.status import ClusterStatus
from etcray.runtime import ray_connection, ray_settings

SECONDS_MAX: Final = 30
"""The child ends after this time even if its parent was killed."""

Step = Literal["imported", "joined"] | ClusterStatus | ClusterError


class Question:
    """Without a name, Ray decides which cluster is meant. Without a Ray to join, no child is needed."""

    def __init__(self, name: str | None, address: str | None, *, has_ray: bool) -> None:
        self._child: subprocess.Popen[bytes] | None = None
        if has_ray and _needs_child():
            command = [sys.executable, "-P", "-m", __name__, repr((name, address))]
            self._child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, start_new_session=True
            )
        self.steps = _steps(name, address) if self._child is None else _steps_of(self._child)

    def close(self) -> None:
        if self._child is not None:
            self._child.kill()
            self._child.wait()


def _needs_child() -> bool:
    """A child would not know the Ray that this process is connected to."""
    return not ray_connection.is_connected()


def _steps(name: str | None, address: str | None) -> Iterator[Step]:
    from etcray.cluster import Cluster

    try:
        with closing(Cluster.connect(listing.only_name(address) if name is None else name, address)) as found:
            yield "joined"
            status = found.status()
        yield status
    except ClusterError as error:
        yield error


def _steps_of(child: subprocess.Popen[bytes]) -> Iterator[Step]:
    assert child.stdout is not None
    with child.stdout:
        try:
            step: Step = pickle.load(child.stdout)
            while isinstance(step, str):
                yield step
                step = pickle.load(child.stdout)
        except (EOFError, pickle.UnpicklingError):
            step = RayError(f"the process that joins Ray ended with code {child.wait()}")
    yield step


def _main() -> None:
    signal.alarm(SECONDS_MAX + 1)
    with open(os.dup(1), "wb") as parent:
        os.dup2(2, 1)  # Ray prints there
        import_module("etcray.cluster")
        ray_settings.import_ray()
        for step in chain(["imported"], _steps(*ast.literal_eval(sys.argv[1]))):
            pickle.dump(step, parent)
            parent.flush()
    os._exit(0)


if __name__ == "__main__":
    _main()
