"""The files of an export directory.

    history-000000000001-000000000420.parquet   the changes of these revisions; its metadata has their gaps
    _history.duckdb                             views and macros over those files; rebuilt by every export
    _export.json                                its lineage, the applied erasures, and the database's checksum

Readers of Parquet datasets skip names that begin with an underscore or a dot. Every file is complete and on
disk before it gets its name. Files with other names are never touched. New files are for their owner only.

An export to an object store works on a temporary local copy. Each change is uploaded before the next is made,
so the store goes through the same states as a local directory.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa
from pyarrow import parquet

from etcray.errors import CommandFailedError
from etcray_storage.errors import OperatingError
from etcray_storage.files import object_store, urls
from etcray_storage.files.atomic import replacing
from etcray_storage.files.locks import take_lock
from etcray_storage.files.object_store import ObjectStore
from etcray_storage.history.prefix_gaps import PrefixGaps
from etcray_storage.history.rows import Gap
from etcray_storage.lineage import Lineage
from etcray_storage.query.views import exported

FORMAT: Final = 1
MASKED_FORMAT: Final = 2
"""An export gets this number with its first masked Secret. A reader of format 1 would take the masked values
for erased ones, and drop `has_masked_secrets`."""
DATABASE: Final = "_history.duckdb"
STATE: Final = "_export.json"
TEMPORARY: Final = ".etcray-export.incomplete"
ROW_GROUP_ROWS: Final = 65_536

_NAME: Final = re.compile(r"history-(\d{12,})-(\d{12,})\.parquet")
_GAPS: Final = b"etcray.gaps"
_PREFIX_GAPS: Final = b"etcray.prefix_gaps"


class RowsFile(NamedTuple):
    first: int
    last: int
    path: Path
    gaps: list[Gap] | None
    """The gaps within the file's revisions. None for a file of an earlier release, which also lacks some
    columns."""
    prefix_gaps: PrefixGaps = ()
    """Which keys have which of these gaps; empty if all keys have them."""


class State(msgspec.Struct):
    format: int = FORMAT
    erasures: list[int] = []
    databases: list[str] = []
    """The SHA-256 of the database. While the database is being replaced, the previous one's is listed too."""
    lineage: Lineage | None = None
    """The lineage of the exported history. None if an earlier release wrote the files."""
    permissions: str = ""
    """The exporting user's permissions, as the metadata of a query result gives them."""
    has_masked_secrets: bool = False
    """Whether the files lack values of Kubernetes Secrets, which were masked."""
    shows_secrets: bool = False
    """Whether a run has asked for the values of Kubernetes Secrets. Every later run then has to."""


def other_content(path: Path, why: str = "") -> CommandFailedError:
    return CommandFailedError(
        f"{path} exists with other content{why}: move it away, or export to another directory"
    )


