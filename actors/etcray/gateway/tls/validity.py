"""Warnings about certificates and revocation lists that have expired, or will soon.

Python's `ssl` tells the dates of a peer's certificate only, and `cryptography` is optional, so the few fields
are read from the DER encoding here (RFC 5280, 4.1 and 5.1). Trust is decided by OpenSSL alone.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

WARNING_SECONDS_MAX: Final = 14 * 86_400
"""The warning begins in the last tenth of the lifetime, and at most so long before its end."""
CERTIFICATE: Final = "CERTIFICATE"
CRL: Final = "X509 CRL"

_SEQUENCE: Final = 0x30
_UTC_TIME: Final = 0x17
_GENERALIZED_TIME: Final = 0x18


def pem_blocks(content: bytes, label: str) -> list[bytes]:
    """The base64 text of each block with this label."""
    name = label.encode()
    return re.findall(rb"-----BEGIN %b-----(.*?)-----END %b-----" % (name, name), content, re.DOTALL)


def warnings(name: str, content: bytes, label: str, now: float) -> Iterator[str]:
    """For each block of a PEM file that needs attention. `name` is what to call the file."""
    blocks = pem_blocks(content, label)
    for number, block in enumerate(blocks, 1):
        which = name if len(blocks) == 1 else f"{name} (number {number} of {len(blocks)})"
        try:
            times = _validity(base64.b64decode(block), label)
        except (ValueError, IndexError):
            yield f"cannot read when {which} expires"
            continue
        if now < times[0]:
            yield f"{which} is not valid before {_shown(times[0])}"
        if len(times) > 1:  # a revocation list need not have an end
            begin, end = times[:2]
            if now >= end:
                yield f"{which} expired on {_shown(end)}"
            elif end - now < min((end - begin) / 10, WARNING_SECONDS_MAX):
                yield f"{which} expires on {_shown(end)}"


def _validity(der: bytes, label: str) -> list[float]:
    """Return the start of validity, and the end if there is one. Raises ValueError or IndexError."""
    signed = _fields(_fields(der, 1)[0][1], 1)[0][1]
    fields = _fields(signed, 6)
    if label == CERTIFICATE:  # its sequences begin: signature algorithm, issuer, validity
        fields = _fields([value for tag, value in fields if tag == _SEQUENCE][2], 2)
    times = [_seconds(tag, value) for tag, value in fields if tag in (_UTC_TIME, _GENERALIZED_TIME)]
    if not times:
        raise ValueError("no time")
    return times


def _fields(der: bytes, count: int) -> list[tuple[int, bytes]]:
    """The tags and contents of the first elements."""
    fields: list[tuple[int, bytes]] = []
    at = 0
    while at < len(der) and len(fields) < count:
        tag, length, at = der[at], der[at + 1], at + 2
        if length & 0x80:
            size = length & 0x7F
            length, at = int.from_bytes(der[at : at + size]), at + size
        fields.append((tag, der[at : at + length]))
        at += length
    return fields


def _seconds(tag: int, value: bytes) -> float:
    text = value.decode()
    if tag == _UTC_TIME:
        text = ("19" if text >= "50" else "20") + text
    return datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp()


def _shown(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
