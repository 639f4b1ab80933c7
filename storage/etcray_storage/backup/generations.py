"""Which cluster owns a backup location, and how the next one takes over.

A *generation* holds backups of one cluster ID. Generation 0 is the location itself; later ones are its
subdirectories `generation-NUMBER-CLUSTERID`. The *current* generation is the highest that has a manifest. A
cluster adds and replaces files only in its own generation, and removes files only there and in lower ones. So
a superseded cluster cannot damage its successor's backups, whenever it learns that it was superseded.

Taking over needs no lock and no conditional write:

1. The new cluster creates its subdirectory, which claims a number above all others.
2. It lists the location, and gives up if there is another claim of that or a higher number, or if the current
   generation is no longer the one that it continues.
3. It writes its first backup, which makes its generation current.
4. It lists again, and gives up if there is a higher claim.

Each of two rivals writes before it lists, so at least one sees the other. Both may give up. A claim without a
manifest supersedes nobody.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Final

from etcray_storage.backup.directories import GENERATION, Directory
from etcray_storage.backup.inventory import Inventory
from etcray_storage.backup.manifests import Backup, read_backups
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError
from etcray_storage.lineage import first_revision

LISTING_SECONDS_MAX: Final = 2.0
"""A writer lists an object store again if its listing is older."""

_NAME: Final = re.compile(rf"{GENERATION}(\d{{8}})-([0-9a-f]+)")


class SupersededError(DataDirectoryError):
    """Another cluster, or another copy of this one, has taken over the backup location. A restore from there
    would lose this cluster's writes."""


class Generation:
    """Its manifests are read at their first use."""

    def __init__(self, number: int, directory: Directory, claimed_by: str = "") -> None:
        self.number: Final = number
        self.directory: Final = directory
        self.claimed_by: Final = claimed_by
        """A cluster ID; empty for generation 0."""

    @cached_property
    def _manifests(self) -> tuple[list[Backup], list[int]]:
        return read_backups(self.directory)

    @cached_property
    def inventory(self) -> Inventory:
        return Inventory(self.directory)

    def check_unchanged(self) -> None:
        """Raises DataDirectoryError if the manifests differ from those that were read."""
        known = self._manifests
        self.directory.refresh(LISTING_SECONDS_MAX)
        if read_backups(self.directory) != known:
            raise DataDirectoryInUseError(
                f"the backups in {self.directory} changed meanwhile: another backup is being written there"
            )

    @property
    def backups(self) -> list[Backup]:
        return self._manifests[0]

    @property
    def damaged(self) -> list[int]:
        """The numbers of its unreadable manifests."""
        return self._manifests[1]

    @property
    def has_manifests(self) -> bool:
        return any(self._manifests)

    @property
    def cluster_ids(self) -> set[str]:
        return {one.cluster_id for one in self.backups} | ({self.claimed_by} - {""})


