"""Building the tables and the history of a new cluster from a backup.

The tables get the revisions up to the chosen one, compacted as they were in the original cluster. Parts are
ordered by key and tables by revision, so DuckDB sorts each part, spilling to disk if needed. The history gets
every row up to the chosen revision, including those that were compacted.

Members cannot represent an erased value, so the tables are compacted past all of them. Keys whose values at
the chosen revision are gone are left out, and the history records their deletion at the next revision.

Leases have no history: a backup records those that existed at its end. Leases that keys refer to are granted
again with their full TTL, or with `LEASE_SECONDS` if it is unknown. Deadlines need no lease. Alarms are not
restored."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as compute
import pyarrow.parquet as parquet

from etcray_storage.backup.choosing import Found
from etcray_storage.backup.directories import copy_part
from etcray_storage.backup.erased import deletions, restorable_rows
from etcray_storage.backup.generations import Generations
from etcray_storage.backup.location import Location
from etcray_storage.backup.manifests import Users
from etcray_storage.backup.writing import Content, Origin
from etcray_storage.bbolt.restore import FirstState, attached_leases
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.history import horizons
from etcray_storage.history.erasing import erase_due
from etcray_storage.history.erasures import with_logged
from etcray_storage.history.manifest import FORMAT, PARTS, Manifest, Part
from etcray_storage.history.parts import row_groups, write_part
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import ROWS_SCHEMA, Compaction, HistoryBatch
from etcray_storage.history.store import HistoryStore
from etcray_storage.lineage import Ancestor
from etcray_storage.machine.auth import Auth
from etcray_storage.machine.members import ListedMember
from etcray_storage.mvcc.tables.generations import Builder, work_directory
from etcray_storage.mvcc.tables.layout import scan
from etcray_storage.mvcc.tables.schema import is_needed
from etcray_storage.proto.auth_pb2 import Role, User
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.commands import SECRET_BYTES
from etcray_storage.protocol.control import Control, ErasureRecord
from etcray_storage.protocol.limits import LEASE_TTL_SECONDS_MAX

LEASE_SECONDS: Final = 600
"""The TTL of a restored lease that had already ended when the backup was made."""

_BATCH_ROWS: Final = 2_048


class RestoredLeases(NamedTuple):
    granted: int
    with_unknown_ttl: int


def restore_backup(
    found: Found,
    tables: Path,
    members: Sequence[ListedMember],
    time_ms: int,
    on_progress: Callable[[int], None] = lambda revisions: None,
    *,
    bump_revision: int = 0,
    is_copy: bool = False,
) -> RestoredLeases:
    """Fill an empty directory with the tables of the first of these members. `on_progress` is called with the
    number of rows read so far, and may raise. For `bump_revision` see `FirstState.publish`. A read-only copy
    gets a lease for each deadline, because only its source may delete keys.

    Raises StorageCorruptError or StorageFullError; the directory's content is unusable then."""
    compact_revision = max(_compacted_at(found), erased_through(found))
    loaded = Builder(tables, "backup")
    try:
        with work_directory(tables, "sort") as scratch:
            loaded.engine.execute(f"SET temp_directory = '{str(scratch).replace(chr(39), chr(39) * 2)}'")
            rows = 0
            for part in found.backup.parts:
                if part.base or part.first_revision <= found.revision:
                    rows += loaded.insert("revisions", _sorted(loaded, part, found))
                    on_progress(rows)
        builder = Builder(tables, "restore")
        try:
            # Deletions that close a gap (sub < 0) only served to exclude the rows before them.
            needed = f"{is_needed(loaded.engine, compact_revision, found.revision)} AND sub >= 0"
            builder.insert("revisions", scan(loaded.engine, needed))
            state = FirstState(members, time_ms)
            attached = attached_leases(builder, found.revision)
            bare = set(filter(deadlines.is_deadline, attached)) - {one.id for one in found.backup.leases}
            leases = _leases(found, attached - bare)
            held = [(one, LEASE_TTL_SECONDS_MAX, LEASE_TTL_SECONDS_MAX) for one in sorted(bare) if is_copy]
            state.grant(leases + held)
            _fill_users(state.users, found.newest.users)
            state.publish(builder, tables, found.revision, compact_revision, bump_of(found, bump_revision))
        except BaseException:
            builder.abandon()
            raise
    finally:
        loaded.abandon()
    known = {lease.id for lease in found.backup.leases}
    return RestoredLeases(len(leases), sum(lease not in known for lease, _, _ in leases))


