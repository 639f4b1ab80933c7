# etcray: pure, compiled
"""Deadlines of keys, format 1: a time that stands in a key's `lease` field, in place of a lease.

Two ranges of negative numbers are reserved. Servers never choose such a lease ID.

    of_ttl(ms)      in a put: the key expires this long after the put, by the replicated clock
    at(time_ms)     in a put or a stored key: the key expires at this time

So a deadline needs no grant, and reaches watchers, the history and backups with its key. A lease that was
really granted with such an ID stays an ordinary lease. Clients use that where the store has no deadlines.

Deadlines sort by their time, and before 0 and all usual leases. So one compare of a range's leases with
`at(now)` tells whether any of its keys is overdue.
"""

from __future__ import annotations

from typing import Final

TIME_MS_MAX: Final = (1 << 44) - 1
"""In the year 2527."""

_FIRST_TTL: Final = -0x6E7C_4000_0000_0000
_FIRST_DEADLINE: Final = _FIRST_TTL + TIME_MS_MAX + 1


def of_ttl(ttl_ms: int) -> int:
    return _FIRST_TTL + min(max(ttl_ms, 0), TIME_MS_MAX)


def at(time_ms: int) -> int:
    return _FIRST_DEADLINE + min(max(time_ms, 0), TIME_MS_MAX)


def is_ttl(lease: int) -> bool:
    return _FIRST_TTL <= lease < _FIRST_DEADLINE


def is_deadline(lease: int) -> bool:
    return _FIRST_DEADLINE <= lease <= _FIRST_DEADLINE + TIME_MS_MAX


def ttl_ms_of(lease: int) -> int:
    """The inverse of `of_ttl`."""
    return lease - _FIRST_TTL


def time_ms_of(lease: int) -> int:
    """The inverse of `at`."""
    return lease - _FIRST_DEADLINE


def has_passed(lease: int, time_ms: int) -> bool:
    """Whether the lease field holds a deadline, and its key has expired at this time."""
    return _FIRST_DEADLINE <= lease <= at(time_ms)
