"""How the time of a query grows with the history: `python -m etcray_bench.query_cost CHANGES VALUE_BYTES`.

It fills a history in a temporary directory, and runs each query in a worker with the default limits.
Keys are drawn evenly, so a previous value is as many changes back as there are keys, on average.
"""

from __future__ import annotations

import random
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Final

import pyarrow as pa

from etcray_storage.history import HistoryBatch, HistoryStore, Retention
from etcray_storage.history.rows import ROWS_SCHEMA, empty_sides
from etcray_storage.limits import HISTORY_FEED_BYTES
from etcray_storage.query.messages import Query
from etcray_storage.query.pool import QueryPool

KEYS: Final = 10_000
RUNS: Final = 3
"""The fastest is reported. A query of more than a second runs once."""

QUERIES: Final = {
    "newest 20 with previous values": "FROM history_with_previous ORDER BY mod_revision DESC LIMIT 20",
    "diff of one revision": "FROM changes({before}, {last})",
    "one key's last 20 versions": "FROM history_of('/jobs/17/state') ORDER BY mod_revision DESC LIMIT 20",
    "all versions of a key": "FROM history_with_previous WHERE key_text = '/jobs/17/state'",
    "expired leases": "SELECT key, previous_value_text FROM history_with_previous WHERE lease_expired",
    "lifetimes": "FROM lifetimes WHERE deleted_at IS NOT NULL",
    "changes between two times": "SELECT key, old_value_text, new_value_text "
    "FROM changes(make_timestamptz({last}::BIGINT * 999), make_timestamptz({last}::BIGINT * 1000))",
    "prefixes": "FROM prefixes(1)",
}


def fill(store: HistoryStore, changes: int, value_bytes: int) -> None:
    choose, step = random.Random(1), max(1, HISTORY_FEED_BYTES // (value_bytes + 64))
    versions: Counter[bytes] = Counter()
    created: dict[bytes, int] = {}
    for first in range(2, changes + 2, step):
        rows = []
        for main in range(first, min(first + step, changes + 2)):
            key = b"/jobs/%d/state" % choose.randrange(KEYS)
            versions[key] += 1
            value = (b"%d" % main).ljust(value_bytes, b"x")
            rows.append(
                (main, 0, key, value, created.setdefault(key, main), versions[key], 0, False, main, "")
            )
        table = pa.table(list(zip(*rows, strict=True)), schema=ROWS_SCHEMA)
        store.append(HistoryBatch(first - 1, rows[-1][0], table, []))
    store.seal()


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        store = HistoryStore.open(Path(directory), "1", Retention(), lambda: 0)
        pool = QueryPool(store.directory, workers=1)
        try:
            fill(store, int(sys.argv[1]), int(sys.argv[2]))
            for name, sql in QUERIES.items():
                query = Query(
                    name, sql.format(last=store.position, before=store.position - 1), timeout_ms=600_000
                )
                answers = [pool.run(query, store.snapshot(), empty_sides())]
                while len(answers) < RUNS and answers[-1].elapsed_ms < 1_000:
                    answers.append(pool.run(query, store.snapshot(), empty_sides()))
                fastest = min(answer.elapsed_ms for answer in answers)
                print(
                    f"{name:32} {fastest:8.0f} ms  {answers[-1].error_message or f'{answers[-1].rows} rows'}"
                )
        finally:
            pool.close()
            store.close()


if __name__ == "__main__":
    main()
