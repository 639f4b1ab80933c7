"""A cluster that is run by the `etcray` command, as an operator would."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from etcray_bench.failures import UnexpectedFailureError
from tests.stress.plan import Plan

COMMAND_SECONDS = 600
OWN_PROGRAM = (sys.executable, "-m", "etcray.cli")


class CommandError(Exception):
    """Its output."""


class Served:
    def __init__(self, program: Sequence[str], directory: Path, plan: Plan) -> None:
        self.directory = directory
        self._program = program
        self._plan = plan
        self.endpoints: list[str] = []

    def run(self, *arguments: object) -> str:
        environment = {**os.environ, "ETCRAY_RUN_DIR": str(self.directory / "run")}
        if self._program != OWN_PROGRAM:
            environment.pop("PYTHONPATH", None)
        command = [*self._program, *map(str, arguments)]
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            env=environment,
            cwd=self.directory,
            timeout=COMMAND_SECONDS,
        )
        if done.returncode:
            raise CommandError(f"etcray {arguments[0]}: {done.stdout[-2_000:]}{done.stderr[-2_000:]}")
        return done.stdout

    def start(self) -> None:
        """Only the first start gives `--nodes`: an unfinished replacement leaves one member more."""
        arguments = self._plan.arguments()
        if self.endpoints:
            arguments = [argument for argument in arguments if not argument.startswith("--nodes=")]
        self.run("up", "--detach", "--data-dir=data", "--listen=127.0.0.1:0", *arguments)
        self.endpoints = self.status()["endpoints"]

    def stop(self) -> None:
        self.run("down")

    def status(self) -> dict:
        """Raises CommandError unless it is ready."""
        return json.loads(self.run("status", "--json"))

    def check_members(self) -> None:
        """Also for a release that has no failure log."""
        if notes := sorted((self.directory / "data").rglob("last-failure.txt")):
            raise UnexpectedFailureError(f"{note}:\n{note.read_text()[-3_000:]}" for note in notes)
