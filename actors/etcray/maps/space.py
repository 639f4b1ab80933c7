"""Keeps jobs from filling the store, and compacts it on request.

Deleted results are old revisions, which the cluster compacts by itself when they press on the quota."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Final

from etcray.client import AccessDeniedError, Client, CompactedError, Range, StatusResult
from etcray.client.core import calls, steps
from etcray.client.generated.object_base import run
from etcray.maps import records
from etcray.maps.errors import MapError
from etcray.maps.records import Job
from etcray_storage.protocol.limits import FLUSH_INTERVAL_SECONDS, MIB

WATCH_GRACE_SECONDS: Final = 1.0
"""Time for watchers to receive the deletions before they are compacted."""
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
LAG_SECONDS_MAX: Final = 2 * FLUSH_INTERVAL_SECONDS
"""By then, a compaction that is due has been made, and a flush has brought it into the store's figure."""


class Budget:
    """The space that a job's results may take in the store. Without a known quota there is no limit.

    The store's figure lags, so what the run has committed is added to the figure at its start."""

    def __init__(self, client: Client, job: Job) -> None:
        self._client = client
        self._job = job
        self._quota = self._reported = self._added = self._at_start = 0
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

    def _wait_for_compaction(self) -> None:
        """The figure does not tell current keys from old revisions that are about to be compacted."""
        deadline = time.monotonic() + LAG_SECONDS_MAX
        self._ask()
        while self._is_spent and time.monotonic() < deadline:
            time.sleep(records.FULL_POLL_SECONDS)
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
            self._wait_for_compaction()
        if self._is_spent:
            used, own = self._used, self._earlier + self._added
            raise MapError(
                f"the job {self._job.name!r} has stopped, to leave space for the store's other clients: "
                f"{used / self._quota:.0%} of the quota of {self._quota / MIB:,.0f} MiB is used, about "
                f"{own / MIB:,.0f} MiB by its results. Call it again with storage=, a directory or URL: that "
                "moves its results to files and computes the rest. Or raise the quota, or delete keys and "
                "run `etcray compact`"
            )
        return int(self._quota * RUNNING_SHARE / tasks)


def _status(client: Client) -> StatusResult:
    return run(client, steps.send(client._objects, calls.status()))


def compact(client: Client, name: str) -> None:
    """Compact the whole store after the job was deleted, and wait until a full store accepts puts again."""
    context = client._objects
    revision = run(client, steps.read(context, Range(records.prefix_of(name) + b"job")))[0].revision
    time.sleep(WATCH_GRACE_SECONDS)
    with suppress(CompactedError):  # it is already compacted so far
        run(client, steps.send(context, steps.repeatable(calls.compact(revision, True))))
    deadline = time.monotonic() + records.FULL_SECONDS_MAX
    while any("NOSPACE" in error for error in _status(client).errors) and time.monotonic() < deadline:
        time.sleep(records.FULL_POLL_SECONDS)
