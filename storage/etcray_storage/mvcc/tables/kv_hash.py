"""HashKV: a hash that two members share exactly if they hold the same keys at a revision.

It covers, in a canonical form, the rows that a compaction at that revision would leave. So it depends only on
the revision: not on flushes, compactions, rewrites or the storage format. Members can be compared at any
moment, and a revision keeps its hash as long as it can be read.

Every column of a row counts, including its time. The value differs from etcd's, which hashes its own file
encoding and changes when an earlier revision is compacted.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from zlib_ng import zlib_ng as zlib

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR
from etcray_storage.mvcc.tables.layout import row_ranges
from etcray_storage.mvcc.tables.schema import needed_revisions, read_meta

_NUMBERS: Final = Struct(">qqqqqq?III")


class KvHash(NamedTuple):
    """The hash of all keys as they were at a revision."""

    hash: int
    """The hash is a CRC-32."""
    revision: int
    compact_revision: int
    """The tables' compact revision, or -1. The hash does not depend on it."""


def hash_revisions(engine: Engine, revision: int) -> KvHash:
    """Hash the tables at a revision; 0 is their newest. `engine` must be a dedicated connection.

    Raises COMPACTED or FUTURE_REV.
    """
    meta = read_meta(engine)
    if 0 < revision < meta.compact_revision:
        raise error_by_number(errors.COMPACTED.number)
    if revision > meta.revision:
        raise error_by_number(errors.FUTURE_REV.number)
    through = revision if revision > 0 else meta.revision
    crc = 0
    needed = needed_revisions(engine, through, through)
    for batch in (
        one for among in row_ranges(engine) for one in engine.query_batches(f"{needed} AND {among}")
    ):
        parts: list[bytes] = []
        for main, sub, key, value, create, version, lease, tombstone, time_ms, author in batch:
            name = b"" if author == EXPIRY_AUTHOR else author.encode()
            sizes = (len(key), len(value), len(name))
            numbers = (main, sub, create, version, lease, time_ms, tombstone, *sizes)
            parts += (_NUMBERS.pack(*numbers), key, value, name)
        crc = zlib.crc32(b"".join(parts), crc)
    return KvHash(crc, through, meta.compact_revision)
