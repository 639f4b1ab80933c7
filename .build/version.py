"""The version of a build, such as 0.3.20270109101221+g6536c051: the commit's time in UTC, and its hash.

pip keeps an installed package unless the version differs, so every commit needs its own. The time is known in
a shallow clone and without tags, where the number of commits is not. An sdist has its version in PKG-INFO,
which hatchling reads in place of this file.
"""

from __future__ import annotations

import subprocess
import time
from contextlib import suppress
from pathlib import Path

SERIES = "0.4"
"""The version that the changelog's newest section describes."""

ARCHIVED = "$Format:%ct %H$"
"""`git archive` fills this in; see .gitattributes."""

SOURCES = ("actors", "storage", "benchmarks")


def _git(root: Path, *arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, check=True).stdout


def _origin(root: Path) -> tuple[float, str]:
    """The time of the sources, and their label."""
    if not ARCHIVED.startswith("$"):
        seconds, commit = ARCHIVED.split()
        return int(seconds), f"g{commit[:8]}"
    if (root / ".git").exists():  # not that of another project, into which the sources were copied
        with suppress(OSError, subprocess.CalledProcessError):
            seconds, commit = _git(root, "log", "-1", "--no-show-signature", "--format=%ct %H").split()
            is_edited = _git(root, "--no-optional-locks", "status", "--porcelain", "--", *SOURCES)
            return int(seconds), f"g{commit[:8]}{'.edited' if is_edited else ''}"
    return max(path.stat().st_mtime for top in SOURCES for path in (root / top).rglob("*.py")), "nogit"


def version() -> str:
    seconds, label = _origin(Path(__file__).resolve().parents[1])
    return f"{SERIES}.{time.strftime('%Y%m%d%H%M%S', time.gmtime(seconds))}+{label}"
