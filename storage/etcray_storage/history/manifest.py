"""The manifest: the list of the history's files. Files that it does not list are removed.

It is the only file that is ever replaced, by rename, so a change that touches several files is atomic. Its
last line is a checksum of the rest.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import msgspec
from zlib_ng import zlib_ng as zlib

from etcray_storage.errors import DataDirectoryError, StorageCorruptError
from etcray_storage.files.atomic import publish
from etcray_storage.files.engine import translated
from etcray_storage.files.syncing import sync_file
from etcray_storage.history.erasures import Erasure
from etcray_storage.history.horizons import Horizons
from etcray_storage.history.rows import Compaction, Gap

FORMAT: Final = 3
"""Format 2 added erasures, and with them NULL values. Format 3 added `horizons`. A history is written in the
lowest format that can hold it."""
NAME: Final = "manifest.json"
PARTS: Final = "parts"
HEARTBEAT: Final = "etcray-heartbeat.json"
RECEIPTS: Final = "backups.json"
"""The file of `backup.receipts`."""


class Part(msgspec.Struct, frozen=True):
    """One immutable Parquet file, ordered by (key, main)."""

    name: str
    first_revision: int
    last_revision: int
    """The end of the range that the part covers. Its newest row may be older."""
    time_ms_max: int
    rows: int
    bytes: int
    checksum: int
    """CRC-32 of the file."""
    base: bool = False
    """The part is the first, and retention has dropped the history's oldest revisions."""


class Manifest(msgspec.Struct, frozen=True):
    """Describes the whole history, except for the contents of the tail."""

    format: int
    cluster_id: str
    sequence: int
    """The number of the tail. It grows with every seal, so no file name is used twice."""
    parts: tuple[Part, ...] = ()
    """The parts are in revision order and do not overlap."""
    gaps: tuple[Gap, ...] = ()
    """The gaps are in order, do not overlap, and are all below the position."""
    compactions: tuple[Compaction, ...] = ()
    """The compactions that were known when the tail was begun. Later ones are in the tail."""
    erasures: tuple[Erasure, ...] = ()
    """The oldest erasure comes first."""
    horizons: Horizons = ()
    """They are listed only while they differ by prefix. What all keys lack is a gap."""
    swept: Horizons = ()
    """The horizons up to which the parts are known to have no row that retention drops. Where they are
    behind, retention only reads the keys again, so earlier releases may ignore them."""

    @property
    def is_erasing(self) -> bool:
        """Whether the files may still hold values that have to be removed."""
        return any(erasure.state != "done" for erasure in self.erasures)

    @property
    def tail_name(self) -> str:
        return f"tail-{self.sequence:08}.rows"

    @property
    def sealed_through(self) -> int:
        """The last revision that the parts cover."""
        return self.parts[-1].last_revision if self.parts else 1


class _Format(msgspec.Struct, frozen=True):
    format: int


def write_manifest(directory: Path, manifest: Manifest) -> None:
    """Durably replace the manifest."""
    if manifest.format <= FORMAT:
        lowest = 3 if manifest.horizons else 2 if manifest.erasures else 1
        manifest = msgspec.structs.replace(manifest, format=lowest)
    write_checked(directory / NAME, manifest)


def write_checked(path: Path, content: msgspec.Struct) -> None:
    """Atomically and durably write a JSON file whose last line is a checksum of the rest."""
    body = msgspec.json.format(msgspec.json.encode(content))
    temporary = path.with_name(f"{path.name}.new")
    with translated(f"write {temporary}"):
        temporary.unlink(missing_ok=True)
        with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb") as file:
            file.write(body + f"\n{zlib.crc32(body):08x}\n".encode())
    sync_file(temporary)
    publish(temporary, path)


def read_checked(path: Path) -> bytes:
    """The JSON. Raises StorageCorruptError if the checksum does not fit, OSError."""
    body, _, checksum = path.read_bytes().rstrip(b"\n").rpartition(b"\n")
    if checksum != f"{zlib.crc32(body):08x}".encode():
        raise StorageCorruptError(f"{path} is damaged: checksum mismatch")
    return body


def read_manifest(directory: Path, cluster_id: str) -> Manifest | None:
    """None if there is none yet. Raises StorageCorruptError if it is damaged, DataDirectoryError if it
    is another cluster's or of a newer format."""
    try:
        body = read_checked(directory / NAME)
    except FileNotFoundError:
        return None
    version = msgspec.json.decode(body, type=_Format).format
    if version > FORMAT:
        raise DataDirectoryError(
            f"{directory} has format {version}, this version reads up to {FORMAT}: start a newer version of "
            "etcray, or remove the directory (the history is then rebuilt from what the members still have)"
        )
    manifest = msgspec.json.decode(body, type=Manifest)
    if manifest.cluster_id != cluster_id:
        raise DataDirectoryError(
            f"{directory} is the history of cluster {manifest.cluster_id}, not of {cluster_id}: use another "
            "directory"
        )
    return manifest
