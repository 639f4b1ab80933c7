"""Finds the local time zone, which is the default for SQL queries."""

from __future__ import annotations

import os
import time
import zoneinfo
from pathlib import Path
from typing import Final

_LOCAL: Final = Path("/etc/localtime")
_DATABASE: Final = "zoneinfo/"
"""The part of a path that precedes the zone's name."""


def local_time_zone() -> str:
    """The zone's name, such as Europe/Berlin, from TZ or the system's settings. For a zone without a name (a
    POSIX rule in TZ, a copied file), the current UTC offset."""
    chosen = os.environ.get("TZ")
    path = str(_LOCAL.resolve()) if chosen is None else chosen.removeprefix(":")
    name = path.rpartition(_DATABASE)[2].removeprefix("posix/")
    try:
        return zoneinfo.ZoneInfo(name).key
    except (ValueError, OSError, zoneinfo.ZoneInfoNotFoundError):
        minutes = time.localtime().tm_gmtoff // 60
        sign = "-" if minutes < 0 else "+"
        return f"GMT{sign}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}" if minutes else "UTC"
