"""`etcray delete`."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from etcray.cli.option_classes import Commands
from etcray.cli.options import DataDirectory, OutputOptions, TargetName, stored_target
from etcray.config.option_table import OPTIONS, UNSET
from etcray.errors import CommandFailedError, OptionsError
from etcray.protocol.spec import NAME
from etcray.support.job_paths import persistent_path

app = Commands()


@app.command()
def delete(
    given_name: TargetName = None,
    data_dir: DataDirectory = UNSET.data_dir,
    address: Annotated[
        str | None,
        typer.Option(
            "--address",
            help="Delete on all nodes of this Ray cluster: auto or HOST:PORT. Default: only on this machine.",
        ),
    ] = None,
    cluster_id: Annotated[
        str | None,
        typer.Option("--cluster-id", metavar="ID", help="Which cluster, if several have this name."),
    ] = None,
    replaced: Annotated[
        bool,
        typer.Option(
            "--replaced",
            help="Only the directories of replaced members and history copies. The cluster may be running.",
        ),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    *,
    at: OutputOptions,
) -> None:
    """Delete a stopped cluster's data on all nodes.

    The command lists the data and asks for confirmation. Backups stay, and so do other files that you put
    into the cluster's directory. To delete keys, use `etcray del`.
    """
    from contextlib import redirect_stdout

    from etcray.operations import deleting

    name = stored_target(given_name, data_dir, address)
    if not NAME.fullmatch(name):
        raise OptionsError(f"{name!r} is not a valid cluster name")

    def confirm(lines: list[str]) -> bool:
        typer.echo("\n".join(lines), err=True)
        if yes or (sys.stdin.isatty() and typer.confirm("Delete this data for good?", err=True)):
            return True
        raise CommandFailedError("nothing was deleted. Confirm on a terminal, or add --yes")

    chosen = None if cluster_id is None else OPTIONS["cluster-id"].read(cluster_id)
    with redirect_stdout(sys.stderr):  # Ray prints there
        kept = deleting.delete(
            persistent_path(data_dir) / name, address, confirm, cluster_id=chosen, only_replaced=replaced
        )
    lines = ["nothing to delete" if kept is None else "deleted"]
    lines += [f"kept, because etcray did not write it: {path}" for path in kept or ()]
    at.answer({"name": name, "deleted": kept is not None, "kept": kept or []}, lines)
