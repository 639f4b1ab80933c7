"""Which version of etcray this process runs."""

from __future__ import annotations

import re
from importlib import metadata
from typing import Final

OLDEST_PEER: Final = (0, 3, 20270109101221)
"""The version of 6536c051, the oldest release whose processes may run beside this one's."""
_NUMBERS: Final = re.compile(r"(\d+)\.(\d+)\.(\d{14})\b")


def installed() -> str:
    """The version that a new process would run."""
    try:
        return metadata.version("etcray")
    except metadata.PackageNotFoundError:  # sources on the path, as in a job's working directory
        return "unknown"


VERSION: Final = installed()
"""Read at import, because an upgrade replaces the installed distribution under running processes."""


def is_too_old(version: str) -> bool:
    """A version without the time of a commit says nothing. Nor does this process's own, because an editable
    install keeps the number that it had when it was installed."""
    found = _NUMBERS.match(version)
    return version != VERSION and found is not None and tuple(map(int, found.groups())) < OLDEST_PEER
