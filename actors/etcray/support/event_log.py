"""What an actor did and met, for people who ask later: a small file beside the data, a line for each event.

    2026-12-20T10:15:01.123Z member2 slow_write seconds=0.412
    2026-12-20T10:15:01.140Z supervisor died who=member1 reason="process 4711 ended"

Each line begins with the time, in UTC, and the actor, so the files of all actors can be sorted into one:
`log_files` reads them, `etcray logs` shows them. Whoever notes something never waits: a thread that may wait
for the disk writes it. What cannot be written is left out: nobody depends on it.

If ETCRAY_FAILURE_LOG names a file, deaths and internal errors are also appended to that, without a rate
limit. It outlasts data directories, so that tests and benchmarks can tell that a cluster had to heal.
"""

from __future__ import annotations

import json
import logging
import os
import re
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from logging import INFO, Formatter, LogRecord
from logging.handlers import RotatingFileHandler
from pathlib import Path
from typing import Final

FILE_NAME: Final = "events.log"
"""In the directory of an actor that has one. Those of the others are beside these: see `beside`."""

BYTES_MAX: Final = 1024 * 1024
"""Then it becomes `events.log.1`, in place of the one before."""

NOTES_MAX: Final = 1_000
"""That are not written yet; above it the oldest are forgotten."""

LINES_MAX: Final = 10
PERIOD_SECONDS: Final = 60.0
"""So many events of one sort are written in so long. Further ones are only counted."""

WRITE_SECONDS: Final = 0.25
"""Between two rounds of a log that writes by itself."""

STUCK_SECONDS: Final = 1.0
"""How long a last word waits for another thread that writes."""

TEXT_MAX: Final = 8_192
"""Characters of one value."""

FAILURE_LOG: Final = "ETCRAY_FAILURE_LOG"
FAILURES: Final = frozenset({"died", "failed", "cannot_open", "request_failed", "internal_error"})
"""The events that are copied there."""
PLANNED_STOP: Final = "planned_stop"
"""Only there: a rolling restart is about to end this `process`."""

NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?")

Value = str | int | float
Note = Callable[..., None]
"""As `EventLog.note`, for those who need nothing else of it."""


def nothing(_event: str, **_fields: Value) -> None:
    """A `Note` for whoever has no log."""


def add_to_failure_log(at: float, actor: str, event: str, fields: dict[str, Value]) -> None:
    """Nothing without the variable. Unless the fields name a `process`, it is this one."""
    if path := os.environ.get(FAILURE_LOG):
        when = datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        line = f"{when} {quoted(actor)} {described(event, {'process': os.getpid(), **fields})}\n"
        try:
            with open(path, "ab", buffering=0) as file:  # one write: many processes append
                file.write(line.encode())
        except OSError as error:
            sys.stderr.write(f"cannot write to {FAILURE_LOG}: {error}\n")


def _is_abandoned_call(record: LogRecord) -> bool:
    """A call was refused or could not be made, after its caller had left. asyncio logs that as an error. The
    classes are known by name, because the transport imports this package."""
    kind = record.exc_info[0] if record.exc_info else None
    is_refusal = kind is not None and kind.__name__ in ("EtcdError", "MemberUnreachableError")
    return is_refusal and "Future exception was never retrieved" in record.getMessage()


class ErrorHandler(logging.Handler):
    """Notes as `internal_error` what the servers' code, or asyncio for it, logs as an error."""

    def __init__(self, note: Note) -> None:
        super().__init__(logging.ERROR)
        self._note = note

    def emit(self, record: LogRecord) -> None:
        is_ours = record.name.partition(".")[0] in ("etcray", "etcray_storage", "asyncio")
        is_the_programs = record.name.startswith("etcray.client")
        if is_ours and not is_the_programs and not _is_abandoned_call(record):
            self._note("internal_error", reason=self.format(record)[-TEXT_MAX:], output=own_output())


def note_logged_errors(note: Note) -> None:
    """For the process of an actor. They still go to its standard error too."""
    root = logging.getLogger()
    if not root.handlers:
        root.addHandler(logging.StreamHandler())
    root.addHandler(ErrorHandler(note))


class _File(RotatingFileHandler):
    def handleError(self, record: LogRecord) -> None:
        """The disk may be full: there are others who say so."""


class EventFile:
    """The lines of one actor. It never holds more than two files of `bytes_max`."""

    def __init__(self, path: Path, actor: str, bytes_max: int) -> None:
        self._actor = quoted(actor)
        self._file = _File(path, maxBytes=bytes_max, backupCount=1, encoding="utf-8", delay=True)
        formatter = Formatter("%(asctime)s.%(msecs)03dZ %(name)s %(message)s", "%Y-%m-%dT%H:%M:%S")
        formatter.converter = time.gmtime
        self._file.setFormatter(formatter)

    def write(self, at: float, text: str) -> None:
        """`text`: see `described`."""
        record = LogRecord(self._actor, INFO, "", 0, text, None, None)
        record.created, record.msecs = at, at % 1 * 1000
        self._file.handle(record)

    def close(self) -> None:
        with suppress(OSError):  # of what the disk did not take
            self._file.close()


