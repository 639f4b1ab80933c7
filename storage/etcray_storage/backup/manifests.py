"""The manifests of one directory: their format, reading them, and verifying the parts that they name."""

from __future__ import annotations

import builtins
import re
from collections.abc import Iterable, Mapping
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from etcray_storage.backup.directories import Directory, as_directory
from etcray_storage.errors import DataDirectoryError, OperatingError, StorageCorruptError
from etcray_storage.files.object_store import Entry
from etcray_storage.history.erasures import Erasure
from etcray_storage.history.horizons import Horizons
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.parts import why_damaged
from etcray_storage.history.rows import Compaction, Gap
from etcray_storage.lineage import Ancestor, Lineage
from etcray_storage.recency import Recency, count_auth_changes

FORMAT: Final = 5
"""Format 2 added erasures and `current_values`, format 3 generations and `is_continuous`, format 4
`inline`, and format 5 `horizons`. A backup is written in the lowest format that can hold it."""

_NAME: Final = re.compile(r"backup-(\d{8})\.json")
_PART_NAME: Final = re.compile(r"(\d{8})-\d+-\d+\.parquet")


class Lease(NamedTuple):
    id: int
    ttl_seconds: int


class Users(msgspec.Struct, frozen=True):
    """The authentication state."""

    is_enabled: bool = False
    revision: int = 1
    """etcd's auth revision."""
    users: tuple[bytes, ...] = ()
    """etcd's protobuf messages, with password hashes."""
    roles: tuple[bytes, ...] = ()

    @property
    def changes(self) -> int:
        return count_auth_changes(self.revision, self.is_enabled)


class Backup(msgspec.Struct, frozen=True, kw_only=True):
    """The manifest of one backup."""

    format: int
    number: int
    """The number increases with every backup."""
    cluster: str
    cluster_id: str
    revision: int
    """The backup is complete through this revision, except for the gaps."""
    time_ms: int
    """Every write that was acknowledged before this time is included."""
    parts: tuple[Part, ...]
    gaps: tuple[Gap, ...]
    compactions: tuple[Compaction, ...]
    leases: tuple[Lease, ...]
    """The leases at the end of the backup."""
    users: Users = Users()
    """The authentication state at the end of the backup."""
    erasures: tuple[Erasure, ...] = ()
    current_values: Part | None = None
    """The values of redacted keys at `revision`, read from the members. In `parts` they are NULL."""
    ancestors: tuple[Ancestor, ...] = ()
    is_continuous: bool = False
    """Whether the backup was made between two scheduled ones. If so, it does not count for `keep`, and is
    soon removed."""
    inline: builtins.bytes = b""
    """If not empty, the content of the last of `parts`, which then has no file. No other backup shares it."""
    settings: builtins.bytes = b""
    """`Control.settings`, of which a restore keeps those that protect the data. Releases that do not know
    this field, or the next three, ignore them."""
    settings_version: int = 0
    control_version: int = 0
    last_removal: int = 0
    horizons: Horizons = ()
    """Before its horizon, a key's state is not known. See `Manifest.horizons`."""

    @property
    def recency(self) -> Recency:
        return Recency(self.revision, self.users.changes, self.control_version, self.last_removal)

    @property
    def lineage(self) -> Lineage:
        return Lineage(self.cluster_id, self.ancestors)

    def precedes(self, name: str, ancestors: Iterable[Ancestor]) -> bool:
        """Whether the cluster with this name and these ancestors has replaced the one that made this backup,
        after it was made. A restore under another name is a copy, and the original may still be needed."""
        return name == self.cluster and any(
            one.cluster_id == self.cluster_id and self.time_ms <= one.restored_ms for one in ancestors
        )

    @property
    def files(self) -> tuple[Part, ...]:
        return self.parts if self.current_values is None else (*self.parts, self.current_values)

    @property
    def stored_files(self) -> tuple[Part, ...]:
        """`files` without an inline part."""
        return tuple(part for part in self.files if not self.inline or part is not self.parts[-1])

    @property
    def first_revision(self) -> int:
        """The oldest revision that can be restored."""
        return self.gaps[0].last + 1 if self.gaps and self.gaps[0].first == 1 else 1

    @property
    def bytes(self) -> int:
        return sum(part.bytes for part in self.files)


def files_of(backups: Iterable[Backup]) -> set[str]:
    """The paths of their parts."""
    return {f"{PARTS}/{part.name}" for backup in backups for part in backup.stored_files}


def name_of(number: int) -> str:
    return f"backup-{number:08}.json"


def path_of(directory: Path, number: int) -> Path:
    return directory / name_of(number)


