"""Deletes jobs, and gives their space back."""

from __future__ import annotations

import time
import warnings
from contextlib import suppress
from typing import Final

from etcray.client import AccessDeniedError, Client, CompactedError, Delete, Range, StatusResult
from etcray.client.core import calls, steps
from etcray.client.core.steps import when
from etcray.client.generated.object_base import run
from etcray.client.values import prefix_end
from etcray.maps import records, results

QUOTA_SHARE: Final = 0.5
"""Discarding results compacts the store if at least this share of the quota is used."""
WATCH_GRACE_SECONDS: Final = 1.0
"""Time for watchers to receive the deletions before they are compacted."""
ALARM_SECONDS_MAX: Final = 30.0
ALARM_POLL_SECONDS: Final = 0.2


def delete(client: Client, name: str, compact: bool | None) -> None:
    """Contains no put, so it works when the store is full. The folders' keys go last: if this is
    interrupted, the next call still finds their files."""
    prefix = records.prefix_of(name)
    parts = (prefix + b"a", prefix + b"folders/"), (prefix_end(prefix + b"folders/"), prefix_end(prefix))
    answer, is_resent = run(client, steps.commit(client._objects, when().then(*(Delete(*p) for p in parts))))
    remove_folders(client, name)
    if compact or is_resent or any(getattr(response, "deleted", 0) for response in answer.responses):
        reclaim(client, name, compact)


def remove_folders(client: Client, name: str, spared_id: str | None = None) -> None:
    prefix = records.prefix_of(name) + b"folders/"
    (found,) = run(client, steps.read(client._objects, Range(prefix, prefix=True)))
    for pair in found:
        if spared_id is None or not pair.key.startswith(prefix + spared_id.encode()):
            results.remove_folder(pair.text, pair.key_text)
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
        warnings.warn(
            f"over half of the store's quota is used, so it is compacted at revision {revision} to free the "
            f"results of {name!r}: reads and watches of older revisions will fail with CompactedError",
            RuntimeWarning,
            stacklevel=4,
        )
    time.sleep(WATCH_GRACE_SECONDS)
    try:
        with suppress(CompactedError):  # another client was faster
            run(client, steps.send(context, steps.repeatable(calls.compact(revision, True))))
    except AccessDeniedError:
        if compact:
            raise
        warnings.warn("this user may not compact the store: no space was freed", RuntimeWarning, stacklevel=4)
        return
    deadline = time.monotonic() + ALARM_SECONDS_MAX
    while _is_full(run(client, steps.send(context, calls.status()))) and time.monotonic() < deadline:
        time.sleep(ALARM_POLL_SECONDS)
