"""Building the tables of a new cluster's first member from an etcd snapshot or database file.

Keys, revisions and the compact revision are copied. Members, leases and alarms are created by applying log
entries to an empty state machine, so this module need not know how they are stored.

What differs from the original cluster:

- The members and their log are new. Alarms name members of the old cluster until they are disarmed.
- etcd does not store when a revision was written. All revisions get the time of the restore.
- The leases that a snapshot of etcray has in place of deadlines are deadlines again, unless the revision is
  kept. A migration may follow then, and only its source may delete keys.
- Users, roles and passwords are kept; tokens are not.
"""

from __future__ import annotations

import secrets
from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import accumulate, compress, groupby
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa

from etcray_storage.bbolt import buckets
from etcray_storage.bbolt.buckets import Change
from etcray_storage.bbolt.compressed import is_packed, unpacked
from etcray_storage.bbolt.reader import Database
from etcray_storage.errors import ForeignFileError, error_by_number
from etcray_storage.files.locks import take_lock
from etcray_storage.lineage import first_revision
from etcray_storage.machine.auth import Auth
from etcray_storage.machine.machine import StateMachine
from etcray_storage.machine.members import ListedMember
from etcray_storage.mvcc.rows import NoRows
from etcray_storage.mvcc.tables.generations import Builder, publish
from etcray_storage.mvcc.tables.schema import (
    REVISIONS_ARROW,
    Meta,
    insert_items,
    insert_meta,
    needed_revisions,
)
from etcray_storage.proto.auth_pb2 import Role, User
from etcray_storage.proto.rpc_pb2 import AlarmRequest, LeaseGrantRequest
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    SECRET_BYTES,
    Batch,
    CommandKind,
    LeaseCheckpoint,
    MemberAdd,
    Payload,
    encode_batch,
    encode_lease_command,
    encode_member_command,
    encode_payload,
)
from etcray_storage.protocol.control import ErasureRecord, decode_control
from etcray_storage.protocol.limits import LEASE_TTL_SECONDS_MAX, MIB
from etcray_storage.protocol.types import Entry, EntryKind, Index, Term

_BATCH_ROWS: Final = 2_048
_BATCH_BYTES: Final = 4 * MIB
_SUB_MAX: Final = (1 << 31) - 1
_TERM: Final = Term(1)
BUMPED_REVISION_MAX: Final = 1 << 61
"""The key index stores twice a revision in a signed 64-bit integer. Half of that range stays for writes."""

_Row = tuple[int, int, bytes, bytes, int, int, int, bool]
"""The columns of `REVISIONS_ARROW` without the time and the author, which all rows share."""


class Restored(NamedTuple):
    """What the file held."""

    revision: int
    """The file's revision, before any bump."""
    revisions_count: int
    """The number of key versions."""
    has_authentication: bool
    warnings: tuple[str, ...] = ()
    erasures: tuple[ErasureRecord, ...] = ()
    bump: int = 0
    """What was added to the revision."""


