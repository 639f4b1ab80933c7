# etcray: pure
"""Frames: how a stream of bytes is cut into messages. Pure.

A frame is a header of nine bytes (little-endian: length of the payload, kind, number) and the payload. The
number ties an answer to its call; it is 0 where there is nothing to tie.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from etcray.protocol.methods import Kind

_HEADER: Final = struct.Struct("<IBI")
HEADER_BYTES: Final = _HEADER.size
NUMBER_MAX: Final = 2**32 - 1


class Frame(NamedTuple):
    """One message."""

    kind: int
    """A `Kind`, if the other end is of this version."""
    number: int
    payload: bytes


class FrameError(Exception):
    """What came is no frame, or one above the limit: the connection is of no further use."""


def header(kind: Kind, number: int, payload_bytes: int) -> bytes:
    """What precedes the payload."""
    return _HEADER.pack(payload_bytes, kind, number)


class FrameDecoder:
    """Takes bytes as they come, in any pieces, and gives whole frames."""

    def __init__(self, payload_bytes_max: int) -> None:
        self.payload_bytes_max = payload_bytes_max
        """May be raised between two frames."""
        self._parts: list[bytes] = []
        """Of the payload that is not complete; or, if `_head` is None, of a header."""
        self._head: tuple[int, int] | None = None
        """Kind and number of that payload's frame."""
        self.missing = 0
        """Bytes of that payload; 0 if there is none."""

    @property
    def is_empty(self) -> bool:
        """No part of a frame is left."""
        return not self._parts

    def feed(self, data: bytes) -> list[Frame]:
        """The frames that these bytes complete. Raises FrameError; the decoder is of no use then."""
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
