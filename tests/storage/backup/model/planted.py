"""Faults that the backups have had. The model must find each one when it is put back."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple
from unittest import mock

from etcray.history.maintenance import backup_schedule
from etcray.launching.rules import deciding
from etcray_storage.backup.divergence import Comparer
from etcray_storage.backup.location import Location
from etcray_storage.backup.writing import Content
from etcray_storage.files.object_store import ObjectStore
from etcray_storage.machine.clock import Clock
from etcray_storage.recency import Recency


class Planted(NamedTuple):
    patch: Any
    """Returns a context manager."""
    symptom: str
    """A regular expression for the violation's message."""


def _without_unmarked_directories(store: ObjectStore, directory: str = "") -> dict[str, Any]:
    return store._list(directory, recursive=False)


def _newest_unchecked(location: Location, generations: Any, confirm: Any = Location.confirm) -> Any:
    if not location.is_confirmed:  # a backup was just written, so the cluster is not idle
        return confirm(location, generations)
    own = [one for one in generations.current.backups if one.cluster_id == location._cluster_id]
    return own[-1] if own else None


def _never_back(clock: Clock, time_ms: int, version: int) -> None:
    clock.time_ms = max(clock.time_ms, time_ms)


@contextmanager
def _never_ahead() -> Iterator[None]:
    with (
        mock.patch.object(Comparer, "is_ahead", return_value=False),
        mock.patch.object(Content, "recency", Recency(2**63, 2**63)),
    ):
        yield


PLANTED = {
    "no generations on GCS": Planted(
        lambda: mock.patch.object(ObjectStore, "entries", _without_unmarked_directories),
        "start was refused|will repeat",
    ),
    "older disk starts": Planted(
        lambda: mock.patch.object(deciding, "_compare", return_value=()), "will repeat"
    ),
    "older disk makes backups": Planted(_never_ahead, "that its cluster lacks"),
    "idle backup unchecked": Planted(
        lambda: mock.patch.object(Location, "confirm", _newest_unchecked), "but a restore (fails|lacks)"
    ),
    "idle cluster never lists": Planted(
        lambda: mock.patch.object(backup_schedule, "IDLE_LISTING_SECONDS", 1e9),
        "current, but",
    ),
    "clock never goes back": Planted(
        lambda: mock.patch.object(Clock, "advance", _never_back), "has the time"
    ),
    "mount point taken for the share": Planted(
        lambda: mock.patch.object(Location, "_recognizes", return_value=True), "but a restore (fails|lacks)"
    ),
    "no alarm": Planted(
        lambda: mock.patch("tests.storage.backup.model.clusters.Members.set_alarm"), "accepts writes"
    ),
}
