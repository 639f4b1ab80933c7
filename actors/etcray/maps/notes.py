"""Prints notes about a job. They are not in `errors`, because a program that has run since before an upgrade
has that module of its own release, and imports the others with its first job."""

from __future__ import annotations

import sys


def tell(name: str, text: str) -> None:
    """Unlike a warning, a note shows each time, and no filter makes it an error."""
    sys.stderr.write(f"map {name!r}: {text}\n")
