"""The driver's side of results: finds those of earlier runs, and yields new ones once they are committed.

Tasks commit to the store themselves (`StoreOutput`). For files, they return their results, and the driver
commits them (`FileOutput`).
"""

from __future__ import annotations

import time
import zlib
from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from etcray.client import Client, EtcrayError, Put, Range
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.client.values import prefix_end
from etcray.maps import columns, files, folders, records, space
from etcray.maps.arguments import Argument
from etcray.maps.encoding import Decoder
from etcray.maps.errors import MapError
from etcray.maps.folders import LostFileError
from etcray.maps.jobs import OpenJob
from etcray.maps.options import Options
from etcray.maps.records import FILES_FORMAT, Timing
from etcray.maps.task import COMMIT_SECONDS, Outcome
from etcray_storage import urls
from etcray_storage.limits import MIB

TASK_BYTES_MAX: Final = 8 * MIB
"""A task whose results have so many bytes starts no further call."""
HELD_BYTES_MAX: Final = 16 * MIB
HELD_ITEMS_MAX: Final = 100_000
"""The most items and results in memory. At this limit the driver waits for them to be written, or reads
them."""

Finished = tuple[int, Any, Any]
"""An index, its item, and the result or a collected MapError."""


@dataclass(slots=True, order=True)
class Entry:
    index: int
    id: bytes = field(compare=False)
    item: Any = field(compare=False)
    argument: Argument | None = field(compare=False)
    """The serialized item; None if the item cannot change, and is serialized when it is sent."""
    failures: int = field(default=0, compare=False)


Missing = Generator[Finished, None, list[Entry]]
"""Yields results, and returns the entries that have to be computed."""


def open_output(client: Client, opened: OpenJob, options: Options) -> StoreOutput | FileOutput:
    """Open the job's output. With `storage`, the job is permanently converted to format 3."""
    job, definition = opened.job, opened.definition
    folder = (
        definition.folder if options.storage is None else folders.folder_in(options.storage, definition.id)
    )
    if not folder:
        return StoreOutput(client, opened, options)
    if folder != definition.folder:
        key = job.prefix + b"folders/%s-%08x" % (definition.id.encode(), zlib.crc32(folder.encode()))
        run(client, records.write(client._objects, job, Put(key, folder)))
        folders.create(folder)
        has_moved = definition.format != FILES_FORMAT and _copy_to_files(client, opened, folder, options)
        opened.use_files(folder)
        if has_moved:
            space.reclaim(client, job.name, compact=None)
    return FileOutput(client, opened, options)


def _copy_to_files(client: Client, opened: OpenJob, folder: str, options: Options) -> bool:
    """Copy the results in the store to files, which count once the job has format 3. False if none."""
    job, classes, lost = opened.job, dict[str, bytes](), list[LostFileError]()
    writer, builder = files.Writer(client, job, folder), columns.Builder(options.codec, classes)
    decoder, size, has_any = Decoder(client, job.name, options.codec), 0, False
    for item_id, data in _in_store(client, job):
        try:
            size += builder.add(item_id, decoder.decode(item_id, data))
        except LostFileError as error:
            lost.append(error)
        has_any = True
        if size >= TASK_BYTES_MAX:
            writer.add(builder.take(has_keys=opened.definition.has_keys), classes)
            writer.merge()
            size = 0
    _check_folders(job.name, lost, options)
    writer.add(builder.take(has_keys=opened.definition.has_keys), classes)
    files.warn_of(job.name, lost)
    return has_any


def _in_store(client: Client, job: records.Job) -> Iterator[tuple[bytes, bytes]]:
    start = folder = job.prefix + b"results/"
    while True:
        wanted = Range(start, prefix_end(folder), limit=steps.BATCH_ITEMS_MAX)
        (page,) = run(client, records.read(client._objects, job, wanted))
        yield from ((pair.key[len(folder) :], pair.value) for pair in page)
        if not page.more:
            return
        start = page.kvs[-1].key + b"\0"


