"""Reads what a job has committed, without its function and its items."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from etcray.client import Client, Range, RangeResult
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.client.objects import codecs
from etcray.client.values import prefix_end
from etcray.maps import records
from etcray.maps.encoding import Decoder
from etcray.maps.errors import MapError
from etcray.maps.folder import files, folders
from etcray.maps.folder.folders import LostFileError
from etcray.maps.opening import moving
from etcray.maps.records import FILES_FORMAT, OLDER_FILES_FORMAT, Definition, FileRecord

RESULTS_PER_READ: Final = 100


def _read(
    client: Client, name: str, after: bytes | None
) -> tuple[Definition, RangeResult, dict[str, FileRecord]]:
    """Read the definition, the next results in the store, and the files, all at one revision."""
    prefix = records.prefix_of(name)
    folder = prefix + b"results/"
    start = folder if after is None else folder + after + b"\0"
    results = Range(start, prefix_end(folder), limit=RESULTS_PER_READ)
    wanted = Range(prefix + b"job"), results, Range(prefix + b"files/", prefix=True)
    job, page, keys = run(client, steps.read(client._objects, *wanted))
    if (definition := records.decoded(next(iter(job), None), Definition)) is None:
        raise MapError(f"the job {name!r} does not exist")
    if definition.format > FILES_FORMAT:
        raise MapError(f"the job {name!r} has format {definition.format}, which needs a newer etcray")
    return definition, page, records.files_in(keys)


def _catalog(name: str, definition: Definition, reported: dict[str, FileRecord]) -> files.Catalog:
    if definition.format == OLDER_FILES_FORMAT:
        catalog = moving.catalog_of_format_3(definition, reported)
    else:
        catalog = files.catalog_in(definition.folder)
    is_same_job = all(file.head.definition.id == definition.id for file in catalog.files)
    if is_same_job and (lost := sum(file.rows for file in reported.values()) - len(catalog)) > 0:
        raise LostFileError(
            f"{lost:,} results of the job {name!r} are missing or damaged in "
            f"{folders.location(definition.folder, '')}: run the job, with its new storage= if it has moved"
        )
    return catalog


def committed_files(client: Client, name: str) -> list[str]:
    definition, _, reported = _read(client, name, None)
    if definition.format < OLDER_FILES_FORMAT:
        raise MapError(f"the job {name!r} has its results in the store: run it with storage= to get files")
    if definition.format == OLDER_FILES_FORMAT:
        return [folders.location(file.folder, file_name) for file_name, file in reported.items()]
    found = _catalog(name, definition, reported).without_repetitions()
    return [folders.location(definition.folder, file.name) for file in found]


def stored(client: Client, name: str, codec: codecs.Codec) -> Iterator[tuple[int | str, Any]]:
    """Yield the stored results. Each read is at the current revision, so that compaction does not end a slow
    reader. If a run merges the files meanwhile, or moves results to files, reading continues after the last
    id."""
    decoder = Decoder(client, name, codecs.checked(codec))
    skipped = len(records.prefix_of(name) + b"results/")
    job_id, after, lost = "", None, ""
    while True:
        definition, page, reported = _read(client, name, after)
        if job_id not in ("", definition.id):
            raise MapError(f"the job {name!r} was discarded")
        job_id, has_keys = definition.id, definition.has_keys
        try:
            if definition.format < OLDER_FILES_FORMAT:
                pairs = ((pair.key[skipped:], pair.value) for pair in page)
                found: Iterator[tuple[bytes, Any]] = ((one, decoder.decode(one, data)) for one, data in pairs)
            else:
                catalog = _catalog(name, definition, reported)
                has_keys = any(file.head.definition.has_keys for file in catalog.files)
                found = catalog.in_order(after, decoder)
            for after, result in found:
                yield after.decode() if has_keys else int(after), result
        except LostFileError as error:
            if lost == (lost := str(error)):  # so no run has replaced the file
                raise
            continue
        if not page.more:
            return
