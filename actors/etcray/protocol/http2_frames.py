# etcray: compiled
"""HTTP/2 constants (RFC 9113), and the frame codecs that the gateway and the client share."""

from __future__ import annotations

import struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_HEAD_BYTES: Final = 9
FRAME_BYTES_MAX: Final = 16_384
"""The maximum frame payload, in both directions: the protocol's initial value. etcray never advertises more,
and never uses a larger limit that the peer offers."""
WINDOW_BYTES: Final = 65_535
"""The protocol's initial flow-control window."""
WINDOW_BYTES_MAX: Final = 2**31 - 1
STREAM_MAX: Final = 2**31 - 1

DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

ACK: Final = 0x1
END_STREAM: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
WITH_PRIORITY: Final = 0x20

HEADER_TABLE_SIZE: Final = 1
ENABLE_PUSH: Final = 2
MAX_CONCURRENT_STREAMS: Final = 3
INITIAL_WINDOW_SIZE: Final = 4
MAX_FRAME_SIZE: Final = 5
MAX_HEADER_LIST_SIZE: Final = 6

NO_ERROR: Final = 0
PROTOCOL_ERROR: Final = 1
FLOW_CONTROL_ERROR: Final = 3
STREAM_CLOSED: Final = 5
FRAME_SIZE_ERROR: Final = 6
REFUSED_STREAM: Final = 7
CANCEL: Final = 8
COMPRESSION_ERROR: Final = 9
ENHANCE_YOUR_CALM: Final = 11


class Fault(Exception):
    """An HTTP/2 connection error: nothing further from the peer can be trusted."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text

    def __reduce__(self) -> tuple[object, ...]:
        return Fault, (self.code, self.text)


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">HBBBI", len(payload) >> 8, len(payload) & 0xFF, kind, flags, stream) + payload


def settings(values: dict[int, int]) -> bytes:
    return frame(SETTINGS, 0, 0, b"".join([struct.pack(">HI", *pair) for pair in values.items()]))


def read_settings(payload: bytes) -> list[tuple[int, int]]:
    """The (identifier, value) pairs of a SETTINGS frame, in order. Raises `Fault` for an invalid value."""
    if len(payload) % 6:
        raise Fault(FRAME_SIZE_ERROR, "SETTINGS length is not a multiple of 6")
    found = [(int(name), int(value)) for name, value in struct.iter_unpack(">HI", payload)]
    for name, value in found:
        if name == INITIAL_WINDOW_SIZE and value > WINDOW_BYTES_MAX:
            raise Fault(FLOW_CONTROL_ERROR, f"initial window size too large: {value}")
        if (name == ENABLE_PUSH and value > 1) or (
            name == MAX_FRAME_SIZE and not FRAME_BYTES_MAX <= value < 2**24
        ):
            raise Fault(PROTOCOL_ERROR, f"invalid value {value} for setting {name}")
    return found


def number(payload: bytes) -> int:
    """Decode a payload that is one 31-bit integer, ignoring the reserved bit."""
    if len(payload) != 4:
        raise Fault(FRAME_SIZE_ERROR, f"frame length must be 4, not {len(payload)}")
    return int.from_bytes(payload, "big") & 0x7FFF_FFFF
