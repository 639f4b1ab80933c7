"""The cost of one query: by the size of the history, of Kubernetes objects, and by protocol."""

from __future__ import annotations

import base64
import http.client
import json
import tempfile
import time
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager
from functools import cache, partial
from pathlib import Path
from statistics import median
from typing import Final

import duckdb
import psutil
import pyarrow as pa

from etcray_bench import busy_cluster
from etcray_bench.errors import LaboratoryError
from etcray_bench.etcd import free_ports
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.experiments.trial import Trial
from etcray_bench.results.records import Sample
from etcray_bench.results.store import now
from etcray_bench.systems.spec import ETCRAY
from etcray_storage.history import HistoryBatch, HistoryStore, Retention
from etcray_storage.history.parts import quoted_list
from etcray_storage.history.rows import ROWS_SCHEMA, empty_sides
from etcray_storage.protocol.limits import HISTORY_TAIL_BYTES_MAX, HISTORY_TAIL_ROWS_MAX
from etcray_storage.query.limits import SECONDS_MAX, QueryLimits
from etcray_storage.query.messages import Query
from etcray_storage.query.workers.pool import QueryPool

KEYS: Final = 10_000
RUNS: Final = 5
"""A query is repeated this often, or until it has used the measured time. The cheapest run counts."""
STOCK: Final = "full scan in stock DuckDB"
OBJECT_KEYS: Final = 100
OBJECT_VERSIONS: Final = 100
PORT_KEYS: Final = 1_000
PAIRS: Final = 60
WARM_UP_PAIRS: Final = 5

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
            n % $keys_per_worker = 0 AS is_worker,
            CASE WHEN is_worker THEN turn % $life ELSE turn END AS age,
            is_worker AND age = $life - 1 AS tombstone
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


