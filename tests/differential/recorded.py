"""Answers of an etcd that is not installed everywhere, in a file: once asked, often compared."""

from __future__ import annotations

import zlib
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from etcray_storage.errors import Code
from tests.differential.calls import METHODS, Answer, Call, Side

ANSWERS: Final = Path(__file__).with_name("users_by_etcd_3.7.4")
"""To the requests of `users`. `python -m tests.differential --users --oracle 3.7 --requests 1000 --record`
writes them anew."""


class _Line(msgspec.Struct, array_like=True):
    asked: int
    """CRC-32 of the call."""
    code: int
    message: str
    response: bytes | None


class _Run(msgspec.Struct, array_like=True):
    seed: int
    requests: int
    lines: list[_Line]


class Recorder:
    """Asks a store, and keeps its answers."""

    def __init__(self, side: Side) -> None:
        self._side = side
        self._lines: list[_Line] = []

    def ask(self, call: Call) -> Answer:
        answer = self._side.ask(call)
        response = None if answer.response is None else answer.response.SerializeToString()
        self._lines.append(_Line(_name(call), answer.code, answer.message, response))
        return answer

    def save(self, path: Path, seed: int, requests: int) -> None:
        """`requests`: of the whole run, also those that were not sent to it."""
        path.write_bytes(zlib.compress(msgspec.msgpack.encode(_Run(seed, requests, self._lines)), 9))


class Known(NamedTuple):
    """A `PendingAnswer` that is here already."""

    answer: Answer

    def wait(self) -> Answer:
        return self.answer


class Recorded:
    """In the place of the store that was asked."""

    def __init__(self, path: Path) -> None:
        run = msgspec.msgpack.decode(zlib.decompress(path.read_bytes()), type=_Run)
        self.seed = run.seed
        self.requests = run.requests
        self._lines = iter(run.lines)

    def start(self, call: Call) -> Known:
        line = next(self._lines)
        assert line.asked == _name(call), "other requests were recorded; see ANSWERS and tests.recorded"
        response = None if line.response is None else METHODS[type(call.request)][1].FromString(line.response)
        return Known(Answer(Code(line.code), line.message, response))


def _name(call: Call) -> int:
    return zlib.crc32(str(call).encode())
