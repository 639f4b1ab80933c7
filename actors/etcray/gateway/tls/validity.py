"""Warnings about certificates and revocation lists that have expired, or will soon.

Only the dates are read here. Trust is decided by OpenSSL alone.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

WARNING_SECONDS_MAX: Final = 14 * 86_400
"""The warning begins in the last tenth of the lifetime, and at most so long before its end."""
CERTIFICATE: Final = "CERTIFICATE"
CRL: Final = "X509 CRL"


def pem_blocks(content: bytes, label: str) -> list[bytes]:
    """The base64 text of each block with this label."""
    name = label.encode()
    return re.findall(rb"-----BEGIN %b-----(.*?)-----END %b-----" % (name, name), content, re.DOTALL)


def warnings(name: str, content: bytes, label: str, now: float) -> Iterator[str]:
    """Yield a warning for each block of a PEM file that needs attention. Warnings call the file `name`."""
    blocks = pem_blocks(content, label)
    for number, block in enumerate(blocks, 1):
        which = name if len(blocks) == 1 else f"{name} (number {number} of {len(blocks)})"
        try:
            times = _validity(base64.b64decode(block), label)
        except ValueError:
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


def server_problem(chain: bytes, now: float) -> str:
    """Why every client refuses the chain's dates, or an empty string. Only the first certificate counts,
    because a client may have its own copies of the others."""
    with suppress(ValueError, IndexError):  # `warnings` reports unreadable dates
        begin, end = _validity(base64.b64decode(pem_blocks(chain, CERTIFICATE)[0]), CERTIFICATE)
        if now < begin:
            return f"the server certificate is not valid before {_shown(begin)}"
        if now >= end:
            return f"the server certificate expired on {_shown(end)}"
    return ""


def _validity(der: bytes, label: str) -> list[float]:
    """Return the start of validity, and the end if there is one. Raises ValueError."""
    from cryptography import x509

    times: list[datetime | None]
    try:
        if label == CERTIFICATE:
            certificate = x509.load_der_x509_certificate(der)
            times = [certificate.not_valid_before_utc, certificate.not_valid_after_utc]
        else:
            revoked = x509.load_der_x509_crl(der)
            times = [revoked.last_update_utc, revoked.next_update_utc]
    except x509.InvalidVersion as error:
        raise ValueError(str(error)) from error
    return [time.timestamp() for time in times if time is not None]


def _shown(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
