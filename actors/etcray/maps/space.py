"""Keeps jobs from filling the store, deletes them, and gives their space back."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from etcray.client import AccessDeniedError, Client, CompactedError, Delete, Range, StatusResult
from etcray.client.core import calls, steps
from etcray.client.core.steps import when
from etcray.client.generated.object_base import run
from etcray.client.values import prefix_end
from etcray.maps import records
from etcray.maps.errors import MapError, warn
from etcray.maps.folder import folders
from etcray.maps.records import Job
from etcray_storage.limits import MIB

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


class Budget:
    """The space that a job's results may take in the store. Without a known quota there is no limit.

    The store's figure lags, so what the run has committed is added to the figure at its start."""

    def __init__(self, client: Client, job: Job) -> None:
        self._client = client
        self._job = job
        self._quota = self._reported = self._added = 0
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
            status = run(self._client, steps.send(self._client._objects, calls.status()))
            self._quota, self._reported = status.db_size_quota, status.db_size_in_use

    def count(self, item_id: bytes, data: bytes) -> None:
        self._added += self._key_bytes + len(item_id) + len(data)

    def share(self, tasks: int) -> int | None:
        """The bytes that each of so many tasks may commit. Raises MapError if the job has to stop."""
        if time.monotonic() - self._asked_at > STATUS_SECONDS:
            self._ask()
        if self._quota <= 0:
            return None
        used, own = max(self._reported, self._at_start + self._added), self._earlier + self._added
        if used >= self._quota * STOP_SHARE and own >= self._quota * SMALL_JOB_SHARE:
            raise MapError(
                f"the job {self._job.name!r} has stopped, to leave space for the store's other clients: "
                f"{used / self._quota:.0%} of the quota of {self._quota / MIB:,.0f} MiB is used, about "
                f"{own / MIB:,.0f} MiB by its results. Call it again with storage=, a directory or URL: that "
                "moves its results to files and computes the rest. Or free space, or raise the quota"
            )
        return int(self._quota * RUNNING_SHARE / tasks)


def delete(client: Client, name: str, compact: bool | None) -> None:
    """Contains no put, so it works when the store is full. The folders' keys go last: if this is
    interrupted, the next call still finds their files."""
    prefix = records.prefix_of(name)
    parts = (prefix + b"a", prefix + b"folders/"), (prefix_end(prefix + b"folders/"), prefix_end(prefix))
    answer, is_resent = run(client, steps.commit(client._objects, when().then(*(Delete(*p) for p in parts))))
    remove_folders(client, name, ())
    if compact or is_resent or any(getattr(response, "deleted", 0) for response in answer.responses):
        reclaim(client, name, compact)


def remove_folders(client: Client, name: str, spared: Sequence[bytes]) -> None:
    """Remove the job's folders, except those whose keys, relative to the job's, begin with one of
    `spared`."""
    prefix = records.prefix_of(name)
    (found,) = run(client, steps.read(client._objects, Range(prefix + b"folders/", prefix=True)))
    for pair in found:
        if not pair.key[len(prefix) :].startswith(tuple(spared)):
            try:
                folders.remove_all(pair.text)
            except MapError as error:
                raise MapError(
                    f"{error}. Try again, or delete the key {pair.key_text} to leave the files"
                ) from None
            run(client, steps.commit(client._objects, when().then(Delete(pair.key))))


def _is_full(status: StatusResult) -> bool:
    return any("NOSPACE" in error for error in status.errors)


def _is_short(status: StatusResult) -> bool:
    return _is_full(status) or 0 < status.db_size_quota * QUOTA_SHARE <= status.db_size_in_use


def reclaim(client: Client, name: str, compact: bool | None) -> None:
    """Deleted keys count against the quota until the whole store is compacted. With `compact` None, that is
    done only if space is short, and with a warning."""
    if compact is False:
        return
    context = client._objects
    try:
        status = run(client, steps.send(context, calls.status()))
    except AccessDeniedError:
        if compact:
            raise
        return
    if not compact and not _is_short(status):
        return
    revision = run(client, steps.read(context, Range(records.prefix_of(name) + b"job")))[0].revision
    if not compact:
        warn(
            f"over half of the store's quota is used, so it is compacted at revision {revision} to free the "
            f"results of {name!r}: reads and watches of older revisions will fail with CompactedError",
            stacklevel=4,
        )
    time.sleep(WATCH_GRACE_SECONDS)
    try:
        with suppress(CompactedError):  # another client was faster
            run(client, steps.send(context, steps.repeatable(calls.compact(revision, True))))
    except AccessDeniedError:
        if compact:
            raise
        warn("this user may not compact the store: no space was freed", stacklevel=4)
        return
    deadline = time.monotonic() + ALARM_SECONDS_MAX
    while _is_full(run(client, steps.send(context, calls.status()))) and time.monotonic() < deadline:
        time.sleep(ALARM_POLL_SECONDS)
