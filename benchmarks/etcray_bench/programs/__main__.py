"""The command line of the demonstrations."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import typer

from etcray import Cluster
from etcray_bench import failures
from etcray_bench.programs import kills, maps, queues, require, waiters

app = typer.Typer(add_completion=False, no_args_is_help=True, pretty_exceptions_enable=False)


@contextmanager
def _cluster() -> Iterator[tuple[Cluster, Path]]:
    # In the working directory: /tmp is often in memory, where syncing costs nothing.
    with (
        failures.Watch(),
        tempfile.TemporaryDirectory(prefix=".etcray-programs-", dir=".") as directory,
        Cluster.launch(
            3, name=f"programs-{os.getpid()}", data_dir=directory, listen="127.0.0.1:0"
        ) as cluster,
    ):
        yield cluster, Path(directory).absolute()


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


if __name__ == "__main__":
    app()
