"""etcdctl commands that go on until they are interrupted: `watch`, `lock`, `elect`, `make-mirror`."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.etcd_tools import ETCDCTL_SECONDS_MAX, Etcdctl
from tests.waiting import wait_for

"""Looks, 0.02 s apart, before a wait is given up: far more than anything here takes."""


@dataclass(frozen=True)
class Background:
    """A command that runs beside the test."""

    process: subprocess.Popen[bytes]
    stdout: Path
    stderr: Path

    def output(self) -> str:
        return self.stdout.read_text()

    def lines(self) -> list[str]:
        return self.output().splitlines()

    def complaints(self) -> str:
        return self.stderr.read_text()

    def shows(self, expected: str) -> None:
        """Wait until exactly this has been printed."""
        self.wait_for(lambda output: output == expected)

    def wait_for(self, accepts: Callable[[str], bool]) -> None:
        wait_for(
            lambda: accepts(self.output()), lambda: f"{self.output()!r} and on stderr {self.complaints()!r}"
        )

    def say(self, line: str) -> None:
        """One line to its stdin."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n".encode())
        self.process.stdin.flush()

    def interrupt(self) -> None:
        """What Ctrl-C does; returns when the command has ended."""
        self.process.send_signal(signal.SIGINT)
        self.process.wait(ETCDCTL_SECONDS_MAX)


@contextmanager
def running(ctl: Etcdctl, directory: Path, *arguments: str) -> Iterator[Background]:
    """Start a command. What is left of it at the end is killed."""
    number = len(list(directory.glob("*.stdout")))
    stdout, stderr = directory / f"{number}.stdout", directory / f"{number}.stderr"
    with stdout.open("wb") as out, stderr.open("wb") as error:
        process = subprocess.Popen(
            [str(ctl.program), f"--endpoints={ctl.endpoint}", *arguments],
            stdin=subprocess.PIPE,
            stdout=out,
            stderr=error,
            env={**os.environ, "ETCDCTL_API": "3"},
        )
    try:
        yield Background(process, stdout, stderr)
    finally:
        process.kill()
        process.communicate()
