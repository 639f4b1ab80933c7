"""The manual's ten questions in a query worker, beside plain DuckDB on one Parquet file of the same rows."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import duckdb
import pyarrow as pa

from etcray_bench.catalog.query_costs import QUERIES, cheapest, fill, in_worker, opened
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.results.records import Sample
from etcray_bench.results.store import now
from etcray_bench.systems.spec import ETCRAY
from etcray_storage.history import HistoryBatch, HistoryStore
from etcray_storage.history.parts import quoted_list
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.protocol.limits import HISTORY_ROW_GROUP_ROWS

_COPY: Final = """SELECT key_text AS key, decode(value) AS value, main, version, create_revision, tombstone,
    tombstone AND author <> '' AS expired, make_timestamptz(time_ms * 1000) AS time FROM read_parquet({})"""
_VERSIONS: Final = "(SELECT *, lag(value) OVER (ORDER BY main) AS previous FROM rows WHERE key = '{}')"
_OF_JOB: Final = _VERSIONS.format("/jobs/17/state")
_WITH_PREVIOUS: Final = """(SELECT *, lag(value) OVER (PARTITION BY key ORDER BY main) AS previous
    FROM rows WHERE key IN (SELECT key FROM rows WHERE expired))"""

_PLAIN: Final = {
    "1": f"SELECT main, time, tombstone, previous, value FROM {_OF_JOB} ORDER BY main",
    "2": """SELECT key, arg_max(value, main), max(main) FROM rows WHERE time <= {earlier}
        AND key LIKE '/jobs/%' GROUP BY key HAVING NOT arg_max(tombstone, main) ORDER BY key""",
    "3": """SELECT key, arg_max(value, main) FILTER (time <= {earlier}), arg_max(value, main) FROM rows
        WHERE time <= {later} AND key IN (SELECT key FROM rows WHERE time > {earlier} AND time <= {later})
        GROUP BY key ORDER BY key""",
    "4": """SELECT key, count(*), max(time), bool_or(main IN (SELECT max(main) FROM rows GROUP BY key))
        FROM rows WHERE (try_cast(value AS JSON)->>'on') = 'w2' GROUP BY key ORDER BY key""",
    "5": """SELECT split_part(key, '/', 2), count(*) FILTER (NOT gone), sum(size), sum(writes)
        FROM (SELECT key, count(*) AS writes, arg_max(strlen(value), main) AS size,
                  arg_max(tombstone, main) AS gone FROM rows GROUP BY key) GROUP BY 1 ORDER BY 4 DESC""",
    "6": f"""SELECT main, list_filter(json_keys(value), lambda name: (value->>name) <> (previous->>name))
        FROM {_OF_JOB} WHERE version > 1 ORDER BY main""",
    "7": f"SELECT key, time, previous FROM {_WITH_PREVIOUS} WHERE expired ORDER BY main",
    "8": """SELECT key, created, gone.time - created AS duration, writes FROM (FROM rows WHERE tombstone) gone
        ASOF JOIN (SELECT key, create_revision AS main, min(time) AS created, max(version) AS writes FROM rows
                   WHERE NOT tombstone GROUP BY ALL) USING (key, main) ORDER BY duration, key""",
    "9": """PIVOT (SELECT key, value->>'state' AS state FROM rows WHERE key LIKE '/jobs/%/state')
        ON state USING count(*) ORDER BY key""",
    "10": f"""SELECT time, value->>'$.spec.replicas' AS replicas
        FROM {_VERSIONS.format("/registry/deployments/shop/web")}
        WHERE replicas <> (previous->>'$.spec.replicas') ORDER BY main""",
}
"""What somebody would write who knows the keys and the form of the values."""

_PREVIOUS: Final = (
    "SELECT mod_revision, previous_value_text FROM history_with_previous WHERE mod_revision > {first}",
    """SELECT new.main, old.value FROM rows new LEFT JOIN rows old
        ON old.key = new.key AND old.create_revision = new.create_revision AND old.version = new.version - 1
        WHERE new.main > {first}""",
)
_NEWEST_ROWS: Final = {"previous 9500": 9_500, "previous 10500": 10_500}

PAIRS: Final = {
    **{
        number: (next(sql for name, sql in QUERIES.items() if name.startswith(f"{number} ")), plain)
        for number, plain in _PLAIN.items()
    },
    "by time": (
        "SELECT key_text, op FROM history WHERE committed_at > {earlier}",
        "SELECT key, tombstone FROM rows WHERE time > {earlier}",
    ),
    "by revision": (
        "SELECT key_text, op FROM history WHERE mod_revision > {first}",
        "SELECT key, tombstone FROM rows WHERE main > {first}",
    ),
    **dict.fromkeys(_NEWEST_ROWS, _PREVIOUS),
}
"""Each question for etcray, and for plain DuckDB."""


def _write(store: HistoryStore, changes: int, large_mb: int, file: Path) -> None:
    fill(store, changes, 250, keys_per_worker=10, life=5)
    for number in range(large_mb):
        main, value = store.position + 1, Random(number).randbytes(500).hex().encode() * 1_000
        row = (main, 0, b"/blobs/%d" % number, value, main, 1, 0, False, main, "")
        store.append(HistoryBatch(main - 1, main, pa.table([[one] for one in row], schema=ROWS_SCHEMA), []))
    store.seal()
    with duckdb.connect(config={"threads": 1}) as connection:
        rows = connection.sql(_COPY.format(quoted_list(store.snapshot().parts)))
        rows.write_parquet(str(file), compression="zstd", row_group_size=HISTORY_ROW_GROUP_ROWS)


def _in_plain_duckdb(file: Path, sql: str) -> tuple[float, pa.Table]:
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.execute(f"CREATE VIEW rows AS FROM read_parquet({quoted_list([str(file)])})")
        before = time.process_time()
        rows = connection.sql(sql).to_arrow_table()
        return time.process_time() - before, rows


class TenQuestions(Experiment):
    name = "ten-questions"
    question = "What do the manual's ten questions cost, compared with plain DuckDB on one Parquet file?"
    variables = (
        Variable("changes", (200_000, 2_000_000), quick=(20_000,)),
        Variable("large_mb", (0, 40), quick=(1,)),
        Variable("query", tuple(PAIRS), quick=("by time",)),
    )
    plots = (Plot("bars", x="query", lines=("changes", "large_mb"), y="times_plain"),)
    seconds = 2.0
    measures_alone = True
    caption = (
        "Both use one thread. The history is that of query-cost, but a tenth of the keys are workers, and "
        "every fifth change of a worker is an expiry. `large_mb` values of 1 MB lie under another prefix."
    )

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        changes, large_mb, name = int(point["changes"]), int(point["large_mb"]), str(point["query"])
        directory, started_at = settings.directory / f"questions-{changes}-{large_mb}", now()
        file = directory.with_suffix(".parquet")
        earlier, later = (f"make_timestamptz({(changes - ms) * 1000})" for ms in (2_000, 1_000))
        first = changes + 1 - _NEWEST_ROWS.get(name, 2_001)
        ours, plain = (one.format(earlier=earlier, later=later, first=first) for one in PAIRS[name])
        with opened(directory) as (store, pool):
            if store.position <= changes:  # it stays for the other queries
                tell(f"writing {changes:,} changes")
                _write(store, changes, large_mb, file)
            seconds, rows = cheapest(partial(in_worker, store, pool, ours), settings)
        plain_seconds, plain_rows = cheapest(partial(_in_plain_duckdb, file, plain), settings)
        if len(rows) != len(plain_rows):
            raise LaboratoryError(f"question {name} has {len(rows)} rows, but {len(plain_rows)} in DuckDB")
        figures = {
            "cpu_seconds": seconds,
            "plain_cpu_seconds": plain_seconds,
            "times_plain": seconds / plain_seconds,
            "rows": len(rows),
        }
        return Sample(system=ETCRAY, started_at=started_at, seconds=seconds, figures=figures)
