"""The store, threads and event log of an open copy of the history."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import pyarrow as pa

from etcray.history.active_role import ActiveRole
from etcray.history.cluster_reads import ClusterReads
from etcray.history.fetcher import Fetcher
from etcray.history.links import MemberLinks
from etcray.history.maintenance.backups import Backups
from etcray.history.maintenance.control import ControlCache
from etcray.history.maintenance.syncing import Syncing
from etcray.history.replication.copying import Copying
from etcray.history.replication.peers import Peers
from etcray.history.threads import Threads
from etcray.protocol.history import RequestsNote
from etcray.protocol.history_copies import copy_name, copy_number
from etcray.protocol.spec import ClusterSpec
from etcray.runtime import state_file
from etcray.support.event_log import FILE_NAME, WRITE_SECONDS, EventLog, own_output
from etcray_storage.backup.nodes import Node
from etcray_storage.backup.receipts import Receipt, Receipts
from etcray_storage.backup.writing import Origin
from etcray_storage.errors import DataDirectoryError, OperatingError
from etcray_storage.history.pruning import make_reserve
from etcray_storage.history.requests import REQUESTS, RequestLog
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import REQUESTS_SCHEMA, Requests, empty_sides
from etcray_storage.history.store import HistoryStore
from etcray_storage.query.workers.pool import QueryPool

TROUBLE_SECONDS: Final = 5.0
"""A problem is logged once it has lasted this long, which is longer than a leader election."""
CLOSE_SECONDS: Final = 5.0
"""A backup or a comparison that takes longer to stop is abandoned."""


def receipts_of(cluster: ClusterSpec, store: HistoryStore) -> Receipts:
    receipts = Receipts(store.directory)
    store.damage += filter(None, [receipts.damage])
    if cluster.first_backup is not None:
        location, generation = cluster.first_backup
        receipts.adopt([Receipt(location=location, generation=generation)])
    return receipts


def nodes_of(cluster: ClusterSpec, directory: Path) -> tuple[Node, ...]:
    """The machines of the members. The state file has the moves since this actor was given its spec."""
    with suppress(DataDirectoryError, OSError):
        stored = state_file.load(directory, cluster.name)
        if (
            stored is not None
            and stored.cluster_id == cluster.cluster_id
            and stored.version > cluster.version
        ):
            cluster = stored
    pins = filter(None, (member.pin for member in cluster.members))
    return tuple(sorted({Node(pin.hostname, pin.address, pin.node_name) for pin in pins}))


class Opened:
    """The parts of an open copy. It makes no scheduled backups until `backups.set_plan`."""

    def __init__(
        self,
        cluster: ClusterSpec,
        links: MemberLinks,
        reads: ClusterReads,
        peers: Peers,
        role: ActiveRole,
        on_failure: Callable[[BaseException], None],
    ) -> None:
        spec = cluster.history
        assert spec is not None, f"cluster {cluster.name} has no history"
        directory = Path(spec.directory)
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise DataDirectoryError(f"cannot create {directory}: {error.strerror}") from error
        self.store = HistoryStore.open(directory, f"{cluster.cluster_id:x}", Retention(), self._time_ms)
        self.store.ancestors = cluster.ancestors
        self.requests: RequestLog | None = None
        self.keeps_requests = spec.audit_bytes is not None
        self.audit_problem = ""
        try:
            if self.keeps_requests or (directory / REQUESTS).is_dir():  # old records stay queryable
                self.requests = RequestLog(directory, spec.audit_bytes or sys.maxsize)
            make_reserve(self.store)
            receipts = receipts_of(cluster, self.store)
            self.pool = QueryPool(directory, limits=cluster.query_limits)
        except BaseException:
            self.store.close()
            raise
        number = copy_number(directory.name) or 0
        self.log = EventLog(directory / FILE_NAME, copy_name(number))
        self.log.note("opened", process=os.getpid(), revision=self.store.position, output=own_output())
        self.threads = threads = Threads(on_failure)
        self.control = control = ControlCache(cluster, self.store, reads, threads.is_stopping)
        self.copying = Copying(self.store, peers, control.confirm)
        self.fetcher = Fetcher(self.store, links, on_failure, self.copying, number, control.require)
        self.syncing = Syncing(
            self.store, self.fetcher, self.copying, peers, receipts, control, threads.is_stopping
        )
        self.copying.note = self.syncing.note = self.log.note
        named = Origin(cluster.name, f"{cluster.cluster_id:x}")
        nodes = partial(nodes_of, cluster, directory.parent)
        self.backups = Backups(
            named, self.store, self.fetcher, reads, role, receipts, threads, control, nodes
        )
        self._backup_logged = self.backups.status
        self._attempts_logged = 0
        self._well_at = time.monotonic()
        self.is_in_trouble = False
        self._damage_count = 0
        """The damage reports that were already logged."""

    def _time_ms(self) -> int:
        return self.fetcher.time_ms()

    def start(self) -> None:
        threads = self.threads
        self.fetcher.start()
        threads.start("syncing", self.syncing.step)
        threads.start("backups", self.backups.run)
        threads.start("heartbeat", self.backups.beat)
        threads.start("event-log", self._write_events)

    def close(self) -> None:
        self.threads.stop(self.fetcher.wake, CLOSE_SECONDS)
        self.fetcher.close()
        self.pool.close()
        with self.store.forgetting:  # a cancelled pruning ends first
            self.store.close()
        if self.requests is not None:
            self.requests.close()
        self.log.note("closed")
        self.log.close()

    @property
    def problem(self) -> str:
        return self.fetcher.problem or self.fetcher.forget_problem or self.syncing.problem

    def note_requests(self, note: RequestsNote) -> None:
        """Raises OperatingError."""
        if self.requests is not None and self.keeps_requests and note.asked:
            times, *others = zip(*note.asked, strict=True)
            columns = [times, [note.gateway] * len(times), *others]
            try:
                self.requests.append(pa.table(columns, schema=REQUESTS_SCHEMA))
            except OperatingError as error:
                self.audit_problem = str(error)
                raise
            self.audit_problem = ""

    def requests_now(self) -> Requests:
        if self.requests is None:
            return empty_sides().requests
        return self.requests.snapshot()._replace(are_kept=self.keeps_requests)

    def _write_events(self) -> float:
        """Log damage, backups, and problems that last."""
        for damage in self.store.damage[self._damage_count :]:
            self._damage_count += 1
            self.log.note("trouble", reason=damage)
        attempts, backup = self.backups.attempts, self.backups.status
        if backup != self._backup_logged and backup.problem:
            self.log.note("trouble", reason=f"no backup: {backup.problem}")
        elif attempts != self._attempts_logged and backup.revision and not backup.problem:
            self.log.note("backed_up", revision=backup.revision)
            if backup.warning:
                self.log.note("trouble", reason=backup.warning)
        self._backup_logged, self._attempts_logged = backup, attempts
        problem, now = self.problem, time.monotonic()
        if not problem:
            self._well_at = now
        is_in_trouble = now - self._well_at > TROUBLE_SECONDS
        if is_in_trouble and not self.is_in_trouble:
            self.log.note("trouble", reason=problem)
        elif self.is_in_trouble and not is_in_trouble:
            self.log.note("trouble_over", revision=self.fetcher.position)
        self.is_in_trouble = is_in_trouble
        self.log.write()
        return WRITE_SECONDS
