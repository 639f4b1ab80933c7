"""A backup location as the cluster that writes there sees it.

Every backup, whether requested, scheduled or continuous, goes through the same steps:

1. `survey` lists the location, and stops if another cluster has taken it over, or if it has lost everything
   that this cluster wrote.
2. The caller takes the cluster's content. It does so after the listing, so that no listed backup can be newer
   than a cluster that has lost nothing.
3. `confirm` stops if the newest backup has revisions that the cluster lacks. Otherwise it returns the backup
   that a restore would use, and keeps a receipt for it.
4. `add` writes a backup. It counts once steps 1 and 3 have found it, and only then does `retain` remove
   older ones.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

from etcray_storage.backup import Point
from etcray_storage.backup.choosing import choose
from etcray_storage.backup.directories import Directory
from etcray_storage.backup.divergence import Comparer
from etcray_storage.backup.generations import Generations, SupersededError
from etcray_storage.backup.manifests import Backup, Checker, SizeChecker
from etcray_storage.backup.receipts import Receipt, Receipts, key_of
from etcray_storage.backup.retention import apply_retention
from etcray_storage.backup.writing import Content, Written, add_backup, begin_generation
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError, OperatingError
from etcray_storage.files.object_store import ObjectStoreError

TAKE_OVER_EFFECT: Final = "Any other owner must be stopped first, and refuses writes if it returns"
"""It follows all advice to run `etcray backup --take-over`."""


class LostError(DataDirectoryError):
    """The location has none of the backups that this cluster wrote there."""


class NotFoundError(DataDirectoryError):
    """A restore would not use the backup that was just written."""


class Location:
    """A location is not thread-safe. Its methods raise DataDirectoryError if it cannot be used."""

    def __init__(self, root: Directory, name: str, cluster_id: str, receipts: Receipts | None = None) -> None:
        """`name` is the path or the URL of `root`."""
        self.root: Final = root
        self.name: Final = name
        self._cluster_id = cluster_id
        self._receipts = receipts
        self._host = "" if root.is_remote else os.uname().nodename
        self._comparer = Comparer()
        self._added: Backup | None = None
        """The last backup that this object wrote."""
        self._compared: Backup | None = None
        self.is_confirmed = True
        """It is False from `add` until the next `confirm`."""
        self.persistent_warning = ""
        self.warnings: list[str] = []
        """The damage and the losses that were found. The caller empties the list."""
        self.retention_warnings: list[str] = []
        """The reasons why the last `retain` kept more backups than its limits allow."""

    @property
    def _receipt(self) -> Receipt | None:
        return None if self._receipts is None else self._receipts.of(self.name)

    def survey(self, *, accepts_loss: bool = False) -> Generations:
        """Raises SupersededError, or LostError unless `accepts_loss`."""
        receipt = self._receipt
        if accepts_loss or receipt is None:
            self.root.create()
        elif not self.root.exists():
            raise LostError(self._lost_of(receipt, "does not exist any more"))
        generations = Generations(self.root)
        generations.check_not_superseded(self._cluster_id, receipt.generation if receipt else None)
        self.persistent_warning = receipt.warning if receipt else ""
        if receipt is None or self._recognizes(generations, receipt):
            return generations
        loss = self._lost_of(receipt, "has none of the backups that this cluster made there")
        if not accepts_loss:
            raise LostError(loss)
        self.warnings.append(loss)
        return generations

    def _lost_of(self, receipt: Receipt, how: str) -> str:
        if receipt.host in ("", self._host):
            return self._lost(how)
        return self._lost(f"is not shared with {receipt.host}, where this cluster made its backups")

    def _lost(self, how: str) -> str:
        return f"{self.root}{f' on {self._host}' if self._host else ''} {how}"

    def _recognizes(self, generations: Generations, receipt: Receipt) -> bool:
        """Whether the location still has a backup of the receipt's generation or a later one.

        A manifest may have been written just after the location lost its files. So the backup that was just
        added is no proof, and one that is newer than the receipt counts only if its parts exist."""
        return any(
            (one.number, backup.number) <= receipt.position
            or not SizeChecker(one.directory).why_damaged(backup)
            for one in reversed(generations.all)
            if one.number >= receipt.generation
            for backup in one.backups
            if self.is_confirmed or backup != self._added
        )

    def check_not_ahead(self, generations: Generations, content: Content) -> None:
        """Raises SupersededError if the newest backup is this cluster's, and has changes that it lacks."""
        current = generations.current
        for newest in current.backups[-1:]:
            if newest.cluster_id == self._cluster_id and (
                content.recency.lacks(newest.recency)
                or self._comparer.is_ahead(current.directory, newest, content.snapshot)
            ):
                raise SupersededError(
                    f"backup {newest.number} in {self.root} has changes up to revision {newest.revision:,} "
                    f"that this cluster, at revision {content.snapshot.position:,}, lacks: it runs on an "
                    "older copy of its data, or another copy runs too"
                )
            self._compared = newest

    def is_compared(self, generations: Generations) -> bool:
        """Whether `check_not_ahead` is unnecessary, because the newest backup was written or checked here."""
        return all(one in (self._added, self._compared) for one in generations.current.backups[-1:])

    def confirm(self, generations: Generations) -> Backup | None:
        """The backup that a restore would use, if it is this cluster's and nothing newer was lost. Call
        `check_not_ahead` first. Raises NotFoundError if that is not the backup that was just added."""
        added, self.is_confirmed = None if self.is_confirmed else self._added, True
        current, receipt = generations.current, self._receipt
        try:
            found = choose(generations, Point(), str, compares_sizes=True).backup
        except ObjectStoreError:
            raise
        except DataDirectoryError as error:
            if added is not None:
                raise NotFoundError(
                    f"backup {added.number} was written, but cannot be restored: {error}"
                ) from error
            return None
        is_own = found.cluster_id == self._cluster_id
        if added is not None and not (is_own and (found == added or found.number > added.number)):
            raise NotFoundError(f"backup {added.number} was written, but {self.root} does not list it")
        if not is_own:
            return None
        if receipt is not None and added is None and (current.number, found.number) < receipt.position:
            self.warnings.append(self._lost(f"has lost backup {receipt.number}, which was its newest"))
            return None
        self._keep_receipt(current.number, found.number)
        return found

    def _keep_receipt(self, generation: int, number: int) -> None:
        key, warning = key_of(self.name), self.persistent_warning
        receipt = Receipt(
            location=key, generation=generation, number=number, host=self._host, warning=warning
        )
        try:
            if self._receipts is not None:
                self._receipts.add(receipt)
        except OperatingError as error:
            self.warnings.append(f"the history cannot record backup {number}: {error}")

    def add(
        self,
        generations: Generations,
        content: Content,
        *,
        new_checker: Callable[[Directory], Checker] = SizeChecker,
        is_continuous: bool = False,
        may_succeed: bool = False,
    ) -> Written:
        """With `may_succeed`, a restored or recovered cluster begins a new generation if its ancestor has
        made no backup here since. Raises as `add_backup` does."""
        current, receipt = generations.current, self._receipt
        newest = current.backups[-1] if current.backups else None
        ancestors = content.snapshot.lineage.ancestors
        if may_succeed and newest is not None and newest.precedes(content.cluster.name, ancestors):
            return self._note(begin_generation(generations, content))
        generations.check_owner(self._cluster_id)
        above = receipt.number if receipt and receipt.generation == current.number else 0
        if self.root.is_remote and may_succeed and newest is not None and newest != self._added:
            above = max(above, newest.number + 1)  # its writer may still be uploading the next number
        checker = new_checker(current.directory)
        return self._note(add_backup(current, content, checker, above, is_continuous=is_continuous))

    def back_up(
        self,
        generations: Generations,
        content: Content,
        keep: int | None,
        new_checker: Callable[[Directory], Checker] = Checker,
    ) -> Written:
        """Take all steps after `survey` for a requested backup."""
        self.check_not_ahead(generations, content)
        written = self.add(generations, content, new_checker=new_checker)
        self.retain(self.read_back(), content, keep)
        return written._replace(warnings=[*self.warnings, *written.warnings, *self.retention_warnings])

    def take_over(self, content: Content, keep: int | None = None) -> Written:
        """Make this cluster the owner of the location, even if that has backups of this cluster, its
        ancestors or its descendants which would prevent that. Those backups are kept."""
        self.root.create()
        generations, receipt = Generations(self.root), self._receipt
        lineage, own = content.snapshot.lineage, receipt.generation if receipt else None
        for newest in generations.current.backups[-1:]:
            if not lineage.shared_with(newest.lineage) and not generations.has_superseded(
                self._cluster_id, own
            ):
                generations.check_owner(self._cluster_id)
            if self._comparer.is_ahead(generations.current.directory, newest, content.snapshot):
                self.warnings.append(
                    f"cluster {newest.cluster_id} had reached revision {newest.revision:,}, with changes "
                    f"that this one lacks. They stay in {generations.current.directory}. If it still runs, "
                    "it now refuses writes: stop it"
                )
            elif newest.cluster_id != self._cluster_id:
                self.warnings.append(
                    f"cluster {newest.cluster} ({newest.cluster_id}) no longer owns {self.root}. It refuses "
                    "writes, and does not start, while that is its --backup-dir"
                )
        self.persistent_warning = ""
        written = self._note(begin_generation(generations, content, own or 0))
        self.retain(self.read_back(), content, keep)
        return written._replace(warnings=[*self.warnings, *self.retention_warnings])

    def begin(self, generations: Generations, content: Content) -> int:
        """Write and confirm the first backup of a cluster that continues this listing. Returns the number of
        its generation."""
        self._note(begin_generation(generations, content))
        return self.read_back().current.number

    def _note(self, written: Written) -> Written:
        self._added, self.is_confirmed = written.backup, False
        self._comparer.trust(written.backup)
        return written

    def retain(self, generations: Generations, content: Content, keep: int | None) -> None:
        """Call it only with a listing in which `confirm` has found a backup."""
        try:
            self.retention_warnings = apply_retention(generations, keep, content.snapshot, self._comparer)
        except DataDirectoryError as error:
            self.retention_warnings = [f"old backups were not removed: {error}"]

    def read_back(self) -> Generations:
        """Confirm the backup that was just added. Returns the listing."""
        generations = Generations(self.root)
        generations.check_not_superseded(self._cluster_id)
        newest = generations.current.backups[-1:]
        if newest and self._added and newest[0].number > self._added.number:
            raise DataDirectoryInUseError(f"another backup is being written to {self.root}")
        self.confirm(generations)
        return generations
