"""One copy of a cluster's history, without Ray.

Each query runs on its own thread, in three steps:

1. It asks the leader for the current revision, unless it may be stale, and for leases or members if it names
   them.
2. It waits until the store has that revision, so it sees everything that was committed when it arrived.
3. A worker process runs it on a snapshot of the store, and enforces the user's permissions.

It can be cancelled, or time out, in each step.
"""

from __future__ import annotations

import os
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from etcray.history import member_events
from etcray.history.active_role import ActiveRole
from etcray.history.addon_interfaces import Source, StartSource
from etcray.history.cluster_reads import STALE_TIMEOUT_SECONDS, ClusterReads, Present
from etcray.history.links import MemberLinks, NoAnswerError
from etcray.history.maintenance.control import ControlCache
from etcray.history.maintenance.erasing import erase_running, finish_erasures
from etcray.history.maintenance.pruning import new_pruning, prune_running
from etcray.history.member_logs import LogFetch
from etcray.history.opened import Opened
from etcray.history.replication.peers import NoteRequests, PeerCall, Peers, decode_peer_request
from etcray.protocol.erasing import EraseReply, EraseRequest
from etcray.protocol.history import (
    EVERYTHING,
    NO_LAST_BACKUP,
    BackupReply,
    CopyStatus,
    HistoryStatus,
    PrefixSpace,
    PruneReply,
    QueryReply,
    QueryRequest,
    RequestsNote,
    SourceStatus,
    SpaceReply,
    SyncReply,
    encode,
)
from etcray.protocol.spec import BackupPlan, ClusterSpec, stored_history
from etcray.support.event_log import FILE_NAME, own_output
from etcray.support.quantities import show_key
from etcray.transport.link import Link
from etcray_storage.errors import StorageCorruptError
from etcray_storage.files import urls
from etcray_storage.files.disk_space import directory_bytes, free_bytes
from etcray_storage.history.parts import may_be_damage
from etcray_storage.history.receiving import extent_in
from etcray_storage.history.removal import remove_store
from etcray_storage.history.space import space_by_prefix
from etcray_storage.lineage import BEHIND_SOURCE
from etcray_storage.protocol import versions
from etcray_storage.protocol.limits import (
    HISTORY_QUERIES_WAITING_MAX,
    HISTORY_QUERY_MILLISECONDS,
    HISTORY_QUERY_WORKERS,
    HISTORY_RESULT_ROWS,
    HISTORY_RESULT_ROWS_MAX,
)
from etcray_storage.protocol.types import NOBODY, MemberId
from etcray_storage.query.messages import (
    BUSY,
    CANCELLED,
    INVALID,
    REFUSED,
    TIMEOUT,
    UNAVAILABLE,
    Query,
    QueryAnswer,
)

HISTORY_FRESH_SECONDS: Final = 10.0
"""How long a query waits for the history to reach the revision that it needs."""


TAKEOVER_SECONDS: Final = 15.0
"""A copy that becomes active starts scheduled backups after this long, so that the restart of another copy
leaves no stray backup on this machine."""

FAILURE_FILE: Final = "last-failure.txt"
QUERIES_MAX: Final = HISTORY_QUERY_WORKERS + HISTORY_QUERIES_WAITING_MAX
EXIT_FATAL: Final = 70


