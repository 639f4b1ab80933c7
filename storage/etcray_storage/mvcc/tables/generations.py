"""The tables' files: which one is current, and how a new one replaces it.

A generation is one database file, `mvcc-<number>.duckdb`, with its WAL while it is in use. The generation
with the highest number is current; all others are garbage. A file gets such a name only by a rename after it
is synced, so a named file is complete, and the rename is the instant at which a new file, a rewrite or a
snapshot takes effect. A crash leaves

1. before the rename: `*.building` files, which were never read. `clean` removes them.
2. after the rename, before the directory's sync: either name. Both files are complete and hold the same
   state, because neither is written until the sync returns.
3. before the old file is removed: two generations. The newer one wins; `clean` removes the older.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pyarrow as pa

from etcray_storage.files.disk_space import check_free_space
from etcray_storage.files.engine import Engine, translated
from etcray_storage.files.syncing import Writeback, sync_directory, sync_file
from etcray_storage.mvcc.tables.layout import choose_compression, insert_revisions, large_bytes
from etcray_storage.mvcc.tables.pieces import pieces
from etcray_storage.mvcc.tables.schema import CREATE_COMPRESSED_TABLES, CREATE_TABLES

_NAME: Final = re.compile(r"mvcc-(\d{8})\.duckdb")
_OWN: Final = re.compile(r"mvcc-(\d{8}\.duckdb|[a-z]+\.(building|work))(\.(wal|checkpoint|recovery|tmp))*")
"""The names that etcray and DuckDB give to files here. Nothing else is ever removed."""
_PREFIX: Final = "mvcc-"
BUILDING: Final = ".building"

BUILD_MEMORY_LIMIT_MIB: Final = 96


def generation_path(directory: Path, number: int) -> Path:
    assert 0 < number < 10**8, f"generation {number} does not fit its file name"
    return directory / f"mvcc-{number:08}.duckdb"


def wal_path(path: Path) -> Path:
    return path.with_name(path.name + ".wal")


def newest_generation(directory: Path) -> int:
    """The number of the newest generation; 0 if there is none."""
    matches = (_NAME.fullmatch(p.name) for p in directory.iterdir())
    return max((int(m.group(1)) for m in matches if m), default=0)


def clean(directory: Path) -> None:
    """Remove all table files except the newest generation. None of them may be open."""
    newest = newest_generation(directory)
    keep = generation_path(directory, newest).name if newest else None
    for path in directory.glob(f"{_PREFIX}*"):
        of_newest = keep is not None and path.name.startswith(keep) and not path.name.endswith(".tmp")
        if not of_newest:
            _remove(path)
    sync_directory(directory)


def remove_generation(directory: Path, number: int) -> None:
    for path in directory.glob(f"{generation_path(directory, number).name}*"):
        _remove(path)
    sync_directory(directory)


def publish(building: Path, directory: Path) -> int:
    """Make a finished file the newest generation; on return that is durable. Returns its number."""
    number = newest_generation(directory) + 1
    with translated(f"publish generation {number}"):
        building.rename(generation_path(directory, number))
    sync_directory(directory)
    return number


def _remove(path: Path) -> None:
    if not _OWN.fullmatch(path.name):
        return
    with translated(f"remove {path}"):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)


@contextmanager
def work_directory(directory: Path, purpose: str) -> Iterator[Path]:
    """A directory for files that live no longer than this block. A crash leaves it to `clean`."""
    path = directory / f"{_PREFIX}{purpose}.work"
    _remove(path)
    with translated(f"create {path}"):
        path.mkdir()
    try:
        yield path
    finally:
        _remove(path)


class Builder:
    """Builds a new database file, starting with empty tables that the caller fills.

    Nothing is synced while it grows. Ends with `finish` or `abandon`; a crash is like `abandon`.
    """

    def __init__(self, directory: Path, purpose: str, compress_all: bool = False) -> None:
        """`compress_all`: large values too, now and when the file is in use (see `layout`)."""
        self.path = directory / f"{_PREFIX}{purpose}{BUILDING}"
        self._remove_files()
        self.engine = Engine.open(self.path, BUILD_MEMORY_LIMIT_MIB, scratch=True)
        with translated(f"open {self.path}"):
            self._file = self.path.open("rb")  # closed after DuckDB's own descriptor, or its lock would end
        self._writeback = Writeback()
        for statement in CREATE_COMPRESSED_TABLES if compress_all else CREATE_TABLES:
            self.engine.execute(statement)
        self.engine.execute("CHECKPOINT")

    @property
    def size_bytes(self) -> int:
        """The file's size so far."""
        return os.fstat(self._file.fileno()).st_size

    def insert(self, table: str, batches: Iterable[pa.RecordBatch]) -> int:
        """Append rows, piece by piece, as long as there is room on the disk. Returns how many there were.

        Each piece has row groups of its own: what DuckDB reads at once is never larger than a piece."""
        rows = 0
        for piece in pieces(batches):
            check_free_space(self.path.parent, piece.nbytes)
            choose_compression(self.engine, large_bytes(piece))
            with self.engine.writing():
                if table == "revisions":
                    insert_revisions(self.engine, piece)
                else:
                    self.engine.insert(table, piece)
                self.engine.execute("CHECKPOINT")
            with translated(f"write {self.path}"):
                self._writeback.keep_up(self._file.fileno(), self.size_bytes)
            rows += piece.num_rows
        return rows

    def finish(self) -> Path:
        """Close and sync the file: it is ready for `publish`."""
        self.engine.execute("CHECKPOINT")
        self.engine.close()
        self._file.close()
        wal = wal_path(self.path)
        assert not wal.exists(), f"{wal} survived the checkpoint: {wal.stat().st_size} bytes"
        sync_file(self.path)
        return self.path

    def abandon(self) -> None:
        self.engine.close()
        self._file.close()
        self._remove_files()

    def _remove_files(self) -> None:
        for path in self.path.parent.glob(f"{self.path.name}*"):
            _remove(path)
