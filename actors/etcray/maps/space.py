"""Keeps jobs from filling the store, and frees the space of deleted results."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Final

from etcray.client import AccessDeniedError, Client, CompactedError, ExhaustedError, Put, Range, StatusResult
from etcray.client.core import calls, steps
from etcray.client.core.steps import when
from etcray.client.generated.object_base import run
from etcray.maps import records
from etcray.maps.errors import MapError, warn
from etcray.maps.records import Job
from etcray_storage.protocol.limits import FLUSH_INTERVAL_SECONDS, MIB

QUOTA_SHARE: Final = 0.5
"""Discarding results compacts the store if at least this share of the quota is used."""
WATCH_GRACE_SECONDS: Final = 1.0
"""Time for watchers to receive the deletions before they are compacted."""
ALARM_SECONDS_MAX: Final = 30.0
ALARM_POLL_SECONDS: Final = 0.2
STOP_SHARE: Final = 0.7
"""A job with results in the store stops when so much of the quota is used. The store warns at 80 %."""
SMALL_JOB_SHARE: Final = 0.01
"""A job that uses less than this share of the quota is not stopped, because other data has filled the
store."""
RUNNING_SHARE: Final = 0.05
"""The share that running tasks may commit together, before the driver checks the space again."""
STATUS_SECONDS: Final = 5.0
REVISION_BYTES: Final = 57
"""What the quota counts for a revision, besides its key and value."""
SAMPLE_RESULTS: Final = 10
LAG_SECONDS_MAX: Final = 1.5 * FLUSH_INTERVAL_SECONDS
"""The store's figure shows a compaction after the next flush has been counted."""
LAST_DELETION: Final = b"/etcray/maps-deleted"
"""Written after results were deleted. A compaction at its revision frees their space."""


class Budget:
    """The space that a job's results may take in the store. Without a known quota there is no limit.

    The store's figure lags, so what the run has committed is added to the figure at its start."""

    def __init__(self, client: Client, job: Job) -> None:
        self._client = client
        self._job = job
        self._quota = self._reported = self._added = self._at_start = 0
        self._freed_through = 0
        """The revision of the last deletion whose space this run has freed."""
        self._ask()
        self._at_start = self._reported
        sample = Range(job.prefix + b"results/", prefix=True, limit=SAMPLE_RESULTS)
        (page,) = run(client, records.read(client._objects, job, sample))
        sizes = [len(pair.key) + len(pair.value) + REVISION_BYTES for pair in page]
        self._earlier = page.count * sum(sizes) // max(len(sizes), 1)
        self._key_bytes = len(job.prefix + b"results/") + REVISION_BYTES

    def _ask(self) -> None:
        self._asked_at = time.monotonic()
        with suppress(AccessDeniedError):
            status = _status(self._client)
            if status.db_size_in_use < self._reported:  # the figure at the start is outdated
                self._at_start = status.db_size_in_use - self._added
            self._quota, self._reported = status.db_size_quota, status.db_size_in_use

    @property
    def _used(self) -> int:
        return max(self._reported, self._at_start + self._added)

    @property
    def _is_spent(self) -> bool:
        is_small = self._earlier + self._added < self._quota * SMALL_JOB_SHARE
        return self._used >= self._quota * STOP_SHARE and not is_small

    def _free_deleted_results(self) -> None:
        revision = _last_deletion(self._client)
        if revision <= self._freed_through:
            return
        self._freed_through = revision
        _compact_unasked(self._client, revision, "deleted jobs")
        deadline = time.monotonic() + LAG_SECONDS_MAX
        while self._is_spent and time.monotonic() < deadline:
            time.sleep(ALARM_POLL_SECONDS)
            self._ask()
        self._at_start = self._reported - self._added

    def count(self, item_id: bytes, data: bytes) -> None:
        self._added += self._key_bytes + len(item_id) + len(data)

    def share(self, tasks: int) -> int | None:
        """The bytes that each of so many tasks may commit. Raises MapError if the job has to stop."""
        if time.monotonic() - self._asked_at > STATUS_SECONDS:
            self._ask()
        if self._quota <= 0:
            return None
        if self._is_spent:
            self._free_deleted_results()
        if self._is_spent:
            used, own = self._used, self._earlier + self._added
            raise MapError(
                f"the job {self._job.name!r} has stopped, to leave space for the store's other clients: "
                f"{used / self._quota:.0%} of the quota of {self._quota / MIB:,.0f} MiB is used, about "
                f"{own / MIB:,.0f} MiB by its results. Call it again with storage=, a directory or URL: that "
                "moves its results to files and computes the rest. Or free space, or raise the quota"
            )
        return int(self._quota * RUNNING_SHARE / tasks)


def _is_full(status: StatusResult) -> bool:
    return any("NOSPACE" in error for error in status.errors)


def _is_short(status: StatusResult) -> bool:
    return _is_full(status) or 0 < status.db_size_quota * QUOTA_SHARE <= status.db_size_in_use


def _status(client: Client) -> StatusResult:
    return run(client, steps.send(client._objects, calls.status()))


def _last_deletion(client: Client) -> int:
    with suppress(AccessDeniedError):
        if pair := run(client, steps.get(client._objects, LAST_DELETION)):
            return pair.mod_revision
    return 0


def free_if_full(client: Client) -> None:
    """A run needs space to begin, and deleted results may hold it."""
    with suppress(AccessDeniedError):
        if (revision := _last_deletion(client)) and _is_full(_status(client)):
            _compact_unasked(client, revision, "deleted jobs")


def reclaim(client: Client, name: str, compact: bool | None) -> None:
    """Deleted keys count against the quota until the whole store is compacted. With `compact` None, that is
    done only if space is short: now, or when a later job would have to stop."""
    if compact is False:
        return
    context = client._objects
    is_noted = _note_deletion(client)
    revision = run(client, steps.read(context, Range(records.prefix_of(name) + b"job")))[0].revision
    if compact:
        _compact(client, revision)
    else:
        with suppress(AccessDeniedError):
            if _is_short(_status(client)):
                _compact_unasked(client, revision, repr(name))
    if not is_noted:  # the store may have been full
        _note_deletion(client)


def _note_deletion(client: Client) -> bool:
    with suppress(AccessDeniedError, ExhaustedError):
        run(client, steps.commit(client._objects, when().then(Put(LAST_DELETION, b""))))
        return True
    return False


def _compact_unasked(client: Client, revision: int, owner: str) -> None:
    try:
        if _compact(client, revision):
            warn(
                f"over half of the store's quota is used, so it was compacted at revision {revision} to free "
                f"the results of {owner}: reads and watches of older revisions will fail with CompactedError"
            )
    except AccessDeniedError:
        warn(f"this user may not compact the store, so the results of {owner} still count against its quota")


def _compact(client: Client, revision: int) -> bool:
    """Returns False if the store was already compacted so far."""
    time.sleep(WATCH_GRACE_SECONDS)
    try:
        run(client, steps.send(client._objects, steps.repeatable(calls.compact(revision, True))))
    except CompactedError:
        return False
    deadline = time.monotonic() + ALARM_SECONDS_MAX
    while _is_full(_status(client)) and time.monotonic() < deadline:
        time.sleep(ALARM_POLL_SECONDS)
    return True
