"""Measures the history: its lag, its recovery time, and the effect of its queries on writes."""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import cycle, takewhile
from typing import Final

from etcray.client import Client, EtcrayError, Put
from etcray.support.processes import wait_until_gone
from etcray_bench.catalog.changes import TIMEOUT_SECONDS, Changes
from etcray_bench.catalog.probes import percentile
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment, Plot
from etcray_bench.experiments.trial import Trial
from etcray_bench.load import CheckFailedError
from etcray_bench.systems.etcray_system import EtcraySystem

PUTS_AT_ONCE: Final = 125
POLL_SECONDS: Final = 0.05
RETRY_SECONDS: Final = 0.05
GONE_SECONDS_MAX: Final = 10.0
ORDINARY: Final = ("SELECT author, op, count(*), avg(octet_length(value)) FROM history GROUP BY ALL",)
HOSTILE: Final = (
    "SELECT count(*) FROM range(1000000000) a, range(1000000000) b",
    "SELECT list(a || b) FROM range(100000000) t(a), range(10) u(b)",
    "SELECT * FROM history a, history b ORDER BY hash(a.key)",
    "WITH RECURSIVE t(a) AS (SELECT 1 UNION ALL SELECT a + 1 FROM t) SELECT max(a) FROM t",
    "SELECT list_transform(range(100000000), lambda x: repeat('y', 1000))",
    "WITH x AS (DELETE FROM history RETURNING *) SELECT * FROM x",
    "SELECT * FROM read_text('/etc/passwd')",
)
QUERIES: Final = {"none": (), "ordinary": ORDINARY, "hostile": HOSTILE}


def count_rows(client: Client) -> int:
    """The rows of the history, once it has caught up with the current revision."""
    counted: int = client.sql("SELECT count(*) FROM history", timeout=TIMEOUT_SECONDS).fetchall()[0][0]
    return counted


def _fill(trial: Trial) -> int:
    """Write the test data, and return the number of history rows."""
    with trial.system.client(TIMEOUT_SECONDS) as client:
        Changes(trial.point["changes"]).load(client)
        return count_rows(client)


def _querying(trial: Trial) -> Iterator[None]:
    """Sends the point's queries in turn during the load, and counts the outcomes."""
    _fill(trial)
    ended = threading.Event()

    def ask() -> None:
        for query in takewhile(lambda _: not ended.is_set(), cycle(QUERIES[trial.point["queries"]])):
            outcome = "queries_refused"
            with suppress(EtcrayError):
                trial.client.sql(query, stale=True, timeout=3.0)
                outcome = "queries_answered"
            trial.figures[outcome] = trial.figures.get(outcome, 0) + 1

    thread = threading.Thread(target=ask, name="queries")
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


HISTORY_QUERIES = Experiment(
    "history-queries",
    "How much do SQL queries slow down writes?",
    variables={"queries": list(QUERIES), "changes": 1_000_000, "clients": 64},
    quick={"queries": ["none", "ordinary"], "changes": 2_000, "clients": 16},
    in_turns="queries",
    options=lambda point: {"purpose": Changes(point["changes"]).purpose},
    setup=_querying,
    plots=[Plot("bars", x="clients", lines=("queries",)), Plot("percentiles", lines=("queries",))],
)


def _lag(trial: Trial) -> dict[str, float]:
    trial.client.put("lag/first", "put")
    count_rows(trial.client)  # let the history catch up first: its backlog is not lag
    committed: list[tuple[int, float]] = []
    ended, lags = threading.Event(), []

    def write() -> None:
        with trial.system.client() as client:
            while not ended.is_set():
                keys = range(len(committed) * PUTS_AT_ONCE, (len(committed) + 1) * PUTS_AT_ONCE)
                puts = [Put(f"lag/{key % 5_000}", "x" * 100) for key in keys]
                committed.append((client.txn().then(*puts).commit().revision, time.perf_counter()))
                ended.wait(max(0.0, begun + keys.stop / trial.point["puts_per_second"] - time.perf_counter()))

    writer = threading.Thread(target=write, name="writer")
    begun = time.perf_counter()
    writer.start()
    try:
        while (asked := time.perf_counter()) < begun + trial.seconds:
            seen = trial.client.sql("SELECT 1", stale=True).revision
            missing = [at for revision, at in list(committed) if revision > seen and at < asked]
            lags.append((asked - min(missing)) * 1e3 if missing else 0.0)
            time.sleep(POLL_SECONDS)
    finally:
        ended.set()
        writer.join()
    return {
        "lag_ms_p50": percentile(lags, 0.5),
        "lag_ms_p99": percentile(lags, 0.99),
        "written_per_second": len(committed) * PUTS_AT_ONCE / (time.perf_counter() - begun),
        "looks": len(lags),
    }


HISTORY_LAG = Experiment(
    "history-lag",
    "How far does the history lag the commits, at a steady rate of puts?",
    variables={"puts_per_second": [1_000, 5_000]},
    quick={"puts_per_second": 1_000},
    workload=None,
    measures=_lag,
    plots=[
        Plot("scaling", x="puts_per_second", y=f"lag_ms_{p}", y_label=f"{p} lag, ms") for p in ("p50", "p99")
    ],
    caption="The age of the oldest commit that a query with --stale does not see. Puts come 125 at a time.",
)


def _rebuild(trial: Trial) -> dict[str, float]:
    """Time the recovery with queries, because the status still lists the killed process for a moment."""
    if not isinstance(trial.system, EtcraySystem) or trial.settings.address:
        raise LaboratoryError("this experiment needs an etcray on this machine")
    held, history = _fill(trial), trial.system.status()["history"]
    if trial.point["files"] == "lost":
        shutil.rmtree(str(history["directory"]), ignore_errors=True)
    trial.system.kill("history")
    begun, found = time.perf_counter(), None
    wait_until_gone([history["process_id"]], GONE_SECONDS_MAX)
    while found is None:
        try:
            found = count_rows(trial.client)
        except EtcrayError as error:
            if time.perf_counter() - begun > TIMEOUT_SECONDS:
                raise LaboratoryError(f"the history did not restart: {error}") from error
            time.sleep(RETRY_SECONDS)
    away = time.perf_counter() - begun
    if found != held:
        raise CheckFailedError(f"the history had {held} rows, and has {found} after its restart")
    size = history["size_bytes"]
    return {"away_seconds": away, "rows_per_second": held / away, "history_bytes_per_change": size / held}


HISTORY_REBUILD = Experiment(
    "history-rebuild",
    "How long is the history unavailable after its process is killed, with and without its files?",
    variables={"changes": 1_000_000, "files": ["kept", "lost"]},
    quick={"changes": 2_000},
    in_turns="files",
    # No load may share the cluster: the compaction after it removes the revisions that a rebuild needs.
    options=lambda point: {"purpose": f"rebuilding {Changes(point['changes']).purpose}"},
    workload=None,
    measures=_rebuild,
    plots=[
        Plot("bars", x="changes", lines=("files",), y="away_seconds", y_label="seconds without a history")
    ],
    caption="Time until a query returns all revisions. Lost files are rebuilt from the members.",
)
