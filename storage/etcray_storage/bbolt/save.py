"""Converts a member's snapshot to etcd's format: `python -m etcray_storage.bbolt.save SNAPSHOT FOUNDERS`.

It runs as a separate, low-priority process, because every row becomes a Python object, which would delay
consensus inside the member. It writes `db` beside the snapshot, and exits when its member does.
"""

from __future__ import annotations

import gc
import os
import sys
import tarfile
import time
from collections.abc import Iterator, Sequence
from itertools import chain, compress
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

import msgspec

from etcray_storage.bbolt import buckets
from etcray_storage.bbolt.saving import DATABASE, FULL_STATUS
from etcray_storage.bbolt.writer import Writer
from etcray_storage.errors import OperatingError, StorageFullError
from etcray_storage.files.disk_space import FULL, check_free_space
from etcray_storage.machine import alarms as alarms_part
from etcray_storage.machine import auth as auth_part
from etcray_storage.machine import control as control_part
from etcray_storage.machine import leases as leases_part
from etcray_storage.machine import members as members_part
from etcray_storage.machine.alarms import Alarms
from etcray_storage.machine.auth import Auth
from etcray_storage.machine.clock import Clock
from etcray_storage.machine.leases import Leases
from etcray_storage.machine.members import ListedMember, Members
from etcray_storage.machine.version import Version
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.mvcc.rows import NoRows, StateItem
from etcray_storage.mvcc.tables.snapshots.snapshot import ITEMS, MANIFEST, REVISIONS, Manifest, batches_of
from etcray_storage.protocol import deadlines, wire
from etcray_storage.protocol.control import Control, encode
from etcray_storage.protocol.limits import DISK_FREE_LOW_BYTES, MIB
from etcray_storage.query.workers.confinement import end_with_parent
from etcray_storage.support.hidden_packages import hide

if TYPE_CHECKING:
    import pyarrow as pa

NICENESS: Final = 10

_COLUMNS: Final = ["main", "sub", "key", "value", "create_revision", "version", "lease", "tombstone"]
_UNUSED: Final = ("numpy", "pandas", "cloudpickle", "pyarrow._azurefs", "pyarrow._gcsfs", "pyarrow._s3fs")
"""Optional imports of pyarrow, which take longer than the rest of it."""


def write_database(snapshot: Path, founders: Sequence[ListedMember]) -> int:
    """Write the file. Returns its size in bytes."""
    path = snapshot.with_name(DATABASE)
    with tarfile.open(snapshot, "r:") as tar, path.open("wb", buffering=MIB) as file:
        manifest = msgspec.json.decode(_part(tar, MANIFEST).read(), type=Manifest)
        items = _items(tar)
        members = Members(founders)
        members.restore(items.get(members_part.PART, []))
        alarms = Alarms()
        for item in items.get(alarms_part.PART, []):
            alarms.restore(item)
        leases = Leases(Store(NoRows()), Clock(), Version())
        leases.restore(items.get(leases_part.PART, []))
        auth = Auth()
        auth.restore(items.get(auth_part.PART, []))
        writer = Writer(file)
        expiring: dict[bytes, int] = {}
        revisions = (_revisions(batch, path.parent, expiring) for batch in _batches(tar, REVISIONS, _COLUMNS))
        writer.add_bucket(buckets.KEY, chain.from_iterable(revisions))
        writer.add_bucket(
            buckets.META,
            buckets.meta_pairs(manifest.index, manifest.term, manifest.compact_revision, members.membership),
        )
        now_ms = time.time_ns() // 1_000_000
        writer.add_bucket(buckets.LEASE, buckets.lease_pairs(leases.items(), expiring.values(), now_ms))
        writer.add_bucket(buckets.ALARM, buckets.alarm_pairs(alarms.all))
        writer.add_bucket(buckets.MEMBERS, buckets.member_pairs(members.all))
        writer.add_bucket(buckets.MEMBERS_REMOVED, buckets.removed_pairs(members.removed))
        users, roles = auth.messages()
        writer.add_bucket(buckets.AUTH, buckets.auth_pairs(auth.is_enabled, auth.revision))
        writer.add_bucket(buckets.AUTH_USERS, buckets.named_pairs(users))
        writer.add_bucket(buckets.AUTH_ROLES, buckets.named_pairs(roles))
        writer.add_bucket(buckets.CLUSTER, ())
        records = control_part.ControlRecords()
        records.restore(items.get(control_part.PART, []))
        if erasures := records.value.erasures:
            writer.add_bucket(buckets.ETCRAY, [(buckets.REMOVALS, encode(Control(erasures=erasures)))])
        return writer.finish()


def _revisions(
    batch: pa.RecordBatch, directory: Path, expiring: dict[bytes, int]
) -> Iterator[tuple[bytes, bytes]]:
    """The rows, in their order, as etcd has them. Keeps the current keys' deadlines in `expiring`."""
    check_free_space(directory, 2 * batch.nbytes + DISK_FREE_LOW_BYTES)
    columns = [column.to_pylist() for column in batch.columns]
    mains, subs, keys, values, creates, versions, leases, tombstones = columns
    if expiring or any(leases):
        for key, lease in zip(keys, leases, strict=True):
            if deadlines.is_deadline(lease):
                expiring[key] = lease
            else:
                expiring.pop(key, None)
    pairs = list(map(wire.key_value, keys, creates, mains, versions, values, leases))
    for place in compress(range(len(pairs)), tombstones):
        pairs[place] = buckets.tombstone_value(keys[place])
    return zip(map(buckets.revision_key, mains, subs, tombstones), pairs, strict=True)


def _items(tar: tarfile.TarFile) -> dict[str, list[StateItem]]:
    """The small state, by part."""
    found: dict[str, list[StateItem]] = {}
    for batch in _batches(tar, ITEMS, ["part", "key", "value"]):
        for row in batch.to_pylist():
            found.setdefault(row["part"], []).append(StateItem(**row))
    return found


def _batches(tar: tarfile.TarFile, name: str, columns: list[str]) -> Iterator[pa.RecordBatch]:
    from pyarrow.parquet import ParquetFile  # only after `main` has hidden what it would import

    # Not `read_table`: its threads may still hold the file when Python exits, which aborts the process.
    with ParquetFile(_part(tar, name), pre_buffer=False) as file:
        yield from batches_of(file, columns)


def _part(tar: tarfile.TarFile, name: str) -> IO[bytes]:
    file = tar.extractfile(name)
    assert file is not None, f"{name} is no file"
    return file


def main() -> None:
    end_with_parent()
    os.nice(NICENESS)
    hide(*_UNUSED)
    gc.freeze()  # the modules need no scan, not even at exit
    snapshot, founders = sys.argv[1:]
    try:
        write_database(Path(snapshot), msgspec.json.decode(founders, type=list[ListedMember]))
    except (OperatingError, OSError) as error:
        is_full = isinstance(error, StorageFullError) or (isinstance(error, OSError) and error.errno in FULL)
        sys.stderr.write(f"{error}\n")
        sys.exit(FULL_STATUS if is_full else 1)


if __name__ == "__main__":
    main()
