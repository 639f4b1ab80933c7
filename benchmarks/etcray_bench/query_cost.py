"""How the cost of a query grows with the history: `python -m etcray_bench.query_cost CHANGES VALUE_BYTES`.

It fills a history in a temporary directory, runs each query in a worker with the default memory limit, and
prints the worker's CPU seconds. The keys are written in turn, so a previous value is `KEYS` changes back.
One key is a Deployment, a hundredth are workers whose leases expire now and then, and the others are jobs.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import duckdb
import psutil

from etcray_storage.history import HistoryBatch, HistoryStore, Retention
from etcray_storage.history.parts import quoted_list
from etcray_storage.history.rows import ROWS_SCHEMA, empty_sides
from etcray_storage.limits import HISTORY_TAIL_BYTES_MAX, HISTORY_TAIL_ROWS_MAX
from etcray_storage.query.messages import Query
from etcray_storage.query.pool import QueryPool
from etcray_storage.query_limits import SECONDS_MAX, QueryLimits

KEYS: Final = 10_000
RUNS: Final = 5
REPEAT_SECONDS: Final = 3.0
"""A query is repeated until it has run `RUNS` times, or used this much CPU. The cheapest run is reported."""

_SCAN: Final = "SELECT count(*), sum(octet_length(value)), max(version) FROM {table}"
_NEWEST: Final = "ORDER BY mod_revision DESC LIMIT"
_JOB: Final = "'/jobs/17/state'"

QUERIES: Final = {
    "newest 20 with previous values": f"FROM history_with_previous {_NEWEST} 20",
    "diff of one revision": "FROM changes({before}, {last})",
    "one key's last 20 versions": f"FROM history_of({_JOB}) {_NEWEST} 20",
    "full scan": _SCAN.format(table="history"),
    "console: newest changes": f"SELECT committed_at, key_text, op, value_text FROM history {_NEWEST} 100",
    "console: writes per minute": """SELECT date_trunc('minute', committed_at) AS minute, count(*) AS writes
        FROM history GROUP BY ALL ORDER BY ALL""",
    "console: old and new values": f"""SELECT committed_at, key_text, previous_value_text, value_text
        FROM history_with_previous {_NEWEST} 100""",
    "1 versions of a key": f"""SELECT mod_revision, committed_at, op, previous_value_text, value_text
        FROM history_with_previous WHERE key_text = {_JOB} ORDER BY mod_revision""",
    "2 a prefix at a time": """SELECT key_text, value_text, mod_revision FROM kv_as_of({earlier})
        WHERE key_text LIKE '/jobs/%' ORDER BY key_text""",
    "3 changes between two times": """SELECT key_text, change, old_value_text, new_value_text
        FROM changes({earlier}, {later}) ORDER BY key_text""",
    "5 prefixes (also in the console)": "SELECT * FROM prefixes(1) ORDER BY writes DESC",
    "6 changed fields": f"""SELECT mod_revision, changed_paths(previous_value_json, value_json) AS paths
        FROM history_with_previous WHERE key_text = {_JOB} AND version > 1 ORDER BY mod_revision""",
    "7 expired leases": """SELECT key_text, committed_at, previous_value_text FROM history_with_previous
        WHERE lease_expired ORDER BY mod_revision""",
    "8 lifetimes": """SELECT key_text, created_at, duration, writes FROM lifetimes
        WHERE deleted_at IS NOT NULL ORDER BY duration, key_text""",
    "10 a Deployment's replicas": """SELECT committed_at, object->>'$.spec.replicas', field_manager
        FROM kubernetes_history WHERE kind = 'Deployment' AND name = 'web'
        AND '$.spec.replicas' IN changed_paths ORDER BY mod_revision""",
    "4 jobs on a worker": """SELECT key_text, count(*) AS times, max(committed_at) AS last,
        bool_or((key, mod_revision) IN (SELECT (key, mod_revision) FROM kv)) AS is_now
        FROM history WHERE value_json->>'on' = 'w2' GROUP BY key_text ORDER BY key_text""",
    "9 states of each job": """PIVOT (SELECT key_text, value_json->>'state' AS state FROM history
        WHERE key_text LIKE '/jobs/%/state') ON state USING count(*) ORDER BY key_text""",
}
"""The numbered ones are the manual's ten questions."""

