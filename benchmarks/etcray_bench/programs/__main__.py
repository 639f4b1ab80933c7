"""The command line of the demonstrations."""

from __future__ import annotations

import asyncio
import os
import resource
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Final

import typer

from etcray import Cluster
from etcray_bench import failures
from etcray_bench.load.loops import run_loop
from etcray_bench.programs import (
    adders,
    busy,
    cached_reads,
    calls,
    crawler,
    kills,
    maps,
    queues,
    require,
    sessions,
    tasks,
    vectors,
    waiters,
)

SPARE_FILES: Final = 500
"""File descriptors that a process needs besides those of the sessions."""

app = typer.Typer(add_completion=False, no_args_is_help=True, pretty_exceptions_enable=False)


@contextmanager
def _cluster(gateways: int = 1) -> Iterator[tuple[Cluster, Path]]:
    # In the working directory: /tmp is often in memory, where syncing costs nothing.
    with (
        failures.Watch(),
        tempfile.TemporaryDirectory(prefix=".etcray-programs-", dir=".") as directory,
        Cluster.launch(
            3, gateways, name=f"programs-{os.getpid()}", data_dir=directory, listen="127.0.0.1:0"
        ) as cluster,
    ):
        try:
            yield cluster, Path(directory).absolute()
        finally:
            cluster.stop(accept_data_loss=True)


@app.command(name="kills")
def run_kills(
    items: int = 100_000,
    count: int = typer.Option(20, "--kills"),
    only: str = typer.Option("", help="map or queue."),
) -> None:
    """Run items through map, then through a queue, while driver, workers, gateway and leader are killed."""
    if only not in ("", *kills.KINDS):
        raise typer.BadParameter("--only is map or queue")
    with _cluster() as (cluster, directory):
        for kind in (only,) if only else kills.KINDS:
            print(kills.run(cluster, directory, kind, items, count), flush=True)


@app.command(name="waiters")
def run_waiters(count: int = typer.Option(2_500, "--waiters"), permits: int = 3, ttl: int = 5) -> None:
    """Queue up waiters for a semaphore, kill a holder, and serve them all."""
    with _cluster() as (cluster, _):
        report = asyncio.run(waiters.run(cluster.endpoints, count, permits, ttl))
    print(report)
    require(report.returned_seconds <= ttl + 1, "the dead holder's permit took longer than its TTL plus 1 s")


def _checkout(path: Path | None) -> Path | None:
    if path is not None and not (path / "actors" / "etcray").is_dir():
        raise typer.BadParameter(f"{path} is no checkout of etcray")
    return path


_BEFORE: Final = typer.Option(
    None, callback=_checkout, help="A checkout of another version, to measure its client too."
)


@app.command(name="crawler")
def run_crawler(
    pages: int = typer.Option(400, min=1), turns: int = typer.Option(3, min=1), before: Path | None = _BEFORE
) -> None:
    """Measure a crawler with a queue and a semaphore, in turns with the same crawler on an actor."""
    with _cluster() as (cluster, _):
        for line in crawler.compare(cluster, pages, turns, before):
            print(line, flush=True)


@app.command(name="tasks")
def run_tasks(
    count: int = typer.Option(1_000, "--tasks", min=1),
    turns: int = typer.Option(3, min=1),
    before: Path | None = _BEFORE,
) -> None:
    """Measure short tasks that are given a client, in turns with tasks that are given an actor."""
    with _cluster() as (cluster, _):
        for line in tasks.compare(cluster, count, turns, before):
            print(line, flush=True)


@app.command(name="calls")
def run_calls(
    callers: int = typer.Option(64, min=1),
    seconds: float = typer.Option(2, min=0.1, help="Of each measurement."),
    turns: int = typer.Option(3, min=1),
    before: Annotated[
        Path | None,
        typer.Option(callback=_checkout, help="A checkout of another version, which gets its own cluster."),
    ] = None,
) -> None:
    """Measure plain puts and gets of asyncio tasks that share a client."""
    for line in calls.compare(callers, seconds, turns, before):
        print(line, flush=True)


