"""A cluster of one member in the test's own process: a real state machine that is its own link."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Awaitable, Sequence

from etcray.member.consensus.calls import renewal_errors
from etcray.member.consensus.reconfiguration import LeaderView, check_change
from etcray.member.feeds.event_ring import NO_EVENTS, EventRing, columns_of
from etcray.member.feeds.past_events import read_past_events
from etcray.member.leases.token_table import TokenTable
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.support.waiters import run
from etcray_storage.errors import BAD_LEADER_TRANSFEREE, EtcdError
from etcray_storage.files.engine import Engine
from etcray_storage.machine.machine import StateMachine
from etcray_storage.machine.members import ListedMember
from etcray_storage.mvcc.flush import Flush
from etcray_storage.mvcc.memory.key_index import reference_of
from etcray_storage.mvcc.rows import Point, RevisionRow
from etcray_storage.mvcc.tables import schema
from etcray_storage.mvcc.tables.events import EventRows, in_range, take_piece
from etcray_storage.mvcc.tables.kv_hash import KvHash, hash_revisions
from etcray_storage.protocol import commands, versions
from etcray_storage.protocol.commands import ReadKind
from etcray_storage.protocol.types import NOBODY, Entry, EntryKind, Incarnation, Index, MemberId, Term
from tests.storage.machine_driver import raising_to, with_values

CLUSTER_ID = 0x1234
MEMBER_ID = MemberId(0xABCD)


class RowsInMemory:
    """The tables, as a dict."""

    def __init__(self) -> None:
        self._rows: dict[Point, RevisionRow] = {}

    def stage(self, flush: Flush) -> None:
        for row in flush.rows:
            self._rows[Point(row.key, row.main)] = row

    def events(
        self, key: bytes, range_end: bytes, first: int, last: int, *, revisions_max: int, bytes_max: int
    ) -> EventRows:
        found = [
            row
            for row in self._rows.values()
            if first <= row.main <= last and in_range(row.key, key, range_end)
        ]
        return take_piece(found, last, revisions_max, bytes_max)

    def rows(self, points: list[Point]) -> list[RevisionRow]:
        return [self._rows[point] for point in points]

    def references(self, points: list[Point]) -> list[bytes]:
        return [reference_of(row) for row in self.rows(points)]

    def hash_kv(self, machine: StateMachine, revision: int) -> KvHash:
        """By the real tables' own code, over tables that live as long as this call."""
        engine = Engine.open(None)
        try:
            for statement in schema.CREATE_TABLES:
                engine.execute(statement)
            engine.append("revisions", sorted(self._rows.values()))
            numbers = (
                machine.applied_index,
                machine.applied_term,
                machine.revision,
                machine.compact_revision,
            )
            schema.insert_meta(engine, schema.Meta(*numbers, machine.membership))
            return hash_revisions(engine, revision)
        finally:
            engine.close()


class LocalPast:
    """What `read_past_events` needs of a member."""

    def __init__(self, machine: StateMachine, tables: RowsInMemory) -> None:
        self.machine = machine
        self.state = threading.Lock()
        self.tables = tables