def restore_history(
    found: Found,
    history: Path,
    cluster_id: str,
    time_ms: int,
    on_progress: Callable[[int], None] = lambda revisions: None,
    *,
    bump_revision: int = 0,
) -> None:
    """Create the history of the new cluster in `history`, complete through its first revision. Revisions that
    a bump skips have no changes, so they are not a gap. Raises as `restore_backup` does."""
    position = found.revision + bump_of(found, bump_revision)
    compactions = _compactions(found)
    if position > found.revision:
        compactions.append(Compaction(position, time_ms))
    elif erased_through(found) > _compacted_at(found):
        compactions.append(Compaction(erased_through(found), time_ms))
    backup = found.backup
    manifest = Manifest(
        FORMAT, cluster_id, 0, backup.parts, backup.gaps, tuple(compactions), found.erasures, backup.horizons
    )
    deleted = deletions(found.lost_keys, found.revision + 1, time_ms)
    copy_history(found.directory, manifest, found.revision, history, position, on_progress, deleted)


def inherit_erasures(history: Path, cluster_id: str, records: Sequence[ErasureRecord], revision: int) -> None:
    """Give a stopped or new history the erasures and redactions of the cluster that it continues from
    `revision`. It carries them out when it runs, and adds them to the Raft log."""
    history.mkdir(mode=0o700, exist_ok=True)
    with closing(HistoryStore.open(history, cluster_id, Retention(), lambda: 0)) as store, store.changing:
        own = store.manifest.erasures
        known = {one.identity for one in own}
        new = [one for one in records if one.identity not in known]
        store.amend(erasures=tuple(one.cut_at(revision) for one in with_logged(own, new)))


def back_up_first(
    generations: Generations,
    cluster: Origin,
    ancestors: tuple[Ancestor, ...],
    history: Path,
    found: Found | None,
    time_ms: int,
) -> int:
    """Write the first backup of a cluster that was restored from `found`, or is empty, and has not started
    yet. It takes the location over. Returns the number of its generation."""
    with closing(HistoryStore.open(history, cluster.id, Retention(), lambda: time_ms)) as store:
        store.ancestors = ancestors
        content = Content(cluster, store.snapshot(), time_ms)
        if found is not None:
            files = [found.directory / PARTS / part.name for part in found.values]
            content = content._replace(
                leases=found.backup.leases,
                users=found.newest.users,
                current_values=(rows for file in files for rows in row_groups(file, ROWS_SCHEMA.names)),
                control=Control(settings=found.newest.settings),
            )
        return Location(generations.root, str(generations.root), cluster.id).begin(generations, content)


def bump_of(found: Found, bump_revision: int) -> int:
    """The amount added to the restored revision. Deleting keys whose values are gone takes one revision."""
    return max(bump_revision, 1 if found.lost_keys else 0)


def erased_through(found: Found) -> int:
    """The revision from which on every state has all its values; -1 if nothing was erased or redacted."""
    ends = (found.revision if one.removes_current_values else one.revision for one in found.erasures)
    return min(found.revision, max(ends, default=-1))


