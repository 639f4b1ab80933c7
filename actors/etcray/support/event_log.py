"""Writes an actor's event log: a small file next to the data, with one line per event.

    2026-12-20T10:15:01.123Z member2 slow_write seconds=0.412
    2026-12-20T10:15:01.140Z supervisor died who=member1 reason="process 4711 ended"

Each line begins with the time, in UTC, and the actor, so the files of all actors can be sorted into one:
`log_files` reads them, `etcray logs` shows them. Recording an event never blocks: another thread writes it to
disk. An event that cannot be written is dropped, because nothing depends on the log.

If ETCRAY_FAILURE_LOG names a file, deaths and internal errors are also appended there, without a rate limit.
That file outlasts data directories, so tests and benchmarks can detect that a cluster had to recover.
"""

from __future__ import annotations

import json
import logging
import os
import re
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from logging import INFO, LogRecord
from logging.handlers import RotatingFileHandler
from pathlib import Path
from typing import Final

FILE_NAME: Final = "events.log"
"""The log's name in an actor's own directory. For actors without a directory, see `beside`."""

BYTES_MAX: Final = 1024 * 1024
"""At this size the file is rotated to `events.log.1`, which replaces the previous one."""

NOTES_MAX: Final = 1_000
"""The limit on queued events. Above it, the oldest are only counted."""

LINES_MAX: Final = 10
PERIOD_SECONDS: Final = 60.0
"""At most `LINES_MAX` events of one kind are written per period. Further ones are only counted."""
OMITTED: Final = "omitted"
"""The event that gives such a count."""

WRITE_SECONDS: Final = 0.25
"""The interval of the background writer."""

STUCK_SECONDS: Final = 1.0
"""How long `write` and `close` wait for another thread that is writing."""

TEXT_MAX: Final = 8_192
"""The maximum length of a field's value, in characters."""

FAILURE_LOG: Final = "ETCRAY_FAILURE_LOG"
FAILURES: Final = frozenset({"died", "hung", "failed", "cannot_open", "request_failed", "internal_error"})
"""The events that are copied to the failure log."""
PLANNED_STOP: Final = "planned_stop"
"""Written only to the failure log: a rolling restart is about to end the named `process`."""
LAUNCHED: Final = "launched"
"""Written only to the failure log: a cluster starts."""

NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?")

Value = str | int | float
Note = Callable[..., None]
"""The type of `EventLog.note`, for code that only records events."""


def nothing(_event: str, **_fields: Value) -> None:
    """A `Note` that discards the event."""


def _line(at: float, actor: str, event: str, fields: dict[str, Value]) -> str:
    when = datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return f"{when} {quoted(actor)} {described(event, fields)}"


def add_to_failure_log(at: float, actor: str, event: str, fields: dict[str, Value]) -> None:
    """Does nothing unless ETCRAY_FAILURE_LOG is set. The `process` field defaults to this process."""
    if path := os.environ.get(FAILURE_LOG):
        line = _line(at, actor, event, {"process": os.getpid(), **fields}) + "\n"
        try:
            with open(path, "ab", buffering=0) as file:  # one write: many processes append
                file.write(line.encode())
        except OSError as error:
            sys.stderr.write(f"cannot write to {FAILURE_LOG}: {error}\n")


def _is_abandoned_call(record: LogRecord) -> bool:
    """Whether this is asyncio's error about a call that was refused or unreachable after its caller had
    stopped waiting. Classes are matched by name, because the transport imports this package."""
    kind = record.exc_info[0] if record.exc_info else None
    is_refusal = kind is not None and kind.__name__ in ("EtcdError", "MemberUnreachableError")
    return is_refusal and "Future exception was never retrieved" in record.getMessage()


class ErrorHandler(logging.Handler):
    """Records errors logged by etcray's server code or by asyncio as `internal_error` events."""

    def __init__(self, note: Note) -> None:
        super().__init__(logging.ERROR)
        self._note = note

    def emit(self, record: LogRecord) -> None:
        is_ours = record.name.partition(".")[0] in ("etcray", "etcray_storage", "asyncio")
        is_the_programs = record.name.startswith("etcray.client")
        if is_ours and not is_the_programs and not _is_abandoned_call(record):
            self._note("internal_error", reason=self.format(record)[-TEXT_MAX:], output=own_output())


def note_logged_errors(note: Note) -> None:
    """Record the errors logged in an actor's process. They also still go to standard error."""
    root = logging.getLogger()
    if not root.handlers:
        root.addHandler(logging.StreamHandler())
    root.addHandler(ErrorHandler(note))


class _File(RotatingFileHandler):
    def handleError(self, record: LogRecord) -> None:
        """Ignore write errors. A full disk is reported elsewhere."""


class _EventFile:
    """One actor's log on disk: at most two files of `bytes_max` each."""

    def __init__(self, path: Path, actor: str, bytes_max: int) -> None:
        self._actor = actor
        self._file = _File(path, maxBytes=bytes_max, backupCount=1, encoding="utf-8", delay=True)

    def write(self, at: float, event: str, fields: dict[str, Value]) -> None:
        self._file.handle(LogRecord("", INFO, "", 0, _line(at, self._actor, event, fields), None, None))

    def close(self) -> None:
        with suppress(OSError):  # flushing fails if the disk is full
            self._file.close()


class _Sort:
    """Counts the events of one kind in the period that began at `since`."""

    def __init__(self, since: float, event: str, shared: dict[str, Value]) -> None:
        self.since = since
        self.lines = 0
        self.omitted = 0
        self._event, self._shared = event, shared

    def summary(self) -> dict[str, Value]:
        return {"of": self._event, "times": self.omitted, **self._shared}


