"""Finds deaths of actors and internal errors that a test, a campaign or a benchmark did not inject.

A cluster heals itself, so its clients may notice neither. Actors copy such events to the file that
ETCRAY_FAILURE_LOG names (see `etcray.support.event_log`). Code that injects a fault declares it in the same
file, from any process:

    with Watch():              # raises UnexpectedFailureError at its end
        kill(leader.process_id)
        expect("died")         # any death from now on, as when a whole host is lost
        expect("failed", matching="REGEX")  # damage or an exception, by the event that it causes

An expected death excuses nothing else: an actor that ends because of an exception also logs `failed`.
"""

from __future__ import annotations

import os
import re
import signal
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Final, Self

from etcray.support.event_log import FAILURE_LOG, FAILURES, PLANNED_STOP, Value, add_to_failure_log
from etcray.support.log_files import Event, in_order

EXPECTED: Final = "expected"
_WAITS_FOR_A_LOCK: Final = ("DataDirectoryInUseError:", "StorageBusyError:")
"""The supervisor logs these as deaths, and tries again."""


class UnexpectedFailureError(Exception):
    def __init__(self, lines: Iterable[str]) -> None:
        super().__init__(list(lines))

    def __str__(self) -> str:
        return "\n".join(["failures that were not injected:", *self.args[0]])


def expect(*events: str, matching: str = "", process: int = 0) -> None:
    """From now until the end of the test or `Watch`, these events (default: all) are no error if their line
    matches the regular expression. With a `process`, only those about it or from it."""
    _declare(events, since=time.time(), matching=matching, process=process)


@contextmanager
def expecting(*events: str, matching: str = "") -> Iterator[None]:
    """This works like `expect`, for what happens during the block."""
    since = time.time()
    try:
        yield
    finally:
        _declare(events, since=since, until=time.time(), matching=matching, process=0)


def kill(process_id: int) -> None:
    """Send SIGKILL, and declare the death as expected."""
    if process_id <= 0:
        raise ValueError(f"{process_id} is no process id: it would kill a whole group")
    expect("died", process=process_id)
    os.kill(process_id, signal.SIGKILL)


def _declare(events: tuple[str, ...], **fields: Value) -> None:
    if unknown := set(events) - FAILURES:
        raise ValueError(f"{min(unknown)!r} is none of {', '.join(sorted(FAILURES))}")
    add_to_failure_log(time.time(), "injector", EXPECTED, {"of": ",".join(events), **fields})


def is_failure(event: Event) -> bool:
    """Whether the event is a failure. `cannot_open` counts only if the data is corrupt, which the cluster
    would otherwise repair unnoticed."""
    reason = str(event.fields.get("reason", ""))
    if event.event == "cannot_open":
        return reason.startswith("StorageCorruptError:")
    return event.event in FAILURES and not (event.event == "died" and reason.startswith(_WAITS_FOR_A_LOCK))


def _excuses(declared: Event, event: Event) -> bool:
    wanted = {"of": "died"} | declared.fields
    kind = "died" if event.event == "hung" else event.event  # the supervisor ends an actor that hangs
    if wanted["of"] and kind not in wanted["of"].split(","):
        return False
    if not re.search(wanted.get("matching", ""), event.line):
        return False
    if wanted["process"]:
        # 0: no supervisor knew the process, because the supervisor itself has died.
        return event.fields.get("process") in (wanted["process"], 0)
    at = datetime.fromisoformat(event.time).timestamp()
    return bool(wanted.get("since", at) - 0.002 <= at <= wanted.get("until", at) + 0.002)  # both are rounded


def unexpected(lines: Iterable[str]) -> list[str]:
    """The failures among these log lines that no other line declares."""
    events = in_order(lines)
    declared = [event for event in events if event.event in (EXPECTED, PLANNED_STOP)]
    failures = filter(is_failure, events)
    return [event.line for event in failures if not any(_excuses(one, event) for one in declared)]


class Watch:
    """Checks the events that are logged after its creation. Enter it before a cluster starts, so that the
    cluster's processes inherit the variable. A nested `Watch` shares the outer one's file."""

    def __init__(self) -> None:
        self._cleanup = ExitStack()
        if not os.environ.get(FAILURE_LOG):
            directory = self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="etcray-failures-"))
            os.environ[FAILURE_LOG] = f"{directory}/failures.log"
            self._cleanup.callback(os.environ.pop, FAILURE_LOG, None)
        self._path = Path(os.environ[FAILURE_LOG])
        self._path.touch()
        self._start = self._path.stat().st_size
        self._reported: set[str] = set()

    def check(self) -> None:
        """Raises UnexpectedFailureError, once for each failure."""
        if new := [line for line in unexpected(self._read()[0]) if line not in self._reported]:
            self._reported.update(new)
            raise UnexpectedFailureError(new)

    def check_and_reset(self) -> None:
        """Run `check`, and discard the declarations so far."""
        lines, self._start = self._read()
        if new := [line for line in unexpected(lines) if line not in self._reported]:
            raise UnexpectedFailureError(new)

    def _read(self) -> tuple[list[str], int]:
        """The complete new lines, and the offset of their end."""
        with self._path.open("rb") as file:
            file.seek(self._start)
            whole, newline, _ = file.read().rpartition(b"\n")
        return whole.decode(errors="replace").split("\n"), self._start + len(whole) + len(newline)

    def close(self) -> None:
        """Clean up without checking."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        """Check the log. A failure replaces an exception of the block, which it may explain, but not
        Ctrl-C."""
        with self._cleanup:
            if error is None or isinstance(error, Exception):
                self.check()


def add_events(lines: Iterable[str]) -> None:
    """Copy the failures in a cluster's event log to the failure log. This is for a cluster in a joined Ray,
    whose actors lack ETCRAY_FAILURE_LOG."""
    with open(os.environ[FAILURE_LOG], "a") as file:
        file.writelines(f"{event.line}\n" for event in in_order(lines) if is_failure(event))
