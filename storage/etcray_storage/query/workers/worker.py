"""The child process that runs users' SQL: `python -m etcray_storage.query_worker ARGUMENTS`.

The arguments are the directory of the parts, the memory in MiB, the threads, the spill directory and its
limit in bytes.

It reads frames from its standard input and writes frames to its standard output. One thread reads, so that
a cancellation reaches a query that runs; the other answers. The tail's rows stay here between queries,
outside of what SQL can name, so that a query brings only the newest.
"""

from __future__ import annotations

import codecs
import os
import queue
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
import pyarrow as pa

from etcray_storage.history.requests import REQUESTS
from etcray_storage.history.rows import COMPACTIONS_SCHEMA, ROWS_SCHEMA, empty_sides
from etcray_storage.kubernetes.table import table as kubernetes_table
from etcray_storage.query.checking.dialect import Dialect
from etcray_storage.query.execution.raft_log import LOG_ROWS_SCHEMA
from etcray_storage.query.execution.sandbox import Sandbox
from etcray_storage.query.limits import THREAD_ADDRESS_SPACE_MIB
from etcray_storage.query.messages import Kind, Query, QueryAnswer, Run, read_frame, write_frame
from etcray_storage.query.workers.confinement import confine

HISTORY_QUERY_ADDRESS_SPACE_MIB: Final = 1_536
"""The address space that a worker may map beyond its size when ready. It bounds the allocations that DuckDB
does not count. With a higher memory limit it is three times that limit."""

PAUSE_SECONDS: Final = 0.05
"""A worker opens the next query's instance after this long without a query. Any sooner, it would compete for
the CPU with the processes that deliver its answer."""

RELATIONS: Final = (
    "tail",
    "lease_rows",
    "member_rows",
    "compaction_rows",
    "request_rows",
    "raft_event_rows",
    "log_rows",
)
TAIL_CHUNKS_MAX: Final = 64
"""More tail tables than this are concatenated, because each adds to a scan's cost."""
_JSON_ENCODINGS: Final = ("utf-8-sig", "utf-16", "utf-16-be", "utf-16-le", "utf-32", "utf-32-be", "utf-32-le")
"""`json.loads` chooses one of these by a value's first bytes. Python imports each on its first use."""


class TailCache:
    """The tail rows received so far."""

    def __init__(self) -> None:
        self._epoch = -1
        self.table: pa.Table = ROWS_SCHEMA.empty_table()

    def add(self, epoch: int, rows: pa.Table) -> pa.Table:
        if epoch != self._epoch:
            self._epoch, self.table = epoch, rows
        elif rows.num_rows:
            self.table = pa.concat_tables([self.table, rows])
        if self.table["main"].num_chunks > TAIL_CHUNKS_MAX:
            self.table = self.table.combine_chunks()
        return self.table


class Worker:
    """Answers one query after the other until its input ends."""

    def __init__(self, source: BinaryIO, sink: BinaryIO, dialect_of: Callable[[Query], Dialect]) -> None:
        self._source = source
        self._sink = sink
        self._sandbox = Sandbox(dialect_of)
        self._tail = TailCache()
        self._runs: queue.SimpleQueue[tuple[Run, bytes]] = queue.SimpleQueue()
        """The queue holds at most one run: the pool sends the next query only when it has the answer to the
        last."""
        self._current = ""
        """The query that was received last. Written by the reader only."""

    def serve(self) -> None:
        threading.Thread(target=self._read, name="reader", daemon=True).start()
        write_frame(self._sink, Kind.READY)
        encode = msgspec.msgpack.Encoder().encode
        run, body = self._runs.get()
        while True:
            write_frame(self._sink, Kind.BEGUN)
            answer = self._sandbox.run(run, self._relations(run, body))
            head = encode(msgspec.structs.replace(answer, arrow=b""))
            write_frame(self._sink, Kind.ANSWER, head, answer.arrow)
            run, body = self._next_after(run)

    def _next_after(self, last: Run) -> tuple[Run, bytes]:
        """Wait for the next query, and use a pause to prepare for it."""
        with suppress(queue.Empty):
            return self._runs.get(timeout=PAUSE_SECONDS)
        self._sandbox.prepare_for(last)
        return self._runs.get()

    def _read(self) -> None:
        """When the input ends or fails, no query could be cancelled any more, so the process exits."""
        try:
            self._read_frames()
        except EOFError:
            os._exit(0)
        finally:
            os._exit(1)

    def _read_frames(self) -> None:
        decode = msgspec.msgpack.Decoder(Run).decode
        while True:
            kind, head, body = read_frame(self._source)
            if kind is Kind.RUN:
                run = decode(head)
                self._current = run.query.query_id
                self._sandbox.clear_interrupt()
                self._runs.put((run, body))
            elif kind is Kind.CANCEL and head.decode() == self._current:
                self._sandbox.interrupt()

    def _relations(self, run: Run, body: bytes) -> Mapping[str, pa.Table]:
        tables = split(body, run.sizes)
        tables[0] = self._tail.add(run.tail_epoch, tables[0])
        return dict(zip(RELATIONS, tables, strict=True))


def split(body: bytes, sizes: list[int]) -> list[pa.Table]:
    """The tables of a frame's body; they point into it."""
    buffer = pa.py_buffer(body)
    tables, start = [], 0
    for size in sizes:
        tables.append(pa.ipc.open_stream(buffer.slice(start, size)).read_all())
        start += size
    return tables


def warm_up(memory_mib: int) -> None:
    """Trigger lazy loading while files can still be opened. Threads that it starts end before it returns."""
    kubernetes_table()
    for encoding in _JSON_ENCODINGS:
        codecs.lookup(encoding)
    sides = empty_sides()
    compactions = COMPACTIONS_SCHEMA.empty_table()
    tables = (ROWS_SCHEMA.empty_table(), sides.leases, sides.members, compactions, sides.requests.rows)
    relations = dict(zip(RELATIONS, (*tables, sides.raft_events, LOG_ROWS_SCHEMA.empty_table()), strict=True))
    query = Query("", "SELECT *, now() FROM history WHERE value_json->>'a' = key_text ORDER BY committed_at")
    run = Run(query, 1, [], [], 0, [], memory_mib)
    answer: QueryAnswer = Sandbox(lambda _: Dialect()).run(run, relations)
    assert not answer.error_code, f"the first query: {answer.error_message}"


def main(dialect_of: Callable[[Query], Dialect]) -> None:
    directory, memory_mib = Path(sys.argv[1]), int(sys.argv[2])
    pa.set_cpu_count(1)
    pa.set_io_thread_count(1)
    source, sink = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    os.set_blocking(2, False)  # a pipe that is read only after this process has ended
    os.dup2(2, 1)  # whatever prints must not break the framing
    warm_up(memory_mib)
    threads, spill, spill_bytes = sys.argv[3:]
    address_space = (
        max(HISTORY_QUERY_ADDRESS_SPACE_MIB, 3 * memory_mib) + (int(threads) - 1) * THREAD_ADDRESS_SPACE_MIB
    )
    os.umask(0o077)
    confine(
        directory,
        address_space,
        directory.with_name(REQUESTS),
        spill=Path(spill) if spill else None,
        spill_bytes=int(spill_bytes),
    )
    Worker(source, sink, dialect_of).serve()
