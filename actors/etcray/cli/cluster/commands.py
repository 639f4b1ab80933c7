"""Declares `status`, `list`, `down` and `console`. Each imports its implementation when it runs."""

from __future__ import annotations

from typing import Annotated

import typer

from etcray.cli.client_options import DEFAULT_ENDPOINTS, Endpoints, Login
from etcray.cli.option_classes import Commands, noting_options
from etcray.cli.options import Address, OutputOptions, Requirement, Running, Target
from etcray.errors import ClusterNotFoundError

app = Commands()


@app.command()
def status(
    endpoints: Annotated[
        str | None,
        typer.Option(
            "--endpoints",
            help="Ask these gateways instead of Ray. Comma-separated; not read from the environment.",
            show_default=False,
        ),
    ] = None,
    require: Annotated[
        list[Requirement] | None,
        typer.Option(
            "--require",
            help="Exit with 4 if this requirement is not met, or cannot be checked. healthy covers all "
            "warnings and critical conditions. Repeatable.",
            show_default=False,
        ),
    ] = None,
    *,
    at: Running,
    login: Login,
) -> None:
    """Show the conditions, members, gateways, history and supervisor of a cluster. Exits with 3 if it runs
    but does not serve, with 1 if it is not found.

    Ray and the gateways are asked at the same time. The TLS and login options are for the gateways.
    """
    from etcray.cli.cluster import status as command

    with noting_options():  # its errors are a diagnosis already
        command.status(at, endpoints, require or (), login)


@app.command("list")
def list_clusters(address: Address = None, *, at: OutputOptions) -> None:
    """List the running clusters: those of the Ray cluster at --address, or all that this machine knows."""
    from etcray.cli.cluster import clusters

    clusters.list_clusters(address, at)


@app.command()
def down(
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False, *, at: Target
) -> None:
    """Stop a running cluster cleanly. Its data stays.

    An autoscaler removes idle nodes with their disks. If members are on such nodes, the command asks for
    confirmation, unless the scheduled backups have every write.
    """
    from etcray.cli.cluster import clusters

    clusters.down(at, yes=yes)


@app.command()
def console(
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    name: Annotated[
        str | None,
        typer.Option(
            "--name", help="Name of a running cluster. Takes precedence over --endpoints.", show_default=False
        ),
    ] = None,
    address: Address = None,
    *,
    login: Login,
) -> None:
    """Open the web console in a browser."""
    from etcray.cli.cluster import console as program

    if name is not None or address is not None:
        with noting_options(at := Running(given_name=name, address=address)):
            endpoints = program.endpoints_of(at)
    try:
        program.open_console(endpoints, is_secure=login.is_secure)
    except ClusterNotFoundError as error:
        from etcray.cli.unreachable import at_endpoints

        raise ClusterNotFoundError("\n".join([str(error), *at_endpoints(endpoints, login)])) from error
