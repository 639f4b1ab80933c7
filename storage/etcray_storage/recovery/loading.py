"""Loads the state machine from the tables."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcray_storage.machine.machine import StateMachine
from etcray_storage.machine.members import ListedMember
from etcray_storage.mvcc.rows import LoadedRows
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.limits import CACHE_BYTES
from etcray_storage.support.progress import Job


def load_machine(
    tables: Tables, founders: Sequence[ListedMember], job: Job | None = None, cache_bytes: int = CACHE_BYTES
) -> StateMachine:
    """Load the state machine and rebuild its index, reporting the progress to `job`. `founders` are the
    members if the tables store none."""
    job = job or Job()
    machine = StateMachine(tables, founders, cache_bytes)
    machine.restore(
        tables.applied_index,
        tables.applied_term,
        tables.revision,
        tables.compact_revision,
        _with_progress(job, tables, cache_bytes),
        tables.load_items(),
    )
    return machine


def _with_progress(job: Job, tables: Tables, cache_bytes: int) -> Iterator[LoadedRows]:
    """Rows arrive roughly in revision order, so their revision measures the progress."""
    job.begin_share("loads keys", tables.revision)
    for rows in tables.load(cache_bytes):
        for newest in rows.mains[-1:]:
            job.reach(newest)
        yield rows
