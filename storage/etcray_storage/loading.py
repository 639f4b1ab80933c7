"""From the tables on disk to the state machine in memory: the one place where the two meet at a start."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcray_storage.limits import CACHE_BYTES
from etcray_storage.machine.machine import StateMachine
from etcray_storage.machine.members import ListedMember
from etcray_storage.mvcc.rows import LoadedRows
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.progress import Job


def load_machine(
    tables: Tables, founders: Sequence[ListedMember], job: Job | None = None, cache_bytes: int = CACHE_BYTES
) -> StateMachine:
    """The state machine as the tables have it: the in-memory index is built anew. `founders` are the
    members of a store that has not stored any. `job` is told how far it is."""
    job = job or Job()
    machine = StateMachine(tables, founders, cache_bytes)
    machine.restore(
        tables.applied_index,
        tables.applied_term,
        tables.revision,
        tables.compact_revision,
        _told(job, tables, cache_bytes),
        tables.load_items(),
    )
    return machine


def _told(job: Job, tables: Tables, cache_bytes: int) -> Iterator[LoadedRows]:
    """Rows come about as they were written, so the revision of one says how far it is."""
    job.begin_share("loads keys", tables.revision)
    for rows in tables.load(cache_bytes):
        for newest in rows.mains[-1:]:
            job.reach(newest)
        yield rows
