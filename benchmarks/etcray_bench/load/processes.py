"""Several generator processes for one load: each runs a part, and this one collects their results.

They are plain subprocesses. `multiprocessing` would import the user's main script again in each of them.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection, Pipe, wait
from typing import Any, Final, Protocol, cast

import msgspec

from etcray_bench.load.errors import LoadError
from etcray_bench.load.result import Part, Progress

OnEdge = Callable[[], None]
OnProgress = Callable[[Progress], None]

CONNECTED: Final = "connected"
EDGE: Final = "edge"
_PROGRAM: Final = "from etcray_bench.load.processes import main; main()"


class Job(Protocol):
    """Runs every `parts`-th client of a load, as `run_part` does. It is pickled."""

    def __call__(
        self,
        part: int,
        parts: int,
        *,
        await_start: Callable[[], object] = ...,
        on_edge: OnEdge = ...,
        on_progress: OnProgress = ...,
    ) -> Part: ...


def run_parts(job: Job, parts: int, on_edge: OnEdge, on_progress: OnProgress) -> list[Part]:
    """Run all parts at the same time. Raises LoadError as soon as one fails, and ends the others."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path or os.getcwd() for path in sys.path)}
    pipes = []
    with ExitStack() as stack:
        for _ in range(parts):
            ours, theirs = Pipe()
            pipes.append(stack.enter_context(ours))
            with theirs:
                process = subprocess.Popen(
                    [sys.executable, "-P", "-c", _PROGRAM, str(theirs.fileno())],
                    pass_fds=[theirs.fileno()],
                    stdin=subprocess.DEVNULL,
                    env=environment,
                    start_new_session=True,  # Ctrl-C is for this process, which then kills them
                )
            stack.enter_context(process)
            stack.callback(process.kill)
        try:
            for part, pipe in enumerate(pipes):
                pipe.send((job, part, parts))
            return _collect(pipes, on_edge, on_progress)
        except (EOFError, ConnectionError):
            raise LoadError("a generator process ended before its work was done") from None


def _collect(pipes: Sequence[Connection[Any, Any]], on_edge: OnEdge, on_progress: OnProgress) -> list[Part]:
    connected = edges = 0
    parts: dict[int, Part] = {}
    progress: dict[int, Progress] = {}
    while len(parts) < len(pipes):
        for pipe in wait([pipe for number, pipe in enumerate(pipes) if number not in parts]):
            number = pipes.index(cast("Connection[Any, Any]", pipe))
            message = pipes[number].recv()
            if isinstance(message, Part):
                parts[number] = message
            elif isinstance(message, LoadError):
                raise message
            elif isinstance(message, Progress):
                progress[number] = message
                if number == 0:
                    on_progress(_together(list(progress.values())))
            elif message == CONNECTED:
                connected += 1
                for each in pipes if connected == len(pipes) else ():
                    each.send(CONNECTED)
            else:
                edges += 1
                # The first start and the last end enclose all of the measured time.
                if edges in (1, 2 * len(pipes)):
                    on_edge()
    return [parts[number] for number in sorted(parts)]


def _together(reports: Sequence[Progress]) -> Progress:
    return msgspec.structs.replace(
        reports[0],
        operations=sum(report.operations for report in reports),
        operations_per_second=sum(report.operations_per_second for report in reports),
        p99_ms=max(report.p99_ms for report in reports),
        failures=sum(report.failures for report in reports),
    )


def main() -> None:
    """A generator process. It sends the edges of its measured time, its progress, and last its part or its
    error. It then stays until it is killed or its parent ends, so that its CPU time can still be read."""
    pipe: Connection[Any, Any] = Connection(int(sys.argv[1]))

    def await_start() -> None:
        pipe.send(CONNECTED)
        pipe.recv()

    with suppress(EOFError, ConnectionError):
        job, part, parts = pipe.recv()
        try:
            outcome = job(
                part, parts, await_start=await_start, on_edge=lambda: pipe.send(EDGE), on_progress=pipe.send
            )
        except LoadError as error:
            outcome = error
        sys.stdout.flush()  # what a workload printed
        pipe.send(outcome)
        pipe.recv()