class ExportDirectory:
    """Methods raise CommandFailedError, OSError or DuckDbError."""

    def __init__(self, path: Path, objects: ObjectStore | None = None) -> None:
        self.path = path
        self._objects = objects
        self.files = sorted(self._found(), key=_order)
        try:
            self.state = msgspec.json.decode((path / STATE).read_bytes(), type=State)
        except FileNotFoundError:
            self.state = State()
        except msgspec.DecodeError as error:
            raise other_content(path / STATE) from error
        if self.state.format not in (FORMAT, MASKED_FORMAT):
            raise CommandFailedError(f"{path} is an export of format {self.state.format}: upgrade etcray")

    def _found(self) -> Iterator[RowsFile]:
        for path in self.path.iterdir():
            if name := _NAME.fullmatch(path.name):
                try:
                    metadata = parquet.read_schema(path).metadata or {}
                    gaps = metadata.get(_GAPS)
                    own = msgspec.json.decode(metadata.get(_PREFIX_GAPS, b"[]"), type=PrefixGaps)
                    known = None if gaps is None else msgspec.json.decode(gaps, type=list[Gap])
                except (pa.ArrowException, msgspec.DecodeError) as error:
                    raise other_content(path) from error
                yield RowsFile(int(name[1]), int(name[2]), path, known, own)

    def chain(self) -> list[RowsFile]:
        """The files in order, without those that overlap an earlier one."""
        chosen: list[RowsFile] = []
        for file in self.files:
            if not chosen or file.first > chosen[-1].last:
                chosen.append(file)
        return chosen

    def holes(self, end: int) -> list[Gap]:
        """The revisions up to `end` that the chain does not cover."""
        chain = self.chain()
        starts, ends = [1, *(file.last + 1 for file in chain)], [*(file.first - 1 for file in chain), end]
        found = (Gap(first, min(last, end)) for first, last in zip(starts, ends, strict=True))
        return [hole for hole in found if hole.first <= hole.last]

    def add(self, first: int, last: int, rows: pa.Table, gaps: Sequence[Gap], own: PrefixGaps = ()) -> Path:
        """Write the file for these revisions. An existing file with different rows is not replaced, because
        it may be the only copy of those rows."""
        path = self.path / f"history-{first:012}-{last:012}.parquet"
        if any(file.path == path for file in self.files):
            present = parquet.read_table(path)
            shared = [name for name in rows.column_names if name in present.column_names]
            if shared != present.column_names or not _sorted(present).equals(_sorted(rows).select(shared)):
                raise other_content(path)
        metadata = {_GAPS: msgspec.json.encode(gaps)} | (
            {_PREFIX_GAPS: msgspec.json.encode(own)} if own else {}
        )
        self.write(path, rows.replace_schema_metadata(metadata))
        others = (file for file in self.files if file.path != path)
        self.files = sorted([*others, RowsFile(first, last, path, list(gaps), own)], key=_order)
        return path

    def write(self, path: Path, rows: pa.Table) -> None:
        self._replace(path, lambda new: parquet.write_table(rows, new, ROW_GROUP_ROWS, compression="zstd"))

    def save_state(self) -> None:
        self.state.format = MASKED_FORMAT if self.state.has_masked_secrets else FORMAT
        self._replace(self.path / STATE, lambda new: new.write_bytes(msgspec.json.encode(self.state)))

    def save_database(self, contents: exported.Contents) -> None:
        """Rebuild the database. Refuses to replace a database that the user has changed."""
        path, new = self.path / DATABASE, self.path / f"{TEMPORARY}.duckdb"
        before = [_checksum(path)] if path.exists() else []
        if set(before) - set(self.state.databases) or path.with_name(f"{DATABASE}.wal").exists():
            raise other_content(path, " (it has changes that etcray did not make)")
        if self._objects is not None:
            contents = contents._replace(url=urls.without_options(self._objects.url))
        exported.connect(contents, str(new)).close()
        new.chmod(0o600)
        self.state.databases = [_checksum(new), *before]
        self.save_state()
        self._replace(path, new.rename)

    def _replace(self, path: Path, write: Callable[[Path], object]) -> None:
        new = self.path / TEMPORARY
        with replacing(path, new, durable=True):
            new.touch(0o600)
            write(new)
            if path.exists():
                shutil.copymode(path, new)
        if self._objects is not None:
            self._objects.replace(path, path.name)


@contextmanager
def opened(path: Path) -> Iterator[ExportDirectory]:
    """Create and lock the directory. Raises CommandFailedError, also for the errors of its methods."""
    try:
        path.mkdir(0o700, parents=True, exist_ok=True)
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise CommandFailedError(f"cannot create {path}: {error.strerror}") from error
    try:
        if not take_lock(descriptor):
            raise CommandFailedError(f"another export is writing to {path}: wait for it")
        try:
            _remove_temporary(path)  # left by a crash; it may hold a value that has been erased since
            yield ExportDirectory(path.resolve())
        finally:
            _remove_temporary(path)
    except (OSError, pa.ArrowException, exported.DuckDbError) as error:
        raise CommandFailedError(f"cannot export to {path}: {error}") from error
    finally:
        os.close(descriptor)


@contextmanager
def opened_url(url: str) -> Iterator[ExportDirectory]:
    """As `opened`, without a lock. Downloads the files of earlier exports, which every run has to read."""
    with tempfile.TemporaryDirectory(prefix="etcray-export-") as staging:
        path = Path(staging).resolve()
        try:
            objects = ObjectStore(url)
            for name in objects.entries():
                if name.startswith(object_store.TEMPORARY):  # it may hold a value that has been erased since
                    objects.remove(name)
                elif _NAME.fullmatch(name) or name in (STATE, DATABASE):
                    objects.download(name, path / name)
            yield ExportDirectory(path, objects)
        except CommandFailedError as error:
            named = str(error).replace(str(path), urls.without_options(url))
            raise CommandFailedError(named) from error
        except (OSError, OperatingError, pa.ArrowException, exported.DuckDbError) as error:
            raise CommandFailedError(f"cannot export to {urls.shown(url)}: {error}") from error


def _remove_temporary(directory: Path) -> None:
    for suffix in ("", ".duckdb", ".duckdb.wal"):
        (directory / f"{TEMPORARY}{suffix}").unlink(missing_ok=True)


def _sorted(rows: pa.Table) -> pa.Table:
    """Sort the rows for comparison: earlier releases wrote a revision's rows in any order if the user could
    not see sub revisions."""
    return rows.sort_by([("mod_revision", "ascending"), ("key", "ascending")])


def _order(file: RowsFile) -> tuple[int, int]:
    return file.first, -file.last


def _checksum(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
