"""Keeps a copy of the history in step with the control records in the Raft log (`protocol.control`).

A copy *confirms* the records by a linearizable read: every few seconds, before each backup and each query
that is not stale, and before it stores rows that are newer than the records it knows. It records the log's
erasures in its manifest, and proposes those that only it has: one that it was just asked for, and those from
a restore, from an earlier release, or from `etcray history erase` on its directory.

Until the first confirmation it applies no settings, because its spec may be outdated.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from typing import Final

from etcray.history.cluster_reads import ClusterReads
from etcray.history.links import NoAnswerError
from etcray.protocol.erasing import CONFIRMED_SECONDS
from etcray.protocol.logged_settings import with_logged
from etcray.protocol.spec import ClusterSpec, stored_history
from etcray.support.tick_clock import wall_ms
from etcray_storage.errors import EtcdError, StorageFullError
from etcray_storage.history.erasing import adopt
from etcray_storage.history.erasures import unlogged
from etcray_storage.history.pruning import missed_prunings, read_prunings
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from etcray_storage.protocol import control
from etcray_storage.protocol.commands import CommandKind, ReadKind
from etcray_storage.protocol.control import AddRemovals, Control, ErasureRecord

CONFIRM_SECONDS: Final = 3.0
"""How long a confirmation may take, unless its caller has a deadline."""
PROPOSED_ERASURES_MAX: Final = 500
"""The erasures in one command."""


class ControlCache:
    """Thread-safe. `on_change` is called after new records or settings were applied."""

    def __init__(
        self, spec: ClusterSpec, store: HistoryStore, reads: ClusterReads, is_closing: Callable[[], bool]
    ) -> None:
        self._store = store
        self._reads = reads
        self._is_closing = is_closing
        self.on_change: Callable[[], None] = lambda: None
        self.spec = spec
        """The spec, with the newest settings that this copy has seen."""
        self.records = Control()
        self._confirmed_at = -math.inf
        self._problem = "the history is starting"
        self._applying = threading.Lock()

    @property
    def is_known(self) -> bool:
        """Whether the records were ever confirmed."""
        return self._confirmed_at > -math.inf

    @property
    def doubt(self) -> str:
        """Return why this copy shows no values; empty if it shows them."""
        if time.monotonic() <= self._confirmed_at + CONFIRMED_SECONDS:
            return ""
        since = f"for over {CONFIRMED_SECONDS:.0f} s" if self.is_known else "since its start"
        return (
            f"this copy of the history shows no values, because {since} it could not confirm that it "
            f"knows all erasures: {self._problem}. Keys, revisions and times can still be queried"
        )

    def read_settings(self, version: int) -> None:
        """Read the settings from the log, unless this version is known. Raises NoAnswerError."""
        if self.is_known and version > self.records.settings_version and (problem := self.confirm()):
            raise NoAnswerError(problem)

    def confirm(self, deadline: float | None = None, is_cancelled: Callable[[], bool] | None = None) -> str:
        """Read the records, and apply them. Returns why that failed, or an empty string."""
        asked_at, known = time.monotonic(), self.records
        question = ReadKind.CONTROL, control.encode(known.version)
        try:
            deadline = asked_at + CONFIRM_SECONDS if deadline is None else deadline
            body = self._reads.read([question], True, deadline, is_cancelled or self._is_closing).bodies[0]
            records = control.decode_control(body) if body else known
            with self._applying:
                if is_new := records.version > self.records.version or not self.is_known:
                    self._apply(records)
                self._confirmed_at = max(self._confirmed_at, asked_at)
        except NoAnswerError as error:
            self._problem = str(error)
        except StorageFullError as error:
            self._problem = f"it cannot record an erasure: {error}"
        else:
            if is_new:
                self.on_change()
            return ""
        return self._problem

    def require(self, version: int) -> str:
        """Confirm the records like `confirm`, unless those of this version are already known."""
        return "" if self.is_known and version <= self.records.version else self.confirm()

    def propose_own(self) -> str:
        """Add this copy's erasures and prunings to the log. Returns why that failed, or an empty string."""
        while (change := self._unlogged()) is not None:
            try:
                self._reads.propose(CommandKind.CONTROL, control.encode(change), self._is_closing)
            except NoAnswerError:
                return "there is no quorum"
            except EtcdError as error:
                return str(error)
            if problem := self.confirm():
                return problem
        return ""

    def _unlogged(self) -> AddRemovals | None:
        """Return the command that logs this copy's removals, or None if it would not change the records. Each
        round changes them, so the rounds end."""
        records = self.records
        erasures = unlogged(self._store.manifest.erasures, records.erasures)[-PROPOSED_ERASURES_MAX:]
        prunings = missed_prunings(records.prunings, read_prunings(self._store.directory))
        change = AddRemovals(tuple(erasures), tuple(prunings))
        is_new = (erasures or prunings) and control.changed(records, change, 0, 0) is not records
        return change if is_new else None

    def _apply(self, records: Control) -> None:
        if records.settings and records.settings_version >= self.spec.settings_version:
            self.spec = with_logged(self.spec, records.settings_version, records.settings)
        history = stored_history(self.spec)
        self._store.retention = Retention(
            history.retention_seconds,
            history.retention_revisions,
            history.retention_bytes,
            history.retention_prefixes,
        )
        known = {one.identity for one in (*records.erasures, *self._store.manifest.erasures)}
        earlier = [one for one in _erasures_in(self.spec) if one.identity not in known]
        adopt(self._store, [*earlier, *records.erasures], [one.encode() for one in history.redact], wall_ms())
        self.records = records


def _erasures_in(spec: ClusterSpec) -> list[ErasureRecord]:
    """The erasures that an earlier release has stored in the spec."""
    return [
        ErasureRecord(
            id=one.id,
            kind="erase",
            key=one.key,
            is_prefix=one.is_prefix,
            before=one.before_revision,
            revision=one.revision,
            requested_by=one.requested_by,
            values=one.erased_values,
        )
        for one in stored_history(spec).erasures
        if one.cluster_id == spec.cluster_id
    ]
