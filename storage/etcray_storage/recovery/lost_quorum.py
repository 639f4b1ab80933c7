"""Offline recovery of a cluster that lost its quorum, from one surviving member's directory.

The best survivor is the one whose last entry has the highest term, and then the highest index, as in an
election. No acknowledged write is lost if every quorum included a survivor. Otherwise the lost members may
have committed entries after the survivor's last one.

The survivor then becomes the only member:

1. Every entry of its log is applied, even those not known to be committed: the lost members may have
   committed them.
2. Entries of a new term promote it, if it was a learner, and remove each other member, so that their IDs are
   refused for ever.
3. The tables are written, and the log is reset, as after a snapshot.
4. If writes may be lost, the revision is raised beyond theirs.
5. The directory gets a new cluster ID, so that returning members of the old cluster are ignored.

After a crash between any two steps, the procedure can be repeated. Meanwhile the directory cannot be opened
as a member, because the cluster file was changed before step 1.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from etcray_storage.errors import (
    DataDirectoryError,
    DataDirectoryInUseError,
    OperatingError,
    StorageCorruptError,
)
from etcray_storage.files.data_directory import DataDirectory, copy_stopped, read_identity
from etcray_storage.files.engine import peek
from etcray_storage.log import Log
from etcray_storage.machine.auth import PART as AUTH
from etcray_storage.machine.auth import Auth
from etcray_storage.machine.control import PART as CONTROL
from etcray_storage.machine.members import ListedMember
from etcray_storage.migrations.directory import migrate
from etcray_storage.migrations.false_quarantine import is_falsely_quarantined, lift_false_quarantine
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    Batch,
    CommandKind,
    MemberPromote,
    MemberRemove,
    Payload,
    decode_payload,
    encode_batch,
    encode_member_command,
    encode_payload,
)
from etcray_storage.protocol.control import Control, decode_control
from etcray_storage.protocol.limits import LOG_RECORD_BYTES_MAX
from etcray_storage.protocol.types import (
    NOBODY,
    ClusterId,
    Entry,
    EntryKind,
    HardState,
    Index,
    MemberId,
    Term,
)
from etcray_storage.recency import Recency, count_auth_changes, last_removal_in
from etcray_storage.recovery.loading import load_machine


class Survivor(NamedTuple):
    """The state of one surviving member's directory."""

    path: Path
    name: str
    member_id: MemberId
    problem: str
    """The reason why the directory cannot be used. If it is set, the fields below are meaningless."""
    epoch: int = 0
    """The number of recoveries that the cluster had been through when this member last ran."""
    last_term: Term = Term(0)
    last_index: Index = Index(0)
    commit: Index = Index(0)
    """The highest index that it knew to be committed."""
    revision: int = 0
    """The revision after applying all its entries."""
    time_ms: int = 0
    """When its last entry was written, by the leader's clock; 0 if it has none in its log."""
    members: tuple[ListedMember, ...] = ()
    """The members after applying all its entries."""
    committed_revision: int = 0
    """The revision at `commit`. Up to here it cannot differ from any other member."""
    auth_changes: int = 0
    control: Control = Control()

    @property
    def recency(self) -> Recency:
        return Recency(self.revision, self.auth_changes, self.control.version, last_removal_in(self.control))

    @property
    def reach(self) -> tuple[int, int, int]:
        """The sort key for choosing a survivor. The epoch comes first, as terms of two epochs are not
        comparable."""
        return self.epoch, self.last_term, self.last_index


class Loss(NamedTuple):
    """What a recovery from a survivor may lose."""

    lost_voters: tuple[ListedMember, ...]
    """The voters without a usable directory."""
    is_possible: bool
    """A majority of the voters may have acknowledged writes that the survivor never saw."""
    unconfirmed: int
    """The survivor's entries that it did not know to be committed. They are kept, since they may have been
    acknowledged."""


def survey(path: Path, cluster_ids: list[ClusterId], founders: list[ListedMember]) -> Survivor:
    """Inspect one member's directory. Applies its entries in memory. On disk it changes only the
    incarnation, and converts old formats as a start does. `cluster_ids` are the cluster's IDs by epoch.

    Raises DataDirectoryInUseError if the member is running.
    """
    name, member_id = path.name, NOBODY
    try:
        lift_false_quarantine(path)
        identity = read_identity(path)
        if identity is None or not identity.complete:
            raise DataDirectoryError(f"{path} was never fully initialized")
        cluster_id = ClusterId(int(identity.cluster_id, 16))
        if cluster_id not in cluster_ids:
            raise DataDirectoryError(f"{path} belongs to cluster {identity.cluster_id}")
        name, member_id = identity.member_name, MemberId(int(identity.member_id, 16))
        directory = DataDirectory.open(
            path, cluster_id, member_id, identity.cluster_name, name, must_exist=True
        )
        try:
            with _keeping_times(path / "log"):
                return _inspect(directory, founders)._replace(epoch=cluster_ids.index(cluster_id))
        finally:
            if identity.is_stopped:
                directory.mark_stopped()
            directory.close()
    except DataDirectoryInUseError:
        raise
    except OperatingError as error:
        return Survivor(path, name, member_id, str(error))


