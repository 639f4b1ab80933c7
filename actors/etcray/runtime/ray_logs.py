"""Bounds the logs of a Ray that etcray started.

Ray's own rotation limits one file, but not their number, which grows with every worker that is started. It
also sends a worker's output through a pipe, where the last lines before a crash can be lost.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from etcray_storage.protocol.limits import MIB

TRIM_SECONDS: Final = 60.0
FILE_BYTES_MAX: Final = 4 * MIB
"""A larger file is truncated, and its tail is saved as NAME.1."""
KEPT_BYTES: Final = 1 * MIB
TOTAL_BYTES_MAX: Final = 64 * MIB
FILES_MAX: Final = 2_000
"""Above either limit, the oldest files that no process has open are removed."""


def trim(session: Path, find_processes: Callable[[], Collection[int]]) -> None:
    """`session` is Ray's session directory. `find_processes` lists the processes that may write there."""
    files: list[tuple[float, int, str]] = []
    for folder, _, names in os.walk(os.path.realpath(session / "logs")):
        for path in (os.path.join(folder, name) for name in names):
            with suppress(OSError):
                if _used_bytes(os.lstat(path)) > FILE_BYTES_MAX:
                    _empty(path)
                status = os.lstat(path)
                files.append((status.st_mtime, _used_bytes(status), path))
    total, count = sum(size for _, size, _ in files), len(files)
    if total <= TOTAL_BYTES_MAX and count <= FILES_MAX:
        return
    in_use = _open_files(find_processes())
    for _, size, path in sorted(files):
        if (total > TOTAL_BYTES_MAX or count > FILES_MAX) and path not in in_use:
            with suppress(OSError):
                os.unlink(path)
                total, count = total - size, count - 1


def _used_bytes(status: os.stat_result) -> int:
    """The size on disk. A worker keeps its old offset in a truncated file, which makes the file sparse."""
    return min(status.st_size, status.st_blocks * 512)


def _empty(path: str) -> None:
    with open(path, "r+b", opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW)) as file:
        file.seek(-KEPT_BYTES, os.SEEK_END)
        end = file.read(KEPT_BYTES)
        file.truncate(0)  # first, in case the disk is full
    Path(f"{path}.1").write_bytes(end)


def _open_files(processes: Collection[int]) -> set[str]:
    found = set()
    for process in processes:
        with suppress(OSError):
            for descriptor in os.listdir(f"/proc/{process}/fd"):
                with suppress(OSError):
                    found.add(os.readlink(f"/proc/{process}/fd/{descriptor}"))
    return found
