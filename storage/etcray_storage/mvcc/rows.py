"""The rows that pass between the state machine (memory) and the tables (disk)."""

from __future__ import annotations

from typing import Final, NamedTuple, Protocol


class RevisionRow(NamedTuple):
    """One revision of one key: a row of the `revisions` table, never changed once written.

    A key changes at most once in a main revision (etcd refuses transactions that would change it
    twice), so (key, main) names a row. `sub` orders the changes within one main revision.
    """

    main: int
    sub: int
    key: bytes
    value: bytes
    """Empty for a tombstone."""
    create_revision: int
    """0 for a tombstone, like version and lease."""
    version: int
    lease: int
    tombstone: bool
    time_ms: int
    """The leader's clock when the change was proposed; never goes back."""
    author: str
    """Who made it; empty if nobody said who he is, and for the cluster's own changes."""


class LoadedRows(NamedTuple):
    """Rows in order of (main, sub), as a start needs them: a list for each column."""

    mains: list[int]
    keys: list[bytes]
    pairs: list[bytes]
    """The serialized `mvccpb.KeyValue` of a key's newest revision; SUPERSEDED for an older one; empty for a
    tombstone."""


SUPERSEDED: Final = b"?"


class StateItem(NamedTuple):
    """One item of the small state: a session, an alarm, a member. The newest row of a (part, key) wins."""

    part: str
    key: bytes
    value: bytes | None
    """None: the item is gone."""


class Point(NamedTuple):
    """Names one row of the `revisions` table."""

    key: bytes
    main: int


class RowsNeededError(Exception):
    """Raised by a ValueReader that must not touch the disk: these rows have to be loaded first."""

    def __init__(self, points: list[Point]) -> None:
        super().__init__(f"{len(points)} rows are needed")
        self.points = points


class ValueReader(Protocol):
    """Reads old revisions, which are not kept in memory. Implemented by the tables on disk, and by
    a dict in tests. Synchronous: called from reads and, for a transaction that reads an old
    revision, from apply."""

    def rows(self, points: list[Point]) -> list[RevisionRow]:
        """The rows at these points, in the same order. Each must exist: the key index knows which
        ones do. Rows that are handed to the tables but not yet flushed are found as well."""
        ...
