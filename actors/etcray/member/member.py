"""`Member`: the table of a member's calls, on any transport and without Ray.

A `Member` exists before it is opened and after it is closed. In between, an `OpenMember` holds its files and
threads.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.member.opened import OpenMember
from etcray.member.watchdog import StalledError
from etcray.member.work import Activity, Work
from etcray.protocol.logged_settings import copy_for_member
from etcray.protocol.member import SEEKS_LEADER, MemberStatus
from etcray.protocol.methods import Kind
from etcray.protocol.spec import ClusterSpec, Hints, Overrides
from etcray.runtime import state_file
from etcray.support.waiters import Steps, run
from etcray.transport.calls import CallServer
from etcray.transport.link import Address, Listener, MemberUnreachableError
from etcray.transport.selection import transport_of
from etcray_storage.errors import STORAGE_FAILURES, DataDirectoryError
from etcray_storage.files.disk_space import free_bytes
from etcray_storage.mvcc.rows import TablesClosedError
from etcray_storage.protocol.types import NOBODY, Incarnation, Index, MemberId, Membership, Term
from etcray_storage.support.progress import Job

SWITCH_INTERVAL_SECONDS: Final = 0.0005
"""The GIL's switch interval. Python's default of 5 ms is longer than a whole round of consensus."""

_FOR_ANY_MEMBER: Final = frozenset({Kind.RELAY, Kind.WATCH, Kind.PAST_EVENTS, Kind.HISTORY_ROWS})
"""A stalled member refuses these. Gateways move their other calls by its status."""
_PROMPT: Final = frozenset({Kind.STATUS, Kind.TERM, Kind.PIECE, Kind.PAST_EVENTS})
"""The blocking calls that wait for nothing but locks and the disk."""


class Member:
    """One Raft member, and the `link.Service` of its transport. Any thread may call it."""

    receive: Callable[[Sequence[bytes | memoryview], MemberId], tuple[bytes, bool]]
    fail: Callable[[BaseException], None]

    def __init__(
        self,
        cluster: ClusterSpec,
        name: str,
        ray_node: str = "",
        measure_free: Callable[[Path], int] = free_bytes,
    ) -> None:
        """`measure_free` returns the free bytes on a directory's disk."""
        self.cluster = cluster
        self.spec = next(member for member in cluster.members if member.name == name)
        self.member = self.spec.id
        self.calls: dict[int, Callable[[bytes], object]] = {}
        self.waiting_calls: dict[int, Callable[[bytes], Steps[Any]]] = {}
        self._ray_node = ray_node
        self._measure_free = measure_free
        self._opened: OpenMember | None = None
        self._job: Job | None = None
        """The progress of the last `open`."""
        self._server: Listener | None = None
        """Set while the member is open."""
        self._opening = threading.Lock()

    # --- lifecycle ----------------------------------------------------------------------------

    def open(self) -> None:
        """Recover from disk and be ready to be connected. Idempotent.

        Raises OperatingError if the directory cannot be used; nothing is left open then.
        """
        with self._opening:
            if self._opened is None:
                sys.setswitchinterval(SWITCH_INTERVAL_SECONDS)
                self._job = opening = Job()
                opening.begin("locks its data directory")
                transport = transport_of(self.cluster, self.spec)
                opened = OpenMember(
                    self.cluster, self.spec, self._ray_node, self._measure_free, opening, transport
                )
                self._opened = opened
                self._route(opened)
                self._server = transport.listen(self)

    def _route(self, opened: OpenMember) -> None:
        """Route each kind of call to the part that answers it. The routes outlast `close`, for the
        transport's calls that are still in flight then."""
        self.receive, self.fail = opened.exchange.receive, opened.fail
        waiting: dict[int, Callable[[bytes], Steps[Any]]] = {
            Kind.PROPOSE: opened.calls.propose,
            Kind.PROPOSE_MERGED: opened.calls.propose_merged,
            Kind.READ: opened.calls.read,
            Kind.CHECKED_READ: opened.calls.checked_read,
            Kind.READ_INDEX: opened.calls.read_index,
            Kind.KEEP_ALIVE: opened.calls.keep_alive,
            Kind.RELAY: opened.relay.serve,
            Kind.WATCH: opened.watching.watch,
        }
        blocking: dict[int, Callable[[bytes], object]] = {
            Kind.STATUS: self._polled,
            Kind.TERM: lambda _empty: opened.driver.term(),
            Kind.TRANSFER_LEADERSHIP: lambda request: run(opened.calls.transfer_leadership(request)),
            Kind.PIECE: opened.calls.piece,
            Kind.PAST_EVENTS: opened.watching.past_events,
            Kind.HISTORY_ROWS: opened.row_feed.rows,
            Kind.STREAM_CHUNK: opened.installer.receive_stream,
            Kind.BACKUP: opened.backups.answer,
            Kind.HASH_KV: opened.hash_kv,
            Kind.DEFRAGMENT: opened.defragment,
            Kind.LOG_ENTRIES: opened.log_entries,
            Kind.RAFT_EVENTS: opened.raft_events,
        }
        self.waiting_calls = {
            kind: partial(self._guarded_steps, kind, call) for kind, call in waiting.items()
        }
        self.calls = {kind: partial(self._guarded, kind, call) for kind, call in blocking.items()}

    def set_overrides(self, overrides: Overrides) -> None:
        self._require_open().set_overrides(overrides)

    def store_hints(self, hints: Hints, overrides: Overrides) -> None:
        """Replace this member's `cluster.json`. Raises DataDirectoryError."""
        log = self._require_open().applier.machine.control
        state_file.save(Path(self.spec.data_directory), copy_for_member(self.cluster, log, hints, overrides))

    def connect(self, addresses: Mapping[int, Address]) -> None:
        """Set the addresses of the peers, including future members. Call again whenever one restarts."""
        opened = self._require_open()
        opened.peers.connect(addresses)
        opened.driver.peers_found()

    def fence(self, incarnations: Mapping[int, int]) -> None:
        """Ignore messages from earlier incarnations of these members."""
        for member, incarnation in incarnations.items():
            self._require_open().fence.expect(MemberId(member), Incarnation(incarnation))

    def member_died(self, member: MemberId) -> None:
        """A peer's process has ended; if it led, campaign without waiting for the timeout. This is only a
        hint: an election still needs a quorum."""
        opened = self._opened
        if opened is not None and member != self.spec.id:
            opened.driver.peer_unreachable(member, is_dead=True)

    def close(self) -> None:
        with self._opening:
            if self._opened is not None:
                opened = self._opened
                opened.hand_over()  # the successor's votes and appends still have to be answered
                if self._server is not None:
                    self._server.close()
                self._opened = None
                opened.close()

    def _require_open(self) -> OpenMember:
        opened = self._opened
        if opened is None:
            raise RuntimeError(f"member {self.spec.name} is not open")
        return opened

    # --- calls --------------------------------------------------------------------------------

    @contextmanager
    def _serving(self, kind: int, activity: Activity) -> Generator[Work]:
        """Damaged storage, or a failed write to it, ends the process. Any other error fails only this call,
        and is logged."""
        opened, work = self._require_open(), Work(activity)
        watchdog = opened.watchdog
        if kind in _FOR_ANY_MEMBER and watchdog.is_withdrawn:
            raise StalledError(f"member {self.spec.name} has stalled")
        if activity is Activity.REQUEST:
            watchdog.called()
        work.begin()
        watchdog.calls.add(work)
        try:
            yield work
        except (*STORAGE_FAILURES, DataDirectoryError) as e:
            opened.fail(e)
            raise
        except (msgspec.DecodeError, TablesClosedError):
            raise  # a malformed request, or the tables were replaced or closed meanwhile
        except Exception as e:
            if self._opened is opened:
                opened.request_failed(e)
            raise
        finally:
            watchdog.calls.discard(work)

    def _guarded(self, kind: int, call: Callable[[bytes], object], request: bytes) -> object:
        with self._serving(kind, Activity.REQUEST if kind in _PROMPT else Activity.LONG_JOB):
            return call(request)

    def _guarded_steps(self, kind: int, call: Callable[[bytes], Steps[Any]], request: bytes) -> Steps[Any]:
        with self._serving(kind, Activity.REQUEST) as work, closing(call(request)) as steps:
            while True:
                try:
                    wait = next(steps)
                except StopIteration as end:
                    return end.value
                work.is_due = partial(getattr, wait.waiter, "is_resolved")
                work.end()
                yield wait
                work.begin()

    def _polled(self, request: bytes) -> MemberStatus:
        if request == SEEKS_LEADER:
            self._require_open().watchdog.leader_sought()
        return self.status()

    def call(self, kind: Kind, request: bytes) -> Any:
        """Serve a call on the calling thread, whatever the transport. The reply is not encoded."""
        self._require_open()
        return (
            run(self.waiting_calls[kind](request))
            if kind in self.waiting_calls
            else self.calls[kind](request)
        )

    def answer(self, kind: int, request: bytes) -> bytes:
        """Serve a call that arrived through Ray, on the calling thread. Raises MemberUnreachableError."""
        server = self._server
        if not isinstance(server, CallServer):
            raise MemberUnreachableError(f"member {self.spec.name} is not open for calls")
        return server.answer(kind, request)

    def status(self) -> MemberStatus:
        """A copy of the member's state. Works before the member is open, too."""
        opened = self._opened
        if opened is None:
            return _closed_status(self)
        stream = None if self._server is None else self._server.address
        return msgspec.structs.replace(opened.status(), stream=stream)


def _closed_status(member: Member) -> MemberStatus:
    return MemberStatus(
        member=member.spec.id,
        name=member.spec.name,
        role="closed",
        term=Term(0),
        leader=NOBODY,
        last_index=Index(0),
        commit_index=Index(0),
        applied_index=Index(0),
        revision=0,
        compact_revision=-1,
        membership=Membership(),
        incarnation=0,
        process_id=os.getpid(),
        ray_node=member._ray_node,
        data_directory=member.spec.data_directory,
        size_bytes=0,
        size_in_use_bytes=0,
        ready=False,
        opening=member._job.progress if member._job is not None else None,
    )
