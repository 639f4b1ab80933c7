# etcray: pure, compiled
"""Compares the leases of a large range without a look at each key.

Clients ask whether a range has an overdue key, or any key with a lease. Few keys in the whole store have a
lease that would fail such a compare, and the index lists them. The result is that of a look at each key.
"""

from __future__ import annotations

from typing import Final

from etcray_storage.machine.plain import EQUAL, GREATER, LESS
from etcray_storage.mvcc.memory.key_index import KeyIndex

_BEYOND: Final = 1 << 63


def verdict_on_leases(
    index: KeyIndex, key: bytes, range_end: bytes, result: int, expected: int
) -> bool | None:
    """Whether the compare holds; None if each key has to be looked at."""
    lowest, highest = -_BEYOND, _BEYOND
    if result == GREATER:
        lowest = expected + 1
    elif result == LESS:
        highest = expected - 1
    elif result == EQUAL:
        lowest = highest = expected
    else:
        return None
    if not lowest <= 0 <= highest:  # the index does not list the keys without a lease
        return None
    is_violated = index.has_lease_outside(key, range_end, lowest, highest)
    return None if is_violated is None else not is_violated
