"""`etcray backup`: make a backup, or verify the existing ones."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

import msgspec

from etcray.cli.options import Running
from etcray.errors import CommandFailedError
from etcray.support.job_paths import is_object_url, location_to_read
from etcray.support.quantities import show_size, show_time
from etcray.support.terminal import say


def make(directory: str | None, at: Running, keep: int | None = None, *, take_over: bool = False) -> None:
    """Raises ClusterNotFoundError, or CommandFailedError."""
    with at.connected() as cluster:
        reply = cluster.backup(directory, keep=keep, take_over=take_over)
    host = "" if is_object_url(reply.directory) else f" on {reply.host}"
    line = (
        f"backup {reply.number} has revisions up to {reply.revision}, until {show_time(reply.time_ms)}: "
        f"{show_size(reply.written_bytes)} new of {show_size(reply.size_bytes)}, in {reply.directory}{host}"
    )
    lines = [line]
    if reply.gaps:
        lost = ", ".join(f"{first} to {last}" for first, last in reply.gaps)
        lines.append(f"it lacks revisions {lost}, which the history no longer has")
    at.answer(msgspec.to_builtins(reply), lines)
    for warning in reply.warnings:
        say(f"Warning: {warning}", sys.stderr)


def check(directory: str | None, at: Running) -> None:
    """Verify every byte of the backups. Raises CommandFailedError if there is damage, or no backup."""
    from etcray_storage.backup.directories import open_directory
    from etcray_storage.backup.generations import Generations
    from etcray_storage.backup.manifests import check_backups, damaged_manifest, name_of

    if directory is None:
        from etcray.operations.backing_up import scheduled_location

        with at.connected() as cluster:
            directory = scheduled_location(cluster.name)
    damage: list[str] = []
    found = []
    with tempfile.TemporaryDirectory(prefix="etcray-check-") as staging:
        path = open_directory(location_to_read(directory), Path(staging))
        generations = Generations(path)
        for generation in generations.all:
            within = f" in generation {generation.number}" if generation.number else ""
            damage += [damaged_manifest(number) + within for number in generation.damaged]
            below = f"{generation.directory.path.name}/" if generation.number else ""
            found += [
                (backup, why, below + name_of(backup.number), generation is not generations.current)
                for backup, why in check_backups(generation.directory)
            ]
    told = [
        {
            "number": backup.number,
            "cluster": backup.cluster,
            "cluster_id": backup.cluster_id,
            "manifest": manifest,
            "is_superseded": is_superseded,
            "first_revision": backup.first_revision,
            "revision": backup.revision,
            "time_ms": backup.time_ms,
            "size_bytes": backup.bytes,
            "damage": why,
        }
        for backup, why, manifest, is_superseded in found
    ]
    lines = [
        f"backup {backup.number} of cluster {backup.cluster}: revisions {backup.first_revision} to "
        f"{backup.revision}, until {show_time(backup.time_ms)}, {show_size(backup.bytes)}: "
        f"{why or 'intact'} ({manifest}{', superseded by a later generation' if is_superseded else ''})"
        for backup, why, manifest, is_superseded in found
    ]
    at.answer({"backups": told, "damage": damage}, lines)
    damage += [f"backup {backup.number} ({manifest}): {why}" for backup, why, manifest, _ in found if why]
    if damage:
        raise CommandFailedError(f"{path} is damaged: {'; '.join(damage)}")
    if not found:
        raise CommandFailedError(f"there is no backup in {path}")
