# etcray: pure
"""Splits a byte stream into frames.

A frame is a header of nine bytes (little-endian: payload length, kind, number) and the payload. The number
matches a reply to its call, and is 0 in other frames.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from etcray.protocol.methods import Kind

_HEADER: Final = struct.Struct("<IBI")
HEADER_BYTES: Final = _HEADER.size
NUMBER_MAX: Final = 2**32 - 1


class Frame(NamedTuple):
    kind: int
    """A `Kind`, if the other end is of this version."""
    number: int
    payload: bytes


class FrameError(Exception):
    """A frame is invalid or too large. The connection must be closed."""


def header(kind: Kind, number: int, payload_bytes: int) -> bytes:
    return _HEADER.pack(payload_bytes, kind, number)


class FrameDecoder:
    """Takes bytes in pieces of any size, and returns complete frames."""

    def __init__(self, payload_bytes_max: int) -> None:
        self.payload_bytes_max = payload_bytes_max
        """May be raised between two frames."""
        self._parts: list[bytes] = []
        """The pieces of an incomplete payload; of an incomplete header if `_head` is None."""
        self._head: tuple[int, int] | None = None
        """Kind and number of that payload's frame."""
        self.missing = 0
        """Bytes still missing from that payload; 0 if there is none."""

    @property
    def is_empty(self) -> bool:
        """Whether no partial frame is buffered."""
        return not self._parts

    def feed(self, data: bytes) -> list[Frame]:
        """Return the frames that these bytes complete. After a FrameError the decoder is unusable."""
        frames: list[Frame] = []
        if self._head is not None:
            if len(data) < self.missing:
                self._parts.append(data)
                self.missing -= len(data)
                return frames
            self._parts.append(data[: self.missing])
            frames.append(Frame(*self._head, b"".join(self._parts)))
            data = data[self.missing :]
            self._head, self.missing = None, 0
        elif self._parts:
            data = self._parts[0] + data
        self._parts = []
        position, end = 0, len(data)
        while end - position >= HEADER_BYTES:
            length, kind, number = _HEADER.unpack_from(data, position)
            if length > self.payload_bytes_max:
                raise FrameError(f"a frame of {length} bytes, the limit is {self.payload_bytes_max}")
            position += HEADER_BYTES
            if end - position < length:
                self._head = kind, number
                self.missing = length - (end - position)
                self._parts = [data[position:]]
                return frames
            frames.append(Frame(kind, number, data[position : position + length]))
            position += length
        if position < end:
            self._parts = [data[position:]]
        return frames