class LocalMember:
    """Leads its cluster of one in term 7. Set `silent` and it answers nothing, `leaderless` and it
    knows no leader, `busy` and it takes nothing, `saving` and it has no time for another snapshot."""

    def __init__(self, began_ms: int = 0) -> None:
        self._began_ms = began_ms
        self._tables = RowsInMemory()
        self.machine = StateMachine(
            self._tables, [ListedMember(MEMBER_ID, "solo", ("http://127.0.0.1:2380",), ())]
        )
        self.events = EventRing(self.machine.revision, self.machine.compact_revision)
        self.past = LocalPast(self.machine, self._tables)
        self.tokens = TokenTable()
        self.term = Term(7)
        self.silent = False
        self.leaderless = False
        self.busy = False
        self.saving = False
        self.proposals: list[bytes] = []
        """Every batch that arrived."""
        self.renewals: list[list[int]] = []
        """The leases of every keep-alive that arrived."""
        self.defragmented = 0
        self.lack_of_room = ""
        """Why it cannot be defragmented, nor make a snapshot."""
        self.backup_file = b"page" * 1024
        self.backups_held = self.backups_made = 0
        self.matched: dict[MemberId, Index] = {}
        """How much of the log each other member is to be believed to hold."""
        for batch in raising_to(versions.NEWEST):
            self.apply(commands.encode_batch(batch))

    @property
    def leader(self) -> MemberId:
        return NOBODY if self.leaderless else MEMBER_ID

    def apply(self, batch: bytes, kind: EntryKind = EntryKind.COMMANDS) -> commands.BatchAnswer:
        index = Index(self.machine.applied_index + 1)
        payload = commands.encode_payload(commands.Payload(self._began_ms + index, [batch]))
        (answer,) = self.machine.apply(Entry(index, self.term, kind, payload))
        self.events.append(self.machine.changes, self.machine.revision, self.machine.compact_revision)
        flush = self.machine.take_flush()
        if flush is not None:
            self._tables.stage(flush)
        return with_values(self.machine, answer)

    def call(self, kind: Kind, request: bytes) -> Awaitable[bytes]:
        """As a link. Tests replace the methods below."""
        method = getattr(self, kind.name.lower())
        return method() if kind in (Kind.STATUS, Kind.DEFRAGMENT) else method(request)

    async def propose(self, batch: bytes) -> bytes:
        await self._arrive()
        self.proposals.append(batch)
        if outcome := self._refusal():
            return api.encode(api.ProposeReply(outcome, self.leader, self.term, MEMBER_ID, None))
        answer = self._reconfigure(batch) or self.apply(batch)
        return api.encode(api.ProposeReply(api.Outcome.ANSWERED, self.leader, self.term, MEMBER_ID, answer))

    def _reconfigure(self, encoded: bytes) -> commands.BatchAnswer | None:
        """As a real leader: a change of members is alone, and its rules are asked before."""
        batch = commands.decode_batch(encoded)
        if not commands.is_reconfiguration(batch):
            return None
        assert len(batch.requests) == 1, f"a change of members among {len(batch.requests)} commands"
        view = LeaderView(
            leader=MEMBER_ID,
            members=self.machine.members,
            last_index=self.machine.applied_index,
            match_index=self.matched,
            connected=frozenset(member.id for member in self.machine.members if member.is_started),
        )
        refused = check_change(batch.kinds[0], batch.requests[0], view)
        if refused is None:
            return self.apply(encoded, EntryKind.MEMBERSHIP)
        return commands.BatchAnswer(
            batch.session, batch.sequence, [self.machine.revision], [refused.number], [b""]
        )

    async def read(self, request: bytes) -> bytes:
        await self._arrive()
        read = api.decode_read_request(request)
        if read.linearizable and (outcome := self._refusal()):
            return api.encode(api.ReadReply(outcome, self.leader, self.term, MEMBER_ID, [], [], []))
        answers = self._read(read.kinds, read.requests)
        return api.encode(
            api.ReadReply(
                api.Outcome.ANSWERED,
                self.leader,
                self.term,
                MEMBER_ID,
                [answer.revision for answer in answers],
                [answer.error for answer in answers],
                [answer.body for answer in answers],
            )
        )

    def _read(self, kinds: bytes, requests: Sequence[bytes]) -> list[commands.Answer]:
        return [self.machine.read(ReadKind(kind), data) for kind, data in zip(kinds, requests, strict=True)]

    async def keep_alive(self, request: bytes) -> bytes:
        """Nothing ends here by itself, so there is nothing to renew: only `expire` ends leases."""
        await self._arrive()
        asked = api.decode_keep_alive_request(request)
        if asked.tokens:
            valid = self.tokens.exchange(asked.tokens, time.monotonic())
            about = (self.leader, self.term, MEMBER_ID)
            return api.encode(api.KeepAliveReply(api.Outcome.ANSWERED, *about, 0, [], [], valid))
        leases = asked.leases
        self.renewals.append(leases)
        outcome = self._refusal() or api.Outcome.ANSWERED
        known = (
            [self.machine.leases.get(lease) for lease in leases] if outcome is api.Outcome.ANSWERED else []
        )
        return api.encode(
            api.KeepAliveReply(
                outcome,
                self.leader,
                self.term,
                MEMBER_ID,
                self.machine.revision,
                [0 if lease is None else lease.ttl_seconds for lease in known],
                renewal_errors(asked, self._read) if outcome is api.Outcome.ANSWERED else [],
            )
        )

    def expire(self, *leases: int) -> None:
        """End these leases, as the leader of a real cluster does when their time is over."""
        expiry = commands.LeaseExpiry(list(leases), self.machine.applied_index)
        kinds = bytes([commands.CommandKind.LEASE_EXPIRE])
        batch = commands.Batch(
            commands.INTERNAL_SESSION, 0, 0, kinds, [commands.encode_lease_command(expiry)]
        )
        self.apply(commands.encode_batch(batch))

    async def watch(self, poll: bytes) -> bytes:
        await self._arrive()
        asked = api.decode_watch_poll(poll)
        deadline = asyncio.get_running_loop().time() + asked.wait_seconds
        while not self.leaderless:
            found = run(self.events.wait_for(asked.after_revision, asked.bytes_max, 0.0))
            assert found is not None, f"asked for what follows {asked.after_revision}"
            if found.changes or found.missed or asyncio.get_running_loop().time() >= deadline:
                columns = columns_of(found.changes, asked.with_previous)
                return api.encode(
                    api.WatchEvents(
                        api.Outcome.ANSWERED,
                        MEMBER_ID,
                        self.term,
                        found.revision,
                        found.compact_revision,
                        found.missed,
                        *columns,
                        self.machine.auth_changes,
                    )
                )
            await asyncio.sleep(0.002)
        return api.encode(
            api.WatchEvents(api.Outcome.NOT_LEADER, MEMBER_ID, self.term, 0, -1, False, *NO_EVENTS)
        )

    async def past_events(self, request: bytes) -> bytes:
        await self._arrive()
        found = read_past_events(self.past, self.past, api.decode_history_request(request))
        assert found is not None, "the only member lags behind"
        return api.encode(
            api.HistoryReply(
                api.Outcome.ANSWERED,
                MEMBER_ID,
                self.term,
                found.compact_revision,
                found.through,
                *found.columns,
            )
        )

    async def status(self) -> bytes:
        await self._arrive()
        applied = self.machine.applied_index
        return api.encode(
            api.MemberStatus(
                member=MEMBER_ID,
                name="solo",
                role="candidate" if self.leaderless else "leader",
                term=self.term,
                leader=self.leader,
                last_index=applied,
                commit_index=applied,
                applied_index=applied,
                revision=self.machine.revision,
                compact_revision=self.machine.compact_revision,
                membership=self.machine.membership,
                members=self.machine.members,
                alarms=self.machine.alarms,
                state_hash=self.machine.state_hash,
                incarnation=Incarnation(1),
                process_id=1,
                ray_node="",
                data_directory="/solo",
                size_bytes=8192,
                size_in_use_bytes=4096,
                ready=True,
            )
        )

    async def transfer_leadership(self, request: bytes) -> bytes:
        await self._arrive()
        target = api.decode_transfer_request(request).target
        outcome = self._refusal() or api.Outcome.ANSWERED
        error = 0 if target == MEMBER_ID else BAD_LEADER_TRANSFEREE.number
        return api.encode(api.TransferReply(outcome, self.leader, self.term, MEMBER_ID, error))

    async def hash_kv(self, request: bytes) -> bytes:
        await self._arrive()
        asked = api.decode_hash_kv_request(request).revision
        revision, outcome = self.machine.revision, api.Outcome.ANSWERED
        try:
            found = self._tables.hash_kv(self.machine, asked)
        except EtcdError as e:
            return api.encode(api.HashKVReply(outcome, MEMBER_ID, self.term, revision, 0, 0, 0, e.number))
        return api.encode(
            api.HashKVReply(
                outcome, MEMBER_ID, self.term, revision, found.compact_revision, found.hash, found.revision, 0
            )
        )

    async def defragment(self) -> bytes:
        await self._arrive()
        about = (MEMBER_ID, self.term, self.machine.revision, self.lack_of_room)
        if self.lack_of_room:
            return api.encode(api.DefragmentReply(api.Outcome.BUSY, *about))
        self.defragmented += 1
        return api.encode(api.DefragmentReply(api.Outcome.ANSWERED, *about))

    async def backup(self, request: bytes) -> bytes:
        await self._arrive()
        asked = api.decode_backup_request(request)
        outcome = api.Outcome.BUSY if self.saving else api.Outcome.ANSWERED
        file = b"" if self.saving or self.lack_of_room else self.backup_file
        if not asked.bytes_max:
            self.backups_held -= 1
        elif file and not asked.number:
            self.backups_held += 1
            self.backups_made += 1
        piece = file[asked.offset : asked.offset + asked.bytes_max]
        return api.encode(
            api.BackupPiece(outcome, MEMBER_ID, self.term, 1, len(file), piece, self.lack_of_room)
        )

    async def _arrive(self) -> None:
        await asyncio.sleep(0)
        if self.silent:
            await asyncio.get_running_loop().create_future()

    def _refusal(self) -> api.Outcome | None:
        if self.leaderless:
            return api.Outcome.NOT_LEADER
        return api.Outcome.BUSY if self.busy else None
