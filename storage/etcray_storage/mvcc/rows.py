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
    """The value of a tombstone is empty."""
    create_revision: int
    """It is 0 for a tombstone, as are version and lease."""
    version: int
    lease: int
    tombstone: bool
    time_ms: int
    """The leader's clock when the change was proposed; never goes back."""
    author: str
    """The user who made the change; empty for an anonymous client and for the cluster itself."""


EXPIRY_AUTHOR: Final = "\0etcray"
"""The author of the tombstones of an expired lease; no user can have this name (`commands.OWN`). Members of
earlier versions write none, so it is part of neither the state hash nor HashKV."""

OBSERVED_AUTHOR: Final = "\0observed"
"""The author of a change that was copied from a source. Its time is when it arrived, within seconds."""
LATE_AUTHOR: Final = "\0late"
"""This author replaces OBSERVED_AUTHOR for a change that arrived an unknown time after its commit."""


class LoadedRows(NamedTuple):
    """Rows in order of (main, sub), as a start needs them: a list for each column."""

    mains: list[int]
    keys: list[bytes]
    pairs: list[bytes]
    """The pair of a key's newest revision, whole or as a reference (see `pair`); SUPERSEDED for an older one;
    empty for a tombstone."""
    value_sizes: list[int]


SUPERSEDED: Final = b"?"


class StateItem(NamedTuple):
    """One item of the small state: a session, an alarm, a member. The newest row of a (part, key) wins."""

    part: str
    key: bytes
    value: bytes | None
    """None means that the item was removed."""


class Point(NamedTuple):
    """Names one row of the `revisions` table."""

    key: bytes
    main: int


class RowsNeededError(Exception):
    """Raised by a ValueReader that must not touch the disk: these rows have to be loaded first."""

    def __init__(self, points: list[Point], with_values: bool = True) -> None:
        super().__init__(f"{len(points)} rows are needed")
        self.points = points
        self.with_values = with_values
        """If this is False, the rows' references are enough."""

    def __reduce__(self) -> tuple[object, ...]:
        return RowsNeededError, (self.points, self.with_values)


class TablesClosedError(Exception):
    """The tables were closed: an installed snapshot has replaced them, or the member stops."""


class NoRows:
    """The ValueReader of a state machine that has no keys."""

    def rows(self, points: list[Point]) -> list[RevisionRow]:
        raise AssertionError(f"{len(points)} rows are asked for")

    def references(self, points: list[Point]) -> list[bytes]:
        raise AssertionError(f"{len(points)} rows are asked for")


class ValueReader(Protocol):
    """Reads what memory does not hold: old revisions, and values that are not cached. Implemented by the
    tables on disk, and by a dict in tests. Synchronous."""

    def rows(self, points: list[Point]) -> list[RevisionRow]:
        """The rows at these points, in the same order. Each must exist: the key index knows which
        ones do. Rows that are handed to the tables but not yet flushed are found as well."""
        ...

    def references(self, points: list[Point]) -> list[bytes]:
        """This works like `rows`, but returns references (see `pair`) and reads no value."""
        ...
