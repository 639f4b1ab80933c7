"""Which version of etcray this process runs."""

from __future__ import annotations

from importlib import metadata
from typing import Final


def installed() -> str:
    """The version that a new process would run."""
    try:
        return metadata.version("etcray")
    except metadata.PackageNotFoundError:  # sources on the path, as in a job's working directory
        return "unknown"


VERSION: Final = installed()
"""Read at import, because an upgrade replaces the installed distribution under running processes."""