class Generations:
    """One listing of a location. Raises DataDirectoryError if it cannot be read."""

    def __init__(self, root: Directory) -> None:
        self.root: Final = root
        root.refresh()
        names = sorted(name for name, entry in root.entries().items() if entry.is_directory)
        later = filter(None, map(_NAME.fullmatch, names))
        self.all: Final = _in_order(
            Generation(0, root), [Generation(int(one[1]), root.child(one[0]), one[2]) for one in later]
        )
        self.current: Final = next((one for one in reversed(self.all) if one.has_manifests), self.all[0])

    @property
    def earlier(self) -> list[Generation]:
        return self.all[: self.all.index(self.current)]

    @property
    def next_number(self) -> int:
        return max(one.number for one in self.all) + 1

    @property
    def highest_revision(self) -> int:
        """The highest revision that any cluster is known to have reached here. Each later generation began
        above the one before, even if its backups are gone."""
        revision = max((backup.revision for one in self.all for backup in one.backups), default=0)
        known = max((one.number for one in self.all if one.backups), default=0)
        for _ in {one.number for one in self.all if one.number > known}:
            revision = first_revision(revision, 0)
        return revision

    def has_superseded(self, cluster_id: str, generation: int | None = None) -> bool:
        """`generation` is the one in which that cluster has made backups, if known. It may be gone."""
        current = self.current
        if cluster_id in current.cluster_ids or not self.earlier:
            return False
        if generation is not None and current.number > generation:
            return True
        known = {one.cluster_id for backup in current.backups[-1:] for one in backup.ancestors}
        return cluster_id in known or any(cluster_id in one.cluster_ids for one in self.earlier)

    def check_not_superseded(self, cluster_id: str, generation: int | None = None) -> None:
        """Raises SupersededError."""
        if self.has_superseded(cluster_id, generation):
            ancestors = [one for backup in self.current.backups[-1:] for one in backup.ancestors]
            shared = [one.revision for one in ancestors if one.cluster_id == cluster_id]
            lacks = f", and lacks this one's writes after revision {shared[0]:,}" if shared else ""
            raise SupersededError(
                f"this cluster ({cluster_id}) was superseded by cluster {min(self.current.cluster_ids)}, "
                f"which has taken over the backups in {self.root}{lacks}"
            )

    def check_owner(self, cluster_id: str) -> None:
        """Raises DataDirectoryError unless this cluster may add a backup to the current generation."""
        self.check_not_superseded(cluster_id)
        if others := self.current.cluster_ids - {cluster_id}:
            other = min(others)
            names = (one.cluster for one in self.current.backups if one.cluster_id == other)
            raise DataDirectoryError(
                f"{self.root} has backups of another cluster, {next(names, 'of unknown name')} ({other}): "
                "each needs a directory of its own"
            )

    @contextmanager
    def taking_over(self, cluster_id: str, above: int = 0) -> Iterator[Generation]:
        """Claim the next generation, with a number higher than `above`; the block writes its first backup.
        Raises DataDirectoryInUseError if another cluster does the same."""
        number = max(self.next_number, above + 1)
        directory = self.root.child(f"{GENERATION}{number:08}-{cluster_id}")
        directory.create()
        Inventory(directory).create()
        now = Generations(self.root)
        self._check_rivals(now, number, cluster_id, has_changed=now.current.number != self.current.number)
        yield Generation(number, directory, cluster_id)
        self._check_rivals(Generations(self.root), number + 1, cluster_id)

    def _check_rivals(self, now: Generations, first: int, own: str, *, has_changed: bool = False) -> None:
        if has_changed or any(one.number >= first and one.claimed_by != own for one in now.all):
            raise DataDirectoryInUseError(
                f"another cluster is starting from the backups in {self.root}: start only one, and try again"
            )


def _in_order(root: Generation, later: list[Generation]) -> list[Generation]:
    """Sort the generations, oldest first. That is the order of their numbers, with one exception.

    An earlier release could not list generations in Google Cloud Storage, and gave each the number 1. A new
    cluster wrote its empty first backup there, and all later ones to generation 0. So those are sorted by
    time, and generation 0 follows the one that it continues."""
    firsts = [one for one in later if one.number == 1]
    if len(firsts) > 1:
        firsts.sort(key=_begun_ms)
    place = next((at + 1 for at, one in enumerate(firsts) if _continues(root, one)), 0)
    return [*firsts[:place], root, *firsts[place:], *(one for one in later if one.number != 1)]


def _begun_ms(generation: Generation) -> int:
    for backup in generation.backups[:1]:
        return backup.ancestors[-1].restored_ms if backup.ancestors else backup.time_ms
    return 0


def _continues(root: Generation, first: Generation) -> bool:
    return [(one.number, one.revision) for one in first.backups] == [(1, 1)] and any(
        one.cluster_id == first.claimed_by and one.time_ms >= first.backups[0].time_ms for one in root.backups
    )
