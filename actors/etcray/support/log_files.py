"""Reads the event logs of one cluster on one machine, resuming where the last read ended.

Rotation renames a file and keeps its inode. Read offsets are kept by inode, so no line is missed or read
twice across a rotation.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from etcray.support.event_log import NUMBER

PATTERNS: Final = tuple(
    f"{name}{suffix}" for name in ("*", "*/leader", "*/attempts", "*/events") for suffix in (".log", ".log.1")
)
"""Globs relative to a cluster's directory. They also match the logs of removed members."""

Places = dict[int, int]
"""The read offset of each file, by inode."""

_TIME: Final = r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z)"
_TEXT: Final = r'("(?:[^"\\]|\\.)*"|\S+)'
_LINE: Final = re.compile(rf"{_TIME} {_TEXT} (\w+)((?: .*)?)")
_FIELD: Final = re.compile(rf" (\w+)={_TEXT}")


class Event(NamedTuple):
    time: str
    """The timestamp as written. It is in UTC, so the strings sort by time."""
    actor: str
    event: str
    fields: dict[str, Any]
    line: str

    @property
    def order(self) -> tuple[str, int]:
        """The field `number` orders an actor's events of one millisecond, which may be in several files."""
        number = self.fields.get("number")
        return self.time, number if isinstance(number, int) else 0

    @property
    def as_json(self) -> dict[str, Any]:
        return {"time": self.time, "actor": self.actor, "event": self.event, **self.fields}


class EventLogReader:
    """Stateless, so a call whose reply was lost can be repeated."""

    def read(self, directory: str, places: Places) -> tuple[list[str], Places]:
        """Return the complete lines after these offsets, and the new offsets."""
        return lines_of((path for pattern in PATTERNS for path in Path(directory).glob(pattern)), places)


def lines_of(paths: Iterable[Path], places: Places) -> tuple[list[str], Places]:
    """As `EventLogReader.read`, for those of these files that exist."""
    lines: dict[Path, list[str]] = {}
    reached: Places = {}
    for path in sorted(paths):
        with suppress(OSError), path.open("rb") as file:  # it may have been renamed just now
            inode = os.fstat(file.fileno()).st_ino
            if inode not in reached:
                lines[path], reached[inode] = _read_behind(file, places.get(inode, 0))
    # `x.log` is read before `x.log.1` in case it is rotated meanwhile, but its lines go last.
    return [line for path in sorted(lines, reverse=True) for line in lines[path]], reached


def _read_behind(file: Any, place: int) -> tuple[list[str], int]:
    """A file shorter than the offset is a new file with a reused inode, and is read from the start."""
    place = place if place <= file.seek(0, 2) else 0
    file.seek(place)
    whole, newline, _ = file.read().rpartition(b"\n")
    return whole.decode(errors="replace").split("\n") if newline else [], place + len(whole) + len(newline)


def parse(line: str) -> Event | None:
    """Parse a log line. Returns None if it is not an event, such as a line written by an older etcray."""
    found = _LINE.fullmatch(line)
    if found is None:
        return None
    time, actor, event, rest = found.groups()
    fields = {name: _value(text) for name, text in _FIELD.findall(rest)}
    return Event(time, str(_text(actor)), event, fields, line)


def in_order(lines: Iterable[str], actor: str | None = None) -> list[Event]:
    """Parse the lines and sort them by time, optionally for one actor only. Duplicates are dropped, because
    several Ray nodes on one machine read the same files."""
    events = (event for line in dict.fromkeys(lines) if (event := parse(line)) is not None)
    return sorted((event for event in events if actor in (None, event.actor)), key=lambda event: event.order)


def _value(text: str) -> Any:
    return json.loads(text) if NUMBER.fullmatch(text) else _text(text)


def _text(text: str) -> str:
    if text.startswith('"'):
        with suppress(ValueError):
            return str(json.loads(text))
    return text
