"""Pruning the history on request, in the history actor or in the directory of a stopped one."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from etcray.history.fetcher import Fetcher
from etcray.protocol.history import PruneReply
from etcray.support.tick_clock import wall_ms
from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.files.disk_space import directory_bytes, free_bytes
from etcray_storage.history.pruning import make_reserve, prune, read_prunings, record_pruning
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from etcray_storage.protocol.control import Pruning


def prune_store(
    store: HistoryStore, keep_bytes: int | None, clear: Callable[[], None], is_cancelled: Callable[[], bool]
) -> PruneReply:
    """Keep at most `keep_bytes`. With None, `clear` drops everything."""
    before, problem = directory_bytes(store.directory), ""
    try:
        if keep_bytes is None:
            clear()
        else:
            prune(store, keep_bytes, is_cancelled)
    except (StorageFullError, StorageCorruptError) as error:
        problem = f"the history cannot be pruned: {error}"
        if keep_bytes is not None:
            problem += (
                ". Pruning first rewrites the keys that exist at the cut. `etcray history prune --all` needs "
                "no free space, and drops every revision that the members have compacted"
            )
    if is_cancelled():
        problem = "the history stopped while it was pruned. Try again"
    make_reserve(store)
    return PruneReply(
        problem=problem,
        before_bytes=before,
        size_bytes=directory_bytes(store.directory),
        free_bytes=free_bytes(store.directory),
        first_revision=store.status().first_revision,
    )


def new_pruning(directory: Path, keep_bytes: int | None) -> Pruning:
    return Pruning(max([wall_ms() * 1000, *(one.id + 1 for one in read_prunings(directory))]), keep_bytes)


def prune_running(
    store: HistoryStore, fetcher: Fetcher, pruning: Pruning, is_cancelled: Callable[[], bool]
) -> PruneReply:
    """Prune an open store. If the store is cleared, the pruning is recorded before fetching resumes;
    otherwise the store would fetch everything back from another copy."""
    record = partial(_record, store.directory, pruning)
    reply = prune_store(store, pruning.keep_bytes, partial(fetcher.clear, record), is_cancelled)
    if not reply.problem:
        record()
    return reply


def _record(directory: Path, pruning: Pruning) -> None:
    with suppress(StorageFullError):  # the other copies then keep their revisions
        record_pruning(directory, pruning)


def prune_directory(directory: Path, cluster_id: str, keep_bytes: int | None) -> PruneReply:
    """Raises DataDirectoryError, also if the history is open in another process."""
    store = HistoryStore.open(directory, cluster_id, Retention(), wall_ms)
    try:
        reply = prune_store(store, keep_bytes, store.clear, lambda: False)
        if not reply.problem:
            _record(directory, new_pruning(directory, keep_bytes))
        return msgspec.structs.replace(reply, size_bytes=directory_bytes(directory))
    finally:
        store.close()