@contextmanager
def _keeping_times(log: Path) -> Iterator[None]:
    """Restore the files' modification times afterwards. Opening a log changes them, and users see them as the
    time of a cluster's last write."""
    last_ns = max((file.stat().st_mtime_ns for file in log.glob("*")), default=0)
    try:
        yield
    finally:
        for file in log.glob("*"):
            with suppress(OSError):
                if file.stat().st_mtime_ns > last_ns:
                    os.utime(file, ns=(last_ns, last_ns))


def stored_revision(path: Path) -> int:
    """The revision in a member's tables, without opening its directory; 0 if they cannot be read. Its log may
    have later ones."""
    newest = sorted(path.glob("tables/mvcc-*.duckdb"))[-1:]
    return max((row[0] for file in newest for row in peek(file, "SELECT revision FROM meta")), default=0)


def stored_recency(path: Path) -> Recency:
    """Like `stored_revision`, for the whole state."""
    query = f"""SELECT part, key, arg_max(value, rowid) FROM items WHERE part IN ('{AUTH}', '{CONTROL}')
        GROUP BY part, key HAVING NOT arg_max(removed, rowid)"""
    newest = sorted(path.glob("tables/mvcc-*.duckdb"))[-1:]
    items, auth = [StateItem(*row) for file in newest for row in peek(file, query)], Auth()
    auth.restore([item for item in items if item.part == AUTH])
    control = next(
        (decode_control(one.value) for one in items if one.part == CONTROL and one.value), Control()
    )
    changes = count_auth_changes(auth.revision, auth.is_enabled)
    return Recency(stored_revision(path), changes, control.version, last_removal_in(control))


def recency_in(
    paths: Sequence[Path],
    cluster_id: ClusterId,
    incarnations: Mapping[MemberId, int],
    founders: list[ListedMember],
    enough: Recency,
    *,
    is_read_only: bool = False,
) -> dict[MemberId, Recency]:
    """Read the members' directories among the paths, until one is at least as recent as `enough`.

    After a clean stop the tables are up to date. After a crash the log has to be applied to them, which takes
    as long as the member's start. A directory whose incarnation is below its entry in `incarnations` is an
    outdated copy. It is skipped, because reading it would raise its incarnation.

    Opening a log writes to it. So with `is_read_only`, the log is applied in a temporary copy."""
    members: dict[Path, MemberId] = {}
    for path in paths:
        with suppress(OSError, OperatingError):
            found = read_identity(path, despite_quarantine=is_falsely_quarantined(path))
            if found is not None and found.cluster_id == f"{cluster_id:x}":
                member = MemberId(int(found.member_id, 16))
                is_in_use = member in incarnations and path.name == found.member_name
                if is_in_use and found.incarnation >= incarnations[member]:
                    members[path] = member
    for path, member in members.items():
        if not (recency := stored_recency(path)).lacks(enough):
            return {member: recency}
    reached = {}
    read = _survey_copy if is_read_only else survey
    for path, member in members.items():
        with suppress(DataDirectoryInUseError):
            if not (survivor := read(path, [cluster_id], founders)).problem:
                reached[member] = survivor.recency
                if not survivor.recency.lacks(enough):
                    break
    return reached


def _survey_copy(path: Path, cluster_ids: list[ClusterId], founders: list[ListedMember]) -> Survivor:
    with tempfile.TemporaryDirectory(prefix="etcray-member-") as copy:
        try:
            copy_stopped(path, Path(copy))
        except OSError as error:
            return Survivor(path, path.name, NOBODY, f"{path} cannot be copied: {error}")
        return survey(Path(copy), cluster_ids, founders)._replace(path=path)


def _inspect(directory: DataDirectory, founders: list[ListedMember]) -> Survivor:
    name, member_id = directory.identity.member_name, MemberId(int(directory.identity.member_id, 16))
    with _Opened(directory, founders) as opened:
        time_ms = opened.apply_all()
        machine = opened.machine
        problem = ""
        if machine.is_removed(member_id):
            problem = f"{name} was removed from the cluster"
        elif all(member.id != member_id for member in machine.members):
            problem = f"{name} had not joined the cluster yet"
        return Survivor(
            directory.path,
            name,
            member_id,
            problem,
            last_term=machine.applied_term,
            last_index=machine.applied_index,
            commit=Index(max(opened.log.hard_state.commit, opened.tables.applied_index)),
            revision=machine.revision,
            time_ms=time_ms,
            members=machine.members,
            committed_revision=opened.committed_revision,
            auth_changes=machine.auth_changes,
            control=machine.control,
        )


def choose(survivors: list[Survivor]) -> Survivor | None:
    """The most up-to-date survivor; None if none is usable."""
    usable = [survivor for survivor in survivors if not survivor.problem]
    return max(usable, key=lambda survivor: survivor.reach, default=None)


