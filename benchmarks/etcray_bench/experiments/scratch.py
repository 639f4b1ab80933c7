"""Temporary directories that the next run removes if their own run was killed."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from etcray_storage.files.locks import take_lock

LOCK: Final = f"etcray-experiment-{os.uname().nodename}.lock"
"""It marks a directory as one of these. It names the host, because a shared disk may not share locks."""


@contextmanager
def directory_in(parent: Path | None, prefix: str) -> Iterator[Path]:
    """None stands for the system's temporary directory."""
    _remove_abandoned(parent or Path(tempfile.gettempdir()), prefix)
    with (
        tempfile.TemporaryDirectory(prefix=prefix, dir=parent, ignore_cleanup_errors=True) as name,
        Path(name, "new.lock").open("w") as lock,
    ):
        with suppress(OSError):  # without locks, the directory stays unmarked
            take_lock(lock.fileno())
            os.rename(lock.name, Path(name, LOCK))
        yield Path(name)


def _remove_abandoned(parent: Path, prefix: str) -> None:
    for directory in parent.glob(f"{prefix}*"):
        with suppress(OSError):
            if directory.lstat().st_uid != os.geteuid():
                continue
            with (directory / LOCK).open("r+") as lock:
                if take_lock(lock.fileno()):
                    shutil.rmtree(directory, ignore_errors=True)
