"""Declares `up`, which alone needs every option of a cluster."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Annotated

import typer

from etcray.cli.cluster.up_options import UpFlags, launch_options
from etcray.cli.option_classes import Commands
from etcray.cli.options import ConfigFile, Json
from etcray.config.sources import WORDS, UpCommand

app = Commands()


@app.command(cls=UpCommand)
def up(
    context: typer.Context,
    config_file: ConfigFile = None,
    detach: Annotated[
        bool, typer.Option("--detach", help="Run in the background; return once the cluster serves.")
    ] = False,
    dry_run: Annotated[
        bool,
        typer.Option("--dry-run", help="Print what this start would do, and its settings; start nothing."),
    ] = False,
    drill: Annotated[
        str | None,
        typer.Option(
            "--drill",
            metavar="HOST:PORT",
            help="Restore this cluster's backups into a temporary cluster NAME-drill, which listens here. "
            "It never writes to the backups.",
            show_default=False,
        ),
    ] = None,
    json: Json = False,
    replace_launcher: Annotated[int | None, typer.Option("--replace-launcher", hidden=True)] = None,
    *,
    flags: UpFlags,
) -> None:
    """Start a new or stored cluster, and show its status until Ctrl-C."""
    from etcray.launching.nodes.platforms import check_platform

    check_platform()
    from etcray.cli.cluster import detaching, drills
    from etcray.cli.cluster import up as command
    from etcray.launching import resuming

    options = launch_options(vars(flags))
    if drill is not None:
        options = drills.options_of_drill(options, drill)
    if dry_run and replace_launcher is not None:
        resuming.record_of(options, replace_launcher)
    elif dry_run:
        command.dry_run(options, json)
    elif detach:
        command.run_detached(options, json, context.meta[WORDS])
    else:
        resumes = replace_launcher is not None
        data = nullcontext() if drill is None else drills.temporary_data(options, is_running=resumes)
        with detaching.reporting() as parent, data:
            command.run(options, json, parent, words=context.meta[WORDS], resumes=resumes)
