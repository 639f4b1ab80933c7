"""Crash recovery: opens a data directory and reconciles its log and tables.

The two are written by different threads, so after a crash they end at different points:

1. The tables are behind the log. This is normal; the entries between are applied again.
2. The tables end with an entry that the log lacks, or has with an older term. Only an interrupted snapshot
   install leaves this: the new tables were committed, but the log was not reset. The reset is finished here.
3. The log begins after the tables' applied index. Entries are lost: the log is only trimmed up to what the
   tables have stored, so one of the two was damaged or replaced.
4. There is no log. Only a member that never completed its first start may create one: a lost log held votes
   and acks that other members rely on (failure mode B7).

A directory that cannot be recovered is quarantined durably, and never votes again, even if the lost files are
put back: restored files may be older than the member's last promise, and nothing in them would show it. A
file that merely fails to open, because it is in use or from a newer DuckDB, has lost nothing (`file_errors`).
The start fails then, and is retried.

A whole directory may be an outdated copy: a clone, or a restored disk image. It is compared with the minimum
state in the member's spec, and refused without a quarantine, so that `etcray recover` can still use it.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from etcray.protocol.spec import ClusterSpec, MemberSpec, peer_url
from etcray.protocol.tuning import Durability
from etcray_storage.errors import QuarantinedError, StorageCorruptError
from etcray_storage.files.data_directory import DataDirectory, read_identity
from etcray_storage.files.file_errors import refusal
from etcray_storage.log import Log, LogRecord
from etcray_storage.machine.machine import StateMachine
from etcray_storage.machine.members import ListedMember
from etcray_storage.migrations.directory import migrate
from etcray_storage.migrations.false_quarantine import lift_false_quarantine
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.types import NOBODY, HardState, Index, Membership, Term
from etcray_storage.recovery.loading import load_machine
from etcray_storage.support.progress import Job


class RecoveredMember(NamedTuple):
    """A member's parts as recovered from disk."""

    log: Log
    tables: Tables
    machine: StateMachine
    commit_index: Index
    """The highest index known to be committed; the member is ready once it has applied it."""


def recover(directory: DataDirectory, cluster: ClusterSpec, job: Job | None = None) -> RecoveredMember:
    """Convert old formats and open everything in `directory`, reporting the progress to `job`.

    Raises QuarantinedError for damage, and other OperatingErrors for transient or fixable problems. Nothing
    stays open then.
    """
    try:
        return _recover(directory, cluster, job or Job())
    except StorageCorruptError as e:
        raise directory.quarantine(str(e)) from e
    except OSError as e:
        raise refusal(directory.path, e) from e


def _recover(directory: DataDirectory, cluster: ClusterSpec, job: Job) -> RecoveredMember:
    migrate(directory, job)
    job.begin("opens its tables")
    tables = Tables.open(directory.path / "tables")
    log: Log | None = None
    try:
        if not tables.membership.voters:
            founders = sorted(founder.id for founder in cluster.founders)
            tables.bootstrap(Membership(voters=tuple(founders)))
        job.begin("reads its log")
        is_synced = cluster.tuning.durability is Durability.SYNCED
        log = Log.open(directory.path / "log", is_synced=is_synced)
        _align(log, tables, directory)
        machine = machine_of(tables, cluster, job)
        directory.mark_complete()
    except BaseException:
        if log is not None:
            log.close()
        tables.close()
        raise
    commit = max(log.hard_state.commit, tables.applied_index)
    return RecoveredMember(log, tables, machine, commit)


def _align(log: Log, tables: Tables, directory: DataDirectory) -> None:
    applied, term = tables.applied_index, tables.applied_term
    if log.is_new and directory.identity.complete:
        raise StorageCorruptError(
            f"{directory.path}: the log is missing, including this member's votes and acknowledgements. "
            "Rebuild this member from its peers."
        )
    if log.base_index > applied:
        raise StorageCorruptError(
            f"{directory.path}: the log begins after entry {log.base_index}, but the tables end at entry "
            f"{applied}: entries between them are lost. Rebuild this member from its peers."
        )
    if log.last_index < applied or log.term(applied) != term:
        known = log.hard_state
        # The leader's term may not have reached the log before its snapshot took effect. No vote in that term
        # was sent then.
        hard_state = known if known.term >= term else HardState(term, NOBODY, known.commit)
        log.reset(applied, term, hard_state)


def open_directory(cluster: ClusterSpec, spec: MemberSpec) -> DataDirectory:
    """Checks for an outdated incarnation first, because opening increments it. Raises OperatingError."""
    path = Path(spec.data_directory)
    lift_false_quarantine(path)
    with suppress(OSError):  # `DataDirectory.open` reports the error
        found = read_identity(path) if spec.minimum.incarnation else None
        if found and found.member_id == f"{spec.id:x}" and found.incarnation < spec.minimum.incarnation:
            raise _outdated(spec, f"it is from start {found.incarnation} of {spec.minimum.incarnation}")
    must_exist = cluster.formed and not spec.joining
    return DataDirectory.open(
        path, cluster.cluster_id, spec.id, cluster.name, spec.name, must_exist=must_exist
    )


def enforce_minimum(recovered: RecoveredMember, spec: MemberSpec, directory: DataDirectory) -> None:
    """Refuse a log that lacks acknowledged entries, and prevent a vote in any term in which another copy of
    the directory may have voted. A copy that passes is the original from now on. Raises OperatingError;
    nothing stays open then."""
    log, minimum = recovered.log, spec.minimum
    try:
        if log.last_index < minimum.index:
            raise _outdated(spec, f"its log ends at entry {log.last_index}, before entry {minimum.index}")
        known = log.hard_state
        if known.term < minimum.term or (0 < known.term == minimum.term and known.vote == NOBODY):
            log.append(LogRecord(HardState(Term(minimum.term), spec.id, known.commit), ()))
        directory.mark_original()
    except BaseException:
        log.close()
        recovered.tables.close()
        raise


def _outdated(spec: MemberSpec, why: str) -> QuarantinedError:
    return QuarantinedError(
        f"{spec.data_directory} is an outdated copy of the data of {spec.name} ({why}), and must not vote: "
        "bring back the original disk, or replace the member"
    )


def founders_of(cluster: ClusterSpec) -> list[ListedMember]:
    """The cluster's initial members."""
    return [
        ListedMember(founder.id, founder.name, (peer_url(cluster.name, founder.name),), ())
        for founder in cluster.founders
    ]


def machine_of(tables: Tables, cluster: ClusterSpec, job: Job | None = None) -> StateMachine:
    """Load the state machine from the tables."""
    return load_machine(tables, founders_of(cluster), job, cluster.cache_bytes)