def loss_of(chosen: Survivor, survivors: list[Survivor]) -> Loss:
    """What a recovery from `chosen` may lose."""
    here = {survivor.member_id for survivor in survivors if not survivor.problem}
    voters = [member for member in chosen.members if not member.is_learner]
    lost = tuple(voter for voter in voters if voter.id not in here)
    majority = len(voters) // 2 + 1
    commit = max((s.commit for s in survivors if not s.problem), default=chosen.commit)
    return Loss(lost, len(lost) >= majority, max(0, chosen.last_index - commit))


def make_sole_member(
    path: Path,
    old: ClusterId,
    new: ClusterId,
    cluster_name: str,
    founders: list[ListedMember],
    control: bytes = b"",
    revision: int = 0,
) -> None:
    """Make this directory's member the only one of cluster `new`, and apply the CONTROL command
    `control`, if given. A revision below `revision` is raised to it. Idempotent.

    Raises OperatingError; repeating the call finishes the work.
    """
    lift_false_quarantine(path)
    identity = read_identity(path)
    if identity is None:
        raise DataDirectoryError(f"{path} is not a member's data directory")
    if identity.cluster_id == f"{new:x}":
        return
    member_id = MemberId(int(identity.member_id, 16))
    directory = DataDirectory.open(path, old, member_id, cluster_name, identity.member_name, must_exist=True)
    try:
        with _Opened(directory, founders) as opened:
            opened.apply_all()
            opened.leave_alone(member_id, control)
            opened.store()
            if opened.tables.revision < revision:
                opened.tables.skip_to(revision)
        directory.move_to_cluster(new)
    finally:
        directory.close()


class _Opened:
    """Log, tables and state machine of a directory that is locked."""

    def __init__(self, directory: DataDirectory, founders: list[ListedMember]) -> None:
        migrate(directory)
        self.path = path = directory.path
        self.tables = Tables.open(path / "tables")
        try:
            self.log = Log.open(path / "log")
        except BaseException:
            self.tables.close()
            raise
        try:
            self.machine = load_machine(self.tables, founders)
        except BaseException:
            self.log.close()
            self.tables.close()
            raise
        self.committed_revision = self.machine.revision

    def __enter__(self) -> _Opened:
        return self

    def __exit__(self, *_error: object) -> None:
        self.log.close()
        self.tables.close()

    def apply_all(self) -> int:
        """Apply the entries that the tables lack. Returns the newest entry time."""
        log, machine = self.log, self.machine
        if log.is_new or log.base_index > machine.applied_index:
            raise StorageCorruptError(
                f"{self.path}: entries are missing between the tables, which end at "
                f"{machine.applied_index}, and the log, which begins after {log.base_index}: this member "
                "cannot be used for recovery"
            )
        time_ms = 0
        while machine.applied_index < log.last_index:
            first = Index(machine.applied_index + 1)
            for entry in log.entries(first, log.last_index, LOG_RECORD_BYTES_MAX):
                machine.apply(entry)
                if entry.index <= log.hard_state.commit:
                    self.committed_revision = machine.revision
                if entry.data:
                    time_ms = decode_payload(entry.data).time_ms
            self._flush()
        return time_ms

    def _flush(self) -> None:
        """Stage the changes, so that reads find them. Nothing is on disk before `store`."""
        flush = self.machine.take_flush()
        if flush is not None:
            self.tables.stage(flush)

    def leave_alone(self, member_id: MemberId, control: bytes) -> None:
        """Apply entries that make this member the only one."""
        machine = self.machine
        term = Term(max(machine.applied_term, self.log.hard_state.term) + 1)
        own = next((member for member in machine.members if member.id == member_id), None)
        if own is None:
            raise DataDirectoryError(f"{self.path}: its member is not in the cluster")
        if own.is_learner:
            self._apply(term, CommandKind.MEMBER_PROMOTE, encode_member_command(MemberPromote(member_id)))
        for other in [member.id for member in machine.members if member.id != member_id]:
            self._apply(term, CommandKind.MEMBER_REMOVE, encode_member_command(MemberRemove(other)))
        if control:
            self._apply(term, CommandKind.CONTROL, control)
        assert [member.id for member in machine.members] == [member_id], f"left are {machine.members}"

    def _apply(self, term: Term, kind: CommandKind, request: bytes) -> None:
        batch = encode_batch(Batch(INTERNAL_SESSION, 0, 0, bytes([kind]), [request]))
        data = encode_payload(Payload(0, [batch]))
        index = Index(self.machine.applied_index + 1)
        of_entry = EntryKind.COMMANDS if kind is CommandKind.CONTROL else EntryKind.MEMBERSHIP
        answer = self.machine.apply(Entry(index, term, of_entry, data))[0]
        assert answer.errors == [0], f"{kind.name} was refused with error {answer.errors}"

    def store(self) -> None:
        """Durably write the tables, then reset the log."""
        self._flush()
        self.tables.write()
        machine = self.machine
        term = Term(max(machine.applied_term, self.log.hard_state.term))
        self.log.reset(
            machine.applied_index, machine.applied_term, HardState(term, NOBODY, machine.applied_index)
        )
