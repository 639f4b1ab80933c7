"""Brings the results that a job has elsewhere into its folder: from the store, from the files of format 3, or
from another folder. Each step can be repeated, and the sources stay until the store names the new folder."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec
import pyarrow as pa
from pyarrow import parquet

from etcray.client import Client, CodecError, Range
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.client.values import prefix_end
from etcray.maps import columns, files, folders, records
from etcray.maps.columns import Rows
from etcray.maps.encoding import Decoder
from etcray.maps.errors import MapError
from etcray.maps.files import Catalog, File, Head
from etcray.maps.fingerprints import ITEM_DIGEST_BYTES
from etcray.maps.folders import LostFileError
from etcray.maps.records import Definition, FileRecord, Job
from etcray.maps.schemas import Type
from etcray.maps.writer import Writer
from etcray_storage.limits import MIB

MOVED_BYTES_MAX: Final = 8 * MIB
"""The results in memory at once."""

_KINDS_OF_FORMAT_3: Final = {
    "int": Type("number", "<i8"),
    "float": Type("number", "<f8"),
    "datetime": Type("timestamp", "us"),
    "utc": Type("utc", "us"),
}


def _type_of_format_3(kind: str, depth: int, dtype: str, empty_shape: list[int] | None) -> Type:
    found = (
        (Type("bool") if dtype == "|b1" else Type("number", dtype))
        if dtype
        else _KINDS_OF_FORMAT_3.get(kind, Type(kind))
    )
    for _ in range(depth):
        found = Type("list", "", (found,))
    return (
        found._replace(origin=(kind, dtype), empty_shape=tuple(empty_shape) if empty_shape else None)
        if dtype
        else found
    )


def _load_format_3(folder: str, name: str, crc32: int | None) -> Rows:
    try:
        table = parquet.ParquetFile(pa.BufferReader(folders.read(folder, name, crc32))).read(
            use_threads=False
        )
    except (pa.ArrowException, OSError):
        raise folders.damaged(folder, name) from None
    names, kinds = msgspec.json.decode(table.schema.metadata[b"etcray.layout"])
    types = tuple(_type_of_format_3(*kind) for kind in kinds)
    schema = Type("struct", "", types, tuple(names)) if names else types[0]
    own = pa.repeat(msgspec.msgpack.encode(schema), len(table)).dictionary_encode()
    return Rows(schema, table.append_column("type", own).append_column("digest", pa.nulls(len(table))), {})


def catalog_of_format_3(
    definition: Definition, committed: Mapping[str, FileRecord], here: str = ""
) -> Catalog:
    """Leaves out lost files. `here` is the place to which the user may have moved the job's folder."""
    found, places = [], filter(None, (definition.folder, here))
    present = {
        name: folder for folder in places for name in folders.listing(folder) if name.endswith(".parquet")
    }
    wanted: dict[str, tuple[str, int | None]] = {
        name: (one.folder, one.crc32) for name, one in committed.items()
    }
    # After a restore, results are also in files that the store lacks.
    wanted |= {name: (folder, None) for name, folder in present.items() if name not in committed}
    for name, (folder, crc32) in wanted.items():
        with suppress(LostFileError):
            rows = (load := partial(_load_format_3, present.get(name, folder), name, crc32))()
            head = Head(definition, None, rows.schema, rows.table.nbytes, {})
            found.append(File(name, head, pa.concat_arrays(rows.table[0].chunks), None, load))
    return Catalog(found)


def _in_store(client: Client, job: Job, decoder: Decoder) -> Iterator[tuple[bytes, Any]]:
    start = folder = job.prefix + b"results/"
    while True:
        wanted = Range(start, prefix_end(folder), limit=steps.BATCH_ITEMS_MAX)
        (page,) = run(client, records.read(client._objects, job, wanted))
        for pair in page:
            with suppress(LostFileError):  # the job notices that it has fewer results
                yield pair.key[len(folder) :], decoder.decode(pair.key[len(folder) :], pair.value)
        if not page.more:
            return
        start = page.kvs[-1].key + b"\0"


def from_older_format(client: Client, job: Job, stored: Definition, writer: Writer, codec: Any) -> None:
    """Results of several types share a column of the codec, because an older format has accepted them."""
    context, decoder = client._objects, Decoder(client, job.name, codec)
    results = _in_store(client, job, decoder)
    if stored.format == records.OLDER_FILES_FORMAT:
        here = folders.folder_in(folders.storage_of(writer.folder), f"etcray-map-{stored.id}")
        committed = run(client, records.read_files(context, job))
        results = catalog_of_format_3(stored, committed, here).in_order(None, decoder)
    chunk_start, chunk = -1, b""
    builder, size = columns.Builder(codec, {}, writer.schema, keeps_all=True), 0
    for item_id, result in results:
        digest = None
        if not stored.has_keys:
            if (start := int(item_id) - (offset := int(item_id) % records.CHUNK_ITEMS)) != chunk_start:
                chunk_start, chunk = start, run(client, records.read_digests(context, job, start, start + 1))
            digest = chunk[offset * ITEM_DIGEST_BYTES : (offset + 1) * ITEM_DIGEST_BYTES]
        if digest == b"" or writer.catalog.find(item_id):  # without its hash, it may be of another item
            continue
        try:
            size += builder.add(item_id, digest, result)
        except CodecError as error:
            raise MapError(f"the results of the job {job.name!r} cannot move to files: {error}") from None
        if size >= MOVED_BYTES_MAX:
            _write(builder, writer, stored)
            size = 0
    _write(builder, writer, stored)


def _write(builder: columns.Builder, writer: Writer, stored: Definition) -> None:
    if rows := builder.take(has_keys=stored.has_keys):
        writer.add([rows])
        writer.merge()


def catalog_in(folder: str, definition: Definition) -> Catalog:
    return Catalog(
        one for one in files.read_folder(folder, {}).files if one.head.definition.id == definition.id
    )


def from_other_folder(source: Catalog, writer: Writer) -> int:
    """Returns the number of results that were copied."""
    copied = 0
    for number, file in enumerate(source.files):
        ids = columns.ids_of(file.ids)
        if missing := [row for row in source.counting_rows(number) if not writer.catalog.find(ids[row])]:
            with suppress(LostFileError):
                copied += len(writer.add([source.rows(number, missing)]).table)
    return copied