def restore(
    path: Path,
    tables: Path,
    members: Sequence[ListedMember],
    time_ms: int,
    on_progress: Callable[[int], None] = lambda revisions: None,
    *,
    bump_revision: int | None = 0,
    accept_data_loss: bool = False,
) -> Restored:
    """Fill an empty directory with the tables of the first of these members. The file may be compressed.
    `on_progress` is called with the number of revisions read so far, and may raise. For `bump_revision` see
    `FirstState.publish`. If it is None, a snapshot of etcray continues at `first_revision`, and one of etcd
    keeps its revision, which a migration needs.

    Raises ForeignFileError, OSError or StorageFullError; the directory's content is unusable then."""
    with unpacked(path, tables, lambda: on_progress(0)) as plain, Database(plain) as database:
        warnings = _checked(database, accept_data_loss)
        meta, erasures = dict(database.pairs(buckets.META)), _erasures(database)
        compact_revision = buckets.compact_revision(meta)
        builder = Builder(tables, "restore")
        try:
            rows = _Rows(database.pairs(buckets.KEY), time_ms, on_progress)
            count = builder.insert("revisions", rows.batches())
            revision = max(1, rows.revision, compact_revision)
            is_own = buckets.is_from_etcray(database.pairs(buckets.MEMBERS))
            if bump_revision is None:
                bump_revision = first_revision(revision, time_ms) - revision if is_own else 0
            state = FirstState(members, time_ms)
            attached = attached_leases(builder, revision)
            state.grant(_leases(database, attached, has_deadlines=is_own and bump_revision > 0))
            state.raise_alarms(key for key, _ in database.pairs(buckets.ALARM))
            _fill_users(state.users, database)
            state.publish(builder, tables, revision, compact_revision, bump_revision)
        except BaseException:
            builder.abandon()
            raise
    return Restored(revision, count, state.users.is_enabled, warnings, erasures, bump_revision)


def check(path: Path, *, accept_data_loss: bool = False) -> None:
    """Raise what `restore` would before it reads the keys. A compressed file is not unpacked for that."""
    if not is_packed(path):
        with Database(path) as database:
            _checked(database, accept_data_loss)


def _checked(database: Database, accept_data_loss: bool) -> tuple[str, ...]:
    """Returns warnings. Raises ForeignFileError."""
    _refuse_in_use(database)
    warnings = tuple(_warnings(database, accept_data_loss))
    if not {buckets.KEY, buckets.META} <= database.buckets.keys():
        raise ForeignFileError("it is a bbolt database, but not one of etcd's")
    return warnings


def _erasures(database: Database) -> tuple[ErasureRecord, ...]:
    if buckets.ETCRAY not in database.buckets:
        return ()
    try:
        return decode_control(dict(database.pairs(buckets.ETCRAY))[buckets.REMOVALS]).erasures
    except (KeyError, msgspec.DecodeError) as error:
        raise ForeignFileError("its redactions are damaged, or need a newer version of etcray") from error


def _warnings(database: Database, accept_data_loss: bool) -> Iterator[str]:
    """Why the restored state may be older than expected. Raises ForeignFileError if that needs consent."""
    if database.has_damaged_meta:
        loss = "one of its two meta pages is damaged, so its last transaction may be lost"
        if not accept_data_loss:
            raise ForeignFileError(f"{loss}. Pass --accept-data-loss to restore it")
        yield loss
    if not database.has_checksum:
        yield (
            "it has no checksum, so it cannot be verified. If it is the database of an etcd that did not "
            "shut down cleanly, the last writes are only in etcd's WAL and are not restored"
        )


def _refuse_in_use(database: Database) -> None:
    """etcd locks its file while it runs, and changes pages in place."""
    with suppress(OSError):  # on a file system without locks, etcd holds none either
        if not take_lock(database.descriptor, shared=True):
            raise ForeignFileError(
                "a running etcd is using it: stop that etcd, or take a snapshot with `etcdctl snapshot save`"
            )


class _Rows:
    """The revisions of a file as rows of the table, in their order."""

    def __init__(
        self, pairs: Iterable[tuple[bytes, bytes]], time_ms: int, on_progress: Callable[[int], None]
    ) -> None:
        self._pairs = pairs
        self._time_ms = time_ms
        self._on_progress = on_progress
        self.revision = 0
        """The newest that was seen."""

    def batches(self) -> Iterator[pa.RecordBatch]:
        rows: list[_Row] = []
        count = size = 0
        for main, changes in groupby(map(_read, self._pairs), attrgetter("main")):
            self.revision = main
            for row in _last_of_each_key(changes):
                rows.append(row)
                size += len(row[2]) + len(row[3])
                if len(rows) >= _BATCH_ROWS or size >= _BATCH_BYTES:
                    yield _batch(rows, self._time_ms)
                    count += len(rows)
                    self._on_progress(count)
                    rows, size = [], 0
        if rows:
            yield _batch(rows, self._time_ms)


