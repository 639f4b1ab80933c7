"""Both ends of the pipe through which the child of `etcray up --detach` reports its start.

The child sends one JSON object a line: any number of `Progress`, and then `Serving` or `Failed`. If the pipe
ends before that, the child has crashed or was stopped, and only its log can say why.
"""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from etcray.errors import ClusterError, NotReadyError, OptionsError
from etcray.runtime import run_file
from etcray_storage.errors import OperatingError

PIPE_VARIABLE: Final = "_ETCRAY_PARENT_PIPE"
"""Gives the child the descriptor of its end."""
LOG_LINES_MAX: Final = 20
"""How many lines of a crashed child's log are shown."""


class Progress(msgspec.Struct, frozen=True, tag=True):
    line: str


class Serving(msgspec.Struct, frozen=True, tag=True):
    endpoints: tuple[str, ...]


class Failed(msgspec.Struct, frozen=True, tag=True):
    message: str
    is_usage: bool


Report = Progress | Serving | Failed


# --- in the child -----------------------------------------------------------------------------


class Parent:
    """The command that waits for this process. Without a pipe there is none, and reports are dropped."""

    def __init__(self, pipe: BinaryIO | None = None) -> None:
        self._pipe = pipe

    def show(self, line: str) -> None:
        self._send(Progress(_encodable(line)))

    def finish(self, result: Serving | Failed) -> None:
        self._send(result)
        self._pipe = None

    def _send(self, report: Report) -> None:
        if (pipe := self._pipe) is not None:
            with suppress(BrokenPipeError):  # the cluster does not depend on a parent that was killed
                pipe.write(msgspec.json.encode(report) + b"\n")


NO_PARENT: Final = Parent()


def _encodable(text: str) -> str:
    """A path need not be UTF-8."""
    return text.encode(errors="backslashreplace").decode()


@contextmanager
def reporting() -> Iterator[Parent]:
    """Yield this process's parent, which also gets the block's logged warnings and its error."""
    if not (descriptor := os.environ.pop(PIPE_VARIABLE, "")):
        yield NO_PARENT
        return
    os.set_inheritable(int(descriptor), False)  # or Ray's processes could keep the pipe open after a crash
    with open(int(descriptor), "wb", buffering=0) as pipe:
        parent, logger = Parent(pipe), logging.getLogger("etcray")

        def forward(record: logging.LogRecord) -> bool:
            parent.show(record.getMessage())
            return True

        logger.addFilter(forward)  # a handler would replace the default one, which writes to the log
        try:
            yield parent
        except (ClusterError, OperatingError) as error:
            parent.finish(Failed(_encodable(str(error)), is_usage=isinstance(error, OptionsError)))
            raise
        finally:
            logger.removeFilter(forward)


# --- in the parent ----------------------------------------------------------------------------


def start(command: list[str], log: Path) -> tuple[int, tuple[str, ...]]:
    """Run the command in a new session, and copy its progress to standard error. Returns its process ID and
    its endpoints once it serves. There is no timeout here, because the child has one.

    If the child fails, this raises OptionsError or NotReadyError, for the same exit code."""
    reading, writing = os.pipe()
    with open(reading, "rb") as reports:
        with open(writing, "wb"), open(log, "ab", opener=run_file.for_owner) as output:
            log_start = output.tell()
            child = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=[writing],
                start_new_session=True,
                env={**os.environ, "PYTHONUNBUFFERED": "1", PIPE_VARIABLE: str(writing)},
            )
        try:
            result = _result_of(reports)
        except BaseException:  # includes Ctrl-C, which does not reach the child's session
            child.send_signal(signal.SIGINT)
            child.wait()
            raise
    if isinstance(result, Serving):
        child.returncode = 0  # the child outlives this process, so its exit code is never collected
        return child.pid, result.endpoints
    child.wait()
    if result is None:
        raise NotReadyError(_describe_end(child.returncode, log, log_start))
    raise OptionsError(result.message) if result.is_usage else NotReadyError(result.message)


def _result_of(reports: Iterable[bytes]) -> Serving | Failed | None:
    decoder = msgspec.json.Decoder(Report)
    for line in reports:
        if not line.endswith(b"\n"):  # the child was killed while it wrote
            break
        report: Report = decoder.decode(line)
        if not isinstance(report, Progress):
            return report
        print(report.line, file=sys.stderr, flush=True)
    return None


def _describe_end(exit_code: int, log: Path, log_start: int) -> str:
    ended = f"the background process ended with exit code {exit_code}"
    with suppress(OSError), log.open(errors="replace") as file:
        file.seek(log_start)
        if last := "".join(deque(file, maxlen=LOG_LINES_MAX)).strip():
            return f"{ended}. Its log ends with:\n{last}"
    return ended
