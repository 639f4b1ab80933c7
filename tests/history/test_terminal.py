"""What people's values do to a terminal: nothing."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import redirect_stdout
from pathlib import Path

import pyarrow as pa
import pytest

from etcray.cli import output
from etcray.cli.history import tables
from etcray.support.terminal import harmless, say

HOSTILE = "\x1b]0;title\x07\x1b[2J\x9b1mé\r"


def shown_by(command: Callable[[], None]) -> str:
    """What a terminal is sent."""
    master, slave = os.openpty()
    try:
        with os.fdopen(slave, "w", encoding="utf-8") as screen, redirect_stdout(screen):
            command()
            screen.flush()
            return os.read(master, 65536).decode().replace("\r\n", "\n")
    finally:
        os.close(master)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("two\nlines\tof text\r\n", "two\nlines\tof text\r\n"),
        ("äöü 😀 👩‍👩‍👧 \\x1B", "äöü 😀 👩‍👩‍👧 \\x1B"),
        (HOSTILE, "\\x1B]0;title\\x07\\x1B[2J\\x9B1mé\\x0D"),
        ("a\u202eb\u2066", "a\\u202Eb\\u2066"),
        (b"\xff\x9b".decode(errors="surrogateescape"), "\\xFF\\x9B"),
    ],
)
def test_what_a_terminal_would_obey_is_written_out(text: str, shown: str) -> None:
    assert harmless(text) == shown


def test_keys_and_values_are_harmless_on_a_terminal() -> None:
    lines = [b"key\x1b[8m", f"{HOSTILE}.".encode(), b"\xff\x00"]
    assert shown_by(lambda: output.print_lines(lines)) == f"key\\x1B[8m\n{harmless(HOSTILE)}.\n\\xFF\\x00\n"


def test_json_is_harmless_and_means_the_same() -> None:
    shown = shown_by(lambda: output.print_json({"value": HOSTILE}))
    assert (json.loads(shown), harmless(shown)) == ({"value": HOSTILE}, shown)


@pytest.mark.parametrize("output_format", ["table", "csv", "json"])
def test_answers_are_harmless(output_format: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "dumb")  # no colours
    shown = shown_by(lambda: tables.write(pa.table({"\x1b[8m": [HOSTILE]}), output_format, None))
    assert harmless(shown) == shown
    assert "title" in shown


def test_lines_and_errors_are_harmless() -> None:
    assert shown_by(lambda: say(f"Error: {HOSTILE}.")) == f"Error: {harmless(HOSTILE)}.\n"


def test_in_a_file_the_bytes_are_exact(tmp_path: Path) -> None:
    path = tmp_path / "out"
    with path.open("w", encoding="utf-8", newline="") as file, redirect_stdout(file):
        output.print_lines([HOSTILE.encode(), b"\xff\x00"])
        tables.write(pa.table({"a": [HOSTILE]}), "csv", None)
        say(HOSTILE)
    assert path.read_bytes() == b'%b\n\xff\x00\na\n"%b"\n%b\n' % ((HOSTILE.encode(),) * 3)
