"""Free disk space by dropping the oldest revisions of the history once, on request.

Pruning is retention by size. It has to write the rows that stay before it can remove anything, so the
history's directory holds a reserve (`Ballast`) that is released when the disk has no other space.

A copy lists the prunings that it has made in `prunings.json`, and repeats the others that the log has.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.files.disk_space import Ballast, free_bytes
from etcray_storage.history.manifest import read_checked, write_checked
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from etcray_storage.protocol.control import PRUNINGS_MAX, Pruning
from etcray_storage.protocol.limits import BALLAST_BYTES, DISK_FREE_ENOUGH_BYTES

PRUNINGS: Final = "prunings.json"


class _Prunings(msgspec.Struct, frozen=True):
    format: int
    prunings: tuple[Pruning, ...]


def read_prunings(directory: Path) -> tuple[Pruning, ...]:
    """The recorded prunings, oldest first. A missing or unreadable file counts as empty."""
    return _read(directory) or ()


def _read(directory: Path) -> tuple[Pruning, ...] | None:
    try:
        return msgspec.json.decode(read_checked(directory / PRUNINGS), type=_Prunings).prunings
    except (OSError, StorageCorruptError, msgspec.MsgspecError):
        return None if (directory / PRUNINGS).exists() else ()


def record_pruning(directory: Path, pruning: Pruning) -> None:
    """Raises StorageFullError."""
    prunings = sorted({*read_prunings(directory), pruning}, key=lambda one: one.id)
    write_checked(directory / PRUNINGS, _Prunings(1, tuple(prunings[-PRUNINGS_MAX:])))


def missed_prunings(own: Sequence[Pruning], others: Sequence[Pruning]) -> list[Pruning]:
    forgotten_before = own[0].id if len(own) >= PRUNINGS_MAX else 0
    return [one for one in others if one not in own and one.id > forgotten_before]


def due_prunings(directory: Path, logged: Sequence[Pruning]) -> list[Pruning]:
    """Return the log's prunings that this copy has to repeat. If the copy's own list is damaged, all count as
    done, because repeating an old one would drop newer revisions."""
    if (own := _read(directory)) is not None:
        return missed_prunings(own, logged)
    with suppress(StorageFullError):
        write_checked(directory / PRUNINGS, _Prunings(1, tuple(logged)))
    return []


def make_reserve(store: HistoryStore) -> None:
    """Create the reserve file, unless it exists or would take space that the members need."""
    if free_bytes(store.directory) >= DISK_FREE_ENOUGH_BYTES + BALLAST_BYTES:
        Ballast(store.directory).make()


def prune(store: HistoryStore, keep_bytes: int, is_cancelled: Callable[[], bool] = lambda: False) -> None:
    """Drop the oldest revisions of all keys until the rest takes at most `keep_bytes`, or little but the
    current values is left. Raises as `HistoryStore.forget` does."""
    retention = Retention(bytes=keep_bytes)
    with store.forgetting:
        _drop(store, retention, is_cancelled)
        with suppress(StorageFullError):
            store.seal()  # only now is there space for it, and only as a part does the tail count
        _drop(store, retention, is_cancelled)


def _drop(store: HistoryStore, retention: Retention, is_cancelled: Callable[[], bool]) -> None:
    has_more = True
    while has_more and not is_cancelled():
        try:
            has_more = store.forget(is_cancelled, retention)
        except StorageFullError:
            with store.changing:  # or new rows would take the reserve
                if not Ballast(store.directory).release():
                    raise
                has_more = store.forget(is_cancelled, retention)
