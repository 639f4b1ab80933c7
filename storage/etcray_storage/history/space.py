"""Estimates which prefixes take the history's space, from a sample whose size does not grow with it.

The files are divided into `PROBES` stretches of equal size. In each, a random byte picks a row group, and
`KEYS_PER_PROBE` of its rows are drawn in proportion to their sizes. So every drawn key stands for the same
number of bytes on disk, after compression. The seed is fixed: the same files give the same answer.
"""

from __future__ import annotations

import random
import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Final

import pyarrow as pa
import pyarrow.parquet as parquet

from etcray_storage.errors import StorageCorruptError
from etcray_storage.history.merge import row_sizes
from etcray_storage.history.store import Snapshot

PROBES: Final = 100
"""At most this many row groups are read."""
KEYS_PER_PROBE: Final = 40
PREFIXES_MAX: Final = 10
DEPTH_MAX: Final = 3
OWN_LINE_SHARE: Final = 0.1
"""A prefix of more than one part is listed apart from its parent if it takes this share of the space."""

_COLUMNS: Final = ["key", "value"]
_FIRST_PARTS: Final = [re.compile(rb"/?+(?:[^/]*/){%d}" % depth) for depth in range(DEPTH_MAX, 0, -1)]


def space_by_prefix(snapshot: Snapshot) -> list[tuple[bytes, int]]:
    """Prefixes with their bytes, the largest first. A key counts for the longest listed prefix that it has.
    The empty prefix comes last, and has all other keys. Raises StorageCorruptError."""
    rng = random.Random(0)
    sizes = [*(part.bytes for part in snapshot.sealed), sum(table.nbytes for table in snapshot.tail)]
    keys: Counter[bytes] = Counter()
    for place, probes in _spread(sizes, PROBES, rng).items():
        if place < len(snapshot.parts):
            try:
                keys.update(_keys_of_part(snapshot.parts[place], probes, rng))
            except (pa.ArrowException, OSError) as error:
                raise StorageCorruptError(f"{snapshot.names[place]} cannot be read: {error}") from error
        else:
            keys.update(_keys_of_rows(pa.concat_tables(snapshot.tail), probes, rng))
    return [(prefix, count * sum(sizes) // keys.total()) for prefix, count in _largest(keys)]


def _spread(sizes: Sequence[int], count: int, rng: random.Random) -> Counter[int]:
    """Draw `count` places in proportion to their sizes, one from each equal stretch of the total."""
    ends = list(accumulate(sizes))
    if not ends or not ends[-1]:
        return Counter()
    offsets = ((number * ends[-1] + rng.randrange(ends[-1])) // count for number in range(count))
    return Counter(bisect_right(ends, offset) for offset in offsets)


def _keys_of_part(path: str, probes: int, rng: random.Random) -> Iterator[bytes]:
    with parquet.ParquetFile(path) as part:
        groups = map(part.metadata.row_group, range(part.num_row_groups))
        sizes = [sum(one.column(n).total_compressed_size for n in range(one.num_columns)) for one in groups]
        for place, count in _spread(sizes, probes, rng).items():
            yield from _keys_of_rows(part.read_row_group(place, _COLUMNS, use_threads=False), count, rng)


def _keys_of_rows(rows: pa.Table, probes: int, rng: random.Random) -> list[bytes]:
    places = _spread(row_sizes(rows).to_pylist(), probes * KEYS_PER_PROBE, rng).elements()
    keys: list[bytes] = rows["key"].take(pa.array(places, pa.int64())).to_pylist()
    return keys


def _largest(keys: Counter[bytes]) -> list[tuple[bytes, int]]:
    """From the deepest level up, a prefix is listed if it is large enough, or else added to its parent."""
    listed: Counter[bytes] = Counter()
    rest = keys
    for pattern in _FIRST_PARTS:
        level: Counter[bytes] = Counter()
        shorter: Counter[bytes] = Counter()
        for key, count in rest.items():
            if found := pattern.match(key):
                level[found[0]] += count
            else:
                shorter[key] += count
        least = 0 if pattern is _FIRST_PARTS[-1] else OWN_LINE_SHARE * keys.total()
        listed.update({prefix: count for prefix, count in level.items() if count >= least})
        rest = shorter + (level - listed)
    largest = listed.most_common(PREFIXES_MAX)
    others = keys.total() - sum(count for _, count in largest)
    return [*largest, (b"", others)] if others else largest
