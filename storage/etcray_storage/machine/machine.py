# etcray: pure, compiled
"""`StateMachine`: applies log entries, and returns answers and rows.

This module uses no clock, no randomness and nothing that depends on the process. Two machines that apply the
same entries have the same state, answers and flushes.

Any client command ends as an answer. An exception from `apply` is a programming error or a damaged log, and
the process must exit: the other members would hit it too, so skipping the entry would be worse.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from etcray_storage.machine import (
    alarms,
    auth,
    clock,
    control,
    leases,
    members,
    plain_apply,
    quotas,
    sessions,
    source,
    state_hash,
    version,
)
from etcray_storage.machine.alarms import Alarms
from etcray_storage.machine.auth import Auth
from etcray_storage.machine.clock import Clock
from etcray_storage.machine.control import ControlRecords
from etcray_storage.machine.handlers import Handlers
from etcray_storage.machine.leases import Leases
from etcray_storage.machine.members import ListedMember, Members
from etcray_storage.machine.needs import KeyRange, needed_ranges
from etcray_storage.machine.outcomes import Outcomes, encode_outcomes
from etcray_storage.machine.quotas import PrefixUse, Quotas
from etcray_storage.machine.sessions import Sessions, refusal
from etcray_storage.machine.source import Source
from etcray_storage.machine.state_hash import StateHash
from etcray_storage.machine.version import Version
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.flush import Flush
from etcray_storage.mvcc.memory import references
from etcray_storage.mvcc.memory.change import NO_CHANGES, Changes
from etcray_storage.mvcc.memory.freeable import Freeable
from etcray_storage.mvcc.memory.range import Selection
from etcray_storage.mvcc.memory.store import WHOLE, Store
from etcray_storage.mvcc.rows import LoadedRows, Point, RevisionRow, StateItem, ValueReader
from etcray_storage.protocol import versions, wire
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    Answer,
    Batch,
    BatchAnswer,
    CommandKind,
    PrefixQuotas,
    ReadKind,
    decode_batch,
    decode_payload,
)
from etcray_storage.protocol.control import Control
from etcray_storage.protocol.limits import CACHE_BYTES, MIB
from etcray_storage.protocol.own_keys import QUEUES
from etcray_storage.protocol.types import Entry, EntryKind, Index, MemberId, Membership, Term

_PUT: Final = int(CommandKind.PUT)
_TXN: Final = int(CommandKind.TXN)
_PUTS: Final = bytes((_PUT,))
_SESSION_MAX = (1 << 64) - 1

INLINE_BYTES: Final = 4 * MIB
"""The most bytes of values that a batch of reads copies, if it may be answered with references."""
FETCH_AHEAD_BYTES_MAX: Final = 32 * MIB
FETCH_AHEAD_KEYS_MAX: Final = 8_192
"""The limits of prefetching: bytes of values for one entry, and keys examined in one range."""


class StateMachine:
    """The replicated state: keys, leases, sessions, alarms, members.

    Not thread-safe: the caller holds one lock around every method, reads included. Only the properties
    that say so may be read without it.
    """

    def __init__(
        self, reader: ValueReader, founders: Sequence[ListedMember], cache_bytes: int = CACHE_BYTES
    ) -> None:
        self.applied_index = Index(0)
        self.applied_term = Term(0)
        self.changes: Changes = NO_CHANGES
        """What the last applied entry changed."""
        self.outcomes = b""
        """The encoded `Outcomes` of that entry."""
        self._retries: list[int] = []
        """The positions of that entry's batches that had been applied before, and so changed nothing."""
        self._flushed_index = Index(0)
        """The applied index at the last `take_flush`."""
        self._store = Store(reader, cache_bytes)
        self._clock = Clock()
        self._version = Version()
        self.leases = Leases(self._store, self._clock, self._version)
        """The leases and their keys. Other classes may read them, but must not change them."""
        self._sessions = Sessions()
        self._alarms = Alarms()
        self._members = Members(founders)
        self._state_hash = StateHash()
        self._auth = Auth()
        self._quotas = Quotas(self._store)
        self._source = Source(self._store, self.leases)
        self._control = ControlRecords()
        self._handlers = Handlers(
            self._store,
            self.leases,
            self._alarms,
            self._members,
            self._clock,
            self._auth,
            self._quotas,
            self._version,
            self._source,
            self._control,
        )

    @property
    def revision(self) -> int:
        """The store's current main revision; 1 in a fresh store."""
        return self._store.revision

    @property
    def compact_revision(self) -> int:
        """The oldest revision that can be read; -1 if the store never was compacted."""
        return self._store.compact_revision

    @property
    def freeable(self) -> Freeable:
        """What a compaction would free."""
        return self._store.freeable

    @property
    def current_bytes(self) -> int:
        """About what the keys that exist now count towards the quota."""
        return self._store.current_bytes

    def note_read(self, revision: int) -> None:
        """Record that a client may go on reading at this revision, for `take_oldest_read`."""
        self._store.note_read(revision)

    def take_oldest_read(self) -> int:
        """The oldest revision that a read has asked for since the last call. If none has, a number above
        every revision."""
        return self._store.take_oldest_read()

    def trim(self) -> bool:
        """Free some of the memory of compacted revisions. Returns whether more is left."""
        return self._store.trim()

    @property
    def membership(self) -> Membership:
        """The membership as of the last applied entry. Needs no lock."""
        return self._members.membership

    @property
    def members(self) -> tuple[ListedMember, ...]:
        """The members are ordered by id. This may be read without the lock."""
        return self._members.all

    @property
    def removed_ids(self) -> frozenset[MemberId]:
        """Ids that may never be used again. May be read without the lock."""
        return self._members.removed

    @property
    def key_count(self) -> int:
        """How many keys there are now."""
        return self._store.index.count(b"\0", b"\0")

    @property
    def writes(self) -> tuple[int, int]:
        """How many puts and how many deletions were applied since this machine was made."""
        return self._store.puts, self._store.deletes

    def is_removed(self, member: MemberId) -> bool:
        """Whether this id was a member once, and can never be again. Needs no lock."""
        return member in self._members.removed

    @property
    def alarms(self) -> tuple[tuple[MemberId, int], ...]:
        """Member and `AlarmType` of each raised alarm, sorted. May be read without the lock."""
        return self._alarms.all

    @property
    def is_superseded(self) -> bool:
        """Whether the alarm SUPERSEDED is raised. Needs no lock."""
        return self._alarms.superseded

    @property
    def low_on_space(self) -> frozenset[MemberId]:
        """The members with an automatic NOSPACE alarm. Needs no lock."""
        return self._alarms.by_report

    @property
    def over_quota(self) -> frozenset[MemberId]:
        """The members of `low_on_space` whose alarm is only for the quota. Needs no lock."""
        return self._alarms.for_quota

    @property
    def quota_limits(self) -> PrefixQuotas:
        """The quotas as the leader last set them. Needs no lock."""
        return self._quotas.limits

    @property
    def auth_changes(self) -> int:
        """A number that changes whenever users or roles change, or authentication is enabled or disabled."""
        return self._auth.revision << 1 | self._auth.is_enabled

    @property
    def is_open(self) -> bool:
        """Whether authentication is disabled."""
        return not self._auth.is_enabled

    @property
    def prefix_quotas(self) -> tuple[PrefixUse, ...]:
        """The use and the limit of each prefix quota. Needs no lock."""
        return self._quotas.all

    @property
    def full_queues(self) -> tuple[bytes, ...]:
        """The prefixes of queues that refuse their producers. Needs no lock."""
        return self._handlers.queue_space.full_queues()

    @property
    def cluster_version(self) -> int:
        """The version whose rules the machine applies: see `versions`. May be read without the lock."""
        return self._version.value

    @property
    def control(self) -> Control:
        """The control records. May be read without the lock."""
        return self._control.value

    @property
    def state_hash(self) -> int:
        """A 64-bit hash of everything applied; see `state_hash`. 0 means unknown."""
        return self._state_hash.value

    @property
    def ranges(self) -> int:
        """The number of ranges that this instance has served."""
        return self._handlers.ranges

    @property
    def txns(self) -> int:
        """The number of transactions that this instance has served."""
        return self._handlers.txns

    @property
    def time_ms(self) -> int:
        """The replicated clock."""
        return self._clock.time_ms

    def remembers(self, session: int, sequence: int) -> bool:
        """Whether this batch was already applied, or may no longer be. The leader must then propose it
        without its own checks, to get the remembered answer."""
        return self._sessions.remembers(session, sequence)

    # --- the log ------------------------------------------------------------------------------
    def apply(self, entry: Entry) -> list[BatchAnswer]:
        """Apply the next entry. One answer for each batch in it, in order; a batch that cannot be
        decoded gets an answer without session, sequence and commands, and changes nothing.

        From cluster version ANSWER_REFERENCES on, answers hold references in place of all values (see
        `mvcc.memory.references`), whatever is cached. So they are equal on all members, and only the member
        that responds to the client reads the values."""
        assert entry.index == self.applied_index + 1, f"entry {entry.index} after {self.applied_index}"
        assert entry.term >= self.applied_term, f"term {entry.term} after {self.applied_term}"
        self.applied_index = entry.index
        self.applied_term = entry.term
        self._handlers.index = entry.index
        self._handlers.may_reconfigure = entry.kind == EntryKind.MEMBERSHIP
        parts = (
            self.leases,
            self._alarms,
            self._members,
            self._auth,
            self._quotas,
            self._version,
            self._source,
        )
        for part in parts:
            part.effects = []
        self._store.trim()
        self._store.inline_bytes = 0 if self._answers_by_reference() else WHOLE
        self._handlers.budget.begin(self._has_budget())
        answers: list[BatchAnswer] = []
        revision_before, self._retries = self.revision, []
        if entry.data:
            payload = decode_payload(entry.data)
            self._clock.advance(payload.time_ms, self._version.value)
            answers = [self._apply_batch(data, place) for place, data in enumerate(payload.batches)]
            self._clock.lead_ms = 0
        self.changes = self._store.end_entry()
        revisions = [answer.revisions for answer in answers]
        errors = [answer.errors for answer in answers]
        self.outcomes = encode_outcomes(Outcomes(revision_before, revisions, errors, self._retries))
        self._state_hash.advance(
            entry,
            self._clock.time_ms,
            self.revision,
            self.compact_revision,
            answers,
            self.changes,
            [effect for part in parts for effect in part.effects],
        )
        return answers

    def _apply_batch(self, data: bytes, place: int) -> BatchAnswer:
        """Apply a batch at most once: a retry gets the earlier answer. A batch with sequence 0 opens a
        gateway's session. `place` is the batch's position in its entry."""
        batch = _decode_batch(data)
        if batch is None:
            return BatchAnswer(0, 0, [], [], [])
        if batch.session == INTERNAL_SESSION:
            return self._apply_commands(batch)
        if batch.sequence == 0:
            self._sessions.open_session(batch.session, self.applied_index, place, self._version.value)
            return refusal(batch.session, 0, len(batch.requests), self.revision)
        verdict = self._sessions.admit(
            batch.session, batch.sequence, batch.acknowledged, self.applied_index, place
        )
        if verdict is False:
            return refusal(batch.session, batch.sequence, len(batch.requests), self.revision)
        if verdict is not True:
            self._retries.append(place)
            return verdict
        answer = self._apply_commands(batch)
        self._sessions.remember(sessions.bounded(answer) if self._has_budget() else answer)
        return answer

    def _apply_commands(self, batch: Batch) -> BatchAnswer:
        """Run the commands in order. While writes need no checks, plain puts and transactions take fast
        paths."""
        revisions: list[int] = []
        error_numbers: list[int] = []
        bodies: list[bytes] = []
        store, handlers = self._store, self._handlers
        time_ms, is_own = self._clock.time_ms, batch.session == INTERNAL_SESSION
        kinds, requests = batch.kinds, batch.requests
        takes_any_write = self._takes_any_write()
        checks_puts = _PUTS in kinds and self._may_overfill_queue(requests)
        position = 0
        while position < len(requests):
            kind = kinds[position]
            if kind == _PUT and takes_any_write and not checks_puts:
                puts_end = len(kinds) - len(kinds[position:].lstrip(_PUTS))
                count = store.put_plain(requests, position, puts_end, time_ms)
                if count:  # the same empty answers that `_put` would give
                    revisions += range(store.revision - count + 1, store.revision + 1)
                    error_numbers += [0] * count
                    bodies += [b""] * count
                    position += count
                    continue
            if kind == _TXN and takes_any_write:
                error_number, body = handlers.unchecked_txn(requests[position], time_ms)
            else:
                error_number, body = handlers.command(kind, requests[position], is_own)
                takes_any_write = self._takes_any_write()
            revisions.append(store.revision)
            error_numbers.append(error_number)
            bodies.append(body)
            position += 1
        return BatchAnswer(batch.session, batch.sequence, revisions, error_numbers, bodies)

    def _may_overfill_queue(self, requests: list[bytes]) -> bool:
        """Whether queues are short of space and a request may write to one, so that its puts must be
        checked."""
        if not (self._store.queues.weight and self._handlers.queue_space.is_crowded()):
            return False
        return any(QUEUES in request for request in requests)

    def _answers_by_reference(self) -> bool:
        return self._version.value >= versions.ANSWER_REFERENCES

    def _has_budget(self) -> bool:
        return self._version.value >= versions.COMMAND_BUDGET

    def _takes_any_write(self) -> bool:
        """Whether writes need no permission, alarm or quota check. Puts and transactions do not
        change that."""
        alarms = self._alarms
        return not (self._auth.is_enabled or alarms.no_space or alarms.corrupt or self._quotas.is_limited)

    # --- reads --------------------------------------------------------------------------------
    def read(
        self, kind: int, request: bytes, loaded: ValueReader | None = None, inline_bytes: int = WHOLE
    ) -> Answer:
        """Answer a `ReadKind` from what is applied now; changes nothing. A transaction that could write is
        refused as malformed. A list of members has no revision, as in etcd.

        With `loaded`, rows come from there instead of the tables. If `loaded` raises because it lacks a row,
        the caller may load that row and try again. The body holds at most `inline_bytes` of values, and then
        only cached ones; it is marked if any is missing (see `mvcc.memory.references`)."""
        self._begin_read(loaded, inline_bytes)
        try:
            error_number, body = self._handlers.read(kind, request)
        finally:
            self._end_read()
        return Answer(0 if kind == ReadKind.MEMBER_LIST else self.revision, error_number, body)

    def select(self, kind: int, request: bytes, loaded: ValueReader, with_count: bool) -> Selection | None:
        """The first half of a read of a range, for a caller that serializes the response itself. None for
        any other read, and for one that fails: `read` answers those."""
        self._begin_read(loaded, 0)
        try:
            return self._handlers.select(kind, request, with_count)
        finally:
            self._end_read()

    def _begin_read(self, loaded: ValueReader | None, inline_bytes: int) -> None:
        self._store.loaded = loaded
        self._store.inline_bytes = inline_bytes
        self._handlers.budget.begin(is_enforced=True)

    def _end_read(self) -> None:
        """Reset the read's temporary state, which must never affect the next entry."""
        self._store.loaded = None
        self._store.has_references = False

    def read_keys(self, requests: Sequence[bytes], with_references: bool = False) -> list[bytes] | None:
        """A fast path for KEY reads that never uses the disk. None if a request is no `wire.plain_get`,
        authentication is enabled, or a value may be on disk only."""
        store = self._store
        if self._source.is_catching_up:
            return None
        if self._auth.is_enabled or (store.cache.references and not with_references):
            return None
        self._begin_read(None, INLINE_BYTES if with_references else WHOLE)
        bodies: list[bytes] = []
        try:
            for request in requests:
                key_end = wire.plain_get(request)
                if key_end == 0:
                    return None
                bodies.append(store.marked(references.RANGE, plain_apply.read_key(store, request[2:key_end])))
        finally:
            self._end_read()
        self._handlers.ranges += len(bodies)
        return bodies

    # --- values -------------------------------------------------------------------------------
    @property
    def tables(self) -> ValueReader:
        """The machine's reader of rows. It never changes, so it needs no lock."""
        return self._store.tables

    @property
    def cached_bytes(self) -> int:
        """The size of the value cache. This and `uncached_values` may be read without the lock."""
        return self._store.cache.size

    @property
    def uncached_values(self) -> int:
        """How many keys have their value on disk only."""
        return self._store.cache.references

    def needs(self, batch: Batch) -> list[KeyRange]:
        """The keys whose values applying this batch may read. Needs no lock."""
        return needed_ranges(batch, not self._answers_by_reference())

    def entry_needs(self, entry: Entry) -> list[KeyRange]:
        """Return the `needs` of all batches of an entry."""
        batches = [_decode_batch(data) for data in decode_payload(entry.data).batches] if entry.data else []
        return [needed for batch in batches if batch is not None for needed in self.needs(batch)]

    def uncached(self, ranges: list[KeyRange]) -> list[bytes]:
        """The pairs in these ranges whose values are not cached, as references, up to the prefetch limits."""
        index = self._store.index
        found: dict[bytes, None] = {}
        size = 0
        for key, range_end in ranges:
            for pair in index.pairs(key, range_end, FETCH_AHEAD_KEYS_MAX) if range_end else [index.pair(key)]:
                if pair and pairs.is_reference(pair) and pair not in found:
                    found[pair] = None
                    size += pairs.size(pair)
                    if size >= FETCH_AHEAD_BYTES_MAX:
                        return list(found)
        return list(found)

    def in_memory(self, found: list[bytes]) -> list[bytes]:
        """Return these pairs, with every value that can be added without reading the tables."""
        return self._store.in_memory(found)

    def keep(self, found: list[bytes], for_next_entry: bool = False) -> None:
        """Cache pairs that were read from disk. With `for_next_entry`, none is evicted until that entry is
        applied."""
        for pair in found:
            self._store.cache.keep(pair)
        if not for_next_entry:
            self._store.cache.evict()

    def is_readable(self, point: Point) -> bool:
        """Whether the tables must still hold this row."""
        return self._store.is_readable(point)

    # --- watching -----------------------------------------------------------------------------
    def previous_points(self, points: Sequence[Point]) -> list[Point | None]:
        """The row that each of these changes replaced; None if it created its key, or that row is
        compacted."""
        return [self._store.previous_point(point) for point in points]

    def find_difference(self, rows: Sequence[RevisionRow]) -> RevisionRow | None:
        """The first of these table rows that disagrees with the index; takes 3 us for each row."""
        agrees, compact_revision = self._store.index.agrees, self.compact_revision
        return next((row for row in rows if not agrees(row, compact_revision)), None)

    # --- the tables ---------------------------------------------------------------------------
    @property
    def unflushed_rows(self) -> int:
        """How many rows `take_flush` would give."""
        return self._store.pending_rows

    @property
    def unflushed_bytes(self) -> int:
        """The approximate size of those rows. Needs no lock."""
        return self._store.pending_bytes

    def take_flush(self) -> Flush | None:
        """Everything that changed since the last call; None if nothing was applied since. From here
        on the reader must find the rows."""
        if self.applied_index == self._flushed_index:
            return None
        self._flushed_index = self.applied_index
        return Flush(
            self.applied_index,
            self.applied_term,
            self.revision,
            self.compact_revision,
            self._store.take_pending(),
            self._alarms.take_items()
            + self.leases.take_items()
            + self._sessions.take_items()
            + self._clock.take_items()
            + self._members.take_items()
            + self._auth.take_items()
            + self._quotas.take_items()
            + self._version.take_items()
            + self._source.take_items()
            + self._control.take_items()
            + self._state_hash.take_items(),
            self.membership,
        )

    def restore(
        self,
        applied_index: Index,
        applied_term: Term,
        revision: int,
        compact_revision: int,
        rows: Iterable[LoadedRows],
        items: Iterable[StateItem],
    ) -> None:
        """Fill a fresh machine with what the tables hold: all revisions, and the newest item of each (part,
        key)."""
        assert self.applied_index == 0, f"restore into a machine that applied {self.applied_index}"
        items_by_part: dict[str, list[StateItem]] = {}
        for item in items:
            items_by_part.setdefault(item.part, []).append(item)
        # The cluster version comes first, because a later version may store parts that are unknown here.
        self._version.restore(items_by_part.pop(version.PART, []))
        self._store.restore(revision, compact_revision, rows)
        for item in items_by_part.pop(alarms.PART, []):
            self._alarms.restore(item)
        for item in items_by_part.pop(clock.PART, []):
            self._clock.restore(item)
        self._sessions.restore(items_by_part.pop(sessions.PART, []))
        self.leases.restore(items_by_part.pop(leases.PART, []))
        self._members.restore(items_by_part.pop(members.PART, []))
        self._auth.restore(items_by_part.pop(auth.PART, []))
        self._quotas.restore(items_by_part.pop(quotas.PART, []))
        self._source.restore(items_by_part.pop(source.PART, []))
        self._control.restore(items_by_part.pop(control.PART, []))
        if applied_index:
            self._state_hash.restore(next(iter(items_by_part.pop(state_hash.PART, [])), None))
        assert not items_by_part, f"state items of unknown parts: {', '.join(sorted(items_by_part))}"
        self.applied_index = self._flushed_index = applied_index
        self.applied_term = applied_term


def _decode_batch(data: bytes) -> Batch | None:
    """Decode a batch from the network; None if it is malformed."""
    try:
        batch = decode_batch(data)
    except msgspec.DecodeError:
        return None
    if len(batch.kinds) != len(batch.requests):
        return None
    if not 0 <= batch.session <= _SESSION_MAX or batch.sequence < 0:
        return None
    return batch
