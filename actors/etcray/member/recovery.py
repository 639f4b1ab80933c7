"""From a data directory to a member's state: what is on disk, made whole.

The log and the tables are written by different threads, so after a crash they end at different
points. Which combinations are possible, and what each means:

1. The tables are behind the log. Normal: the entries between are applied again.
2. The tables end with an entry that the log does not have: it is shorter, or has another one there, of
   an older term. Only an interrupted snapshot install leaves this: the new tables were committed, the
   log was not yet reset. The reset is finished here.
3. The log begins after the tables' applied index. Entries in between are lost: the log is only
   trimmed behind what the tables have stored, so one of the two was damaged or replaced.
4. There is no log. Only a member that was never complete may create one: a log that was lost takes
   with it votes and acks on which others rely (failure mode B7).

What cannot be made whole is put into quarantine, durably: nobody votes from this directory again, not even
if somebody puts the lost files back. Files that were copied back may be older than what the member last
promised, and nothing in them would say so. But a file that merely does not open has lost nothing: somebody
reads it, or a newer DuckDB wrote it (`file_errors`). The member is refused then, and tried again.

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
from etcray_storage.loading import load_machine
from etcray_storage.log import SEGMENT_FORMAT_BLOB, Log, Record
from etcray_storage.machine.machine import StateMachine
from etcray_storage.machine.members import ListedMember
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.progress import Job
from etcray_storage.types import NOBODY, HardState, Index, Membership, Term


class RecoveredMember(NamedTuple):
    """The parts of a member as its disk has them."""

    log: Log
    tables: Tables
    machine: StateMachine
    commit_index: Index
    """What is known to be committed; the member is ready once it has applied this."""


def recover(directory: DataDirectory, cluster: ClusterSpec, job: Job | None = None) -> RecoveredMember:
    """Open everything in `directory`, and tell `job` how far that is.

    Raises QuarantinedError for damage, and other OperatingErrors for what passes or can be helped; nothing
    stays open then."""
    try:
        return _recover(directory, cluster, job or Job())
    except StorageCorruptError as e:
        raise directory.quarantine(str(e)) from e
    except OSError as e:
        raise refusal(directory.path, e) from e


def _recover(directory: DataDirectory, cluster: ClusterSpec, job: Job) -> RecoveredMember:
    job.begin("opens its tables")
    tables = Tables.open(directory.path / "tables")
    log: Log | None = None
    try:
        if not tables.membership.voters:
            founders = sorted(founder.id for founder in cluster.first_members)
            tables.bootstrap(Membership(voters=tuple(founders)))
        job.begin("reads its log")
        is_synced = cluster.tuning.durability is Durability.SYNCED
        # The older format, until `OpenMember` sees that the cluster version allows the newer one.
        log = Log.open(directory.path / "log", is_synced=is_synced, segment_format=SEGMENT_FORMAT_BLOB)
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
        # The leader's term may have been on its way to the log when its snapshot took effect: what was
        # promised in it has not left this member.
        hard_state = known if known.term >= term else HardState(term, NOBODY, known.commit)
        log.reset(applied, term, hard_state)


def open_directory(cluster: ClusterSpec, spec: MemberSpec) -> DataDirectory:
    """Refuses an outdated incarnation first, as opening counts as another one. Raises OperatingError."""
    path = Path(spec.data_directory)
    with suppress(OSError):  # opening it says what is wrong
        found = read_identity(path) if spec.minimum.incarnation else None
        if found and found.member_id == f"{spec.id:x}" and found.incarnation < spec.minimum.incarnation:
            raise _outdated(spec, f"it is from start {found.incarnation} of {spec.minimum.incarnation}")
    must_exist = cluster.formed and not spec.joining
    return DataDirectory.open(
        path, cluster.cluster_id, spec.id, cluster.name, spec.name, must_exist=must_exist
    )


def hold_to_minimum(recovered: RecoveredMember, spec: MemberSpec) -> None:
    """Refuse a log that lacks acknowledged entries, and give up the vote in every term in which another copy
    may have cast it. Raises OperatingError; nothing stays open then."""
    log, minimum = recovered.log, spec.minimum
    try:
        if log.last_index < minimum.index:
            raise _outdated(spec, f"its log ends at entry {log.last_index}, before entry {minimum.index}")
        known = log.hard_state
        if known.term < minimum.term or (0 < known.term == minimum.term and known.vote == NOBODY):
            log.append(Record(HardState(Term(minimum.term), spec.id, known.commit), ()))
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
    """Its members before the first change."""
    return [
        ListedMember(founder.id, founder.name, (peer_url(cluster.name, founder.name),), ())
        for founder in cluster.first_members
    ]


def machine_of(tables: Tables, cluster: ClusterSpec, job: Job | None = None) -> StateMachine:
    """The state machine as the tables have it, in a cluster that began with these members."""
    return load_machine(tables, founders_of(cluster), job, cluster.cache_bytes)
