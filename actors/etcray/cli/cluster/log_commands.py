"""Declares `etcray logs` and `etcray top`. The modules `logs` and `top` implement them."""

from __future__ import annotations

from typing import Annotated

import typer

from etcray.cli.client_options import SlowClientOptions
from etcray.cli.option_classes import Commands, noting_options
from etcray.cli.options import Address, Json, Running, RunningName, duration_option

app = Commands()


@app.command()
def logs(
    actor: Annotated[
        str | None,
        typer.Argument(
            metavar="ACTOR", help="Show only this actor, such as member2, gateway0, history or supervisor."
        ),
    ] = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Print new events until Ctrl-C.")] = False,
    tail: Annotated[
        int | None,
        typer.Option(
            "--tail", "-n", min=0, help="Show only this many of the newest lines.", show_default=False
        ),
    ] = None,
    name: RunningName = None,
    data_dir: Annotated[
        str | None,
        typer.Option(
            "--data-dir",
            help="Data directory. Default: that of the running cluster, or ./etcray-data.",
            show_default=False,
        ),
    ] = None,
    address: Address = None,
    json: Json = False,
) -> None:
    """Show the event logs of members, gateways, the history and the supervisor, in time order.

    Events include leader changes, slow requests and disks, alarms, membership changes, rejected clients and
    actor failures. Also works for a stopped cluster.
    """
    from etcray.cli.cluster import logs as program

    at = Running(given_name=name, address=address).or_stored_in(data_dir or "./etcray-data")
    with noting_options(at):
        program.logs(at, data_dir, program.LogOptions(actor, tail, follow, json))


@app.command()
def top(
    depth: Annotated[
        int, typer.Option("--depth", help="Number of key segments in a prefix: /a/b/ has 2.")
    ] = 1,
    interval: Annotated[float, duration_option("--interval", "-d", help="Refresh interval.")] = 2.0,
    limit: Annotated[int, typer.Option("--limit", "-n", help="Maximum number of prefixes.")] = 30,
    once: Annotated[bool, typer.Option("--once", help="Print one sample and exit.")] = False,
    *,
    at: SlowClientOptions,
) -> None:
    """Show the busiest key prefixes by writes, bytes and watchers. Requires the history."""
    from etcray.cli.cluster import top as program

    program.top(at, depth=depth, interval=interval, limit=limit, once=once)
