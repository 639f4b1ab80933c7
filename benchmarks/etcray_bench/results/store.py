"""Writing a results file: begin or resume a run, add a point, end the run."""

from __future__ import annotations

import json
import time
from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

import duckdb
import msgspec

from etcray_bench.errors import LaboratoryError
from etcray_bench.results.records import Environment, Plan, Point, Sample, Variables, canonical
from etcray_bench.results.schema import RAFT_TABLES, SCHEMA_VERSION, STEPS
from etcray_storage.files import urls

LOCK_SECONDS_MAX: Final = 15.0
"""How long to wait for another process to close the file."""

STORED: Final = """
SELECT variables::VARCHAR, point_id, count(repetition), error != ''
FROM points LEFT JOIN samples USING (run_id, point_id) WHERE run_id = ? GROUP BY ALL
"""

_SAME_PLAN: Final = """json_merge_patch(plan, '{"command":null}') = json_merge_patch(?, '{"command":null}')"""


class ResultsError(LaboratoryError):
    """A results file cannot be used. The message says what to do."""


def now() -> datetime:
    """The current time as it is stored: UTC, without a zone."""
    return datetime.now(UTC).replace(tzinfo=None)


@contextmanager
def opened(path: Path, *, writing: bool = False) -> Generator[duckdb.DuckDBPyConnection]:
    """Open the file briefly. With `writing`, a missing file is created, and an older one is upgraded. Raises
    ResultsError."""
    if not writing and not path.exists():
        raise ResultsError(f"there is no results file {path}. `etcray experiment run` creates one")
    connection = _connect(path, writing)
    try:
        _check_version(connection, path, writing)
        yield connection
    finally:
        connection.close()


def _connect(path: Path, writing: bool) -> duckdb.DuckDBPyConnection:
    if urls.scheme_of(str(path)):
        raise ResultsError("results are kept in a local file, not at a URL")
    deadline = time.monotonic() + LOCK_SECONDS_MAX
    while True:
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            return duckdb.connect(str(path), read_only=not writing)
        except duckdb.Error as error:
            text = str(error).lower()
            if ("lock" in text or "already attached" in text) and time.monotonic() < deadline:
                time.sleep(0.1)
                continue
            raise ResultsError(f"{path} cannot be opened: {str(error).splitlines()[0]}") from error
        except OSError as error:
            raise ResultsError(f"{path} cannot be created: {error.strerror}") from error


def _check_version(connection: duckdb.DuckDBPyConnection, path: Path, writing: bool) -> None:
    tables = {row[0] for row in connection.execute("SHOW TABLES").fetchall()}
    if not tables and writing:
        _upgrade(connection, 0)
        return
    if "schema_version" not in tables:
        raise ResultsError(f"{path} is a DuckDB file, but not a results file. Choose another --results")
    (version,) = connection.execute("SELECT version FROM schema_version").fetchone() or (0,)
    if version > SCHEMA_VERSION:
        raise ResultsError(
            f"{path} has schema version {version}, and this etcray reads {SCHEMA_VERSION}. Use a newer "
            "etcray, or another --results"
        )
    if version < SCHEMA_VERSION and writing:
        _upgrade(connection, version)


def _upgrade(connection: duckdb.DuckDBPyConnection, version: int) -> None:
    connection.begin()
    connection.execute("".join(STEPS[version:]))
    connection.commit()


class Stored(NamedTuple):
    point_id: int
    samples: int = 0
    has_failed: bool = False


