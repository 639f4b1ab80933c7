"""Atomic file replacement: write a temporary file, then rename it, so that a reader never sees a part.

The caller names the temporary file, because each directory has its own rule for recognizing one after a
crash. It must be on the same file system as the target.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from etcray_storage.files.file_errors import failure
from etcray_storage.files.syncing import fsync_path, sync_directory


@contextmanager
def replacing(path: Path, temporary: Path, *, durable: bool) -> Iterator[None]:
    """Replace `path` by `temporary`, which the block writes. If that fails, `temporary` is removed.

    With `durable`, the file is synced before the rename and its directory after it. Raises OSError."""
    try:
        yield
        if durable:
            fsync_path(temporary)
        os.replace(temporary, path)
    except BaseException:
        with suppress(OSError):
            temporary.unlink()
        raise
    if durable:
        fsync_path(path.parent)


def replace_file(path: Path, content: bytes, temporary: Path, *, durable: bool, mode: int = 0o600) -> None:
    """Replace `path` by a file with this content; see `replacing`."""
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode)
    with replacing(path, temporary, durable=durable), os.fdopen(descriptor, "wb") as file:
        file.write(content)


def publish(temporary: Path, path: Path) -> None:
    """Durably rename a file that is already written and synced. Raises as `file_errors.failure` does."""
    try:
        os.replace(temporary, path)
    except OSError as error:
        raise failure(f"rename {temporary}", error) from error
    sync_directory(path.parent)
