"""Whoever reads a command's output may have enough of it."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

COMMAND = """
from etcray.cli.option_classes import Commands

app = Commands()

@app.command()
def tell(lines: int) -> None:
    for number in range(lines):
        print("line", number)

app()
"""


@pytest.mark.parametrize("lines", ["2", "100000"])
def test_a_reader_that_goes_away_ends_the_command_as_sigpipe_would(lines: str) -> None:
    told = subprocess.run(
        ["bash", "-c", '"$@" | true; echo "${PIPESTATUS[0]}"', "", sys.executable, "-c", COMMAND, lines],
        capture_output=True,
        text=True,
        check=True,
    )
    assert (told.stdout, told.stderr) == ("141\n", "")
