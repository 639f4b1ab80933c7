"""The list of files that etcray wrote in a backup directory. Only these are ever removed.

A name is recorded before its file is created and forgotten after the file is removed, so an interruption
leaves nothing unrecorded. Parts that a manifest names are recorded too, which covers directories from before
this list existed. If the list is lost, unused files stay behind; nothing else is affected.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from etcray_storage.engine import translated
from etcray_storage.errors import StorageCorruptError
from etcray_storage.files.syncing import sync_directory
from etcray_storage.history.manifest import PARTS, read_checked, write_checked

NAME: Final = "etcray-files.json"

_REMOVABLE: Final = re.compile(rf"{PARTS}/\d{{8}}-\d+-\d+\.(parquet|new)|backup-\d{{8}}\.json\.new")


class _Content(msgspec.Struct, frozen=True):
    files: list[str]


class Inventory:
    """Paths are relative to the directory. The caller holds the directory's lock."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        with translated(f"read {directory / NAME}"):
            try:
                self._files = set(msgspec.json.decode(read_checked(directory / NAME), type=_Content).files)
            except (FileNotFoundError, StorageCorruptError, msgspec.MsgspecError):
                self._files = set()

    def add(self, files: Iterable[str]) -> None:
        """Durable on return. Names that an earlier backup recorded but never created are forgotten."""
        self._save({name for name in self._files if (self._directory / name).exists()} | set(files))

    def remove_all_but(self, needed: set[str]) -> None:
        with translated(f"clean {self._directory}"):
            for name in filter(_REMOVABLE.fullmatch, self._files - needed):
                (self._directory / name).unlink(missing_ok=True)
        sync_directory(self._directory / PARTS)
        self._save(self._files & needed)

    def _save(self, files: set[str]) -> None:
        if files != self._files:
            write_checked(self._directory / NAME, _Content(sorted(files)))
            self._files = files