@app.command(name="soak")
def run_soak(count: int = typer.Option(100_000, "--tasks", min=tasks.SAMPLES)) -> None:
    """Count sockets, threads and leases while short tasks use counters, queues, locks and dictionaries."""
    with _cluster() as (cluster, _):
        for line in tasks.soak(cluster, count):
            print(line, flush=True)


@app.command(name="adders")
def run_adders(
    count: int = typer.Option(500, "--adders", min=1), killed: int = typer.Option(10, "--kills", min=0)
) -> None:
    """Add to one counter from many clients, while leaders and gateways are killed."""
    with _cluster() as (cluster, _):
        print(asyncio.run(adders.run(cluster, count, killed)))


@app.command(name="queues")
def run_queues(items: int = 30_000, turns: int = 3) -> None:
    """Measure etcray's queue and Ray's in turns. Runs without batches use a tenth of the items."""
    with _cluster() as (cluster, _):
        for line in queues.run(cluster, items, turns):
            print(line, flush=True)


@app.command(name="maps")
def run_maps(items: int = 10_000, turns: int = 3, streamed: int = 1_000_000) -> None:
    """Measure map and a pool of Ray actors in turns, then the driver's memory for a stream of items."""
    with _cluster() as (cluster, _):
        print(maps.compare(cluster, items, turns), flush=True)
        print(maps.stream(cluster, streamed))


@app.command(name="vectors")
def run_vectors(
    items: int = typer.Option(1_000_000, min=1, max=2**24),
    item_ms: float = typer.Option(1, min=0, help="CPU time of one item."),
    turns: int = typer.Option(1, min=1),
) -> None:
    """Measure a job of embeddings with storage=, in turns with a pool of Ray actors that write Parquet."""
    with _cluster() as (cluster, directory):
        for line in vectors.run(cluster, directory, items, item_ms / 1000, turns):
            print(line, flush=True)


@app.command(name="cache")
def run_cache(
    keys: int = typer.Option(10_000, min=1),
    hits: int = typer.Option(200_000, min=1),
    tasks: int = typer.Option(10_000, min=1),
) -> None:
    """Measure reads through a cached view, in this process and in Ray tasks, beside reads from the store."""
    with _cluster() as (cluster, _):
        for line in cached_reads.run(cluster, keys, hits, tasks):
            print(line, flush=True)


@app.command(name="sessions")
def run_sessions(
    count: int = typer.Option(10_000, "--sessions", min=1),
    ttl: int = typer.Option(30, min=2, help="Of the leases, in seconds. The run takes twice as long."),
    rate: float = typer.Option(20, min=0.1, help="Writes a second; each has up to 100 watchers."),
    gateways: int = typer.Option(1, min=1),
) -> None:
    """Kill the leader under sessions that each have a connection, a lease and a watch, and count losses."""
    _allow_connections(count)
    with _cluster(gateways) as (cluster, _):
        summary, audit = run_loop(sessions.run(cluster, count, ttl, rate))
        print(summary, audit, sep="\n", flush=True)
    audit.check()


@app.command(name="busy")
def run_busy(
    seconds: float = typer.Option(60, help="Of each of the two phases."),
    count: int = typer.Option(100, "--sessions", min=1),
    ttl: int = typer.Option(5, min=2, help="Of the leases, in seconds."),
) -> None:
    """Join a Ray with default settings, and measure without tasks and with all of its CPUs busy."""
    if seconds <= ttl:
        raise typer.BadParameter("--seconds must be above --ttl, or no lease could expire")
    _allow_connections(count)
    with failures.Watch(), busy.default_ray(), _cluster() as (cluster, _):
        phases = busy.run(cluster, seconds, count, ttl)
        print(*busy.table(phases), sep="\n", flush=True)
    for phase in phases.values():
        phase.audit.check()


def _allow_connections(count: int) -> None:
    """Raise the limit of open files for this process, and for the gateways that it starts."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if most < count + SPARE_FILES:
        raise typer.BadParameter(f"--sessions needs {count + SPARE_FILES} open files; `ulimit -Hn` is {most}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


if __name__ == "__main__":
    app()