def read_backups(place: Directory | Path) -> tuple[list[Backup], list[int]]:
    """The readable manifests and the numbers of the damaged ones, each oldest first.

    Raises DataDirectoryError if the directory cannot be read, or if a newer version wrote there."""
    directory = as_directory(place)
    read: dict[tuple[str, Entry], Backup] = {}
    damaged: list[int] = []
    for name, entry in sorted(directory.entries().items()):
        match = _NAME.fullmatch(name)
        # An interrupted upload can leave an empty object, and on Azure every upload begins with one.
        if not match or entry.is_directory or (directory.is_remote and not entry.bytes):
            continue
        try:
            backup = directory.manifests.get((name, entry)) or _read(directory, name)
        except FileNotFoundError:
            continue  # retention has just removed it
        except (StorageCorruptError, msgspec.MsgspecError):
            if not _is_date(int(match[1])):
                damaged.append(int(match[1]))
            continue
        if backup.number == int(match[1]):  # otherwise it is the user's copy of a manifest
            read[name, entry] = backup
    directory.manifests = read
    directory.inline = {one.parts[-1].name: one.inline for one in read.values() if one.inline}
    return list(read.values()), damaged


def _read(directory: Directory, name: str) -> Backup:
    body = directory.read(name)
    version = msgspec.json.decode(body, type=dict[str, object]).get("format")
    if isinstance(version, int) and version > FORMAT:
        raise DataDirectoryError(
            f"{name} in {directory} has format {version}, this version reads up to {FORMAT}: use a newer "
            "version of etcray"
        )
    return msgspec.json.decode(body, type=Backup)


def newest_part_number(directory: Directory) -> int:
    """The number of the last backup that wrote a part here, finished or not; 0 if there is none."""
    matches = filter(None, map(_PART_NAME.fullmatch, directory.entries(PARTS)))
    return max((int(match[1]) for match in matches if not _is_date(int(match[1]))), default=0)


def _is_date(number: int) -> bool:
    """Whether the number looks like a date, as in a user's own file backup-20261201.json. With a backup every
    10 s, real backup numbers get that high only after 6 years."""
    return number >= 19_700_101


def damaged_manifest(number: int) -> str:
    return f"{name_of(number)} is damaged"


class Checker:
    """Verifies the checksums of parts, reading each part once. Raises ObjectStoreError, because a store that
    cannot be reached is not damaged."""

    def __init__(
        self,
        directory: Directory | Path,
        *,
        keeps_downloads: bool = False,
        damage: Mapping[Part, str] | None = None,
    ) -> None:
        """`damage` is what is already known."""
        self.directory: Final = as_directory(directory)
        self._keeps_downloads = keeps_downloads
        self._known = dict(damage or {})

    def why_damaged(self, backup: Backup) -> str:
        """The result is empty if the backup is intact."""
        # Newest first: a running cluster soon replaces those.
        return next(filter(None, map(self.check, reversed(backup.files))), "")

    def check(self, part: Part) -> str:
        """Describe the part's damage. The result is empty if it is intact."""
        if part not in self._known:
            self._known[part] = self._verify(part)
        return self._known[part]

    def _verify(self, part: Part) -> str:
        self.directory.fetch(part)
        try:
            return why_damaged(self.directory.fetched, part, thorough=True)
        except (OSError, OperatingError) as error:
            return f"{part.name} cannot be read: {error}"
        finally:
            if not self._keeps_downloads:
                self.directory.release(part)


class SizeChecker(Checker):
    """Compares only sizes, from one listing."""

    @cached_property
    def _entries(self) -> dict[str, Entry]:
        return self.directory.entries(PARTS)

    def _verify(self, part: Part) -> str:
        if part.name in self.directory.inline:  # the manifest's checksum covers it
            return ""
        if (entry := self._entries.get(part.name)) is None:
            return f"{part.name} is missing"
        return (
            ""
            if entry.bytes == part.bytes
            else f"{part.name} has {entry.bytes} bytes instead of {part.bytes}"
        )


def incomplete_backups(directory: Directory, backups: list[Backup]) -> str:
    """A warning about the backups whose parts a listing does not show; empty if there are none."""
    checker = SizeChecker(directory)
    damaged = [(one, why) for one in backups if (why := checker.why_damaged(one))]
    if not damaged:
        return ""
    (newest, why), others = damaged[-1], f" Earlier backups that lack files: {len(damaged) - 1}."
    return (
        f"backup {newest.number} cannot be restored: {why}.{others * (len(damaged) > 1)} Put the files "
        "back, or delete the manifests that `etcray backup --check` reports"
    )


def check_backups(directory: Directory) -> list[tuple[Backup, str]]:
    """Each backup with a description of its damage, which is empty if it is intact. Backups that a running
    cluster's retention removes during the check are left out."""
    checker = Checker(directory)
    found = [(one, checker.why_damaged(one)) for one in reversed(read_backups(directory)[0])]
    directory.refresh()
    remaining = directory.entries() if any(why for _, why in found) else {}
    return [(one, why) for one, why in reversed(found) if not why or name_of(one.number) in remaining]
