# etcray: pure
"""What one SQL query may use. The cluster's spec stores this, so it needs no Arrow."""

from __future__ import annotations

from typing import Final

import msgspec

from etcray_storage.protocol.limits import HISTORY_QUERY_MILLISECONDS_MAX, MIB

THREAD_ADDRESS_SPACE_MIB: Final = 192
"""A further thread's stack and allocator arena."""
SECONDS_MAX: Final = 24 * 3600
"""The highest time limit that a cluster can have."""


class QueryLimits(msgspec.Struct, frozen=True, kw_only=True):
    memory_bytes: int = 512 * MIB
    """DuckDB's memory limit."""
    threads: int = 1
    seconds: int = HISTORY_QUERY_MILLISECONDS_MAX // 1000
    """A longer timeout is cut to this."""
    spill_bytes: int = 4096 * MIB
    """This limits a query's temporary files in the history's directory. A nearly full disk lowers the limit,
    and 0 forbids such files."""
