"""The change feed's position, its queries of the history, and the changes in their results.

Every change comes from the history, live ones too, so there is no handover at which one could be lost or
repeated. Pages are ordered by revision and key, and may end within a revision. One query returns the page,
each key's previous row, and the next gap, all from one snapshot. The result's lineage shows whether the
cluster was restored in between.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from operator import itemgetter
from typing import Any, Final, TypeAlias

from etcray.client.errors import FutureRevisionError, HistoryChangedError, HistoryGapError
from etcray.client.values import FROM_KEY_END, prefix_end
from etcray.support.older_pickles import loads_older_pickles
from etcray_storage.errors import Code
from etcray_storage.lineage import Lineage
from etcray_storage.protocol.limits import MIB

PAGE_ROWS_FIRST: Final = 256
PAGE_ROWS_MIN: Final = 2
"""The last row of a full page is held back: it tells whether the one before it ends its revision."""
PAGE_ROWS_MAX: Final = 20_000
PAGE_BYTES: Final = 8 * MIB
"""The target size of a page."""
PAGE_GROWTH: Final = 4
"""A faster growth would save queries, but one that meets large values is refused after seconds."""

_REVISION_MAX: Final = 2**63 - 1
_FIRST_CHANGE: Final = 2
"""A new cluster is at revision 1."""

_PAGE: Final = """WITH page AS MATERIALIZED (
        SELECT key, mod_revision FROM history
        WHERE {keys} AND mod_revision BETWEEN {first} AND {last} AND (mod_revision > {first} OR key >= $key)
        ORDER BY mod_revision, key LIMIT {rows}),
    earlier AS (
        SELECT key, max(mod_revision) AS mod_revision FROM history SEMI JOIN page USING (key)
        WHERE {keys} AND mod_revision <= {first} AND (mod_revision < {first} OR key < $key) GROUP BY key)
    SELECT mod_revision, key, op, value, sub_revision, create_revision, version, lease, committed_at, author,
        lease_expired
    FROM history SEMI JOIN (FROM page UNION ALL FROM earlier) USING (key, mod_revision)
    WHERE {keys} AND mod_revision <= {last}
    UNION ALL BY NAME (
        SELECT 'gap' AS op, first_revision AS mod_revision, last_revision + 1 AS version FROM gaps
        WHERE last_revision + 1 >= {first} ORDER BY first_revision LIMIT 1)"""
"""The state just after a gap is known, but not all changes that led to it. That is why the query adds 1 to
the gap's end."""

_Row: TypeAlias = tuple[Any, ...]
"""The columns of `_PAGE`."""
_REVISION, _KEY, _OP, _VALUE, _VERSION = 0, 1, 2, 3, 6
_place: Final = itemgetter(_REVISION, _KEY)


@loads_older_pickles()
@dataclass(frozen=True, slots=True)
class Change:
    """A key was written or deleted."""

    revision: int
    key: bytes
    is_delete: bool
    value: bytes | None
    """None for a delete, and if the value was erased or redacted."""
    previous_value: bytes | None
    """None if the key did not exist, and if that value was erased or redacted."""
    previous_revision: int
    """The revision of the previous value; 0 if the key did not exist."""
    create_revision: int
    version: int
    lease: int
    committed_at: datetime
    author: str
    """The user who made the change, if authentication was enabled."""
    lease_expired: bool
    """Whether this is a delete caused by the expiry of the key's lease."""
    sub_revision: int | None
    """Its position within the transaction; None unless you may read all keys."""
    ends_revision: bool
    """Whether this is the last change of its revision under the prefix. Save `revision` only then."""
    cluster_id: str = ""
    """The cluster that `revision` belongs to. Save both together."""

    @property
    def text(self) -> str | None:
        """The value as UTF-8 text."""
        return None if self.value is None else self.value.decode()

    @property
    def previous_text(self) -> str | None:
        """The previous value as UTF-8 text."""
        return None if self.previous_value is None else self.previous_value.decode()


