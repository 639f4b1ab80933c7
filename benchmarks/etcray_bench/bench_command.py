"""The command `etcray bench`: one load, shown as a table, JSON or CSV.

The `etcray` command finds it through the entry-point group `etcray.commands`. The load generator is imported
only when it runs, so that listing the commands stays fast.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Final, Literal

import typer

from etcray.cli.client_options import DEFAULT_ENDPOINTS, Endpoints, Login
from etcray.cli.option_classes import Commands, Options

app = Commands(
    add_completion=False, pretty_exceptions_enable=False, rich_markup_mode=None, no_args_is_help=True
)

EPILOG: Final = (
    "Workloads: put, range, serializable-range, mixed, txn, txn-mixed, compare-and-put, create, delete, "
    "stm, lease-grant, lease-keep-alive, lease, watch, ycsb-a to ycsb-f, kubernetes; `etcray bench list` "
    "describes them. A run writes under a new prefix below --prefix. Afterwards its keys are compared with "
    "what was acknowledged, and deleted; a difference is an error."
)


@dataclass(frozen=True)
class LoadOptions(Options):
    """The options of the load, and the output format."""

    clients: int | None = typer.Option(
        None,
        help="Concurrent operations. Default: 64; with --rate, as many as it needs, up to 16384.",
        show_default=False,
    )
    rate: float | None = typer.Option(
        None,
        help="Open loop: operations started per second. Latency is measured from the scheduled start.",
        show_default=False,
    )
    arrivals: Literal["poisson", "fixed"] = typer.Option("poisson", help="Arrival pattern of an open loop.")
    seconds: float = typer.Option(10.0, help="Duration of the measurement, in seconds.")
    warmup: float = typer.Option(2.0, help="Warm-up before the measurement, in seconds.")
    connections: int = typer.Option(8, help="HTTP/2 connections, spread over the endpoints.")
    processes: int = typer.Option(1, help="Number of load generator processes.")
    keys: int = typer.Option(10_000, help="Number of keys.")
    preload: bool | None = typer.Option(
        None,
        "--preload/--no-preload",
        help="Write all keys first. Default: if the workload reads.",
        show_default=False,
    )
    distribution: Literal["sequential", "uniform", "zipfian", "latest"] | None = typer.Option(
        None, help="Key distribution. Default: as YCSB defines it, otherwise uniform.", show_default=False
    )
    zipfian_theta: float = typer.Option(
        0.99, help="Skew of the zipfian distribution; closer to 1 is more skewed."
    )
    key_size: int | None = typer.Option(
        None,
        help="Key size in bytes. Default: --prefix plus 17 bytes, which is the least.",
        show_default=False,
    )
    value_size: int | None = typer.Option(
        None, help="Value size in bytes. Default: 256; for kubernetes, 1024 to 4096.", show_default=False
    )
    value_size_max: int | None = typer.Option(
        None, help="Vary value sizes between --value-size and this size.", show_default=False
    )
    keys_per_range: int = typer.Option(1, help="Keys per read, for range and serializable-range.")
    read_ratio: float = typer.Option(0.5, help="Share of reads (0 to 1), for mixed and txn-mixed.")
    lease_ttl: int = typer.Option(600, help="Lease TTL in seconds.")
    watchers: int = typer.Option(0, help="Number of watchers, for watch and kubernetes.")
    watchers_per_stream: int = typer.Option(1, help="Watchers per stream, for watch.")
    prefix: str = typer.Option("bench/", help="Where the run creates its own prefix. Other keys stay.")
    seed: int = typer.Option(1, help="Random seed for keys, operation mix and arrivals.")
    tolerate_failures: bool = typer.Option(
        False,
        "--tolerate-failures",
        help="Reconnect and continue after failures; unanswered writes may have happened.",
    )
    request_timeout: float = typer.Option(10.0, help="Request timeout in seconds.")
    json: bool = typer.Option(False, "--json", help="Print only JSON.")
    csv: bool = typer.Option(False, "--csv", help="Print CSV, one line per operation type.")


@app.command(epilog=EPILOG)
def bench(
    workload: Annotated[
        str,
        typer.Argument(
            metavar="WORKLOAD", help="Workload name, or list to describe them all.", show_default=False
        ),
    ],
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    *,
    options: LoadOptions,
    login: Login,
) -> None:
    """Run a load against etcray or any etcd, and report throughput and latency."""
    from etcray_bench.load import access, show

    access.keep(login.for_client)
    if workload == "list":
        show.list_workloads(as_json=options.json)
        return
    load = show.load_from({"workload": workload, "endpoints": endpoints, **vars(options)})
    show.run(load, "json" if options.json else "csv" if options.csv else "table")


if __name__ == "__main__":
    app()