def fill(
    store: HistoryStore, changes: int, value_bytes: int, *, keys_per_worker: int = 100, life: int = 50
) -> None:
    """Write one change for each millisecond, in parts of the size that a running history seals. A
    worker's key expires with the last of its `life` changes."""
    shape = {"size": value_bytes, "keys_per_worker": keys_per_worker, "life": life}
    step = min(HISTORY_TAIL_ROWS_MAX, HISTORY_TAIL_BYTES_MAX // (value_bytes + 100))
    with duckdb.connect(config={"threads": 1}) as connection:
        for first in range(2, changes + 2, step):
            last = min(first + step - 1, changes + 1)
            rows = connection.sql(_ROWS, params={"first": first, "last": last, **shape})
            store.append(HistoryBatch(first - 1, last, rows.to_arrow_table().cast(ROWS_SCHEMA), []))
            store.seal()


@contextmanager
def opened(directory: Path) -> Generator[tuple[HistoryStore, QueryPool]]:
    with (
        closing(HistoryStore.open(directory, "1", Retention(), lambda: 0)) as store,
        closing(QueryPool(directory, workers=1, limits=QueryLimits(seconds=SECONDS_MAX))) as pool,
    ):
        yield store, pool


def in_worker(store: HistoryStore, pool: QueryPool, sql: str) -> tuple[float, pa.Table]:
    """The worker's CPU seconds, and the result."""

    def used() -> float:
        return sum(sum(psutil.Process(one).cpu_times()[:2]) for one in pool.process_ids())

    snapshot = store.snapshot()
    try:
        pool.run(Query("start", "SELECT 1", timeout_ms=600_000), snapshot, empty_sides())
        before = used()
        answer = pool.run(Query("timed", sql, timeout_ms=SECONDS_MAX * 1000), snapshot, empty_sides())
    finally:
        snapshot.release()
    if answer.error_code:
        raise LaboratoryError(answer.error_message)
    return used() - before, pa.ipc.open_stream(answer.arrow).read_all()


def _in_stock_duckdb(parts: list[str]) -> tuple[float, pa.Table]:
    with duckdb.connect(config={"threads": 1}) as connection:
        before = time.process_time()
        rows = connection.sql(_SCAN.format(table=f"read_parquet({quoted_list(parts)})")).to_arrow_table()
        return time.process_time() - before, rows


def cheapest(run: Callable[[], tuple[float, pa.Table]], settings: Settings) -> tuple[float, pa.Table]:
    runs = [run()]
    while len(runs) < RUNS and sum(seconds for seconds, _ in runs) < settings.seconds:
        runs.append(run())
    return min(runs, key=lambda one: one[0])


class QueryCost(Experiment):
    name = "query-cost"
    question = "How does the CPU time of a query grow with the history?"
    variables = (
        Variable("changes", (500_000,), quick=(20_000,)),
        Variable("value_bytes", (250,)),
        Variable("query", (STOCK, *QUERIES), quick=(STOCK, "full scan")),
    )
    plots = (Plot("bars", x="query", lines=("changes",), y="cpu_seconds"),)
    seconds = 3.0
    measures_alone = True
    caption = (
        f"One worker with the default memory limit. {KEYS:,} keys are written in turn: one is a Deployment, "
        "a hundredth are workers whose leases expire now and then, and the others are jobs."
    )

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        changes, size, started_at = int(point["changes"]), int(point["value_bytes"]), now()
        with opened(settings.directory / f"history-{changes}-{size}") as (store, pool):
            if store.position <= changes:  # it stays for the other queries
                tell(f"writing {changes:,} changes")
                fill(store, changes, size)
            last = store.position
            earlier, later = (f"make_timestamptz({ms * 1000})" for ms in (last - 2_000, last - 1_000))
            if point["query"] == STOCK:
                run = partial(_in_stock_duckdb, store.snapshot().parts)
            else:
                sql = QUERIES[str(point["query"])].format(
                    last=last, before=last - 1, earlier=earlier, later=later
                )
                run = partial(in_worker, store, pool, sql)
            seconds, rows = cheapest(run, settings)
        figures = {"cpu_seconds": seconds, "rows": rows.num_rows}
        return Sample(system=ETCRAY, started_at=started_at, seconds=seconds, figures=figures)


_RECENT: Final = f"make_timestamptz({(busy_cluster.END_MS - 15 * 60_000) * 1000})"
_MANAGERS: Final = "SELECT committed_at, name, field_manager FROM kubernetes_history"
TIMELINE_QUERIES: Final = {
    "last 15 minutes of a namespace": f"FROM change_log({_RECENT}, namespaces := 'team7', resume := '{{}}')",
    "all changes by helm": "FROM change_log(managers := 'helm', resume := '{}')",
    "newest 5,000 by the autoscaler": "FROM change_log(managers := 'autoscaler', resume := '{}')",
    "a misspelled manager": f"FROM change_log({_RECENT}, managers := 'hlem', resume := '{{}}')",
    "kubernetes_history: newest 20": f"{_MANAGERS} {_NEWEST} 20",
    "kubernetes_history: newest 20 by helm": f"{_MANAGERS} WHERE field_manager = 'helm' {_NEWEST} 20",
}


def _in_steps(store: HistoryStore, pool: QueryPool, sql: str) -> dict[str, float]:
    """Resume the query until it ends, as `etcray log` does."""
    figures, resume, begun = {"cpu_seconds": 0.0, "rows": 0.0, "steps": 0.0}, "", time.perf_counter()
    while resume or not figures["steps"]:
        seconds, table = in_worker(store, pool, sql.format(resume))
        rows = table.to_pylist()
        figures["cpu_seconds"] += seconds
        figures["rows"] += sum(row.get("entry", "change") == "change" for row in rows)
        figures["steps"] += 1
        resume = next((row["note"] for row in rows if row.get("entry") == "more"), "")
    return {**figures, "elapsed_seconds": time.perf_counter() - begun}


class TimelineCost(Experiment):
    name = "timeline-cost"
    question = "How long does a search of a busy Kubernetes cluster's changes take?"
    variables = (
        Variable("changes", (1_000_000,), quick=(10_000,)),
        Variable("query", tuple(TIMELINE_QUERIES), quick=("all changes by helm",)),
    )
    plots = (Plot("bars", x="query", lines=("changes",), y="cpu_seconds"),)
    measures_alone = True
    caption = (
        f"One running worker with the default memory limit. {busy_cluster.OBJECTS:,} Deployments of 10 kB in "
        f"{busy_cluster.NAMESPACES} namespaces change for a day: 95 % in their status, and 0.1 % by helm."
    )

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        changes, started_at = int(point["changes"]), now()
        with opened(settings.directory / f"busy-cluster-{changes}") as (store, pool):
            if store.position <= changes:  # it stays for the other queries
                tell(f"writing {changes:,} changes")
                busy_cluster.fill(store, changes)
            in_worker(store, pool, "SELECT max(committed_at) FROM history")  # the store reads its times once
            figures = _in_steps(store, pool, TIMELINE_QUERIES[str(point["query"])])
        return Sample(
            system=ETCRAY, started_at=started_at, seconds=figures["elapsed_seconds"], figures=figures
        )


class KubernetesDecoding(Experiment):
    name = "kubernetes-decoding"
    question = "How many Kubernetes objects does one query decode in a second of CPU?"
    variables = (Variable("file", ("tests/storage/kubernetes/recorded.jsonl",), others=True),)
    plots = (Plot("bars", x="file", y="objects_per_second"),)
    measures_alone = True
    caption = "The largest object of the recording. Reading the rows and parsing the JSON are included."

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        records, started_at = map(json.loads, Path(str(point["file"])).read_text().splitlines()), now()
        value = max((base64.b64decode(record["value"] or "") for record in records), key=len)
        keys = [b"/registry/deployments/shop/web%d" % number for number in range(OBJECT_KEYS)]
        with (
            tempfile.TemporaryDirectory(dir=settings.directory) as folder,
            opened(Path(folder)) as (store, pool),
        ):
            for version in range(1, OBJECT_VERSIONS + 1):
                rows = [
                    (version + 1, sub, key, value, 2, version, 0, False, version, "")
                    for sub, key in enumerate(keys)
                ]
                table = pa.table(list(map(list, zip(*rows, strict=True))), schema=ROWS_SCHEMA)
                store.append(HistoryBatch(version, version + 1, table, []))
            store.seal()
            sql = "SELECT count(value_json->>'$.spec.replicas') FROM history"
            seconds, counted = cheapest(partial(in_worker, store, pool, sql), settings)
        if (objects := counted[0][0].as_py()) != OBJECT_KEYS * OBJECT_VERSIONS:
            raise LaboratoryError(f"only {objects} objects were decoded: the largest must be a Deployment")
        figures, conditions = {"objects_per_second": objects / seconds}, {"value_bytes": len(value)}
        return Sample(
            system=ETCRAY, started_at=started_at, seconds=seconds, figures=figures, conditions=conditions
        )


@cache
def _sql_address() -> str:
    return f"127.0.0.1:{free_ports(1)[0]}"


def _by_protocol(trial: Trial) -> dict[str, float]:
    try:
        import psycopg
    except ImportError as error:
        raise LaboratoryError("this experiment needs psycopg: pip install 'psycopg[binary]'") from error
    sql = f"SELECT key_text, value_text, mod_revision, committed_at FROM history LIMIT {trial.point['rows']}"
    sql = sql if trial.point["rows"] else "SELECT 1"
    host, _, port = trial.point["listen_sql"].rpartition(":")
    with (
        psycopg.connect(host=host, port=port, autocommit=True, prepare_threshold=None) as postgres,
        closing(http.client.HTTPConnection(trial.system.endpoints[0])) as web,
    ):

        def over_http() -> object:
            web.request("POST", "/sql", json.dumps({"query": sql}))
            return json.load(web.getresponse())["rows"]

        ways: dict[str, Callable[[], object]] = {
            "http_ms": over_http,
            "port_ms": lambda: postgres.execute(sql.encode()).fetchall(),
        }
        times: dict[str, list[float]] = {name: [] for name in ways}
        for pair in range(WARM_UP_PAIRS + PAIRS):
            for name in sorted(ways, reverse=bool(pair % 2)):
                begun = time.perf_counter()
                ways[name]()
                if pair >= WARM_UP_PAIRS:
                    times[name].append((time.perf_counter() - begun) * 1000)
    times["added_ms"] = [b - a for a, b in zip(times["http_ms"], times["port_ms"], strict=True)]
    return {name: median(each) for name, each in times.items()}


POSTGRES_LATENCY = Experiment(
    "postgres-latency",
    "What does the PostgreSQL port add to a query, compared with POST /sql?",
    variables={"rows": [0, 100, PORT_KEYS]},
    quick={"rows": 0},
    options=lambda point: {"members": 1, "preload_keys": PORT_KEYS, "listen_sql": _sql_address()},
    workload=None,
    measures=_by_protocol,
    plots=[Plot("bars", x="rows", y="added_ms")],
    caption="0 rows is `SELECT 1`. Both ways ask alternately over open connections; the figures are medians.",
)
