"""The list of files that etcray wrote in a backup directory. Only these are ever removed.

A name is recorded before its file is created and forgotten after the file is removed, so an interruption
leaves nothing unrecorded. Parts that a manifest names are recorded too, which covers directories from before
this list existed. If the list is lost, unused files stay behind; nothing else is affected.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import msgspec

from etcray_storage.backup.directories import Directory
from etcray_storage.errors import StorageCorruptError
from etcray_storage.history.manifest import PARTS

NAME: Final = "etcray-files.json"
ALL_NUMBERS: Final = 10**8

_REMOVABLE: Final = re.compile(rf"{PARTS}/(\d{{8}})-\d+-\d+\.(?:parquet|new)|backup-(\d{{8}})\.json\.new")


class _Content(msgspec.Struct, frozen=True):
    files: list[str]


class Inventory:
    """Paths are relative to the directory. The caller holds the directory's lock."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        try:
            self._files = set(msgspec.json.decode(directory.read(NAME), type=_Content).files)
        except (FileNotFoundError, StorageCorruptError, msgspec.MsgspecError):
            self._files = set()

    def create(self) -> None:
        """Write the list even if it is empty: in an object store, a directory exists only with a file."""
        self._directory.write(NAME, _Content(sorted(self._files)))

    def add(self, files: Iterable[str]) -> None:
        """Durable on return. Names that an earlier backup recorded but never created are forgotten."""
        self._save(self._existing() | set(files))

    def remove_all_but(self, needed: set[str], below: int = ALL_NUMBERS) -> None:
        """Remove the recorded files that are not `needed`. Files of backups numbered `below` or higher stay,
        and stay recorded."""
        unused = filter(None, map(_REMOVABLE.fullmatch, self._existing() - needed))
        numbers = {match[0]: int(match[1] or match[2]) for match in unused}
        self._directory.remove(name for name, number in numbers.items() if number < below)
        self._save(self._files & needed | {name for name, number in numbers.items() if number >= below})

    def _existing(self) -> set[str]:
        parts = {f"{PARTS}/{name}" for name in self._directory.entries(PARTS)}
        return self._files & (parts if self._directory.is_remote else parts | set(self._directory.entries()))

    def _save(self, files: set[str]) -> None:
        if files != self._files:
            self._files = files
            self.create()
