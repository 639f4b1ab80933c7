"""The command line of backups and of migrations. As in `main`: names, options and help."""

from __future__ import annotations

from typing import Annotated

import typer

from etcray.cli.client_options import PatientAt, client_of, login_of
from etcray.cli.option_classes import Commands
from etcray.cli.options import Running

app = Commands()


@app.command()
def backup(
    directory: Annotated[str, typer.Argument(metavar="DIR", show_default=False)],
    check: Annotated[
        bool, typer.Option("--check", help="Verify the backups in DIR instead of making one.")
    ] = False,
    *,
    at: Running,
) -> None:
    """Make an incremental backup in DIR. Other files in DIR are left alone.

    `etcray up --from-backup DIR --at '2026-12-20 11:55'` restores a cluster to that or any other point in the
    history. DIR is on the machine that runs the history; the output names it.
    """
    from etcray.cli import backups

    if check:
        backups.check(directory, at)
    else:
        backups.make(directory, at)


@app.command()
def migrate(
    source: Annotated[
        str,
        typer.Option(
            "--from", metavar="HOST:PORT,...", help="Of the etcd that is copied.", show_default=False
        ),
    ],
    ca: Annotated[
        str | None,
        typer.Option("--from-cacert", metavar="FILE", help="As --cacert, for it.", show_default=False),
    ] = None,
    cert: Annotated[
        str | None, typer.Option("--from-cert", metavar="FILE", help="As --cert.", show_default=False)
    ] = None,
    key: Annotated[
        str | None, typer.Option("--from-key", metavar="FILE", help="As --key.", show_default=False)
    ] = None,
    insecure: Annotated[bool, typer.Option("--from-insecure-skip-tls-verify", help="Believe it.")] = False,
    user: Annotated[
        str | None,
        typer.Option("--from-user", metavar="NAME[:PASSWORD]", help="As --user.", show_default=False),
    ] = None,
    overwrite: Annotated[
        bool,
        typer.Option("--overwrite", help="Go on where an earlier one ended: change and delete what differs."),
    ] = False,
    once: Annotated[bool, typer.Option("--once", help="End as soon as everything is there.")] = False,
    *,
    at: PatientAt,
) -> None:
    """Copy a running etcd into this cluster, follow it, and say when clients can be moved.

    The cluster is empty, or began with a snapshot of that etcd (`etcray up --from-snapshot`): then revisions
    stay what they are, too.
    """
    from etcray.cli import migration

    options = {"ca": ca, "cert": cert, "key": key, "insecure_skip_tls_verify": insecure, **login_of(user)}
    old = client_of(source, "--from", at.command_timeout, options)
    migration.run(old, at.client(), overwrite=overwrite, once=once, as_json=at.json)