def _row(key: bytes, change: Change) -> _Row:
    main, sub, pair, tombstone = change
    if tombstone:
        return main, sub, key, b"", 0, 0, 0, True
    create_revision, version = pair.create_revision, pair.version
    if pair.mod_revision != main or not 0 < create_revision <= main or version < 1:
        raise ForeignFileError(
            f"it is damaged: revision {main} has a key with mod_revision {pair.mod_revision}"
        )
    return main, sub, key, pair.value, create_revision, version, pair.lease, False


def _read(pair: tuple[bytes, bytes]) -> Change:
    change = buckets.read_change(*pair)
    if change.sub > _SUB_MAX:
        raise ForeignFileError(
            f"it is damaged: revision {change.main} has an invalid sub revision, {change.sub}"
        )
    return change


def _last_of_each_key(changes: Iterable[Change]) -> Iterator[_Row]:
    """Deduplicate the changes of one revision. Two shapes of transaction make etcd change a key twice, and
    readers saw only the last change. Changes without a key, from `etcdutl snapshot restore --bump-revision`,
    are dropped."""
    last: dict[bytes, Change] = {}
    for change in changes:
        if key := change.pair.key:
            last.pop(key, None)  # so that it takes the place of its last change
            last[key] = change
    return map(_row, last, last.values())