class ChangeCursor:
    """A position in the history, and the changes that were fetched but not yet taken."""

    def __init__(self, prefix: bytes, since: int, cluster_id: str = "") -> None:
        if isinstance(since, bool) or not isinstance(since, int) or not 0 <= since < _REVISION_MAX:
            raise ValueError(f"since must be a revision, or 0 for the beginning, not {since!r}")
        if not isinstance(cluster_id, str):
            raise ValueError(f"cluster_id must be the text that a feed gave, not {cluster_id!r}")
        self.lineage = Lineage(cluster_id)
        """The cluster that the position belongs to. Unless given, its ID is empty until the first page."""
        self._relied_on = since
        """The caller has no change of a later revision."""
        self.prefix: Final = prefix
        self.revision = since
        """Every change up to this revision has been taken."""
        self.is_caught_up = False
        """The last page reached the newest revision."""
        self.is_overtaken = False
        """The last page failed, because retention has passed the position since the feed was caught up."""
        self._next = (max(since + 1, _FIRST_CHANGE), b"")
        """The revision and key at which the next page begins."""
        self._ready: deque[Change] = deque()
        self._rows = PAGE_ROWS_FIRST
        self._span = _REVISION_MAX
        """How many revisions the next query covers. Without a limit, each page would scan all later ones."""

    @property
    def rows_max(self) -> int:
        return 2 * self._rows + 1

    @property
    def _last(self) -> int:
        return min(self._next[0] + self._span - 1, _REVISION_MAX)

    def query(self) -> tuple[str, dict[str, bytes]]:
        """The statement for the next page, and its parameters."""
        first, key = self._next
        keys, parameters = "key >= $start", {"start": self.prefix, "key": key}
        if (end := prefix_end(self.prefix)) != FROM_KEY_END:
            keys, parameters["end"] = f"{keys} AND key < $end", end
        return _PAGE.format(keys=keys, first=first, last=self._last, rows=self._rows), parameters

    def shrink(self) -> bool:
        """Reduce the page size after a result that was too large. False if it is at its minimum."""
        before, self._rows = self._rows, max(self._rows // 8, PAGE_ROWS_MIN)
        return self._rows < before

    def move_to(self, lineage: Lineage) -> bool:
        """Call this with each result, before `add`. False if the result has to be dropped: it comes from a
        restored cluster, and the position has gone back to the revision of the restore. Raises
        HistoryChangedError if changes after that revision have been taken."""
        if not self.lineage.cluster_id and (ancestor := lineage.skipping(self._relied_on)):
            raise _changed_error(
                ancestor.cluster_id or "from before a restore", lineage.cluster_id, ancestor.revision
            )
        shared = self.lineage.shared_with(lineage) if self.lineage.cluster_id else _REVISION_MAX
        if self._relied_on > max(shared, _FIRST_CHANGE - 1):
            raise _changed_error(self.lineage.cluster_id, lineage.cluster_id, shared)
        self.lineage, fork = lineage, (max(shared + 1, _FIRST_CHANGE), b"")
        if self._next <= fork:
            return True
        self._next, self.is_caught_up = fork, False
        self._advance()
        return False

    def add(self, rows: Iterable[_Row], size_bytes: int, newest: int) -> None:
        """Take the result of `query`, which saw the revisions up to `newest`. Raises HistoryGapError or
        FutureRevisionError."""
        first, through = self._next[0], min(self._last, newest)
        self.is_overtaken = False
        if first > newest + 1:
            raise FutureRevisionError(
                Code.OUT_OF_RANGE,
                f"revision {first - 1} is in the future: the cluster is at {newest}. If it was restored from "
                "a backup, later changes are lost",
            )
        ordered = []
        for row in rows:
            if row[_OP] != "gap":
                ordered.append(row)
            elif row[_REVISION] <= first:
                self.is_overtaken = self.is_caught_up and row[_REVISION] == 1
                raise _gap_error(first, row[_VERSION])
            else:
                through = min(through, row[_REVISION] - 1)
        ordered.sort(key=_place)
        start = bisect_left(ordered, self._next, key=_place)
        previous, page = {row[_KEY]: row for row in ordered[:start]}, ordered[start:]
        self._next = (through + 1, b"")
        if len(page) == self._rows:
            self._next = min(self._next, _place(page[-1]))
            fitting = self._rows * PAGE_BYTES // max(size_bytes, 1)
            self._rows = max(PAGE_ROWS_MIN, min(fitting, PAGE_GROWTH * self._rows, PAGE_ROWS_MAX))
            self._span = 2 * PAGE_GROWTH * (page[-1][_REVISION] - first + 1)
        else:
            self._span = min(4 * self._span, _REVISION_MAX)
        count, cluster_id = bisect_left(page, self._next, key=_place), self.lineage.cluster_id
        for row, following in zip(page[:count], [*page[1:], None], strict=False):
            ends = following is None or following[_REVISION] > row[_REVISION]
            self._ready.append(_change(row, previous.get(row[_KEY]), ends, cluster_id))
            previous[row[_KEY]] = row
        if count:
            self._relied_on = page[count - 1][_REVISION]
        self.is_caught_up = self._next[0] > newest
        self._advance()

    def skip(self, through: int) -> None:
        """Go on after this revision, up to which the prefix is known to have no further change."""
        self._next = (through + 1, b"")
        self._advance()

    def take(self) -> Change | None:
        """The next change, or None if another page is needed."""
        if not self._ready:
            return None
        change = self._ready.popleft()
        self._advance()
        return change

    def _advance(self) -> None:
        self.revision = (self._ready[0].revision if self._ready else self._next[0]) - 1
        if self.lineage.ancestors and (ancestor := self.lineage.skipping(self.revision)):
            self.revision = ancestor.revision + ancestor.bump  # a feed could not resume before that


def _change(row: _Row, before: _Row | None, ends_revision: bool, cluster_id: str) -> Change:
    revision, key, op, value, sub_revision, created, version, lease, committed_at, author, expired = row
    is_delete = op == "delete"
    if before is not None and (before[_OP] == "delete" or version == 1):
        before = None
    return Change(
        revision=revision,
        key=key,
        is_delete=is_delete,
        value=None if is_delete else value,
        previous_value=None if before is None else before[_VALUE],
        previous_revision=0 if before is None else before[_REVISION],
        create_revision=created,
        version=version,
        lease=lease,
        committed_at=committed_at,
        author=author or "",
        lease_expired=bool(expired),
        sub_revision=sub_revision,
        ends_revision=ends_revision,
        cluster_id=cluster_id,
    )


def _changed_error(old: str, new: str, shared: int) -> HistoryChangedError:
    what = f"was restored from it at revision {shared}" if shared else "shares no revision with it"
    message = (
        f"the feed's position is of cluster {old}, but this is {new}, which {what}. Discard the changes "
        f"after revision {shared}, then follow the changes since that revision"
    )
    return HistoryChangedError(Code.OUT_OF_RANGE, message, shared)


def _gap_error(first: int, last: int) -> HistoryGapError:
    message = (
        f"the history lacks changes of revisions {first} to {last}: they were pruned, or lost in a gap. Read "
        f"the state with kv_at({last}), then follow the changes since revision {last}"
    )
    return HistoryGapError(Code.OUT_OF_RANGE, message, first, last)