def _check_folders(name: str, lost: Iterable[LostFileError], options: Options) -> None:
    """A folder without any file may only be out of reach, so its results are not given up unasked."""
    for folder in {error.folder for error in lost} if options.on_change == "error" else ():
        if not folders.names_in(folder):
            raise MapError(
                f"all files of the job {name!r} in {urls.shown(folder)} are missing. Put the folder back, or "
                'pass on_change="keep" to compute their results again'
            )


class StoreOutput:
    layouts: Final = None
    holds_entries: Final = False

    def __init__(self, client: Client, opened: OpenJob, options: Options) -> None:
        self._client = client
        self._opened = opened
        self._decoder = Decoder(client, opened.job.name, options.codec)
        self._budget = space.Budget(client, opened.job)

    def task_bytes(self, tasks: int) -> int:
        """Return the bytes that each of `tasks` tasks may commit. Raises MapError if the job has to stop."""
        return min(self._budget.share(tasks) or TASK_BYTES_MAX, TASK_BYTES_MAX)

    def look_up(self, entries: Iterable[Entry], *, are_new: bool = False) -> Missing:
        missing, job, has_keys = [], self._opened.job, self._opened.definition.has_keys
        for some in steps.batches(entries, lambda _: 0):
            ids = [entry.id for entry in some]
            found = run(self._client, records.fetch(self._client._objects, job, ids, has_keys=has_keys))
            for entry in some:
                if entry.id not in found:
                    missing.append(entry)
                    continue
                if are_new:
                    self._budget.count(entry.id, found[entry.id])
                yield entry.index, entry.item, self._decoder.decode(entry.id, found.pop(entry.id))
        return missing

    def end_batch(self, batch: Sequence[Entry]) -> Missing:
        return self.look_up(batch, are_new=True)

    def advance(self, *, is_last: bool) -> Missing:
        return self.look_up([])

    def accept(self, batch: Sequence[Entry], outcome: Outcome) -> None:
        pass

    def discard_from(self, start: int) -> None:
        pass

    def finish(self) -> None:
        pass

    def close(self) -> None:
        pass


@dataclass(slots=True)
class _Held:
    """Entries whose results are about to be written or read."""

    entries: dict[bytes, Entry] = field(default_factory=dict)
    parts: list[columns.Rows] = field(default_factory=list)
    timing: Timing = field(default_factory=Timing)
    size: int = 0
    since: float = 0.0

    def add(self, entry: Entry) -> None:
        if not self.entries:
            self.since = time.monotonic()
        self.entries[entry.id] = entry
        if (argument := entry.argument) is not None:
            self.size += len(argument.outline) + len(argument.pickled) + sum(map(len, argument.buffers))

    @property
    def is_full(self) -> bool:
        return self.size >= HELD_BYTES_MAX or len(self.entries) >= HELD_ITEMS_MAX

    def is_due(self, seconds: float) -> bool:
        return self.is_full or time.monotonic() - self.since >= seconds


