"""Reads a results file."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final, TypeVar

import duckdb
import msgspec

from etcray_bench.results.predictions import predictions_of
from etcray_bench.results.records import Environment, Plan, Point, Run, Sample
from etcray_bench.results.schema import RAFT_TABLES
from etcray_bench.results.store import ResultsError, opened

Record = TypeVar("Record")
LATENCY: Final = "latency_ms_"
"""The columns with this prefix form one field of a sample."""


def _of_sample(table: str, order: str) -> str:
    """SQL for a column that lists a sample's rows of that table."""
    ids = " AND ".join(f"each.{name} = samples.{name}" for name in ("run_id", "point_id", "repetition"))
    return f"ARRAY(SELECT each FROM {table} each WHERE {ids} ORDER BY {order}) AS {table}"


SAMPLES: Final = f"""
SELECT *, {_of_sample("roles", "role")}, {_of_sample("series", "at_seconds")},
       {_of_sample("events", "at_seconds, each.rowid")}, {_of_sample("figures", "name")}
FROM samples WHERE run_id = ? ORDER BY point_id, repetition
"""


def read_runs(path: Path, run_id: int | None = None) -> list[Run]:
    """All runs in the file, oldest first, or one of them. Raises ResultsError."""
    with opened(path) as connection:
        runs = [_run(connection, row) for row in _rows(connection, "SELECT * FROM runs ORDER BY run_id")]
    chosen = [run for run in runs if run_id in (None, run.run_id)]
    if run_id is not None and not chosen:
        known = ", ".join(f"{run.run_id} ({run.experiment})" for run in runs)
        raise ResultsError(f"{path} has no run {run_id}; there are {known or 'none'}")
    return chosen


def read_newest(path: Path) -> list[Run]:
    """For each experiment the newest run that has points, in the order in which they were begun."""
    newest = {run.experiment: run for run in read_runs(path) if run.points}
    return sorted(newest.values(), key=lambda run: run.run_id)


def parse_source(text: str) -> tuple[Path, int | None]:
    """Parse `FILE` or `FILE#RUN`."""
    name, mark, number = text.rpartition("#")
    if mark and number.isdecimal():
        return Path(name), int(number)
    return Path(text), None


def read_source(text: str) -> list[Run]:
    """The newest run of each experiment of a `FILE`, or the one run of a `FILE#RUN`."""
    path, run_id = parse_source(text)
    runs = read_newest(path) if run_id is None else read_runs(path, run_id)
    if not any(run.points for run in runs):
        raise ResultsError(f"{text} has no points that were measured")
    return runs


def _rows(connection: duckdb.DuckDBPyConnection, query: str, *run_id: int) -> list[dict[str, Any]]:
    cursor = connection.execute(query, run_id)
    names = [column[0] for column in cursor.description or ()]
    return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]


def _made(record: type[Record], row: dict[str, Any], **more: Any) -> Record:
    """Build a record from a row, ignoring columns that are not among its fields."""
    return msgspec.convert({**row, **more}, record, builtin_types=(bytes, datetime))


def _run(connection: duckdb.DuckDBPyConnection, row: dict[str, Any]) -> Run:
    samples: dict[int, list[Sample]] = {}
    conditions = _by_sample(connection, "conditions", row["run_id"])
    raft = {table: _by_sample(connection, table, row["run_id"]) for table in RAFT_TABLES}
    for each in _rows(connection, SAMPLES, row["run_id"]):
        key = each["point_id"], each["repetition"]
        each["conditions"] = json.loads(conditions[key][0]["conditions"]) if key in conditions else {}
        each.update({table: rows.get(key, ()) for table, rows in raft.items()})
        samples.setdefault(each["point_id"], []).append(_sample(each))
    points = _rows(connection, "SELECT * FROM points WHERE run_id = ? ORDER BY point_id", row["run_id"])
    return Run(
        run_id=row["run_id"],
        plan=Plan.decode(row["plan"]),
        environment=_made(Environment, row, versions=json.loads(row["versions"])),
        started_at=row["started_at"],
        finished_at=row["finished_at"],
        points=tuple(
            replace(
                _made(Point, point, variables=json.loads(point["variables"])),
                samples=tuple(samples.get(point["point_id"], ())),
            )
            for point in points
        ),
        predictions=predictions_of(connection, row["run_id"]),
    )


def _by_sample(
    connection: duckdb.DuckDBPyConnection, table: str, run_id: int
) -> dict[tuple[int, int], list[dict[str, Any]]]:
    """The rows of a table that older files lack, by point and repetition, in the order of their writing."""
    found: dict[tuple[int, int], list[dict[str, Any]]] = {}
    if (table,) in connection.execute("SHOW TABLES").fetchall():
        for row in _rows(connection, f"SELECT * FROM {table} WHERE run_id = ? ORDER BY rowid", run_id):
            found.setdefault((row["point_id"], row["repetition"]), []).append(row)
    return found


def _sample(row: dict[str, Any]) -> Sample:
    return _made(
        Sample,
        row,
        latency_ms={
            name.removeprefix(LATENCY): value
            for name, value in row.items()
            if name.startswith(LATENCY) and value is not None
        },
        roles={role["role"]: role for role in row["roles"]},
        figures={figure["name"]: figure["value"] for figure in row["figures"]},
    )
