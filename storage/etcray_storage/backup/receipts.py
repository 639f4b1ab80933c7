"""Receipts: what a copy of the history has read back from its backup locations.

A location cannot show what it has lost: an emptied bucket and an unmounted share look like new ones. The
receipts are therefore kept in the history's directory, in `backups.json`.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from etcray_storage.errors import DataDirectoryError, StorageCorruptError, StorageFullError
from etcray_storage.files import urls
from etcray_storage.history.manifest import RECEIPTS, read_checked, write_checked

FORMAT: Final = 1
LOCATIONS_MAX: Final = 16
"""The receipts of further locations are forgotten, the oldest first."""


class Receipt(msgspec.Struct, frozen=True, kw_only=True):
    """The newest backup that was found in one location."""

    location: str
    """The location's key, as `key_of` returns it."""
    generation: int = 0
    number: int = 1
    host: str = ""
    """The machine that found it; empty if all machines must see the same location."""
    warning: str = ""
    """The warning of an earlier release that other machines have backups too. It is reported until an
    operator takes the location over."""

    @property
    def position(self) -> tuple[int, int]:
        return self.generation, self.number


class _Content(msgspec.Struct, frozen=True):
    format: int
    receipts: tuple[Receipt, ...] = ()


def key_of(location: str) -> str:
    """The location without credentials and options, which may change."""
    return urls.without_options(location) if urls.scheme_of(location) else os.path.normpath(location)


class Receipts:
    """This class is thread-safe."""

    def __init__(self, directory: Path) -> None:
        """A damaged file counts as empty, and sets `damage`. Raises DataDirectoryError for a newer format."""
        self._path = directory / RECEIPTS
        self._lock = threading.RLock()
        self.damage = ""
        self.all: tuple[Receipt, ...] = ()
        try:
            content = msgspec.json.decode(read_checked(self._path), type=_Content)
        except FileNotFoundError:
            return
        except (OSError, StorageCorruptError, msgspec.MsgspecError) as error:
            self.damage = f"the record of earlier backups is lost: {error}"
            return
        if content.format > FORMAT:
            raise DataDirectoryError(
                f"{self._path} has format {content.format}, this version reads up to {FORMAT}: use a newer "
                "version of etcray"
            )
        self.all = content.receipts

    def of(self, location: str) -> Receipt | None:
        key = key_of(location)
        return next((one for one in self.all if one.location == key), None)

    def add(self, receipt: Receipt) -> None:
        """Replace the receipt of that location. Raises OperatingError if it cannot be stored; this process
        remembers it all the same."""
        with self._lock:
            if (known := self.of(receipt.location)) != receipt:
                self.all = (*(one for one in self.all if one is not known), receipt)[-LOCATIONS_MAX:]
                write_checked(self._path, _Content(FORMAT, self.all))

    def adopt(self, receipts: Iterable[Receipt]) -> None:
        """Add those that are later than the known ones. Their source still has them if the disk is full."""
        with self._lock:
            for receipt in receipts:
                if (known := self.of(receipt.location)) is None or known.position < receipt.position:
                    with suppress(StorageFullError):
                        self.add(receipt)
