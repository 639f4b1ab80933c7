"""Predictions, stored beside the measurements of a run. A file has this table only if it has predictions."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import duckdb

from etcray_bench.results.records import Prediction, canonical
from etcray_bench.results.store import opened

TABLE: Final = """
CREATE TABLE IF NOT EXISTS predictions (
    run_id INTEGER NOT NULL,
    variables JSON NOT NULL,        -- as in points; it may be a point that was not measured
    requests_per_second DOUBLE NOT NULL,
    latency_ms_p50 DOUBLE NOT NULL,
    bottleneck VARCHAR NOT NULL,
    extrapolated VARCHAR NOT NULL   -- what is outside of the fitted range; empty: nothing
)
"""


def write_predictions(path: Path, run_id: int, predictions: Sequence[Prediction]) -> None:
    """Store a run's predictions, replacing its earlier ones."""
    with opened(path, writing=True) as connection:
        connection.begin()
        connection.execute(TABLE)
        connection.execute("DELETE FROM predictions WHERE run_id = ?", [run_id])
        for one in predictions:
            figures = [one.requests_per_second, one.latency_ms["p50"]]
            row = [run_id, canonical(one.variables), *figures, one.bottleneck, one.extrapolated]
            connection.execute("INSERT INTO predictions VALUES (?, ?, ?, ?, ?, ?)", row)
        connection.commit()


def predictions_of(connection: duckdb.DuckDBPyConnection, run_id: int) -> tuple[Prediction, ...]:
    if ("predictions",) not in connection.execute("SHOW TABLES").fetchall():
        return ()
    rows = connection.execute(
        "SELECT * EXCLUDE (run_id) FROM predictions WHERE run_id = ? ORDER BY rowid", [run_id]
    ).fetchall()
    return tuple(
        Prediction(
            variables=json.loads(variables),
            requests_per_second=rate,
            latency_ms={"p50": p50},
            bottleneck=bottleneck,
            extrapolated=extrapolated,
        )
        for variables, rate, p50, bottleneck, extrapolated in rows
    )
