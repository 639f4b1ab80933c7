"""Parts: the sealed rows, as Parquet files that never change.

A part's rows are ordered by key, then revision, and come in small row groups. Parquet keeps the smallest
and largest key of each group, so one key, or one prefix, reads a few groups of each part; and a range of
revisions rules out whole parts, because parts follow each other in time. In the order of revisions, and in
groups as large as DuckDB's, one key would take ten times the CPU, a prefix three times; a scan of all values
takes the same.

Arrow sorts and writes them, at half the cost of DuckDB's COPY. Numbers are stored as differences, which makes
the files smaller.

A part also holds the key's text form (null if it is not UTF-8), and the columns of `digests`. The text
takes 2 % of the file, and Parquet then keeps its smallest and largest as well. Conditions on the text are
what people write: with `key_text = '...'`, or LIKE with a prefix, most row groups are skipped.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, Protocol

import pyarrow as pa
import pyarrow.compute as compute
import pyarrow.parquet as parquet
from zlib_ng import zlib_ng as zlib

from etcray_storage.errors import StorageCorruptError
from etcray_storage.files.atomic import publish
from etcray_storage.files.engine import translated
from etcray_storage.files.syncing import sync_directory, sync_file
from etcray_storage.history.digests import DIGEST_FORMAT, DIGEST_SCHEMA, digest_columns
from etcray_storage.history.manifest import PARTS, Manifest, Part
from etcray_storage.history.merge import row_sizes, spans
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.protocol.limits import HISTORY_ROW_GROUP_ROWS, MIB

HISTORY_ROW_GROUP_BYTES: Final = 4 * MIB
"""Large rows end a row group early, because a reader holds one group of each part in memory."""


KEY_TEXT: Final = "try(decode(key)) AS key_text"
_DAMAGE: Final = re.compile(
    "Failed to read file|No magic bytes|TProtocol|invalid TType|[Cc]orrupt|deserialize"
)
_OWN_PART: Final = re.compile(r"\d{8}-((\d+|base)-\d+\.(parquet|new)|\d+\.keys)")
_OWN_FILE: Final = re.compile(r"tail-\d{8}\.rows|manifest\.json\.new")
PART_SCHEMA: Final = ROWS_SCHEMA.append(pa.field("key_text", pa.string()))
_WRITTEN: Final = pa.schema([*PART_SCHEMA, *DIGEST_SCHEMA], DIGEST_FORMAT)
_TEXTS: Final = ("key", "key_text", "identity")
_NUMBERS: Final = tuple(field.name for field in ROWS_SCHEMA if pa.types.is_integer(field.type))


def write_part(
    tables: Iterable[pa.Table], directory: Path, name: str, first: int, last: int, base: bool = False
) -> Part | None:
    """Durably write rows, ordered by key and revision, as a part that covers `first` to `last`. None if there
    are no rows. The part takes effect only when a manifest lists it. A failure leaves no file."""
    path = directory / PARTS / name
    temporary = path.with_suffix(".new")
    rows, newest = 0, 0
    try:
        with translated(f"write {temporary}"), _writer(temporary) as writer:
            for batch in in_groups(tables):
                computed = [_text(batch["key"]), *digest_columns(batch["key"], batch["value"])]
                writer.write_batch(
                    pa.RecordBatch.from_arrays([*batch.columns, *computed], schema=_WRITTEN),
                    HISTORY_ROW_GROUP_ROWS,
                )
                rows += batch.num_rows
                newest = max(newest, compute.max(batch["time_ms"]).as_py())
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
    if not rows:
        temporary.unlink(missing_ok=True)
        return None
    with translated(f"protect {temporary}"):
        os.chmod(temporary, 0o400)
    sync_file(temporary)
    publish(temporary, path)
    return Part(
        name=name,
        first_revision=first,
        last_revision=last,
        time_ms_max=newest,
        rows=rows,
        bytes=path.stat().st_size,
        checksum=checksum(path),
        base=base,
    )


def in_groups(tables: Iterable[pa.Table]) -> Iterator[pa.RecordBatch]:
    """Regroup the rows into row groups, limited in rows and bytes. An oversized row gets its own group."""
    waiting: list[pa.Table] = []
    rows, size = 0, 0
    for table in tables:
        waiting.append(table)
        rows, size = rows + table.num_rows, size + table.nbytes
        if rows >= HISTORY_ROW_GROUP_ROWS or size >= 2 * HISTORY_ROW_GROUP_BYTES:
            *whole, rest = _groups_of(waiting)
            yield from whole
            waiting = [pa.Table.from_batches([rest])]
            rows, size = rest.num_rows, rest.nbytes
    yield from _groups_of(waiting)


def _groups_of(tables: list[pa.Table]) -> Iterator[pa.RecordBatch]:
    """The last group may be incomplete."""
    if not sum(table.num_rows for table in tables):
        return
    (rows,) = pa.concat_tables(tables).combine_chunks().to_batches()
    for start, count in spans(row_sizes(rows), HISTORY_ROW_GROUP_ROWS, HISTORY_ROW_GROUP_BYTES):
        yield rows.slice(start, count)


def _writer(path: Path) -> parquet.ParquetWriter:
    """Values get no statistics, because queries do not select ranges of them."""
    return parquet.ParquetWriter(
        path,
        _WRITTEN,
        compression="zstd",
        use_dictionary=list(_TEXTS),
        column_encoding=dict.fromkeys(_NUMBERS, "DELTA_BINARY_PACKED"),
        write_statistics=[name for name in PART_SCHEMA.names if name != "value"],
    )


def _text(keys: pa.Array) -> pa.Array:
    """The column `key_text`, as KEY_TEXT computes it."""
    try:
        return keys.cast(pa.string())
    except pa.ArrowInvalid:  # some key is not UTF-8, which is rare
        return pa.array([_decoded(key) for key in keys.to_pylist()], pa.string())


def _decoded(key: bytes) -> str | None:
    try:
        return key.decode()
    except UnicodeDecodeError:
        return None


def checksum(path: Path) -> int:
    value = 0
    with translated(f"read {path}"), path.open("rb") as file:
        while piece := file.read(MIB):
            value = zlib.crc32(piece, value)
    return value


def why_damaged(directory: Path, part: Part, thorough: bool) -> str:
    """Describe the damage; empty if there is none. Checks size and footer, and with `thorough` the
    checksum."""
    path = directory / PARTS / part.name
    try:
        size = path.stat().st_size
        if size != part.bytes:
            return f"{part.name} has {size} bytes instead of {part.bytes}"
        if thorough and checksum(path) != part.checksum:
            return f"{part.name} has a checksum mismatch"
        rows = parquet.read_metadata(path).num_rows
        if rows != part.rows:
            return f"{part.name} has {rows} rows instead of {part.rows}"
    except FileNotFoundError:
        return f"{part.name} is missing"
    except (pa.ArrowInvalid, OSError) as e:
        if isinstance(e, OSError) and e.errno is not None:
            raise  # the system's own, which says nothing of what the file holds
        return f"{part.name} cannot be read: {e}"
    return ""


class KeyRange(Protocol):
    def overlaps(self, start: bytes, end: bytes) -> bool: ...


def row_groups(path: Path, columns: list[str], within: KeyRange | None = None) -> Iterator[pa.Table]:
    """The row groups that may have keys in `within`, or all. Raises StorageCorruptError."""
    try:
        with parquet.ParquetFile(path, pre_buffer=False) as file:
            place = file.schema_arrow.get_field_index("key")
            for number in range(file.num_row_groups):
                keys = file.metadata.row_group(number).column(place).statistics
                is_known = keys is not None and keys.has_min_max
                if within is None or not is_known or within.overlaps(keys.min, keys.max + b"\0"):
                    yield file.read_row_group(number, columns, use_threads=False)
    except (pa.ArrowException, OSError) as error:
        raise StorageCorruptError(f"{path.name} cannot be read: {error}") from error


def may_be_damage(query_error: str) -> bool:
    """Whether DuckDB may have met a damaged part; `why_damaged` knows."""
    return _DAMAGE.search(query_error) is not None


def remove_unlisted(directory: Path, manifest: Manifest) -> None:
    """Remove what a crash left: files of the store that the manifest does not name. Other files stay."""
    known = {part.name for part in manifest.parts}
    with translated(f"clean {directory}"):
        for path in (directory / PARTS).iterdir():
            if _OWN_PART.fullmatch(path.name) and path.name not in known:
                path.unlink()
        for path in directory.iterdir():
            if _OWN_FILE.fullmatch(path.name) and path.name != manifest.tail_name:
                path.unlink()
    sync_directory(directory / PARTS)
    sync_directory(directory)


def quoted_list(paths: list[str]) -> str:
    """A list of names for `read_parquet`."""
    return "[" + ", ".join("'" + path.replace("'", "''") + "'" for path in paths) + "]"