_ROWS: Final = f"""WITH numbered AS (
        SELECT range AS main, (range - 2) % {KEYS} AS n, (range - 2) // {KEYS} AS turn,
            n % 100 = 0 AS is_worker, CASE WHEN is_worker THEN turn % 50 ELSE turn END AS age,
            is_worker AND age = 49 AS tombstone
        FROM range($first, $last + 1))
    SELECT main, 0 AS sub,
        encode(CASE WHEN is_worker THEN '/workers/w' || n WHEN n = 1 THEN '/registry/deployments/shop/web'
            ELSE '/jobs/' || n || '/state' END) AS key,
        encode(CASE WHEN tombstone THEN '' ELSE left(CASE WHEN n = 1
            THEN '{{"apiVersion":"apps/v1","kind":"Deployment","metadata":{{"name":"web"}},'
                || '"spec":{{"replicas":' || turn % 7 || '}}'
            ELSE '{{"state":"' || ['queued', 'running', 'done'][1 + turn % 3] || '","on":"w' || main % 997
                || '"' END || ',"note":"' || hash(main) || repeat('x', $size), $size - 2) || '"}}'
            END) AS value,
        CASE WHEN tombstone THEN 0 ELSE main - age * {KEYS} END AS create_revision,
        CASE WHEN tombstone THEN 0 ELSE age + 1 END AS version,
        CASE WHEN is_worker AND NOT tombstone THEN n + 1 ELSE 0 END AS lease,
        tombstone, main AS time_ms, CASE WHEN tombstone THEN chr(0) || 'etcray' ELSE '' END AS author
    FROM numbered"""


def fill(store: HistoryStore, changes: int, value_bytes: int) -> None:
    """One change a millisecond, in parts of the size that a running history seals."""
    step = min(HISTORY_TAIL_ROWS_MAX, HISTORY_TAIL_BYTES_MAX // (value_bytes + 100))
    with duckdb.connect(config={"threads": 1}) as connection:
        for first in range(2, changes + 2, step):
            last = min(first + step - 1, changes + 1)
            rows = connection.sql(_ROWS, params={"first": first, "last": last, "size": value_bytes})
            store.append(HistoryBatch(first - 1, last, rows.to_arrow_table().cast(ROWS_SCHEMA), []))
            store.seal()


def _in_worker(pool: QueryPool, store: HistoryStore, sql: str) -> tuple[float, str]:
    def used() -> float:
        return sum(sum(psutil.Process(one).cpu_times()[:2]) for one in pool.process_ids())

    snapshot = store.snapshot()
    try:
        pool.run(Query("start", "SELECT 1", timeout_ms=600_000), snapshot, empty_sides())
        before = used()
        answer = pool.run(Query("timed", sql, timeout_ms=SECONDS_MAX * 1000), snapshot, empty_sides())
        return used() - before, answer.error_message or f"{answer.rows} rows"
    finally:
        snapshot.release()


def _in_stock_duckdb(parts: list[str]) -> tuple[float, str]:
    with duckdb.connect(config={"threads": 1}) as connection:
        before = time.process_time()
        rows = connection.sql(_SCAN.format(table=f"read_parquet({quoted_list(parts)})")).fetchall()
        return time.process_time() - before, f"{len(rows)} rows"


def _report(name: str, run: Callable[[], tuple[float, str]]) -> None:
    runs = [run()]
    while len(runs) < RUNS and sum(seconds for seconds, _ in runs) < REPEAT_SECONDS:
        runs.append(run())
    seconds, outcome = min(runs)
    print(f"{name:34} {seconds:8.2f} s  {outcome}", flush=True)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        store = HistoryStore.open(Path(directory), "1", Retention(), lambda: 0)
        pool = QueryPool(store.directory, workers=1, limits=QueryLimits(seconds=SECONDS_MAX))
        try:
            fill(store, int(sys.argv[1]), int(sys.argv[2]))
            last, status = store.position, store.status()
            print(f"{status.rows:,} changes in {status.parts} parts, {status.part_bytes:,} bytes", flush=True)
            _report("full scan in stock DuckDB", partial(_in_stock_duckdb, store.snapshot().parts))
            earlier, later = (f"make_timestamptz({ms * 1000})" for ms in (last - 2_000, last - 1_000))
            for name, sql in QUERIES.items():
                text = sql.format(last=last, before=last - 1, earlier=earlier, later=later)
                _report(name, partial(_in_worker, pool, store, text))
        finally:
            pool.close()
            store.close()


if __name__ == "__main__":
    main()