def _batch(rows: list[_Row], time_ms: int) -> pa.RecordBatch:
    """Built from buffers, because `pa.array` imports pandas if that is installed, in 0.2 s."""
    count = len(rows)
    mains, subs, keys, values, creates, versions, leases, tombstones = zip(*rows, strict=True)
    bitmap = sum(1 << place for place in compress(range(count), tombstones))
    columns: list[Sequence[bytes | array[int]]] = [
        [array("q", mains)],
        [array("i", subs)],
        _binary(keys),
        _binary(values),
        [array("q", creates)],
        [array("q", versions)],
        [array("q", leases)],
        [bitmap.to_bytes(count // 8 + 1, "little")],
        [array("q", [time_ms]) * count],
        [array("i", [0]) * (count + 1), b""],
    ]
    arrays = [
        pa.Array.from_buffers(field.type, count, [None, *map(pa.py_buffer, buffers)])
        for field, buffers in zip(REVISIONS_ARROW, columns, strict=True)
    ]
    return pa.RecordBatch.from_arrays(arrays, schema=REVISIONS_ARROW)


def _binary(values: Sequence[bytes]) -> tuple[array[int], bytes]:
    """The offsets and the content of a binary column."""
    return array("i", accumulate(map(len, values), initial=0)), b"".join(values)


def attached_leases(builder: Builder, revision: int) -> set[int]:
    """The leases and deadlines that keys have now."""
    rows = needed_revisions(builder.engine, revision, revision)
    return {lease for (lease,) in builder.engine.query(f"SELECT DISTINCT lease FROM ({rows})") if lease}


def _leases(database: Database, attached: set[int], *, has_deadlines: bool) -> list[tuple[int, int, int]]:
    """Each lease's ID, TTL and remaining seconds. A key may name a missing lease, and etcd then keeps the key
    for ever. Here the lease must exist, so it is created with the maximum TTL."""
    leases = [buckets.read_lease(value) for _, value in database.pairs(buckets.LEASE)]
    gone = attached - {lease.ID for lease in leases}
    if has_deadlines:
        leases = [lease for lease in leases if not buckets.stands_for_deadline(lease)]
    found = [(lease.ID, lease.TTL, lease.RemainingTTL or lease.TTL) for lease in leases]
    return found + [(lease, LEASE_TTL_SECONDS_MAX, LEASE_TTL_SECONDS_MAX) for lease in sorted(gone)]


def _fill_users(auth: Auth, database: Database) -> None:
    """The store gets a new token secret, so that tokens of the original cluster are invalid."""
    is_enabled, revision = buckets.read_auth(dict(database.pairs(buckets.AUTH)))
    users = buckets.read_named(User, database.pairs(buckets.AUTH_USERS))
    roles = buckets.read_named(Role, database.pairs(buckets.AUTH_ROLES))
    auth.adopt(users, roles, revision, is_enabled, secrets.token_bytes(SECRET_BYTES))


class FirstState:
    """The initial state of a restored cluster apart from its keys: members, leases, alarms and users."""

    def __init__(self, members: Sequence[ListedMember], time_ms: int) -> None:
        self._machine = StateMachine(NoRows(), members[:1])
        self._time_ms = time_ms
        self.users = Auth()
        """The caller fills this in directly, because log entries would change the auth revision."""
        for member in members[1:]:
            command = MemberAdd(member.id, member.name, member.peer_urls, member.is_learner)
            self._apply([(CommandKind.MEMBER_ADD, encode_member_command(command))], EntryKind.MEMBERSHIP)

    def grant(self, leases: Sequence[tuple[int, int, int]]) -> None:
        """Each lease is its ID, its TTL and its remaining TTL, in seconds."""
        self._apply(
            [
                (CommandKind.LEASE_GRANT, LeaseGrantRequest(ID=lease, TTL=ttl).SerializeToString())
                for lease, ttl, _ in leases
            ]
        )
        left = LeaseCheckpoint(
            [lease for lease, _, _ in leases],
            [remaining * 1000 for _, _, remaining in leases],
            self._machine.applied_index,
        )
        self._apply([(CommandKind.LEASE_CHECKPOINT, encode_lease_command(left))])

    def raise_alarms(self, keys: Iterable[bytes]) -> None:
        """The keys are alarms as etcd stores them."""
        requests = []
        for alarm in map(buckets.read_alarm, keys):
            request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm)
            requests.append((CommandKind.ALARM, request.SerializeToString()))
        self._apply(requests)

    def publish(
        self, builder: Builder, tables: Path, revision: int, compact_revision: int, bump_revision: int = 0
    ) -> None:
        """Add this state to the keys in `builder`, and make the result the tables.

        A `bump_revision` is added to the revision and the sum is marked compacted, as by `etcdutl snapshot
        restore --bump-revision N --mark-compacted`. Keys keep their own revisions."""
        bumped = revision + bump_revision
        if bump_revision and bumped > BUMPED_REVISION_MAX:
            raise ForeignFileError(
                f"--bump-revision would raise its revision to {bumped}; the limit is {BUMPED_REVISION_MAX}"
            )
        flush = self._machine.take_flush()
        assert flush is not None, "nothing was applied"
        insert_items(builder.engine, flush.items + self.users.take_items(), flush.applied_index)
        meta = Meta(flush.applied_index, flush.applied_term, revision, compact_revision, flush.membership)
        insert_meta(builder.engine, meta)
        if bump_revision:
            # A second row, as a compaction writes: the first still tells the history which rows it can read.
            insert_meta(builder.engine, meta._replace(revision=bumped, compact_revision=bumped))
        publish(builder.finish(), tables)

    def _apply(
        self, commands: Sequence[tuple[CommandKind, bytes]], kind: EntryKind = EntryKind.COMMANDS
    ) -> None:
        kinds, requests = bytes(kind for kind, _ in commands), [request for _, request in commands]
        batch = encode_batch(Batch(INTERNAL_SESSION, 0, 0, kinds, requests))
        data = encode_payload(Payload(self._time_ms, [batch]))
        answer = self._machine.apply(Entry(Index(self._machine.applied_index + 1), _TERM, kind, data))[0]
        refused = next((number for number in answer.errors if number), 0)
        if refused:
            reason = error_by_number(refused).message
            raise ForeignFileError(f"it has an invalid lease, alarm or member: {reason}")