def copy_history(
    source: Path,
    manifest: Manifest,
    revision: int,
    history: Path,
    position: int,
    on_progress: Callable[[int], None] = lambda revisions: None,
    later_rows: pa.Table | None = None,
) -> None:
    """Create a history at `position` with the rows up to `revision`, which is in no gap, and `later_rows`.
    `manifest` has the new cluster id, and names the parts in `source`."""
    history.mkdir(mode=0o700)
    store = HistoryStore.open(history, manifest.cluster_id, Retention(), lambda: 0)
    try:
        parts: list[Part] = []
        for part in manifest.parts:
            if part.first_revision <= revision:
                parts += filter(None, [_copy_through(source, part, revision, history)])
                on_progress(sum(one.rows for one in parts))
        gaps = tuple(gap for gap in manifest.gaps if gap.last < revision)
        store.commit(tuple(parts), gaps, revision, new_horizons=horizons.cut_at(manifest.horizons, revision))
        rows = ROWS_SCHEMA.empty_table() if later_rows is None else later_rows
        erasures = [one.cut_at(revision) for one in manifest.erasures]
        if rows.num_rows:  # an erasure keeps current values, so it must come after their deletion
            erasures = [
                msgspec.structs.replace(cut, revision=position) if one.revision > revision else cut
                for one, cut in zip(manifest.erasures, erasures, strict=True)
            ]
        with store.changing:
            store.amend(erasures=tuple(erasures))
        compactions = [one for one in manifest.compactions if one.revision <= position]
        store.append(HistoryBatch(revision, position, rows, compactions))
        erase_due(store)
    finally:
        store.close()


def _copy_through(directory: Path, part: Part, revision: int, history: Path) -> Part | None:
    """The part's rows up to `revision` as a part of the new history, or None if there are none."""
    source, last = directory / PARTS / part.name, min(part.last_revision, revision)
    name = f"{0:08}-{part.first_revision}-{last}.parquet"  # the store numbers its own parts from 1
    check_free_space(history, part.bytes)
    if last == part.last_revision:
        copy_part(source, history / PARTS / name, part)
        return msgspec.structs.replace(part, name=name)
    with parquet.ParquetFile(source) as file:
        groups = (file.read_row_group(n, columns=ROWS_SCHEMA.names) for n in range(file.num_row_groups))
        kept = (group.filter(compute.less_equal(group["main"], revision)) for group in groups)
        return write_part(kept, history, name, part.first_revision, last, part.base)


def _sorted(builder: Builder, part: Part, found: Found) -> Iterator[pa.RecordBatch]:
    rows = restorable_rows(found.directory, part, found.values, found.revision)
    batches = builder.engine.cursor().stream(f"{rows} ORDER BY main, sub", _BATCH_ROWS)
    if not found.lost_keys:
        return batches
    lost = pa.array(found.lost_keys, pa.binary())
    return (batch.filter(compute.invert(compute.is_in(batch["key"], lost))) for batch in batches)


def _compactions(found: Found) -> list[Compaction]:
    """The compactions that had happened at the restored point."""
    return [
        one
        for one in found.backup.compactions
        if one.time_ms <= found.time_ms and one.revision <= found.revision
    ]


def _compacted_at(found: Found) -> int:
    """The compact revision at the restored point, or a later horizon or end of a gap."""
    known = [gap.last + 1 for gap in found.backup.gaps if gap.last < found.revision]
    known += [min(one.revision, found.revision) for one in found.backup.horizons if one.revision]
    return max([-1, *known, *(one.revision for one in _compactions(found))])


def _fill_users(auth: Auth, known: Users) -> None:
    """The store gets a new token secret, so that tokens of the original cluster are invalid."""
    users, roles = map(User.FromString, known.users), map(Role.FromString, known.roles)
    auth.adopt(users, roles, known.revision, known.is_enabled, secrets.token_bytes(SECRET_BYTES))


def _leases(found: Found, attached: set[int]) -> list[tuple[int, int, int]]:
    """Return each lease's ID, TTL and remaining TTL. Leases without keys are known only for the end of a
    backup."""
    known = {lease.id: lease.ttl_seconds for lease in found.backup.leases}
    there = attached | known.keys() if found.revision == found.backup.revision else attached
    return [
        (lease, known.get(lease, LEASE_SECONDS), known.get(lease, LEASE_SECONDS)) for lease in sorted(there)
    ]
