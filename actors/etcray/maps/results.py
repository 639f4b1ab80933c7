"""Reads what a job has committed, without its function and its items."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from etcray.client import Client, Range, RangeResult
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.client.objects import codecs
from etcray.client.values import prefix_end
from etcray.maps import files, folders, records
from etcray.maps.encoding import Decoder
from etcray.maps.errors import MapError
from etcray.maps.folders import LostFileError
from etcray.maps.records import FILES_FORMAT, Definition, File

RESULTS_PER_READ: Final = 100


def _read(client: Client, name: str, after: bytes | None) -> tuple[Definition, RangeResult, dict[str, File]]:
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


def committed_files(client: Client, name: str) -> list[str]:
    definition, _, committed = _read(client, name, None)
    if definition.format != FILES_FORMAT:
        raise MapError(f"the job {name!r} has its results in the store: run it with storage= to get files")
    return [folders.location(file.folder, file_name) for file_name, file in committed.items()]


def stored(client: Client, name: str, codec: codecs.Codec) -> Iterator[tuple[int | str, Any]]:
    """Yield the stored results. Each read is at the current revision, so that compaction does not end a slow
    reader. If a run merges the files meanwhile, or moves results to files, reading continues after the last
    id."""
    decode, catalog = Decoder(client, name, codecs.checked(codec)).decode, files.Catalog()
    skipped = len(records.prefix_of(name) + b"results/")
    job_id, after, lost = "", None, list[LostFileError]()
    while True:
        definition, page, committed = _read(client, name, after)
        if job_id not in ("", definition.id):
            raise MapError(f"the job {name!r} was discarded")
        job_id = definition.id
        for error in lost:
            if error.name in committed or definition.format != FILES_FORMAT:
                raise error
        if definition.format != FILES_FORMAT:
            pairs = ((pair.key[skipped:], pair.value) for pair in page)
            found: Iterator[tuple[bytes, Any]] = ((item_id, decode(item_id, data)) for item_id, data in pairs)
        elif lost := catalog.update(committed):
            continue
        else:
            found = catalog.in_order(after, decode)
        try:
            for after, result in found:
                yield after.decode() if definition.has_keys else int(after), result
        except LostFileError as error:
            lost = [error]
            continue
        if not page.more:
            return
