"""Sorts the changes of a copy by revision, on disk.

Reading the source completely before writing keeps the read short, so that it ends before the source compacts
its revision, and lets a copy be refused before it has changed anything.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager

from etcray.errors import CommandFailedError
from etcray.mirror.plan import Change


@contextmanager
def sorted_by_revision(changes: Iterable[Change]) -> Iterator[Iterator[Change]]:
    """Consumes `changes` on entry. Changes of one revision keep their order."""
    try:
        # With an empty name, SQLite uses a private file that is unlinked as soon as it is opened.
        with closing(sqlite3.connect("")) as database:
            database.execute("PRAGMA journal_mode = OFF")
            database.execute("CREATE TABLE changes (revision, key, value, lease, until, created, version)")
            database.executemany("INSERT INTO changes VALUES (?, ?, ?, ?, ?, ?, ?)", changes)
            database.execute("CREATE INDEX by_revision ON changes (revision)")
            yield map(Change._make, database.execute("SELECT * FROM changes ORDER BY revision, rowid"))
    except sqlite3.OperationalError as error:
        raise CommandFailedError(
            f"cannot use a temporary file for the copy: {error}. Set TMPDIR to a directory with room for "
            "the source's keys and values"
        ) from error
