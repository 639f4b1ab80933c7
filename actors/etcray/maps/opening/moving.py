"""Brings the results that a job has elsewhere into its folder: from the store, from the files of format 3, or
from another folder. Each step can be repeated, and the sources stay until the store names the new folder."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final

import msgspec
import pyarrow as pa
from pyarrow import parquet

from etcray.client import Client, CodecError, Range
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.client.values import prefix_end
from etcray.maps import records
from etcray.maps.encoding import Decoder
from etcray.maps.errors import MapError
from etcray.maps.folder import folders
from etcray.maps.folder.files import Catalog, File, Head
from etcray.maps.folder.folders import LostFileError
from etcray.maps.folder.writer import Writer
from etcray.maps.identity.fingerprints import ITEM_DIGEST_BYTES
from etcray.maps.records import Definition, FileRecord, Job
from etcray.maps.tables import columns, values
from etcray.maps.tables.columns import Rows
from etcray.maps.tables.schemas import Type
from etcray_storage.protocol.limits import MIB

MOVED_BYTES_MAX: Final = 8 * MIB
"""The results in memory at once."""

_KINDS_OF_FORMAT_3: Final = {
    "|b1": Type("bool"),
    "int": Type("number", "<i8"),
    "float": Type("number", "<f8"),
    "datetime": Type("timestamp", "us"),
    "utc": Type("utc", "us"),
}


def _type_of_format_3(kind: str, depth: int, dtype: str, empty_shape: list[int] | None) -> Type:
    found = _KINDS_OF_FORMAT_3.get(dtype or kind) or (Type("number", dtype) if dtype else Type(kind))
    shape = tuple(empty_shape) if empty_shape else None
    return values.array_type(found, (kind, dtype) if dtype else None, depth, shape)


def _load_format_3(folder: str, name: str, crc32: int | None) -> Rows:
    data = folders.read(folder, name, crc32)
    try:
        table = parquet.ParquetFile(pa.BufferReader(data)).read(use_threads=False)
    except (pa.ArrowException, OSError):
        raise folders.damaged(folder, name) from None
    names, kinds = msgspec.json.decode(table.schema.metadata[b"etcray.layout"])
    types = tuple(_type_of_format_3(*kind) for kind in kinds)
    schema = Type("struct", "", types, tuple(names)) if names else types[0]
    own = pa.repeat(msgspec.msgpack.encode(schema), len(table)).dictionary_encode()
    return Rows(schema, table.append_column("type", own).append_column("digest", pa.nulls(len(table))), {})


def catalog_of_format_3(definition: Definition, committed: dict[str, FileRecord], here: str = "") -> Catalog:
    """Leaves out lost files. `here` is the place to which the user may have moved the job's folder."""
    found, places = [], filter(None, (definition.folder, here))
    present = {
        name: folder for folder in places for name in folders.listing(folder) if name.endswith(".parquet")
    }
    for name in committed | present:  # after a restore, results are also in files that the store lacks
        folder = present.get(name) or committed[name].folder
        load = partial(_load_format_3, folder, name, committed[name].crc32 if name in committed else None)
        with suppress(LostFileError):
            rows = load()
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


def from_older_format(client: Client, job: Job, stored: Definition, writer: Writer) -> int:
    """Copy the results of an older format into files. Returns the number of results that were skipped because
    a restored store lacks the hashes of their items."""
    codec: Any = stored.codec
    context, decoder = client._objects, Decoder(client, job.name, codec)
    results = _in_store(client, job, decoder)
    if stored.format == records.OLDER_FILES_FORMAT:
        here = folders.folder_in(folders.storage_of(writer.folder), f"etcray-map-{stored.id}")
        committed = run(client, records.read_files(context, job))
        results = catalog_of_format_3(stored, committed, here).in_order(None, decoder)
    builder, size, unknown = columns.Builder(codec, {}, writer.schema), 0, 0
    chunk_at = lru_cache(1)(lambda start: run(client, records.read_digests(context, job, start, start + 1)))

    def digest_of(index: int) -> bytes:
        offset = index % records.CHUNK_ITEMS
        return chunk_at(index - offset)[offset * ITEM_DIGEST_BYTES :][:ITEM_DIGEST_BYTES]

    try:
        for item_id, result in results:
            if writer.catalog.find(item_id):
                continue
            if (digest := None if stored.has_keys else digest_of(int(item_id))) == b"":
                unknown += 1
                continue
            size += builder.add(item_id, digest, result)
            if size >= MOVED_BYTES_MAX and (rows := builder.take()):
                writer.commit([rows])
                writer.merge()
                size = 0
        if rows := builder.take():
            writer.commit([rows])
    except CodecError as error:
        raise MapError(f"the results of the job {job.name!r} cannot move to files: {error}") from None
    return unknown


def from_other_folder(source: Catalog, writer: Writer) -> int:
    """Returns the number of results that were copied."""
    copied = 0
    for number, file in enumerate(source.files):
        ids = columns.ids_of(file.ids)
        if missing := [row for row in source.counting_rows(number) if not writer.catalog.find(ids[row])]:
            with suppress(LostFileError):
                copied += len(writer.commit([source.rows(number, missing)]).table)
    return copied
