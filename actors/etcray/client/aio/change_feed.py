"""The asyncio client's change feed. It queries the history, and uses a watch to learn when to."""

from __future__ import annotations

import asyncio
import math
import time
from typing import Final, Protocol, Self, Unpack

from etcray.client.aio.watch import AsyncWatch
from etcray.client.changes import Change, ChangeCursor
from etcray.client.core.requests import FilterOptions
from etcray.client.core.watching import WatchOptions
from etcray.client.errors import (
    CompactedError,
    ExhaustedError,
    HistoryGapError,
    SqlError,
    UnavailableError,
    WatchCancelledError,
)
from etcray.client.results import RangeResult
from etcray.client.sql import Parameters, SqlResult
from etcray.client.values import Data, to_bytes
from etcray.support.durations import Seconds, to_seconds

PACE_SECONDS: Final = 0.2
"""The minimum interval between queries for live changes, so that a busy prefix does not occupy a SQL
worker."""
RETRY_SECONDS: Final = 1.0
IDLE_SECONDS: Final = 30.0
"""A feed without changes queries this often, so that retention does not overtake its position."""
PROGRESS_REQUESTS_MAX: Final = 5
"""A server ignores such a request while a watch catches up."""

_TOO_LARGE: Final = ("too_many_rows", "out_of_memory", "timeout")
_PASSING: Final = ("busy", "cancelled")


class AsyncSource(Protocol):
    """The client methods that the feed uses."""

    async def sql(
        self,
        query: str,
        parameters: Parameters | None = None,
        *,
        rows_max: int | None = None,
        show_secrets: bool = False,
    ) -> SqlResult: ...

    async def get_prefix(self, prefix: Data, **options: Unpack[FilterOptions]) -> RangeResult: ...

    def watch(
        self, key: Data, range_end: Data | None = None, **options: Unpack[WatchOptions]
    ) -> AsyncWatch: ...

    async def request_progress(self) -> None: ...


class AsyncChanges:
    """The changes under a prefix, ordered by revision and key, each exactly once. Iterate over it, or `poll`.

    Once the cluster has responded, it waits out failovers and restarts. It raises HistoryGapError when it
    reaches revisions that the history lacks, HistoryChangedError if a restore has undone changes that it
    returned, and AccessDeniedError unless you may read the whole prefix.
    """

    def __init__(
        self, client: AsyncSource, prefix: Data, since: int, follow: bool, cluster_id: str = ""
    ) -> None:
        self._client = client
        self._cursor = ChangeCursor(to_bytes(prefix), since, cluster_id)
        self._follow = follow
        self._queried_at = -math.inf
        self._has_answer = False

    @property
    def revision(self) -> int:
        """Every change up to this revision has been returned. Pass it as `since` to resume."""
        return self._cursor.revision

    @property
    def cluster_id(self) -> str:
        """The cluster that `revision` belongs to. Pass it with `since`, to detect a restore."""
        return self._cursor.lineage.cluster_id

    async def poll(self, timeout: Seconds | None = None) -> Change | None:
        """The next change. None if there is none within about `timeout` seconds, or at the end of a feed that
        does not follow. Raises WatchCancelledError if the client is closed while this waits."""
        deadline = math.inf if timeout is None else time.monotonic() + to_seconds(timeout)
        cursor, is_first = self._cursor, True
        while (change := cursor.take()) is None:
            if (cursor.is_caught_up and not self._follow) or (not is_first and time.monotonic() >= deadline):
                return None
            try:
                if cursor.is_caught_up and not await self._wait(deadline):
                    return None
                await self._fetch()
                is_first = not cursor.is_caught_up  # the timeout does not cut short the search of the past
            except (UnavailableError, ExhaustedError, SqlError) as error:
                if not self._may_retry(error):
                    raise
                is_first = False
                await asyncio.sleep(max(0.0, min(RETRY_SECONDS, deadline - time.monotonic())))
        return change

    def _may_retry(self, error: Exception) -> bool:
        if isinstance(error, SqlError):
            return self._cursor.shrink() if error.reason in _TOO_LARGE else error.reason in _PASSING
        return self._has_answer and (not isinstance(error, UnavailableError) or error.is_passing)

    async def _wait(self, deadline: float) -> bool:
        """Wait for a change under the prefix. Returns whether it is time to query again."""
        until = min(deadline, self._queried_at + IDLE_SECONDS)
        try:
            async with self._watch() as watch:
                has_events = await watch.next_batch(max(0.0, until - time.monotonic())) is not None
        except CompactedError:
            has_events = True
        if has_events:
            await asyncio.sleep(max(0.0, self._queried_at + PACE_SECONDS - time.monotonic()))
        # A short timeout may end before a new watch delivers anything.
        return has_events or time.monotonic() >= self._queried_at + RETRY_SECONDS

    async def _fetch(self) -> None:
        cursor = self._cursor
        self._queried_at = time.monotonic()
        result = await self._client.sql(*cursor.query(), rows_max=cursor.rows_max, show_secrets=True)
        # SQL silently omits keys that the user may not read. Here that would be an unnoticed gap.
        await self._client.get_prefix(cursor.prefix, count_only=True)
        self._has_answer = True
        if not cursor.move_to(result.lineage):
            return
        try:
            cursor.add(result, result.arrow().nbytes, result.revision)
        except HistoryGapError as gap:
            if not (cursor.is_overtaken and await self._is_unchanged(gap.last_revision)):
                raise
            cursor.skip(gap.last_revision)

    async def _is_unchanged(self, through: int) -> bool:
        """Whether a watch shows that the prefix has no change from the position up to this revision. A short
        retention overtakes a feed that waits, although it drops none of the feed's changes."""
        try:
            async with self._watch() as watch:
                for _ in range(PROGRESS_REQUESTS_MAX):
                    await self._client.request_progress()
                    batch = await watch.next_batch(RETRY_SECONDS)
                    if batch is not None and batch.events:
                        return batch.events[0].kv.mod_revision > through
                    if batch is not None and batch.revision >= through:
                        return True
        except CompactedError:
            pass
        return False

    def _watch(self) -> AsyncWatch:
        return self._client.watch(self._cursor.prefix, prefix=True, start_revision=self.revision + 1)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        try:
            change = await self.poll()
        except WatchCancelledError:
            change = None
        if change is None:
            raise StopAsyncIteration
        return change
