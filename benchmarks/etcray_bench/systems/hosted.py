"""A subprocess that takes commands: one JSON line on its standard input, one on its standard output.

`HostedProcess` is the parent's end, and `answer_lines` the child's. The child exits when its input closes, so
it never outlives its parent.
"""

from __future__ import annotations

import base64
import json
import os
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, TextIO

from etcray_bench.systems.system import SystemFailedError


class HostedProcess:
    """Runs `python -m MODULE ARGUMENTS` in its own session, so that Ctrl-C reaches only the parent.

    Its standard error goes to `log_path`. It runs in `directory`, by default the parent's. `prefix` is a
    command that executes it.
    """

    def __init__(
        self,
        module: str,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        log_path: Path,
        directory: Path | None = None,
        prefix: Sequence[str] = (),
    ) -> None:
        self._log_path = log_path
        self._lock = threading.Lock()
        with log_path.open("a") as log:
            self.process = subprocess.Popen(
                [*prefix, sys.executable, "-m", module, *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                env={**os.environ, **environment},
                cwd=directory,
                start_new_session=True,
            )

    def ask(self, do: str, **arguments: Any) -> dict[str, Any]:
        """Send a command, and return the response. Raises SystemFailedError for an error or an ended
        process."""
        with self._lock:
            assert self.process.stdin is not None
            try:
                self.process.stdin.write(json.dumps({"do": do, **arguments}) + "\n")
                self.process.stdin.flush()
            except OSError as error:
                raise self._ended() from error
            return self.read_response()

    def read_response(self) -> dict[str, Any]:
        """Read the next response. Raises SystemFailedError as `ask` does."""
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        if not line:
            raise self._ended()
        response: dict[str, Any] = json.loads(line)
        if "error" in response:
            raise SystemFailedError(response["error"])
        return response

    def _ended(self) -> SystemFailedError:
        lines = [line for line in self._log_path.read_text(errors="replace").splitlines() if line.strip()]
        last_error = lines[-1] if lines else "no output"
        return SystemFailedError(f"the cluster's process has ended: {last_error} (see {self._log_path})")

    def end_input(self, seconds_max: float) -> bool:
        """Close its pipes, and wait for it to exit. Returns False after `seconds_max`."""
        for pipe in (self.process.stdin, self.process.stdout):  # it may be blocked in writing a long answer
            assert pipe is not None
            with suppress(OSError):
                pipe.close()
        try:
            self.process.wait(seconds_max)
        except subprocess.TimeoutExpired:
            return False
        return True

    def close(self) -> None:
        """Reap the process and close its pipes, after it has ended or was killed."""
        self.process.wait()
        for pipe in (self.process.stdin, self.process.stdout):
            assert pipe is not None
            with suppress(OSError):  # flushing to an ended process fails
                pipe.close()


def packed(thing: object) -> str:
    """Pickle an object into a string that JSON can carry."""
    return base64.b64encode(pickle.dumps(thing)).decode()


def unpacked(text: str) -> Any:
    return pickle.loads(base64.b64decode(text))


def own_stdout() -> TextIO:
    """Reserve the standard output for responses, and redirect all other output to standard error."""
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    return answers


def send_response(answers: TextIO, thing: Mapping[str, Any]) -> None:
    answers.write(json.dumps(thing) + "\n")
    answers.flush()


def answer_lines(answers: TextIO, answer: Callable[[dict[str, Any]], Mapping[str, Any]]) -> None:
    """Respond to each command until the input ends. An exception of `answer` becomes an error response."""
    for line in sys.stdin:
        try:
            send_response(answers, answer(json.loads(line)))
        except Exception as error:
            send_error(answers, error)


def send_error(answers: TextIO, error: Exception) -> None:
    send_response(answers, {"error": f"{type(error).__name__}: {error}"})
