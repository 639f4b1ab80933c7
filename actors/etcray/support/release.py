"""Which version of etcray this process runs."""

from __future__ import annotations

from importlib import metadata
from typing import Final


def _installed() -> str:
    try:
        return metadata.version("etcray")
    except metadata.PackageNotFoundError:  # sources on the path, as in a job's working directory
        return "unknown"


VERSION: Final = _installed()
"""Read at import, because an upgrade replaces the installed distribution under running processes."""