class _Sort:
    """How many events of one sort there were since `since`."""

    def __init__(self, since: float) -> None:
        self.since = since
        self.lines = 0
        self.omitted = 0


class EventLog:
    """All of it may be called from any thread."""

    def __init__(self, path: Path, actor: str) -> None:
        self._notes: deque[tuple[float, str, dict[str, Value]]] = deque(maxlen=NOTES_MAX)
        self._actor = actor
        self._file = EventFile(path, actor, BYTES_MAX)
        self._sorts: dict[str, _Sort] = {}
        self._writing = threading.Lock()
        self._closing = threading.Event()
        self._is_closed = False
        self._runner: threading.Thread | None = None

    def note(self, event: str, **fields: Value) -> None:
        """Something happened. Never waits. `event` is one of a few words: others are values."""
        self._notes.append((time.time(), event, fields))

    def start(self, look: Callable[[], None] = lambda: None) -> None:
        """Write by itself from now on. `look` is called before, to note what is not as it was."""
        self._runner = threading.Thread(target=self._run, args=(look,), name="event-log", daemon=True)
        self._runner.start()

    def write(self, *, is_last: bool = False) -> None:
        """Write what was noted. Only this waits for the disk."""
        if self._is_closed or not self._writing.acquire(timeout=STUCK_SECONDS):
            return
        try:
            while self._notes:
                self._take(*self._notes.popleft())
            self._sum_up(time.time() - (0.0 if is_last else PERIOD_SECONDS))
            if is_last:
                self._is_closed = True
                self._file.close()
        finally:
            self._writing.release()

    def close(self) -> None:
        """Write what is left. Idempotent; what is noted later is lost."""
        self._closing.set()
        if self._runner is not None:
            self._runner.join(STUCK_SECONDS)
        self.write(is_last=True)

    def _run(self, look: Callable[[], None]) -> None:
        while not self._closing.wait(WRITE_SECONDS):
            look()
            self.write()

    def _take(self, at: float, event: str, fields: dict[str, Value]) -> None:
        if event in FAILURES:
            add_to_failure_log(at, self._actor, event, fields)
        sort = self._sorts.get(event)
        if sort is None or not sort.since <= at < sort.since + PERIOD_SECONDS:
            self._end(event)
            sort = self._sorts[event] = _Sort(at)
        if sort.lines < LINES_MAX:
            sort.lines += 1
            self._file.write(at, described(event, fields))
        else:
            sort.omitted += 1

    def _sum_up(self, before: float) -> None:
        """Say how many were left out of each sort that began by then."""
        for event in [event for event, sort in self._sorts.items() if sort.since <= before]:
            self._end(event)

    def _end(self, event: str) -> None:
        sort = self._sorts.pop(event, None)
        if sort is not None and sort.omitted:
            self._file.write(time.time(), described("omitted", {"of": event, "times": sort.omitted}))


def beside(cluster_directory: str, actor: str) -> Path:
    """The file of an actor that has no directory of its own. The cluster's may not be on its machine yet."""
    directory = Path(cluster_directory)
    with suppress(OSError):  # then there is no log
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    return directory / f"{actor}.log"


def described(event: str, fields: dict[str, Value]) -> str:
    """An event, and its fields."""
    return " ".join((event, *(f"{name}={shown(value)}" for name, value in fields.items())))


def shown(value: Value) -> str:
    """A number as one; a text that looks like one in quotes."""
    if isinstance(value, float):
        return f"{value:.3f}"
    if isinstance(value, int):
        return str(value)
    return json.dumps(value) if NUMBER.fullmatch(value) else quoted(value[:TEXT_MAX])


def quoted(text: str) -> str:
    """As it is if it is one plain word, else as a string of JSON."""
    return text if re.fullmatch(r"[\w.-]+", text) else json.dumps(text)


def own_output() -> str:
    """The file into which this process writes its errors, as Ray has its actors do. Empty if it is none."""
    try:
        path = Path("/proc/self/fd/2").readlink()
    except OSError:
        return ""
    return str(path) if path.is_file() else ""


def output_of(process_id: int) -> str:
    """The same of another actor of Ray's on this machine, which may have ended. Empty if there is none."""
    own = own_output()
    found = Path(own).parent.glob(f"worker-*-{process_id}.err") if own else ()
    return str(next(iter(found), ""))
