"""Measures of the test process that do not depend on which tests it has run before."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


@contextmanager
def memory_grows_by_less_than(mib: int) -> Iterator[None]:
    """Checks the peak of the resident memory, so memory that is freed within the block counts too."""
    Path("/proc/self/clear_refs").write_text("5")  # sets the peak to the current size
    before = _peak_mib()
    yield
    grown = _peak_mib() - before
    assert grown < mib, f"the test process grew by {grown} MiB, from {before} MiB"


def _peak_mib() -> int:
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) // 1024


def open_files_in(directory: Path | str) -> list[str]:
    """The name of a deleted file ends with " (deleted)"."""
    names = []
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):  # closed meanwhile
            names.append(os.readlink(link))
    return [name for name in names if Path(name).is_relative_to(directory)]
