"""Durations as arguments. A public function converts its own at once, so that only numbers are stored,
pickled and hashed."""

from __future__ import annotations

from datetime import timedelta
from typing import overload

Seconds = float | timedelta
"""A number of seconds, or a `timedelta`."""


@overload
def to_seconds(duration: Seconds) -> float: ...


@overload
def to_seconds(duration: Seconds | None) -> float | None: ...


def to_seconds(duration: Seconds | None) -> float | None:
    """Anything but a `timedelta` is returned as it is, for the caller to check. Whole seconds become an int,
    so that a handle with `timedelta(minutes=1)` has the same hash in a `map` job as one with `60`."""
    if not isinstance(duration, timedelta):
        return duration
    seconds = duration.total_seconds()
    return int(seconds) if seconds.is_integer() else seconds


def lease_seconds(ttl: int | timedelta) -> int:
    """A lease's TTL, which etcd's API counts in whole seconds."""
    if not isinstance(ttl, timedelta):
        return ttl
    if not isinstance(seconds := to_seconds(ttl), int):
        raise ValueError(f"the ttl of a lease must be whole seconds, not {seconds}")
    return seconds
