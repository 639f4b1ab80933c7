"""The meters and the window of one node. `directory` is always the parent of the members' directories."""

from __future__ import annotations

import mmap
import os
import struct
import threading
from enum import IntEnum
from pathlib import Path
from typing import Any, Final, Generic, NamedTuple, TypeVar

RECORDS_MAX: Final = 50_000
"""A meter holds this many records of each type, and drops later ones."""

_SUFFIX: Final = ".meter"
_NUMBER_BYTES: Final = 8


class Count(IntEnum):
    """The counters of a meter."""

    MESSAGES = 0
    BYTES = 1
    RAY_CALLS = 2
    SYNCS = 3


class Sent(NamedTuple):
    """A traced message. `at` is the same for all messages of one envelope."""

    at: float
    receiver: int
    kind: int
    """Its position in `results.messages.Kind`."""
    term: int
    last_index: int
    entries: int
    bytes: int
    is_refusal: bool


class Arrival(NamedTuple):
    """A traced envelope at its receiver."""

    at: float
    sender: int
    sent_at: float


class Position(NamedTuple):
    """The ends of the leader's log and of one follower's, as the leader knows them."""

    at: float
    term: int
    last_index: int
    follower: int
    match_index: int


class Records(NamedTuple):
    """What one member's meter has recorded since the window was opened."""

    member: int
    name: str
    sent: list[Sent]
    arrivals: list[Arrival]
    positions: list[Position]


def _mapped(path: Path, size: int) -> memoryview:
    """The file's bytes. A new file has zeros, which take no space on disk."""
    with open(path, "a+b") as file:
        os.ftruncate(file.fileno(), size)
        return memoryview(mmap.mmap(file.fileno(), size))


R = TypeVar("R", Sent, Arrival, Position)


class _Table(Generic[R]):
    """The number of records, and then the records."""

    def __init__(self, record: type[R], layout: str, memory: memoryview) -> None:
        """It takes the beginning of the memory, and leaves `rest`."""
        self._record: type[R] = record
        self._layout = struct.Struct(layout)
        end = _NUMBER_BYTES + RECORDS_MAX * self._layout.size
        self._length = memory[:_NUMBER_BYTES].cast("Q")
        self._records, self.rest = memory[_NUMBER_BYTES:end], memory[end:]
        self._lock = threading.Lock()

    def add(self, record: R) -> None:
        with self._lock:
            if (length := self._length[0]) < RECORDS_MAX:
                self._layout.pack_into(self._records, length * self._layout.size, *record)
                self._length[0] = length + 1  # last, so that a kill leaves no half record

    def read(self) -> list[R]:
        used = self._records[: self._length[0] * self._layout.size]
        return [self._record(*values) for values in self._layout.iter_unpack(used)]

    def clear(self) -> None:
        self._length[0] = 0


class Meter:
    """One member's file. Thread-safe."""

    _LAYOUTS: Final = ("dQQQQQQ?7x", "dQd", "dQQQQ")

    def __init__(self, directory: Path, member: int, name: str) -> None:
        self.member, self.name = member, name
        counters = len(Count) * _NUMBER_BYTES
        size = counters + sum(_NUMBER_BYTES + RECORDS_MAX * struct.calcsize(one) for one in self._LAYOUTS)
        memory = _mapped(directory / f"{member:x}-{name}{_SUFFIX}", size)
        self.counts = memory[:counters].cast("Q")
        self.sent = _Table(Sent, self._LAYOUTS[0], memory[counters:])
        self.arrivals = _Table(Arrival, self._LAYOUTS[1], self.sent.rest)
        self.positions = _Table(Position, self._LAYOUTS[2], self.arrivals.rest)
        self._lock = threading.Lock()

    def count(self, which: Count, number: int = 1) -> None:
        with self._lock:
            self.counts[which] += number


class Window:
    """What the members of a node record now."""

    def __init__(self, directory: Path) -> None:
        self._numbers: Any = _mapped(directory / "meters.window", 3 * _NUMBER_BYTES).cast("d")

    def set(self, lag_seconds: float, trace_from: float, trace_until: float) -> None:
        self._numbers[1], self._numbers[2], self._numbers[0] = trace_from, trace_until, lag_seconds

    @property
    def lag_seconds(self) -> float:
        """The interval between samples of the lag; 0 while the window is closed."""
        seconds: float = self._numbers[0]
        return seconds

    def is_traced(self, at: float) -> bool:
        return bool(self._numbers[1] <= at < self._numbers[2])


def _meters(directory: str) -> list[Meter]:
    found = [path.stem.split("-", 1) for path in sorted(Path(directory).glob(f"*{_SUFFIX}"))]
    return [Meter(Path(directory), int(member, 16), name) for member, name in found]


def _counts(meters: list[Meter]) -> list[int]:
    return [sum(meter.counts[which] for meter in meters) for which in Count]


def open_window(directory: str, lag_seconds: float, trace_from: float, trace_until: float) -> list[int]:
    """Discard the earlier records, and begin to record. Returns the totals of each `Count`."""
    meters = _meters(directory)
    for meter in meters:
        meter.sent.clear()
        meter.arrivals.clear()
        meter.positions.clear()
    if meters:
        Window(Path(directory)).set(lag_seconds, trace_from, trace_until)
    return _counts(meters)


def close_window(directory: str) -> list[int]:
    """Stop recording, except for the arrivals of traced envelopes. Returns the totals of each `Count`."""
    if meters := _meters(directory):
        Window(Path(directory)).set(0.0, 0.0, 0.0)
    return _counts(meters)


def read_records(directory: str) -> list[Records]:
    return [
        Records(one.member, one.name, one.sent.read(), one.arrivals.read(), one.positions.read())
        for one in _meters(directory)
    ]