class HistoryService:
    """The history's service. It is opened once, and called from any thread; each query holds a thread."""

    def __init__(self, cluster: ClusterSpec, start_source: StartSource | None = None) -> None:
        assert cluster.history is not None, f"cluster {cluster.name} has no history"
        self._cluster = cluster
        self._directory = Path(cluster.history.directory)
        is_alone = len(cluster.history_copies) <= 1
        self._peers = Peers(are_known=is_alone)
        self._active_from = 0.0 if is_alone else None
        """The time from which this copy may make scheduled backups; None while another copy makes them."""
        self._scheduling = threading.Lock()
        self._start_source = start_source
        self._source: Source | None = None
        self._links = MemberLinks()
        self._role = ActiveRole(self._links, is_alone=is_alone)
        self._reads = ClusterReads(self._links, has_source=bool(cluster.source.endpoints))
        self._opening = threading.Lock()
        self._opened: Opened | None = None
        self._queries: dict[str, threading.Event] = {}
        """The cancellation flag of each running query."""
        self._cancelled_early: deque[str] = deque(maxlen=QUERIES_MAX)
        """Ray keeps no order between calls: a cancellation may come before its query."""
        self._queries_lock = threading.Lock()
        self._query_count = 0

    # --- life -------------------------------------------------------------------------------------

    def open(self) -> None:
        """Open the store and start fetching. Idempotent. Raises OperatingError; a DataDirectoryInUseError
        means that the previous process has not exited yet.
        """
        with self._opening:
            if self._opened is None:
                opened = Opened(self._cluster, self._links, self._reads, self._peers, self._role, self.fail)
                self._opened = opened
                opened.control.on_change = partial(self._on_control, opened)
                opened.start()
                opened.fetcher.set_members(self._links.members)
                self._apply_role()
                opened.threads.start("active-role", partial(self._claim_role, opened))

    def _claim_role(self, opened: Opened) -> float:
        report, is_built = opened.fetcher.position_report(), not opened.copying.doing
        pause = self._role.claim(
            report, opened.threads.is_stopping, is_built=is_built, is_in_trouble=opened.is_in_trouble
        )
        self._apply_role()
        return pause

    def set_links(self, links: Mapping[MemberId, Link]) -> None:
        """Set the links to the members. Called again whenever a member was restarted."""
        self._links.set(links)
        if self._opened is not None:
            self._opened.fetcher.set_members(list(links))

    @property
    def control(self) -> ControlCache:
        if self._opened is None:
            raise RuntimeError("the history is not open")
        return self._opened.control

    def _on_control(self, opened: Opened) -> None:
        self._apply_role()
        opened.fetcher.wake()
        opened.threads.wake("syncing")

    @property
    def _plan(self) -> BackupPlan | None:
        opened = self._opened
        return stored_history(self._cluster if opened is None else opened.control.spec).backups

    def set_peers(self, peers: Mapping[str, PeerCall], *, is_active: bool, is_one_starting: bool) -> None:
        """Set the other running copies, the best source first, and whether the supervisor has chosen this one
        to be active.
        """
        self._peers.set(peers, is_one_starting=is_one_starting)
        self._role.choose(is_chosen=is_active, has_peers=bool(peers))
        self._apply_role()
        if (opened := self._opened) is not None:
            opened.threads.wake("syncing")

    def note_supervisor_call(self) -> None:
        """The supervisor still runs, so its choice of the active copy stands."""
        self._role.note_supervisor_call()

    def _apply_role(self) -> None:
        """Start or stop the work of the active copy: scheduled backups, and following a source."""
        with self._scheduling:
            opened = self._opened
            if not self._role.is_active:
                self._active_from = None
            elif self._active_from is None:
                self._active_from = time.monotonic() + TAKEOVER_SECONDS
                if opened is not None and not self._role.is_chosen:
                    opened.log.note("history_active", who=self._directory.name)
            active_from = self._active_from
            if opened is not None:
                plan = self._plan if active_from is not None and opened.control.is_known else None
                opened.backups.set_plan(plan, active_from or 0.0)
            follows = active_from is not None and bool(self._cluster.source.endpoints)
            if opened is not None and follows and self._source is None:
                assert self._start_source is not None, "a cluster that follows needs `start_source`"
                self._source = self._start_source(
                    self._cluster, self._reads, self._role, self.fail, opened.log.note
                )
            elif (opened is None or not follows) and self._source is not None:
                self._source.stop()
                self._source = None

    def _source_warning(self) -> str:
        if not self._cluster.source.endpoints:
            return ""
        status = self._source_status()
        if status is not None and not status.is_late and status.state != "diverged":
            return ""
        return BEHIND_SOURCE

    def _source_status(self) -> SourceStatus | None:
        source = self._source
        return None if source is None else source.status()

    def answer_peer(self, data: bytes) -> bytes:
        """Answer a call of another copy. The reply is empty while this one is not open."""
        opened, request = self._opened, decode_peer_request(data)
        if opened is None:
            return b""
        if isinstance(request, NoteRequests):
            opened.note_requests(request.note)
            return encode(None)
        return opened.syncing.answer(request)

    def sync(self) -> SyncReply:
        """Repeat the erasures and prunings in the log now, and wait for them."""
        opened = self._opened
        if opened is None:
            return SyncReply(problem="it is starting")
        problem = opened.syncing.sync()
        reply = finish_erasures(
            opened.store, opened.fetcher, opened.copying, lambda: self._opened is not opened
        )
        return msgspec.structs.replace(reply, problem=problem or reply.problem)

    def discard(self) -> None:
        """Close this copy and remove its files. Raises OperatingError."""
        self.close()
        remove_store(self._directory, (FILE_NAME, f"{FILE_NAME}.1", FAILURE_FILE))

    def member_died(self, member: MemberId) -> None:
        if self._opened is not None:
            self._opened.fetcher.member_died(member)

    def close(self) -> None:
        """Cancel running queries and close the store. Idempotent."""
        with self._opening:
            opened, self._opened = self._opened, None
        self._apply_role()
        if opened is not None:
            with self._queries_lock:
                running = list(self._queries)
            for query_id in running:
                self.cancel(query_id, opened)
            opened.close()
            self._role.release(opened.fetcher.position_report())

    def warn(self, problem: str) -> None:
        if (opened := self._opened) is not None:
            opened.log.note("trouble", reason=problem)

    def fail(self, error: BaseException) -> None:
        """Memory and disk may disagree now: exit, so that the next process checks the files."""
        text = "".join(traceback.format_exception(error))
        try:
            details = self._directory / FAILURE_FILE
            details.write_text(text)
            if self._opened is not None:
                reason = f"{type(error).__name__}: {error}"
                self._opened.log.note("failed", reason=reason, details=str(details), output=own_output())
                self._opened.log.write()
            sys.stderr.write(text)
            sys.stderr.flush()
        finally:
            os._exit(EXIT_FATAL)

    # --- queries ----------------------------------------------------------------------------------

    def query(self, request: QueryRequest) -> QueryReply:
        """Run a query. Errors are returned in the reply."""
        started = time.monotonic()
        opened = self._opened
        if opened is None:
            return _error(UNAVAILABLE, "the history is starting: retry in a moment")
        cancelled = threading.Event()
        with self._queries_lock:
            if request.query_id in self._cancelled_early:
                return _error(CANCELLED, _CANCELLED.error_message)
            if request.query_id in self._queries:
                return _error(BUSY, f"a query {request.query_id} is running: choose another id")
            if len(self._queries) >= QUERIES_MAX:
                return _error(BUSY, f"{QUERIES_MAX} queries are running or queued: retry later")
            self._queries[request.query_id] = cancelled
            self._query_count += 1
        try:
            answer = self._run(opened, request, started, cancelled)
        finally:
            with self._queries_lock:
                del self._queries[request.query_id]
        return QueryReply(
            error_code=answer.error_code,
            error_message=answer.error_message,
            revision=answer.revision,
            stale=request.stale,
            rows=answer.rows,
            elapsed_ms=(time.monotonic() - started) * 1000,
            arrow=answer.arrow,
        )

    def _run(
        self, opened: Opened, request: QueryRequest, started: float, cancelled: threading.Event
    ) -> QueryAnswer:
        readable, readable_through = request.readable, request.readable_through
        if request.is_as_last_heard:
            readable, readable_through = [EVERYTHING], opened.fetcher.open_through
            if not readable_through:
                return QueryAnswer(UNAVAILABLE, _NOBODY_KNOWS, 0)
        timeout_ms = min(
            request.timeout_ms or HISTORY_QUERY_MILLISECONDS, self._cluster.query_limits.seconds * 1000
        )
        deadline = started + timeout_ms / 1000
        ready_by = min(deadline, started + HISTORY_FRESH_SECONDS)
        try:
            present = self._reads.present(
                request.sql, stale=request.stale, deadline=ready_by, is_cancelled=cancelled.is_set
            )
        except NoAnswerError as error:
            if cancelled.is_set():
                return _CANCELLED
            return QueryAnswer(UNAVAILABLE, f"{error}. A stale query does not need it", 0)
        fetcher, control = opened.fetcher, opened.control
        if not request.stale and (problem := control.confirm(ready_by, cancelled.is_set)):
            return _CANCELLED if cancelled.is_set() else QueryAnswer(UNAVAILABLE, problem, 0)
        if control.doubt:
            control.confirm(time.monotonic() + STALE_TIMEOUT_SECONDS)
        if not fetcher.wait_for(present.revision, ready_by, cancelled.is_set):
            if cancelled.is_set():
                return _CANCELLED
            if opened.store.is_erasing:
                return QueryAnswer(UNAVAILABLE, f"{fetcher.why_not_at(present.revision)}. Retry later", 0)
            return _behind(fetcher.position, fetcher.problem or opened.copying.doing, present)
        sides, events_warning = present.sides, ""
        if "raft_events" in request.sql.lower() and not request.only_columns:
            events, events_warning = member_events.gather(self._links, self._member_ids(deadline), deadline)
            sides = sides._replace(raft_events=events)
        remaining_ms = int((deadline - time.monotonic()) * 1000)
        if remaining_ms <= 0:
            return QueryAnswer(TIMEOUT, f"the query timed out after {timeout_ms} ms, before it could run", 0)
        query = Query(
            query_id=request.query_id,
            sql=request.sql,
            parameters=request.parameters,
            timeout_ms=remaining_ms,
            rows_max=min(request.rows_max or HISTORY_RESULT_ROWS, HISTORY_RESULT_ROWS_MAX),
            time_zone=request.time_zone,
            readable=readable,
            readable_through=readable_through,
            only_columns=request.only_columns,
            postgres=request.postgres,
            masks_secrets=request.masks_secrets,
            withheld=control.doubt,
            warning=self._source_warning(),
            events_warning=events_warning,
        )
        if "requests" in request.sql.lower():
            sides = sides._replace(requests=opened.requests_now())
        snapshot = opened.store.snapshot()
        try:
            if snapshot.position < present.revision:  # damaged rows were dropped since the wait
                return _behind(snapshot.position, "", present)
            if snapshot.is_erasing:
                return QueryAnswer(UNAVAILABLE, "the history is erasing values: retry in a moment", 0)
            answer = opened.pool.run(query, snapshot, sides, cancelled)
            if answer.wanted_logs and query.withheld:
                return QueryAnswer(REFUSED, query.withheld, 0)
            if answer.wanted_logs and readable is None:  # payloads hold password hashes: trust no worker
                run = partial(opened.pool.run, snapshot=snapshot, cancelled=cancelled)
                members, erasures = self._member_ids(deadline), snapshot.erasures
                fetch = LogFetch(self._links, members, present.revision, deadline, cancelled.is_set, erasures)
                answer = fetch.run_query(query, sides, answer.wanted_logs, run)
        finally:
            snapshot.release()
        if answer.error_code == INVALID and may_be_damage(answer.error_message):
            opened.fetcher.suspect_damage()
        return answer

    def _member_ids(self, deadline: float) -> dict[str, MemberId]:
        """Return the member IDs by name. If no member responds, use those from when the history started."""
        listed = self._reads.present(
            "members", stale=True, deadline=deadline, is_cancelled=lambda: False
        ).sides
        if not listed.are_known:
            return {member.name: member.id for member in self._cluster.members}
        return {row["name"] or row["id"]: MemberId(int(row["id"], 16)) for row in listed.members.to_pylist()}

    def note_requests(self, note: RequestsNote) -> None:
        """Append to the audit log of this copy and of the others. Raises OperatingError."""
        if (opened := self._opened) is not None:
            opened.note_requests(note)
            self._peers.note_requests(note)

    def cancel(self, query_id: str, opened: Opened | None = None) -> bool:
        """Cancel a query. Returns False if it is not running; one that has not arrived yet will be
        refused.
        """
        opened = opened or self._opened
        with self._queries_lock:
            cancelled = self._queries.get(query_id)
            if cancelled is None:
                self._cancelled_early.append(query_id)
        if cancelled is None or opened is None:
            return False
        cancelled.set()
        opened.fetcher.wake()
        opened.pool.cancel(query_id)
        return True

    # --- backups and status -----------------------------------------------------------------------

    def backup(self, directory: str, keep: int | None = None, *, takes_over: bool = False) -> BackupReply:
        """Back up into a directory of this machine. With `keep`, only that many of the newest backups are
        kept. For `takes_over` see `Backups.make`.
        """
        opened = self._opened
        if opened is None:
            return BackupReply(problem="the history is starting: retry in a moment")
        return opened.backups.make(directory, keep, takes_over=takes_over)

    def finish_backups(self) -> None:
        """Make the last backup. Call before a clean stop, once the gateways accept no more writes."""
        if (opened := self._opened) is not None and (problem := opened.backups.finish()):
            opened.log.note("trouble", reason=f"{NO_LAST_BACKUP}: {problem}")

    def erase(self, request: EraseRequest) -> EraseReply:
        """Remove past values permanently."""
        opened, plan = self._opened, self._plan
        if opened is None:
            return EraseReply(problem="the history is starting: try again in a moment")
        reply = erase_running(
            request,
            opened.store,
            opened.fetcher,
            self._reads,
            opened.control,
            lambda: self._opened is not opened,
        )
        if not reply.problem:
            key, values = show_key(request.key), reply.erased_values
            opened.log.note("erased", key=key, values=values, user=request.requested_by)
        return msgspec.structs.replace(reply, backup_directory=urls.shown(plan.directory) if plan else "")

    def prune(self, keep_bytes: int | None) -> PruneReply:
        """Drop the oldest revisions until `keep_bytes` are left. None drops all."""
        opened = self._opened
        if opened is None:
            return PruneReply(problem="the history is starting: try again in a moment")
        pruning = new_pruning(self._directory, keep_bytes)
        reply = prune_running(opened.store, opened.fetcher, pruning, lambda: self._opened is not opened)
        if not reply.problem:
            opened.log.note("pruned", revision=reply.first_revision, size_bytes=reply.size_bytes)
            opened.control.propose_own()  # without a quorum, `syncing` does it later
        return reply

    def space(self) -> SpaceReply:
        opened = self._opened
        if opened is None:
            return SpaceReply(problem="the history is starting")
        snapshot = opened.store.snapshot()
        try:
            found = space_by_prefix(snapshot)
        except StorageCorruptError as error:
            return SpaceReply(problem=str(error))
        finally:
            snapshot.release()
        return SpaceReply(prefixes=[PrefixSpace(show_key(prefix), size) for prefix, size in found])

    def status(self) -> HistoryStatus:
        opened = self._opened
        with self._queries_lock:
            running, count = len(self._queries), self._query_count
        if opened is None:
            return HistoryStatus(
                process_id=os.getpid(), revision=0, first_revision=0, lag_revisions=0, is_following=False,
                source=NOBODY, rows=0, parts=0, size_bytes=0, queries=running, query_count=count,
                problem="it is not open", damage=[], copy=CopyStatus(building="opening"),
            )  # fmt: skip
        store, fetcher = opened.store.status(), opened.fetcher
        return HistoryStatus(
            process_id=os.getpid(),
            revision=store.position,
            first_revision=store.first_revision,
            lag_revisions=fetcher.lag_revisions,
            is_following=fetcher.source != NOBODY and not fetcher.problem,
            source=fetcher.source,
            rows=store.rows,
            parts=store.parts,
            size_bytes=directory_bytes(opened.store.directory),
            free_bytes=_free_bytes(opened.store.directory),
            week_growth_bytes=opened.store.expected_growth(),
            queries=running,
            query_count=count,
            problem=opened.problem,
            damage=store.damage,
            gaps=[(gap.first, gap.last) for gap in store.gaps],
            imports=[(gap.first, gap.last) for gap in store.imports],
            backup=opened.backups.report() if self._plan and self._active_from is not None else None,
            has_backup_schedule=self._plan is not None,
            follow=self._source_status(),
            host=os.uname().nodename,
            directory=str(self._directory),
            retention_problem=fetcher.forget_problem,
            sync_problem=opened.syncing.problem,
            audit_problem=opened.audit_problem,
            supported_version=versions.NEWEST,
            copy=CopyStatus(
                building=opened.copying.doing,
                is_erasing=opened.store.is_erasing,
                dropped_through=extent_in(opened.store).dropped_through,
            ),
        )


_NOBODY_KNOWS: Final = (
    "no member responds, so your permissions cannot be checked: retry when `etcray status` shows a leader"
)
_CANCELLED: Final = QueryAnswer(CANCELLED, "the query was cancelled", 0)


def _free_bytes(directory: Path) -> int | None:
    try:
        return free_bytes(directory)
    except OSError:  # the status is still wanted when the directory is gone
        return None


def _error(code: str, message: str) -> QueryReply:
    return QueryReply(error_code=code, error_message=message)


def _behind(position: int, problem: str, present: Present) -> QueryAnswer:
    reason = problem or f"it is {present.revision - position} revisions behind and is catching up"
    return QueryAnswer(
        UNAVAILABLE,
        f"the history is at revision {position}, but the query needs {present.revision}: {reason}. Retry "
        "later, or run a stale query",
        0,
    )
