"""Records that the tests of the log write, and what is left of a log that was copied or damaged."""

from __future__ import annotations

import math
import os
from pathlib import Path

from etcray_storage.log import Log, LogRecord
from etcray_storage.log.columns import EntryRow
from etcray_storage.log.journal import Journal
from etcray_storage.log.table import read_piece
from etcray_storage.protocol.types import Entry, EntryKind, HardState, Index, MemberId, Term

ALL = 1 << 40
"""More bytes than any read of a test."""


def entry(index: int, term: int = 1, data: bytes = b"data") -> Entry:
    return Entry(Index(index), Term(term), EntryKind.COMMANDS, data)


def record(first: int, count: int = 1, term: int = 1, data: bytes = b"data", commit: int = 0) -> LogRecord:
    """`count` entries from `first` on, and a hard state of their term."""
    entries = tuple(entry(index, term, data) for index in range(first, first + count))
    return LogRecord(HardState(Term(term), MemberId(7), Index(commit)), entries)


def fill(log: Log, count: int, data: bytes = b"data") -> None:
    """One entry a row, after those that are there."""
    for _ in range(count):
        log.append(record(log.last_index + 1, data=data))


def convert_closed(log: Log) -> None:
    """`maintain`, when every journal but the newest is old."""
    for file in list(log._files.values())[:-1]:
        if isinstance(file, Journal):
            file.used_since = -math.inf
    log.maintain()


def all_entries(log: Log) -> list[Entry]:
    if log.last_index == log.base_index:
        return []
    return log.entries(log.first_index, log.last_index, ALL)


def all_rows(log: Log, *, with_payload: bool = True) -> list[EntryRow]:
    """As `raft_log()` gets them."""
    rows: list[EntryRow] = []
    while (piece := read_piece(log, rows[-1][0] + 1 if rows else 0, ALL, with_payload=with_payload)).rows:
        assert piece.previous_term == (rows[-1][1] if rows else log.base_term)
        rows += piece.rows
    return rows


def small(directory: Path) -> Log:
    """A log whose segments are closed after four rows, and which keeps nothing in memory."""
    return Log.open(directory, segment_rows=4, cache_bytes=0)


def log_files(directory: Path) -> list[str]:
    """Of journals and segments, from the oldest to the one that is written to."""
    return sorted(path.name for path in directory.glob("log-*"))


def break_journal(log: Log) -> None:
    """The next write to it fails in a way that nobody planned for."""
    journal = log._journal
    readable = os.open(journal.path, os.O_RDONLY)
    os.dup2(readable, journal._descriptor)
    os.close(readable)