class EventLog:
    """A buffered, rate-limited event log. Thread-safe."""

    def __init__(
        self,
        path: Path,
        actor: str,
        bytes_max: int | None = None,
        *,
        lines_max: int | None = None,
        per: tuple[str, ...] = (),
    ) -> None:
        """Events that differ in one of the fields `per` count as different kinds for the rate limit."""
        self._lines_max, self._per = lines_max or LINES_MAX, per
        self._overflow: Counter[str] = Counter()
        """The events that found no room in the queue."""
        self._notes: deque[tuple[float, str, dict[str, Value]]] = deque(maxlen=NOTES_MAX)
        self._actor = actor
        self._file = _EventFile(path, actor, bytes_max or BYTES_MAX)
        self._sorts: dict[tuple[Value, ...], _Sort] = {}
        self._writing = threading.Lock()
        self._closing = threading.Event()
        self._is_closed = False
        self._runner: threading.Thread | None = None

    def note(self, event: str, **fields: Value) -> None:
        """Queue an event without blocking. `event` must come from a small fixed set; details go in
        `fields`."""
        if len(self._notes) == self._notes.maxlen:
            with suppress(IndexError):  # the writer has just emptied the queue
                self._overflow[self._notes.popleft()[1]] += 1
        self._notes.append((time.time(), event, fields))

    def start(self, poll: Callable[[], None] = lambda: None) -> None:
        """Start the background writer. It calls `poll` before each write, to record state changes."""
        self._runner = threading.Thread(target=self._run, args=(poll,), name="event-log", daemon=True)
        self._runner.start()

    def write(self, *, is_last: bool = False) -> None:
        """Write the queued events. Blocks on disk I/O."""
        if self._is_closed or not self._writing.acquire(timeout=STUCK_SECONDS):
            return
        try:
            while self._notes:
                self._take(*self._notes.popleft())
            for event in list(self._overflow):
                self._file.write(time.time(), OMITTED, {"of": event, "times": self._overflow.pop(event)})
            self._sum_up(time.time() - (0.0 if is_last else PERIOD_SECONDS))
            if is_last:
                self._is_closed = True
                self._file.close()
        finally:
            self._writing.release()

    def omitted_so_far(self) -> list[str]:
        """The lines that will count the omitted events when their periods end."""
        sorts = [sort for sort in list(self._sorts.values()) if sort.omitted]
        return [_line(time.time(), self._actor, OMITTED, sort.summary()) for sort in sorts]

    def close(self) -> None:
        """Write the remaining events. Idempotent; later events are lost."""
        self._closing.set()
        if self._runner is not None:
            self._runner.join(STUCK_SECONDS)
        self.write(is_last=True)

    def _run(self, poll: Callable[[], None]) -> None:
        while not self._closing.wait(WRITE_SECONDS):
            poll()
            self.write()

    def _take(self, at: float, event: str, fields: dict[str, Value]) -> None:
        if event in FAILURES:
            add_to_failure_log(at, self._actor, event, fields)
        shared = {name: fields[name] for name in self._per if name in fields}
        kind = (event, *shared.values())
        sort = self._sorts.get(kind)
        if sort is None or not sort.since <= at < sort.since + PERIOD_SECONDS:
            self._end(kind)
            sort = self._sorts[kind] = _Sort(at, event, shared)
        if sort.lines < self._lines_max:
            sort.lines += 1
            self._file.write(at, event, fields)
        else:
            sort.omitted += 1

    def _sum_up(self, before: float) -> None:
        """Write the count of omitted events for each period that began at or before `before`."""
        for kind in [kind for kind, sort in self._sorts.items() if sort.since <= before]:
            self._end(kind)

    def _end(self, kind: tuple[Value, ...]) -> None:
        sort = self._sorts.pop(kind, None)
        if sort is not None and sort.omitted:
            self._file.write(time.time(), OMITTED, sort.summary())


def beside(cluster_directory: str, actor: str) -> Path:
    """The log path for an actor without its own directory. Creates the cluster's directory if needed."""
    directory = Path(cluster_directory)
    with suppress(OSError):  # then there is no log
        if not directory.is_dir():  # on a frozen file system, even a needless `mkdir` hangs
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    return directory / f"{actor}.log"


def described(event: str, fields: dict[str, Value]) -> str:
    """Format an event as `event name=value ...`."""
    return " ".join((event, *(f"{name}={shown(value)}" for name, value in fields.items())))


def shown(value: Value) -> str:
    """Format a field's value. A string that looks like a number is quoted."""
    if isinstance(value, float):
        return f"{value:.3f}"
    if isinstance(value, int):
        return str(value)
    return json.dumps(value) if NUMBER.fullmatch(value) else quoted(value[:TEXT_MAX])


def quoted(text: str) -> str:
    """Return a plain word unchanged, and anything else as a JSON string."""
    return text if re.fullmatch(r"[\w.-]+", text) else json.dumps(text)


def own_output() -> str:
    """The file to which Ray redirected this process's standard error. Empty if that is not a file."""
    try:
        path = Path("/proc/self/fd/2").readlink()
    except OSError:
        return ""
    return str(path) if path.is_file() else ""


def output_of(process_id: int) -> str:
    """The standard error file of another Ray worker on this machine, live or dead. Empty if not found."""
    own = own_output()
    found = Path(own).parent.glob(f"worker-*-{process_id}.err") if own else ()
    return str(next(iter(found), ""))
