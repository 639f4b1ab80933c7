"""A disk that somebody else can fill: a small filesystem in memory."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcray_storage.files.disk_space import free_bytes
from etcray_storage.protocol.limits import MIB


@contextmanager
def small_disk(mount: Path, size_mib: int) -> Iterator[Path]:
    """Skips the test for everybody but root."""
    mount.mkdir()
    made = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "tmpfs", str(mount)],
        capture_output=True,
        check=False,
    )
    if made.returncode != 0:
        pytest.skip("only root may mount a filesystem")
    try:
        yield mount
    finally:
        subprocess.run(["umount", "--lazy", str(mount)], check=True)


def fill(disk: Path, leave: int) -> None:
    """Somebody else fills the disk, all at once, and whatever becomes free in between."""
    with (disk / "filler").open("ab", buffering=0) as file, contextlib.suppress(OSError):
        while free_bytes(disk) > leave:
            file.write(bytes(min(MIB, free_bytes(disk) - leave)))