class FileOutput:
    """A thread writes and merges the files, so that the driver keeps the workers busy meanwhile."""

    def __init__(self, client: Client, opened: OpenJob, options: Options) -> None:
        self._job = opened.job
        self._decode = Decoder(client, opened.job.name, options.codec).decode
        self._writer = files.Writer(client, opened.job, opened.definition.folder)
        self._catalog = files.Catalog()
        """The files of earlier runs."""
        lost = self._catalog.update(run(client, records.read_files(client._objects, opened.job)))
        _check_folders(opened.job.name, lost, options)
        folders.create(opened.definition.folder)
        self._writer.forget(lost)
        self._writer.clean_up()
        self.layouts: list[columns.Layout] = []
        for outline in self._catalog.outlines.values():
            columns.place(self.layouts, outline.layout)
        self._classes: dict[str, bytes] = {}
        self._found, self._computed, self._writing = _Held(), _Held(), _Held()
        self._read_seconds = 0.0
        self._thread = ThreadPoolExecutor(1, "etcray-map-files")
        self._written: Future[list[columns.Rows]] | None = None
        self._merged: Future[None] | None = None
        """Ends after `_written`, and fails if that does."""

    @property
    def holds_entries(self) -> bool:
        return bool(self._found.entries or self._computed.entries or self._writing.entries)

    def task_bytes(self, tasks: int) -> int:
        return TASK_BYTES_MAX

    def look_up(self, entries: Iterable[Entry]) -> Missing:
        """Hold the entries that have a result, so that a file is read once for many of them, in any order."""
        missing = []
        for entry in entries:
            if self._catalog.find(entry.id) is None:
                missing.append(entry)
            else:
                self._found.add(entry)
        return missing + ((yield from self._read()) if self._found.is_full else [])

    def accept(self, batch: Sequence[Entry], outcome: Outcome) -> None:
        entries, held = {entry.id: entry for entry in batch}, self._computed
        for layout, data in outcome.tables:
            rows = columns.unpacked(layout, data)
            columns.place(self.layouts, layout)
            held.parts.append(rows)
            held.size += len(data)
            for item_id in columns.ids_of(rows.table.column(0)):
                held.add(entries[item_id])
        held.timing.add(outcome.timing)
        self._classes.update(outcome.classes)

    def end_batch(self, batch: Sequence[Entry]) -> Missing:
        yield from ()
        return [entry for entry in batch if entry.id not in self._computed.entries]

    def advance(self, *, is_last: bool) -> Missing:
        """Start the next commit if it is due, and yield what is committed."""
        must_wait = is_last or self._computed.is_full
        done, parts = _Held(), []
        if self._written is not None and (must_wait or self._written.done()):
            done, parts = self._writing, self._written.result()
            self._writing, self._written = _Held(), None
        is_due = self._computed.entries and (is_last or self._computed.is_due(COMMIT_SECONDS))
        if is_due and self._written is None and (must_wait or self._merged is None or self._merged.done()):
            self._wait()
            held, self._computed = self._computed, _Held()
            self._writing = _Held(held.entries)
            self._written = self._thread.submit(self._commit, held, dict(self._classes))
            self._merged = self._thread.submit(self._merge, self._written)
        for rows in parts:
            yield from self._results(rows, done)
        if self._found.entries and (is_last or self._found.is_due(max(COMMIT_SECONDS, self._read_seconds))):
            return (yield from self._read())
        return []

    def _commit(self, held: _Held, classes: dict[str, bytes]) -> list[columns.Rows]:
        timing = records.timing_put(self._job, next(iter(held.entries)), held.timing)
        return self._writer.add(held.parts, classes, timing)

    def _merge(self, written: Future[Any]) -> None:
        written.result()
        self._writer.merge()

    def _wait(self) -> None:
        """Wait until the calling thread may use the writer. Raises what the writer has raised."""
        if self._merged is not None:
            self._merged.result()

    def _results(self, rows: columns.Rows, held: _Held) -> Iterator[Finished]:
        for item_id, result in columns.results_of(rows, self._decode):
            entry = held.entries.pop(item_id)
            yield entry.index, entry.item, result

    def _read(self) -> Missing:
        held, self._found, self._read_seconds = self._found, _Held(), 0.0
        wanted: defaultdict[str, list[int]] = defaultdict(list)
        for name, row in filter(None, map(self._catalog.find, held.entries)):
            wanted[name].append(row)
        for name, positions in wanted.items():
            started = time.monotonic()
            try:
                rows = self._catalog.rows(name, positions)
            except LostFileError as error:
                self._forget(error)
                continue
            self._read_seconds += time.monotonic() - started
            yield from self._results(rows, held)
        return list(held.entries.values())

    def _forget(self, error: LostFileError) -> None:
        self._wait()
        self._writer.forget([error])
        self._catalog.update({name: file for name, file in self._catalog.files.items() if name != error.name})

    def discard_from(self, start: int) -> None:
        self._wait()
        self._writer.discard_from(start, self._catalog)

    def finish(self) -> None:
        """Complete the output, after all results were committed and yielded."""
        self._wait()
        try:
            self._writer.merge(self._catalog)
        except LostFileError as error:
            self._writer.forget([error])
            raise MapError(f"{error}: the same call computes its results again") from None
        self._writer.clean_up()

    def close(self) -> None:
        """Commit what is computed, if the run ends early. An error here would hide why it does."""
        self._thread.shutdown()
        if self._computed.entries:
            with suppress(MapError, EtcrayError):
                self._wait()
                self._commit(self._computed, self._classes)
