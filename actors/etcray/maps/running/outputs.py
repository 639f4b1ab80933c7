"""The driver's side of results: finds those of earlier runs, and yields new ones once they are committed.

Tasks commit to the store themselves (`StoreOutput`). For files, they return their results, and the driver
commits them (`FileOutput`).
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final

import msgspec
import pyarrow as pa

from etcray.client import Delete, EtcrayError, Put
from etcray.client.core import steps
from etcray.client.core.requests import Operation
from etcray.maps import records, space
from etcray.maps.errors import MapError
from etcray.maps.folder.folders import LostFileError
from etcray.maps.folder.writer import Writer
from etcray.maps.opening.inputs import Entry
from etcray.maps.opening.opened import OpenJob
from etcray.maps.records import FileRecord, Timing
from etcray.maps.tables import columns, schemas
from etcray.maps.workers.task import COMMIT_SECONDS, Outcome
from etcray_storage.protocol.limits import MIB

TASK_BYTES_MAX: Final = 8 * MIB
"""A task whose results have so many bytes starts no further call."""
READ_BYTES_MAX: Final = 8 * MIB
"""More than BATCH_ITEMS_MAX results are read at once only if they are expected to be no larger together."""
HELD_BYTES_MAX: Final = 8 * MIB
HELD_ITEMS_MAX: Final = 100_000
"""The most items and results in memory. At this limit the driver waits for them to be written, or reads
them."""

Finished = tuple[int, Any, Any]
"""An index, its item, and the result or a collected MapError."""
Missing = Generator[Finished, None, list[Entry]]
"""Yields results, and returns the entries that have to be computed."""


class StoreOutput:
    schema: Final = None
    holds_entries: Final = False

    def __init__(self, opened: OpenJob) -> None:
        self._opened = opened
        self._budget = space.Budget(opened.client, opened.job)
        self._committed: dict[bytes, bytes] = {}
        """The results that tasks have reported as stored, from `accept` until `end_batch`."""
        self._largest = 0
        """The bytes of the largest result that this run has seen, or 0 before its first look-up."""

    @property
    def _read_items(self) -> int:
        fitting = READ_BYTES_MAX // self._largest if self._largest else 0
        return max(steps.BATCH_ITEMS_MAX, min(fitting, steps.GROUPED_ITEMS_MAX))

    def task_bytes(self, tasks: int) -> int:
        """Return the bytes that each of `tasks` tasks may commit. Raises MapError if the job has to stop."""
        return min(self._budget.share(tasks) or TASK_BYTES_MAX, TASK_BYTES_MAX)

    def look_up(self, entries: Iterable[Entry], *, are_new: bool = False) -> Missing:
        missing, has_keys, unread = [], self._opened.definition.has_keys, iter(entries)
        while some := list(islice(unread, self._read_items)):
            found = {one.id: self._committed.pop(one.id) for one in some if one.id in self._committed}
            if unknown := [one.id for one in some if one.id not in found]:
                found |= self._opened.run(records.fetch, unknown, has_keys=has_keys)
            self._largest = max(self._largest, 1, *map(len, found.values()))
            for entry in some:
                if entry.id not in found:
                    missing.append(entry)
                    continue
                if are_new:
                    self._budget.count(entry.id, found[entry.id])
                yield entry.index, entry.item, self._opened.decoder.decode(entry.id, found.pop(entry.id))
        return missing

    def end_batch(self, batch: Sequence[Entry]) -> Missing:
        return self.look_up(batch, are_new=True)

    def advance(self, *, is_last: bool) -> Missing:
        return self.look_up([])

    def accept(self, batch: Sequence[Entry], outcome: Outcome) -> None:
        if isinstance(outcome.rows, list):
            self._committed.update(outcome.rows)

    def discard_from(self, start: int) -> None:
        pass

    def keep_only(self, is_kept: Callable[[bytes], bool]) -> None:
        self._opened.run(records.discard_unless, is_kept)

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

    def __init__(self, opened: OpenJob, writer: Writer) -> None:
        self._opened, self._job, self._writer = opened, opened.job, writer
        self.schema = writer.schema
        self._reported = opened.run(records.read_files)
        self._revision = opened.job.revision
        """The revision of the last report."""
        self._report()
        self._found, self._computed, self._writing = _Held(), _Held(), _Held()
        self._read_seconds = 0.0
        self._thread = ThreadPoolExecutor(1, "etcray-map-files")
        self._written: Future[columns.Rows] | None = None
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
            if self._writer.catalog.find(entry.id) is None:
                missing.append(entry)
            else:
                self._found.add(entry)
        return missing + ((yield from self._read()) if self._found.is_full else [])

    def accept(self, batch: Sequence[Entry], outcome: Outcome) -> None:
        if not isinstance(rows := outcome.rows, columns.Rows):
            return
        self.schema = schemas.widened(self.schema, rows.schema)
        entries, held = {entry.id: entry for entry in batch}, self._computed
        held.parts.append(rows._replace(table=pa.ipc.open_stream(rows.table).read_all()))
        held.size += len(rows.table)
        held.timing.add(outcome.timing)
        for item_id in columns.ids_of(held.parts[-1].table[0]):
            held.add(entries[item_id])

    def end_batch(self, batch: Sequence[Entry]) -> Missing:
        yield from ()
        return [entry for entry in batch if entry.id not in self._computed.entries]

    def advance(self, *, is_last: bool) -> Missing:
        """Start the next commit if it is due, and yield what is committed."""
        must_wait = is_last or self._computed.is_full
        done, rows = _Held(), None
        if self._written is not None and (must_wait or self._written.done()):
            done, rows = self._writing, self._written.result()
            self._writing, self._written = _Held(), None
        is_due = self._computed.entries and (is_last or self._computed.is_due(COMMIT_SECONDS))
        if is_due and self._written is None and (must_wait or self._merged is None or self._merged.done()):
            self._wait()
            held, self._computed = self._computed, _Held()
            self._writing = _Held(held.entries)
            self._written = self._thread.submit(self._commit, held)
            self._merged = self._thread.submit(self._merge, self._written)
        if rows is not None:
            yield from self._results(rows, done)
        if self._found.entries and (is_last or self._found.is_due(max(COMMIT_SECONDS, self._read_seconds))):
            return (yield from self._read())
        return []

    def _commit(self, held: _Held) -> columns.Rows:
        rows = self._writer.commit(held.parts)
        self._report(records.timing_put(self._job, next(iter(held.entries)), held.timing))
        return rows

    def _merge(self, written: Future[Any]) -> None:
        written.result()
        self._writer.merge()
        self._report()

    def _report(self, *others: Operation) -> None:
        """Make the keys `files/` show the folder. Deletions go first, so that no result counts twice."""
        prefix, before = self._job.prefix + b"files/", self._reported
        now = {
            name: FileRecord(self._writer.folder, len(file.ids)) for name, file in self._writer.files.items()
        }
        changes: list[Operation] = [Delete(prefix + name.encode()) for name in before.keys() - now.keys()]
        changes += (
            Put(prefix + name.encode(), msgspec.json.encode(one))
            for name, one in now.items()
            if one != before.get(name)
        )
        for some in steps.batches([*changes, *others], lambda _: len(self._writer.folder)):
            self._revision = self._opened.run(records.change_files, self._revision, some)
        self._reported = now

    def _wait(self) -> None:
        """Wait until the calling thread may use the writer. Raises what the writer has raised."""
        if self._merged is not None:
            self._merged.result()

    def _results(self, rows: columns.Rows, held: _Held) -> Iterator[Finished]:
        for item_id, result in columns.results_of(rows, self._opened.decoder):
            entry = held.entries.pop(item_id)
            yield entry.index, entry.item, result

    def _read(self) -> Missing:
        held, self._found, self._read_seconds = self._found, _Held(), 0.0
        while found := list(filter(None, map(self._writer.catalog.find, held.entries))):
            wanted: defaultdict[int, list[int]] = defaultdict(list)
            for number, row in found:
                wanted[number].append(row)
            for number, positions in wanted.items():
                started = time.monotonic()
                try:
                    rows = self._writer.catalog.rows(number, positions)
                except LostFileError as error:  # its results may be in another file now
                    self._wait()
                    self._writer.settle(error)
                    self._report()
                    break
                self._read_seconds += time.monotonic() - started
                yield from self._results(rows, held)
        return list(held.entries.values())

    def discard_from(self, start: int) -> None:
        self.keep_only(lambda item_id: int(item_id) < start)

    def keep_only(self, is_kept: Callable[[bytes], bool]) -> None:
        """The keys of the files go first, so that after a crash no deleted result seems to be lost."""
        self._wait()
        if all(all(map(is_kept, columns.ids_of(file.ids))) for file in self._writer.files.values()):
            return
        forget = Delete(self._job.prefix + b"files/", prefix=True)
        self._revision, self._reported = self._opened.run(records.change_files, self._revision, [forget]), {}
        self._writer.keep_only(is_kept)
        self._report()

    def finish(self) -> None:
        """Complete the output, after all results were committed and yielded."""
        self._wait()
        self._writer.finish()
        self._report()

    def close(self) -> None:
        """Commit what is computed, if the run ends early. An error here would hide why it does."""
        self._thread.shutdown()
        if self._computed.entries:
            with suppress(MapError, EtcrayError):
                self._wait()
                self._commit(self._computed)
