"""The command line of the history: `sql`, `log`, `diff`, and `history ...`. As in `main`: names, options and
help; what the commands do is imported when they run."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from etcray.cli.client_options import PatientAt
from etcray.cli.option_classes import Commands
from etcray.cli.options import DataDirectory, Key, Prefix, Running

Stale = Annotated[
    bool,
    typer.Option("--stale", help="Answer from what the history has now, without waiting for newer writes."),
]
Output = Annotated[
    str | None,
    typer.Option("--output", "-o", metavar="FILE", help="Instead of standard output.", show_default=False),
]
RowsMax = Annotated[int, typer.Option("--rows-max", help="A result with more rows is an error.")]

app = Commands()
history_app = Commands(
    help="The history of all revisions: its state, copies of it, values from it.", no_args_is_help=True
)
app.add_typer(history_app, name="history")


@app.command()
def sql(
    query: Annotated[
        str | None,
        typer.Argument(
            metavar="QUERY", help="- reads it from standard input. None: a prompt.", show_default=False
        ),
    ] = None,
    parameter: Annotated[
        list[str] | None,
        typer.Option(
            "--param", "-p", metavar="[NAME=]VALUE", help="For ? or $NAME in the query; may be repeated."
        ),
    ] = None,
    output_format: Annotated[
        str | None,
        typer.Option(
            "--format",
            "-f",
            help="table, json, csv, parquet or arrow. Default: how FILE ends, or a table.",
            show_default=False,
        ),
    ] = None,
    output: Output = None,
    stale: Stale = False,
    rows_max: RowsMax = 100_000,
    *,
    at: PatientAt,
) -> None:
    """Ask the history of all revisions in DuckDB's SQL; SHOW TABLES and DESCRIBE say what there is.

    A time without a zone is understood in the local one (TZ), and the answer says what it meant.

    In CSV, a text that a spreadsheet would take for a formula has a ' before it. To get the exact text back,
    take the first ' off each cell that begins with one or more ' and then =, +, -, @, a tab or a carriage
    return.
    """
    from etcray.cli import sql as program
    from etcray.cli import sql_prompt, tables

    asked = program.Asked(stale=stale, rows_max=rows_max, timeout_seconds=at.command_timeout)
    if query is None and sys.stdin.isatty() and output is None:
        sql_prompt.run(at, asked)
        return
    text = sys.stdin.read() if query in (None, "-") else str(query)
    chosen = "json" if at.json else output_format or tables.format_of(output)
    program.run(text, parameter or [], chosen, output, at, asked)


@app.command()
def log(
    key: Key,
    prefix: Prefix = False,
    limit: Annotated[int, typer.Option("--limit", "-n", help="The newest so many; 0 is all.")] = 0,
    values: Annotated[bool, typer.Option("--values", help="Values in full, not their beginnings.")] = False,
    stale: Stale = False,
    *,
    at: PatientAt,
) -> None:
    """Show who changed a key, when, and to what; the newest change first."""
    from etcray.cli import history

    history.log(key, at, prefix=prefix, limit=limit, full=values, stale=stale)


@app.command()
def diff(
    from_revision: Annotated[int, typer.Argument(metavar="REVISION1", show_default=False)],
    to_revision: Annotated[
        int | None, typer.Argument(metavar="REVISION2", help="Left out: now.", show_default=False)
    ] = None,
    prefix: Annotated[str, typer.Option("--prefix", help="Only keys that start with this.")] = "",
    stat: Annotated[bool, typer.Option("--stat", help="Only which keys, and how many.")] = False,
    stale: Stale = False,
    *,
    at: PatientAt,
) -> None:
    """Show what is different between two revisions."""
    from etcray.cli import history

    history.diff(from_revision, to_revision, at, prefix=prefix, stat=stat, stale=stale)


@history_app.command()
def status(*, at: Running) -> None:
    """Show how far the history of a running cluster is, and what it holds."""
    from etcray.cli import history_status

    history_status.status(at)


@history_app.command()
def prune(
    keep: Annotated[
        str | None,
        typer.Option(
            "--keep", metavar="SIZE", help="Keep the newest revisions that fit in this, such as 10G."
        ),
    ] = None,
    everything: Annotated[
        bool,
        typer.Option(
            "--all", help="Drop every revision that the members have compacted. Needs no free space."
        ),
    ] = False,
    data_dir: DataDirectory = "./etcray-data",
    *,
    at: Running,
) -> None:
    """Free disk space by dropping the oldest revisions from the history, for good.

    Current keys are not affected. It works on a full disk. If the history is not running, it is pruned in
    --data-dir on this machine. To limit the history from now on, use `etcray up --history-retention-bytes`.
    """
    from etcray.cli import history_prune

    history_prune.prune(keep, everything, data_dir, at)


@history_app.command()
def export(
    directory: Annotated[str, typer.Argument(metavar="DIRECTORY", show_default=False)],
    from_revision: Annotated[int, typer.Option("--from", help="The first revision.")] = 1,
    to_revision: Annotated[
        int | None, typer.Option("--to", help="The last revision. Left out: now.", show_default=False)
    ] = None,
    rows_per_file: Annotated[
        int, typer.Option("--rows-per-file", help="About so many in each file.")
    ] = 500_000,
    *,
    at: PatientAt,
) -> None:
    """Write revisions as Parquet files, which any tool reads."""
    from etcray.cli import history_export

    history_export.export(directory, from_revision, to_revision, rows_per_file, at)


@history_app.command()
def restore(
    key_at_revision: Annotated[str, typer.Argument(metavar="KEY@REVISION", show_default=False)],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be written.")] = False,
    delete: Annotated[
        bool, typer.Option("--delete", help="If the key did not exist then, delete it.")
    ] = False,
    *,
    at: PatientAt,
) -> None:
    """Write the value that a key had at a revision, unless somebody changes the key meanwhile."""
    from etcray.cli import history_restore

    history_restore.restore(key_at_revision, at, dry_run=dry_run, delete=delete)
