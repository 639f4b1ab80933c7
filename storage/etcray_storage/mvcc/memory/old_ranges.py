# etcray: pure
"""Finds the keys of many ranges at earlier revisions in one walk back through the revisions.

Counting one such range, or finding its first keys, may take a step for each key that it ever held. So n
ranges over the same k keys would take n * k steps, however small their responses. This takes
O((n + k) log k), and a step for each key that it returns.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from sortedcontainers import SortedList

from etcray_storage.mvcc.memory.key_index import UNBOUNDED, KeyIndex, OldRange
from etcray_storage.mvcc.memory.range import fetch_limit
from etcray_storage.proto.rpc_pb2 import RangeRequest
from etcray_storage.support.gil import EVERY, yield_gil

LISTED_KEYS_MAX: Final = 1 << 22
"""No transaction may list more. Ranges beyond this get only their counts."""


def survey(
    index: KeyIndex, requests: list[RangeRequest], union: list[tuple[bytes, bytes]]
) -> dict[OldRange, tuple[int, list[bytes]]]:
    """The value for `KeyIndex.surveyed`. Each request has a range end and a readable revision. `union` has
    disjoint ranges that cover theirs."""
    oldest = min(request.revision for request in requests)
    living = SortedList(name for key, end in union for name in index.keys(key, end))
    to_undo = sorted(one for key, end in union for one in index.creations_and_deletions(key, end, oldest))
    found: dict[OldRange, tuple[int, list[bytes]]] = {}
    room = LISTED_KEYS_MAX
    for request in sorted(requests, key=lambda request: -request.revision):
        key, range_end, revision = request.key, request.range_end, request.revision
        while to_undo and to_undo[-1][0] > revision:
            _, name = to_undo.pop()
            (living.remove if name in living else living.add)(name)
            if len(to_undo) % EVERY == 0:
                yield_gil()
        end = len(living) if range_end == UNBOUNDED else living.bisect_left(range_end)
        count = max(0, end - living.bisect_left(key))
        wanted = 0 if request.count_only else min(count, fetch_limit(request) or count, room)
        room -= wanted
        before = found.get((key, range_end, revision))
        if before is None or len(before[1]) < wanted:
            found[key, range_end, revision] = count, list(islice(living.irange(key), wanted))
    return found
