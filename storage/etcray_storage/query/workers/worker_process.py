"""One SQL worker process as its parent sees it: start it, send it queries, end it."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, cast

import msgspec
import pyarrow as pa

from etcray_storage.history.erasures import visible
from etcray_storage.history.manifest import PARTS
from etcray_storage.history.rows import COMPACTIONS_SCHEMA, ROWS_SCHEMA, SideTables
from etcray_storage.history.spill import remove_spill_files, spill_allowance
from etcray_storage.history.store import Snapshot
from etcray_storage.history.tail import above
from etcray_storage.protocol.limits import (
    MIB,
)
from etcray_storage.query.execution.raft_log import LOG_ROWS_SCHEMA
from etcray_storage.query.limits import THREAD_ADDRESS_SPACE_MIB, QueryLimits
from etcray_storage.query.messages import (
    FrameError,
    Kind,
    Query,
    QueryAnswer,
    Run,
    read_frame,
    write_frame,
)
from etcray_storage.query.views.schema import may_use_times
from etcray_storage.revisions.timeline import Timeline
from etcray_storage.support.child_environment import child_environment

HISTORY_QUERY_LEFTOVER_MIB: Final = 512
"""A worker that keeps more address space than this after a query is replaced. Allocators keep what they have
mapped, so a query that fills its memory leaves less for later queries."""

HISTORY_WORKER_START_SECONDS: Final = 30.0
"""A worker that is not ready by then is replaced."""


class NotBegunError(Exception):
    """The worker ended before it received the query, so another worker can run it."""


class WorkerProcess:
    """One worker process, and what it has been sent."""

    def __init__(self, directory: Path, limits: QueryLimits, slot: int, workers: int, spill: str) -> None:
        """`spill` is its directory for temporary files, or empty. Raises OSError."""
        self._directory, self._limits, self._slot, self._workers = directory, limits, slot, workers
        self._spill = spill
        spill_bytes = limits.spill_bytes if self._spill else 0
        given = directory / PARTS, limits.memory_bytes // MIB, limits.threads, self._spill, spill_bytes
        arguments = list(map(str, given))
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", "etcray_storage.query_worker", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd="/",
            env=child_environment(),
            start_new_session=True,
        )
        self._source = cast(BinaryIO, self._process.stdout)
        self._sink = cast(BinaryIO, self._process.stdin)
        self._write_lock = threading.Lock()
        """A cancellation comes from another thread than the query."""
        self._tail_epoch = -1
        self._tail_through = 0
        """The newest revision of the tail that the worker has."""
        self._mapped_bytes = 0
        """The size of the worker's address space when it became ready."""
        self.errors = ""
        """The worker's standard error, once it has ended. It is at most as long as a pipe's buffer."""

    @property
    def process_id(self) -> int:
        return self._process.pid

    def await_ready(self) -> None:
        """Raises EOFError if it does not start, or not in time."""
        killer = threading.Timer(HISTORY_WORKER_START_SECONDS, self.kill)
        killer.start()
        try:
            kind, _, _ = read_frame(self._source)
        finally:
            killer.cancel()
        if kind is not Kind.READY:
            raise FrameError(f"a {kind.name} frame at the start")
        self._mapped_bytes = mapped_bytes(self.process_id)

    def ask(self, query: Query, snapshot: Snapshot, sides: SideTables) -> QueryAnswer:
        """Send a query and wait for its answer. Raises NotBegunError, EOFError, FrameError or OSError
        if there is none."""
        known = self._tail_through if snapshot.epoch == self._tail_epoch else 0
        compactions = [pa.array(values, pa.int64()) for values in zip(*snapshot.compactions, strict=True)]
        tables = (
            rows_above(snapshot.tail, known),
            sides.leases,
            sides.members,
            pa.Table.from_arrays(compactions, schema=COMPACTIONS_SCHEMA)
            if compactions
            else COMPACTIONS_SCHEMA.empty_table(),
            sides.requests.rows,
            sides.raft_events,
            sides.logs.rows if sides.logs else LOG_ROWS_SCHEMA.empty_table(),
        )
        bodies = [_encoded(table) for table in tables]
        sizes = [len(body) for body in bodies]
        limits = self._limits
        spill_bytes = (
            spill_allowance(self._directory, limits.spill_bytes, self._workers) if self._spill else 0
        )
        snapshot.may_spill = spill_bytes > 0
        run = Run(
            query, snapshot.position, snapshot.parts, snapshot.gaps, snapshot.epoch, sizes,
            limits.memory_bytes // MIB,
            snapshot.forgets, sides.requests.files, sides.requests.are_kept, sides.are_known,
            sides.logs is not None, sides.logs is not None and sides.logs.has_payloads,
            visible(snapshot.erasures, query.readable) if "erasures" in query.sql.lower() else [],
            snapshot.imports, snapshot.lineage,
            [(part.first_revision, part.last_revision) for part in snapshot.sealed],
            limits.threads, self._spill, spill_bytes,
            snapshot.timeline(time.time_ns() // 1_000_000) if may_use_times(query.sql) else Timeline(),
            [part.rows for part in snapshot.sealed], [part.time_ms_max for part in snapshot.sealed],
            snapshot.horizons,
        )  # fmt: skip
        try:
            with self._write_lock:
                write_frame(self._sink, Kind.RUN, msgspec.msgpack.encode(run), b"".join(bodies))
            kind, _, _ = read_frame(self._source)
        except (EOFError, OSError) as e:
            raise NotBegunError(str(e)) from e
        if kind is not Kind.BEGUN:
            raise FrameError(f"a {kind.name} frame before a query began")
        kind, head, body = read_frame(self._source)
        if kind is not Kind.ANSWER:
            raise FrameError(f"a {kind.name} frame instead of an answer")
        answer = msgspec.msgpack.decode(head, type=QueryAnswer)
        self._tail_epoch, self._tail_through = snapshot.epoch, snapshot.position
        return msgspec.structs.replace(answer, arrow=body)

    def interrupt(self, query_id: str) -> None:
        """Ask the worker to stop the query. This does not wait for a worker that is not reading, since that
        worker will be killed anyway."""
        if self._write_lock.acquire(blocking=False):
            try:
                with suppress(OSError, ValueError):
                    write_frame(self._sink, Kind.CANCEL, query_id.encode())
            finally:
                self._write_lock.release()

    def kill(self) -> None:
        self._process.kill()

    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def is_worn(self) -> bool:
        """Whether earlier queries have left it too little address space."""
        leftover = mapped_bytes(self.process_id) - self._mapped_bytes
        return (
            leftover
            > (HISTORY_QUERY_LEFTOVER_MIB + (self._limits.threads - 1) * THREAD_ADDRESS_SPACE_MIB) * MIB
        )

    def end(self) -> int:
        """End the process. Returns its exit status, or the negated number of a signal."""
        self._process.kill()
        status = self._process.wait()
        with suppress(OSError):  # whoever opens the store next reports it
            remove_spill_files(self._directory, self._slot)
        errors = cast(BinaryIO, self._process.stderr)
        self.errors = self.errors if errors.closed else errors.read().decode(errors="replace").strip()
        for pipe in (self._source, self._sink, errors):
            with suppress(OSError):
                pipe.close()
        return status


def mapped_bytes(process_id: int) -> int:
    """The size of a process's address space; 0 if it has ended. Raises OSError if the process does not
    exist."""
    return int(Path(f"/proc/{process_id}/statm").read_text().split()[0]) * os.sysconf("SC_PAGE_SIZE")


def rows_above(tables: tuple[pa.Table, ...], revision: int) -> pa.Table:
    """The rows after a revision, from tables in revision order."""
    newer: list[pa.Table] = []
    for table in reversed(tables):
        if table["main"][-1].as_py() <= revision:
            break
        newer.append(table if table["main"][0].as_py() > revision else above(table, revision))
    return pa.concat_tables(reversed(newer)) if newer else ROWS_SCHEMA.empty_table()


def _encoded(table: pa.Table) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return bytes(sink.getvalue().to_pybytes())
