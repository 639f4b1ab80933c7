"""Reads the current values of redacted keys from the members, for a backup. The history has none."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import pyarrow as pa

from etcray.history.cluster_reads import ClusterReads
from etcray_storage.history.erasures import Erasure
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.mvcc.rows import RevisionRow
from etcray_storage.proto.kv_pb2 import KeyValue
from etcray_storage.proto.rpc_pb2 import RangeRequest
from etcray_storage.protocol.limits import MIB

PAGE_SECONDS: Final = 30.0
PAGE_BYTES: Final = 2 * MIB
"""The target size of a page."""
PAGE_KEYS_FIRST: Final = 16
PAGE_KEYS_MAX: Final = 256


def current_values(
    reads: ClusterReads, erasures: Sequence[Erasure], revision: int, is_cancelled: Callable[[], bool]
) -> Iterator[pa.Table]:
    """Rows in ROWS_SCHEMA, ordered by key, without time or author. Raises NoAnswerError, or EtcdError if the
    revision has been compacted."""
    wanted = [one for one in erasures if one.removes_current_values]
    for start, end in _disjoint(wanted):
        limit, has_more = PAGE_KEYS_FIRST, True
        while has_more:
            request = RangeRequest(key=start, range_end=end or b"\0", revision=revision, limit=limit)
            page = reads.range(request, time.monotonic() + PAGE_SECONDS, is_cancelled)
            rows = [_row(pair)._asdict() for pair in page.kvs if _is_covered(pair, wanted)]
            yield pa.Table.from_pylist(rows, ROWS_SCHEMA)
            if has_more := page.more:
                start = page.kvs[-1].key + b"\0"
                limit = max(1, min(2 * limit, PAGE_KEYS_MAX, limit * PAGE_BYTES // page.ByteSize()))


def _row(kv: KeyValue) -> RevisionRow:
    return RevisionRow(
        kv.mod_revision, 0, kv.key, kv.value, kv.create_revision, kv.version, kv.lease, False, 0, ""
    )


def _is_covered(kv: KeyValue, erasures: Sequence[Erasure]) -> bool:
    return any(kv.mod_revision < one.before and one.overlaps(kv.key, kv.key + b"\0") for one in erasures)


def _disjoint(erasures: Sequence[Erasure]) -> list[tuple[bytes, bytes]]:
    """Return the outermost ranges in order. Any two ranges are disjoint, or one contains the other."""
    outer: list[Erasure] = []
    for one in sorted(erasures, key=lambda one: (one.key, not one.is_prefix)):
        if not outer or not outer[-1].overlaps(one.key, one.range_end):
            outer.append(one)
    return [(one.key, one.range_end) for one in outer]
