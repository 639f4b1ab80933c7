"""Removing old backups, once a newer one has been read back.

A backup with revisions that the running cluster lacks is never removed: it may be their only copy.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from etcray_storage.backup import inventory
from etcray_storage.backup.divergence import Comparer
from etcray_storage.backup.generations import Generation, Generations
from etcray_storage.backup.manifests import Backup, damaged_manifest, files_of, name_of
from etcray_storage.history.store import Snapshot

CONTINUOUS_KEPT: Final = 5
"""Continuous backups that retention keeps, so that a restore has time to fetch the one that it chose."""


def apply_retention(
    generations: Generations, keep: int | None, history: Snapshot, comparer: Comparer
) -> list[str]:
    """Keep the newest `keep` backups of all generations, or all with None, and the last few continuous ones.
    Returns warnings. `history` is the running cluster's, and the current generation must be its own."""
    current = generations.current
    # Which parts a damaged backup needs is unknown, and the user may have a copy of its manifest.
    if current.damaged:
        damage = "; ".join(map(damaged_manifest, current.damaged))
        return [f"{damage}: no old backup is removed until you replace or delete the damaged manifest"]
    newest, kept = current.backups[-1], _retained(current.backups, keep)
    others = [one for one in current.backups if one not in kept]
    ahead = [one for one in others if comparer.is_ahead(current.directory, one, history)]
    with current.directory.locked():
        current.check_unchanged()
        _remove_others(current, [*kept, *ahead], below=newest.number)
    if keep and not newest.is_continuous:
        # Generation 0 can continue generation 1 (see `generations`), which must then stay to show that.
        earlier = [one for one in generations.earlier if one.number <= current.number]
        _trim_earlier(earlier, keep - _count(kept), history, comparer)
    comparer.forget_all_but(current.backups)
    return [
        f"backup {one.number} has revisions up to {one.revision:,} that this cluster lacks, and is kept "
        f"until you delete {name_of(one.number)}"
        for one in ahead[-1:]
    ]


def _count(backups: Iterable[Backup]) -> int:
    """The number of backups that count for `keep`."""
    return sum(not one.is_continuous for one in backups)


def _retained(backups: list[Backup], keep: int | None) -> list[Backup]:
    """The newest `keep` scheduled or requested backups, and the last few continuous ones unless they are
    older than all of these."""
    counted = [one.number for one in backups if not one.is_continuous]
    first = counted[-keep] if keep and len(counted) >= keep else 0
    recent = {one.number for one in backups[-CONTINUOUS_KEPT:]}
    return [one for one in backups if one.number >= first and (one.number in recent or not one.is_continuous)]


def _remove_others(generation: Generation, kept: list[Backup], below: int) -> None:
    """Manifests go first, so that every manifest that remains has its parts."""
    needed, numbers = files_of(kept), {one.number for one in kept}
    if unused := files_of(generation.backups) - needed:
        generation.inventory.add(unused)
    generation.directory.remove(
        name_of(one.number) for one in generation.backups if one.number not in numbers
    )
    generation.backups[:] = [one for one in generation.backups if one.number in numbers]
    generation.inventory.remove_all_but(needed, below)


def _trim_earlier(earlier: list[Generation], keep: int, history: Snapshot, comparer: Comparer) -> None:
    """Keep the newest `keep` backups of the superseded generations, whose clusters no longer write there."""

    def may_be_ahead(generation: Generation, backup: Backup) -> bool:
        verdict = comparer.is_ahead(generation.directory, backup, history)
        # If the rows cannot be compared, an ancestor's backup is trusted because of its lineage. One with
        # this cluster's ID is not: it may come from another copy of this cluster's disks.
        return backup.cluster_id == history.lineage.cluster_id if verdict is None else verdict

    for generation in reversed(earlier):
        if generation.damaged:
            continue
        backups = generation.backups
        kept = _retained(backups, keep) if keep > 0 else []
        keep -= _count(kept)
        kept += [one for one in backups if one not in kept and may_be_ahead(generation, one)]
        if kept and len(kept) == len(backups):
            continue
        _remove_others(generation, kept, inventory.ALL_NUMBERS)
        if not kept and generation.number:
            generation.directory.remove([inventory.NAME])
            generation.directory.remove_if_empty()
