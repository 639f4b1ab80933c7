"""Erasing past values on request, in the history actor or in the directory of a stopped one."""

from __future__ import annotations

import glob
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pyarrow.compute as compute

from etcray.history.cluster_reads import ClusterReads
from etcray.history.fetcher import Fetcher
from etcray.history.links import NoAnswerError
from etcray.history.maintenance.control import ControlCache
from etcray.history.replication.copying import Copying
from etcray.protocol.erasing import EraseReply, EraseRequest
from etcray.protocol.history import SyncReply
from etcray.protocol.spec import HISTORY_NAME
from etcray.runtime.state_file import ASIDE
from etcray.support.quantities import show_key
from etcray.support.tick_clock import wall_ms
from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.history.erasing import (
    UnknownTimeError,
    current_rows,
    erase_due,
    is_only_prefix,
    request_erasure,
    revision_at,
)
from etcray_storage.history.erasures import Erasure
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from etcray_storage.protocol.control import NO_LIMIT
from etcray_storage.query.views.change_log import no_revision

FRESH_SECONDS: Final = 30.0
"""How long the history may take to catch up before an erasure."""
READERS_SECONDS: Final = 30.0
"""How long to wait for queries and backups that read the old files."""
BUILD_SECONDS: Final = 10.0
"""How long to wait for a copy that is being built."""
POLL_SECONDS: Final = 0.02

_UNFINISHED: Final = "The erasure is recorded, and the history finishes it as soon as it can"


def erase_running(
    request: EraseRequest,
    store: HistoryStore,
    fetcher: Fetcher,
    reads: ClusterReads,
    control: ControlCache,
    is_closed: Callable[[], bool],
) -> EraseReply:
    """Erase in an open store, covering every write acknowledged before the call. Returns when the files are
    rewritten, and the log has the erasure.
    """
    deadline = time.monotonic() + FRESH_SECONDS
    try:
        revision = reads.present("", stale=False, deadline=deadline, is_cancelled=is_closed).revision
    except NoAnswerError as error:
        return EraseReply(problem=f"nothing was erased: {error}")
    if not fetcher.wait_for(revision, deadline, is_closed):
        return EraseReply(problem=f"nothing was erased: {fetcher.why_not_at(revision)}")

    def work() -> str:
        control.propose_own()  # the other copies begin at once
        if problem := _wait_until_removed(store, fetcher, is_closed):
            return problem
        if problem := control.propose_own():  # again, now that the number of erased values is known
            return f"the values are erased in this copy, but the Raft log lacks the erasure: {problem}"
        return ""

    return _erase(request, store, work)


def finish_erasures(
    store: HistoryStore, fetcher: Fetcher, copying: Copying, is_closed: Callable[[], bool]
) -> SyncReply:
    """Wait for the erasures that this copy has recorded, but not for a long transfer from another copy."""
    deadline = time.monotonic() + BUILD_SECONDS
    while (doing := copying.doing) and store.is_erasing and not is_closed():
        if time.monotonic() > deadline:
            return SyncReply(problem=f"it is {doing}")
        time.sleep(POLL_SECONDS)
    return SyncReply(
        problem=_wait_until_removed(store, fetcher, is_closed),
        host=os.uname().nodename,
        set_aside=_set_aside(store.directory),
        files_in_use=store.files_in_use,
    )


def _wait_until_removed(store: HistoryStore, fetcher: Fetcher, is_closed: Callable[[], bool]) -> str:
    problem = fetcher.wait_until_erased()
    fetcher.report_position()  # or a defragmentation would keep these rows for the history
    readers_by = time.monotonic() + READERS_SECONDS
    while not problem and store.files_in_use and time.monotonic() < readers_by and not is_closed():
        time.sleep(POLL_SECONDS)
    return problem


def _set_aside(directory: Path) -> list[str]:
    return sorted(glob.glob(f"{glob.escape(str(directory.with_name(HISTORY_NAME)))}*{ASIDE}*"))


def erase_directory(request: EraseRequest, directory: Path, cluster_id: str) -> EraseReply:
    """Raises DataDirectoryError, also if the history is open in another process."""
    store = HistoryStore.open(directory, cluster_id, Retention(), wall_ms)

    def work() -> str:
        erase_due(store)
        return ""

    try:
        return _erase(request, store, work)
    finally:
        store.close()


def _erase(request: EraseRequest, store: HistoryStore, work: Callable[[], str]) -> EraseReply:
    if (before := request.before_revision or 0) > store.position + 1:
        return EraseReply(problem=f"nothing was erased: {no_revision(before, store.position)}")
    try:
        if _lacks_prefix_option(request, store):
            return EraseReply(
                problem=f"nothing was erased: the history has no key {show_key(request.key)}, but has keys "
                "that begin with it. --prefix erases their past values"
            )
        erasure = request_erasure(
            store,
            request.key,
            is_prefix=request.is_prefix,
            before=_before(request, store),
            requested_by=request.requested_by,
            now_ms=wall_ms(),
        )
    except (StorageFullError, StorageCorruptError, UnknownTimeError) as error:
        return EraseReply(problem=f"nothing was erased: {error}")
    try:
        if problem := work():
            return EraseReply(problem=f"{problem}. {_UNFINISHED}")
        return _reply(store, erasure)
    except (StorageFullError, StorageCorruptError) as error:
        return EraseReply(problem=f"{error}. {_UNFINISHED}")


def _lacks_prefix_option(request: EraseRequest, store: HistoryStore) -> bool:
    snapshot = store.snapshot()
    try:
        return not request.is_prefix and is_only_prefix(snapshot, request.key)
    finally:
        snapshot.release()


def _before(request: EraseRequest, store: HistoryStore) -> int:
    if request.before_ms is None:
        return request.before_revision or NO_LIMIT
    snapshot = store.snapshot()
    try:
        return revision_at(snapshot, request.before_ms, wall_ms())
    finally:
        snapshot.release()


def _reply(store: HistoryStore, erasure: Erasure) -> EraseReply:
    snapshot, directory = store.snapshot(), store.directory
    try:
        current = current_rows(snapshot, erasure)
    finally:
        snapshot.release()
    return EraseReply(
        id=erasure.id,
        erased_values=sum(one.values for one in snapshot.erasures if one.id == erasure.id),
        kept_values=compute.sum(compute.invert(current["tombstone"]), min_count=0).as_py(),
        before_revision=erasure.before,
        revision=erasure.revision,
        host=os.uname().nodename,
        set_aside=_set_aside(directory),
        files_in_use=store.files_in_use,
    )
