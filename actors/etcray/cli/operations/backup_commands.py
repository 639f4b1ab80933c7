"""Declares the backup and migration commands: their names, options and help."""

from __future__ import annotations

from typing import Annotated

import typer

from etcray.cli.operations.migration_commands import migrate
from etcray.cli.option_classes import Commands
from etcray.cli.options import Running, Target
from etcray.errors import OptionsError

app = Commands()


@app.command()
def backup(
    directory: Annotated[str | None, typer.Argument(metavar="[DIR]", show_default=False)] = None,
    check: Annotated[
        bool, typer.Option("--check", help="Verify the backups in DIR instead of making one.")
    ] = False,
    keep: Annotated[
        int | None,
        typer.Option(
            "--keep", metavar="N", min=1, help="Afterwards remove all but the newest N backups in DIR."
        ),
    ] = None,
    take_over: Annotated[
        bool,
        typer.Option(
            "--take-over",
            help="Make this cluster the owner of DIR, even if it was superseded or the backups in DIR were "
            "lost. It fails while another cluster runs and backs up to DIR. If that cluster returns, it "
            "refuses writes.",
        ),
    ] = False,
    *,
    at: Running,
) -> None:
    """Make an incremental backup in DIR. Other files in DIR are left alone.

    `etcray up --from-backup DIR --at '2026-12-20 11:55'` restores a cluster to that or any other point in the
    history. DIR is an s3://, gs:// or abfs:// URL, or a path on the machine that runs the history. The
    default is the cluster's --backup-dir.
    """
    from etcray.cli.operations import backups

    if not check:
        if keep is not None or take_over:
            at = Target(json=at.json, given_name=at.given_name, address=at.address)
        backups.make(directory, at, keep, take_over=take_over)
    elif keep is not None or take_over:
        raise OptionsError(f"{'--take-over' if take_over else '--keep'} cannot be used with --check")
    else:
        backups.check(directory, at)


app.command()(migrate)