@dataclass
class ResultsWriter:
    """One run in one file. Made by `begin`."""

    path: Path
    run_id: int
    is_resumed: bool
    left_behind: int | None = None
    """A run of the same plan that was not finished, and is not resumed: the source has changed."""
    done: dict[str, Stored] = field(default_factory=dict)
    """The points that the run has begun, by their canonical variables."""

    @classmethod
    def begin(cls, path: Path, plan: Plan, environment: Environment, *, fresh: bool = False) -> ResultsWriter:
        """Resume the newest unfinished run of this plan, commit and versions, which include the digest of the
        code. If there is none, or with `fresh`, begin a new one."""
        with opened(path, writing=True) as connection:
            if not fresh:
                found = connection.execute(
                    f"SELECT run_id FROM runs WHERE {_SAME_PLAN} AND commit = ? AND finished_at IS NULL "
                    "AND versions::VARCHAR = ? ORDER BY run_id DESC LIMIT 1",
                    [plan.encode(), environment.commit, json.dumps(dict(environment.versions))],
                ).fetchone()
                if found is not None:
                    rows = connection.execute(STORED, [found[0]]).fetchall()
                    done = {canonical(json.loads(row[0])): Stored(*row[1:]) for row in rows}
                    return cls(path, int(found[0]), is_resumed=True, done=done)
                older = connection.execute(
                    f"SELECT max(run_id) FROM runs WHERE {_SAME_PLAN} AND finished_at IS NULL",
                    [plan.encode()],
                ).fetchone()
            connection.begin()
            (run_id,) = _one(connection, "SELECT coalesce(max(run_id), 0) + 1 FROM runs")
            _insert_run(connection, run_id, plan, environment)
            connection.commit()
        left_behind = None if fresh or older is None else older[0]
        return cls(path, run_id, is_resumed=False, left_behind=left_behind)

    def lacks(self, variables: Variables, repetition: int) -> bool:
        """Whether this repetition, counted from 0, is still to be measured."""
        stored = self.done.get(canonical(variables))
        return stored is None or (not stored.has_failed and stored.samples <= repetition)

    def add_points(self, points: Iterable[Point]) -> None:
        """Store the points in one transaction. Samples of a point that the run already has are appended to
        it."""
        done = dict(self.done)
        with opened(self.path, writing=True) as connection:
            connection.begin()
            for point in points:
                key = canonical(point.variables)
                done[key] = self._add_point(connection, done.get(key), point)
            connection.commit()
        self.done = done

    def finish(self) -> None:
        with opened(self.path, writing=True) as connection:
            connection.execute("UPDATE runs SET finished_at = ? WHERE run_id = ?", [now(), self.run_id])

    def _add_point(
        self, connection: duckdb.DuckDBPyConnection, stored: Stored | None, point: Point
    ) -> Stored:
        if stored is None:
            query = f"SELECT coalesce(max(point_id), -1) + 1 FROM points WHERE run_id = {self.run_id}"
            stored = Stored(*_one(connection, query))
            row = {**_fields(point), "variables": canonical(point.variables)}
            _insert(connection, "points", [{"run_id": self.run_id, "point_id": stored.point_id, **row}])
        else:
            connection.execute(
                "UPDATE points SET error = ?, finished_at = ? WHERE run_id = ? AND point_id = ?",
                [point.error, point.finished_at, self.run_id, stored.point_id],
            )
        for repetition, sample in enumerate(point.samples, stored.samples):
            ids = {"run_id": self.run_id, "point_id": stored.point_id, "repetition": repetition}
            _insert_sample(connection, ids, sample)
            connection.execute(
                "UPDATE runs SET ray_nodes = greatest(ray_nodes, ?) WHERE run_id = ?",
                [sample.conditions.get("ray_nodes", 1), self.run_id],
            )
        return Stored(stored.point_id, stored.samples + len(point.samples), bool(point.error))


def _insert_run(
    connection: duckdb.DuckDBPyConnection, run_id: int, plan: Plan, environment: Environment
) -> None:
    row = {
        "run_id": run_id,
        "experiment": plan.experiment,
        "plan": plan.encode(),
        "started_at": now(),
        **_fields(environment),
        "versions": json.dumps(dict(environment.versions)),
    }
    _insert(connection, "runs", [row])


def _insert_sample(connection: duckdb.DuckDBPyConnection, ids: dict[str, int], sample: Sample) -> None:
    latency = {f"latency_ms_{share}": value for share, value in sample.latency_ms.items()}
    row = {**ids, **_fields(sample), **latency}
    del row["verified_keys"]
    _insert(connection, "samples", [row])
    roles = [{**ids, "role": role, **_fields(use)} for role, use in sample.roles.items()]
    _insert(connection, "roles", roles)
    _insert(connection, "series", [{**ids, **_fields(each)} for each in sample.series])
    events = [{**ids, **_fields(each), "members": list(each.members)} for each in sample.events]
    _insert(connection, "events", events)
    for table in RAFT_TABLES:
        _insert_many(connection, table, [{**ids, **_fields(each)} for each in getattr(sample, table)])
    figures = [{**ids, "name": name, "value": value} for name, value in sample.figures.items()]
    _insert(connection, "figures", figures)
    _insert(connection, "conditions", [{**ids, "conditions": json.dumps(dict(sample.conditions))}])


def _fields(record: Any) -> dict[str, Any]:
    """The record's scalar fields, which are columns. Collections have tables of their own."""
    found = {name: getattr(record, name) for name in record.__dataclass_fields__}
    return {name: value for name, value in found.items() if not isinstance(value, tuple | dict)}


def _insert(connection: duckdb.DuckDBPyConnection, table: str, rows: Sequence[dict[str, Any]]) -> None:
    """Insert all rows in one statement, since each statement costs about a millisecond."""
    if rows:
        each = f"({', '.join('?' * len(rows[0]))})"
        values = [value for row in rows for value in row.values()]
        columns = ", ".join(rows[0])
        connection.execute(f"INSERT INTO {table} ({columns}) VALUES {', '.join([each] * len(rows))}", values)


def _insert_many(connection: duckdb.DuckDBPyConnection, table: str, rows: Sequence[dict[str, Any]]) -> None:
    """Pass each column as one JSON text, which is far faster for a trace than a parameter for each value."""
    if rows:
        columns = [msgspec.json.encode([row[name] for row in rows]).decode() for name in rows[0]]
        values = ", ".join(["unnest(?::JSON::VARCHAR[])"] * len(columns))
        connection.execute(f"INSERT INTO {table} ({', '.join(rows[0])}) SELECT {values}", columns)


def _one(connection: duckdb.DuckDBPyConnection, query: str) -> tuple[int]:
    found = connection.execute(query).fetchone()
    assert found is not None, f"no row for {query}"
    return (int(found[0]),)
