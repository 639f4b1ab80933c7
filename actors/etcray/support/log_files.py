"""Reads what `event_log` wrote: all files of one cluster on one machine, from wherever one was before.

A file that is full is renamed, and keeps its inode. So a place is an inode and what was read of it, and
nothing is missed or read twice across a rotation.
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

PATTERNS: Final = ("*.log", "*.log.1", "*/leader.log", "*/leader.log.1", "*/events.log", "*/events.log.1")
"""In a cluster's directory. Those of members that were removed are among them."""

Places = dict[int, int]
"""How much was read of each file, by its inode."""

_TIME: Final = r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z)"
_TEXT: Final = r'("(?:[^"\\]|\\.)*"|\S+)'
_LINE: Final = re.compile(rf"{_TIME} {_TEXT} (\w+)((?: .*)?)")
_FIELD: Final = re.compile(rf" (\w+)={_TEXT}")


class Event(NamedTuple):
    """One line."""

    time: str
    """As written: in UTC, so that texts are in the order of time."""
    actor: str
    event: str
    fields: dict[str, Any]
    line: str

    @property
    def as_json(self) -> dict[str, Any]:
        return {"time": self.time, "actor": self.actor, "event": self.event, **self.fields}


class EventLogReader:
    """Keeps nothing, so that an answer that was lost can be asked for again."""

    def read(self, directory: str, places: Places) -> tuple[list[str], Places]:
        """The whole lines behind these places, and the places behind those."""
        lines: dict[Path, list[str]] = {}
        reached: Places = {}
        for path in sorted(path for pattern in PATTERNS for path in Path(directory).glob(pattern)):
            with suppress(OSError), path.open("rb") as file:  # it may have been renamed just now
                inode = os.fstat(file.fileno()).st_ino
                if inode not in reached:
                    lines[path], reached[inode] = _read_behind(file, places.get(inode, 0))
        # A file is read before its older part, which it may become meanwhile; its lines come behind.
        return [line for path in sorted(lines, reverse=True) for line in lines[path]], reached


def _read_behind(file: Any, place: int) -> tuple[list[str], int]:
    """A file that is shorter than what was read of it is another one, with the inode of one that is gone."""
    place = place if place <= file.seek(0, 2) else 0
    file.seek(place)
    whole, newline, _ = file.read().rpartition(b"\n")
    return whole.decode(errors="replace").split("\n") if newline else [], place + len(whole) + len(newline)


def parse(line: str) -> Event | None:
    """None if it is no event: an older etcray left other notes there."""
    found = _LINE.fullmatch(line)
    if found is None:
        return None
    time, actor, event, rest = found.groups()
    fields = {name: _value(text) for name, text in _FIELD.findall(rest)}
    return Event(time, str(_text(actor)), event, fields, line)


def in_order(lines: Iterable[str], actor: str | None = None) -> list[Event]:
    """The events among them, by time; only those of one actor if it is given. What several Ray nodes on one
    machine have read is there once."""
    events = (event for line in dict.fromkeys(lines) if (event := parse(line)) is not None)
    return sorted((event for event in events if actor in (None, event.actor)), key=lambda event: event.time)


def _value(text: str) -> Any:
    return json.loads(text) if NUMBER.fullmatch(text) else _text(text)


def _text(text: str) -> str:
    if text.startswith('"'):
        with suppress(ValueError):
            return str(json.loads(text))
    return text
