"""The list of files that etcray wrote in a backup directory. Only these are ever removed.

A name is recorded before its file is created and forgotten after the file is removed, so an interruption
leaves nothing unrecorded. Retention also records the parts of the manifests that it removes, which covers
directories from before this list existed. If the list is lost, unused files stay behind.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import cached_property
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

    @cached_property
    def _files(self) -> set[str]:
        if NAME in self._directory.entries():
            with suppress(FileNotFoundError, StorageCorruptError, msgspec.MsgspecError):
                return set(msgspec.json.decode(self._directory.read(NAME), type=_Content).files)
        return set()

    def create(self) -> None:
        """Write the list even if it is empty: in an object store, a directory exists only with a file."""
        self._directory.write(NAME, _Content(sorted(self._files)))

    def add(self, files: set[str]) -> None:
        """The record is durable when this returns. Names that an earlier backup recorded but never created
        are forgotten."""
        if not files <= self._files:
            self._save(self._files & self._listed() | files)

    def remove_all_but(self, needed: set[str], below: int = ALL_NUMBERS) -> None:
        """Remove the recorded files that are not `needed`. Files of backups numbered `below` or higher stay,
        and stay recorded."""
        unused = filter(None, map(_REMOVABLE.fullmatch, self._listed() - needed))
        numbers = {match[0]: int(match[1] or match[2]) for match in unused if match[0] in self._files}
        if numbers or not self._directory.is_remote:  # in an object store, reading the list costs requests
            self._directory.remove(name for name, number in numbers.items() if number < below)
            self._save(self._files & needed | {name for name, number in numbers.items() if number >= below})

    def _listed(self) -> set[str]:
        return {*(f"{PARTS}/{name}" for name in self._directory.entries(PARTS)), *self._directory.entries()}

    def _save(self, files: set[str]) -> None:
        if files != self._files:
            self._files = files
            self.create()
