"""Declares `sql`, `log`, `diff` and `history ...`. Each imports its implementation when it runs."""

from __future__ import annotations

import sys
from datetime import datetime
from typing import Annotated

import typer

from etcray.cli.client_options import SlowClientOptions
from etcray.cli.option_classes import Commands
from etcray.cli.options import DataDirectory, Key, Prefix, Running, Target
from etcray.errors import OptionsError

Stale = Annotated[
    bool,
    typer.Option("--stale", help="Do not wait for the history to catch up; the result may be stale."),
]
Output = Annotated[
    str | None,
    typer.Option(
        "--output",
        "-o",
        metavar="FILE",
        help="Write to this file instead of standard output.",
        show_default=False,
    ),
]
RowsMax = Annotated[int, typer.Option("--rows-max", help="Fail if the result has more rows.")]
Unmasked = Annotated[
    bool,
    typer.Option(
        "--show-secrets", help="Include the values of Kubernetes Secrets, which are otherwise masked."
    ),
]

app = Commands()
history_app = Commands(
    help="Inspect, export, prune and erase the history, and restore values from it.", no_args_is_help=True
)
app.add_typer(history_app, name="history")


@app.command()
def sql(
    query: Annotated[
        str | None,
        typer.Argument(
            metavar="QUERY",
            help="SQL query; - reads it from standard input. If omitted, starts an interactive prompt.",
            show_default=False,
        ),
    ] = None,
    parameter: Annotated[
        list[str] | None,
        typer.Option(
            "--param",
            "-p",
            metavar="[NAME=]VALUE",
            help="Value for ? or $NAME in the query; may be repeated.",
        ),
    ] = None,
    output_format: Annotated[
        str | None,
        typer.Option(
            "--format",
            "-f",
            help="table, json (one object on each line), csv, parquet or arrow. Default: by the extension "
            "of --output, or table.",
            show_default=False,
        ),
    ] = None,
    output: Output = None,
    stale: Stale = False,
    rows_max: RowsMax = 100_000,
    show_secrets: Unmasked = False,
    *,
    at: SlowClientOptions,
) -> None:
    """Query the history in DuckDB's SQL. SHOW TABLES and DESCRIBE show the tables.

    Timestamps without a zone are in the local time zone (TZ); the result shows how they were interpreted.

    In CSV, text that a spreadsheet would treat as a formula is prefixed with '. To get the exact text back,
    remove the first ' from each cell that begins with one or more ' followed by =, +, -, @, a tab or a
    carriage return.
    """
    from etcray.cli.history import sql as program
    from etcray.cli.history import tables

    query_options = program.QueryOptions(stale, rows_max, at.command_timeout, show_secrets)
    if query is None and sys.stdin.isatty() and output is None:
        from etcray.cli.history import sql_prompt

        sql_prompt.run(at, query_options)
        return
    text = sys.stdin.read() if query in (None, "-") else str(query)
    chosen = "json" if at.json else output_format or tables.format_of(output)
    program.run(text, parameter or [], chosen, output, at, query_options)


Since = Annotated[
    str | None,
    typer.Option(
        "--since",
        metavar="WHEN",
        help="Start at this time (14:00, 12:13Z, '2026-12-20 14:00', 10m, '10 minutes ago', now-1h), or "
        "after this revision.",
    ),
]
Until = Annotated[str | None, typer.Option("--until", metavar="WHEN", help="End at this time or revision.")]
Namespaces = Annotated[
    list[str] | None,
    typer.Option("--namespace", metavar="NAME", help="Only Kubernetes objects in this namespace."),
]
Kinds = Annotated[
    list[str] | None,
    typer.Option("--kind", metavar="KIND", help="Only Kubernetes objects of this kind, named as in kubectl."),
]
Managers = Annotated[
    list[str] | None,
    typer.Option(
        "--manager", metavar="NAME", help="Only changes by this Kubernetes field manager, or by this user."
    ),
]
ShowSecrets = Annotated[
    bool,
    typer.Option("--show-secrets", help="Show the values of Kubernetes Secrets. --json always has them."),
]
ShowOption = Annotated[
    list[str] | None,
    typer.Option(
        "--show",
        metavar="WHAT",
        help="Also show hidden changes: events, leases, endpoints, status, initial, etcray or all.",
    ),
]


@app.command()
def log(
    key: Annotated[
        str | None,
        typer.Argument(
            metavar="KEY",
            help="A key, a prefix, a kind, or an object such as deployment/web. Default: all keys.",
            show_default=False,
        ),
    ] = None,
    prefix: Prefix = False,
    limit: Annotated[
        int,
        typer.Option(
            "--limit",
            "-n",
            help="Show only this many of the newest changes. Default: all, or 5,000 in a timeline.",
        ),
    ] = 0,
    values: Annotated[bool, typer.Option("--values", help="Do not truncate values.")] = False,
    stale: Stale = False,
    follow: Annotated[
        bool,
        typer.Option(
            "--follow",
            "-f",
            help="Show the changes oldest first and with their previous values, then wait for more. "
            "Without filters, this includes all keys that start with KEY.",
        ),
    ] = False,
    since: Since = None,
    until: Until = None,
    namespace: Namespaces = None,
    kind: Kinds = None,
    manager: Managers = None,
    show: ShowOption = None,
    show_secrets: ShowSecrets = False,
    *,
    at: SlowClientOptions,
) -> None:
    """Show what changed, when, and who changed it.

    With KEY alone, it shows that key's versions, newest first. Without KEY, or with a time or a filter, it
    shows a timeline: oldest first, with the changed fields. Filters take several values, separated by commas;
    a value after ! is excluded.
    """
    from etcray.cli.history import change_log, key_log, moments, subjects
    from etcray.cli.history import follow as history_follow

    if limit < 0:
        raise OptionsError(f"--limit must not be negative, got {limit}")
    span = moments.parse_range(since, until, datetime.now())
    filters = change_log.Filters(*(",".join(one or ()) for one in (namespace, kind, manager, show)))
    if follow:
        history_follow.check_options(span, limit=limit, stale=stale)
    is_feed = follow and not any(filters)
    subject = subjects.find(key, at, prefix=prefix, has_kinds=bool(kind), is_feed=is_feed, stale=stale)
    display = key_log.Display(full=values, show_secrets=show_secrets)
    if follow:
        history_follow.follow(subject, at, filters, display, since=span[0], limit=limit)
    elif subject.key is None or span != (None, None) or any(filters):
        change_log.log(subject, at, span, filters, display, limit=limit, stale=stale)
    else:
        key_log.log(subject, at, display, limit=limit, stale=stale)


@app.command()
def diff(
    from_revision: Annotated[
        str,
        typer.Argument(
            metavar="FROM", help="A revision, or a time as for `etcray log --since`.", show_default=False
        ),
    ],
    to_revision: Annotated[
        str | None,
        typer.Argument(metavar="TO", help="Default: the current revision.", show_default=False),
    ] = None,
    prefix: Annotated[str, typer.Option("--prefix", help="Only keys with this prefix.")] = "",
    stat: Annotated[
        bool, typer.Option("--stat", help="Show only the changed keys and their number.")
    ] = False,
    show_secrets: ShowSecrets = False,
    stale: Stale = False,
    *,
    at: SlowClientOptions,
) -> None:
    """Show the differences between two revisions or times: by path for JSON, and by line for text."""
    from etcray.cli.history import key_log, moments

    since, until = moments.parse_range(from_revision, to_revision, datetime.now())
    assert since is not None, "FROM is required"
    key_log.diff(since, until, at, prefix=prefix, stat=stat, stale=stale, show_secrets=show_secrets)


@history_app.command()
def status(*, at: Running) -> None:
    """Show the history's revisions, size, gaps and retention."""
    from etcray.cli.history import status as history_status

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
    at: Target,
) -> None:
    """Free disk space by dropping the oldest revisions from the history, for good.

    Current keys are not affected. It works on a full disk. If the history is not running, it is pruned in
    --data-dir on this machine. To limit the history from now on, use `etcray up --history-retention-bytes`.
    """
    from etcray.cli.history import prune as history_prune

    history_prune.prune(keep, everything, data_dir, at.or_stored_in(data_dir))


@history_app.command()
def erase(
    key: Key,
    prefix: Prefix = False,
    before: Annotated[
        str | None,
        typer.Option(
            "--before",
            metavar="REVISION|TIME",
            help="Only values written before this revision, or this time: '2026-12-20 11:55'.",
        ),
    ] = None,
    data_dir: DataDirectory = "./etcray-data",
    *,
    at: Target,
) -> None:
    """Remove the past values of a key from the history, for good.

    The current value stays, and so does who changed the key and when. The output says where copies remain,
    and how to remove them. If the history is not running, the command changes its files in --data-dir on this
    machine.
    """
    from etcray.cli.history import erase as history_erase

    is_named = at.given_name is not None
    history_erase.erase(key, prefix, before, data_dir, at.or_stored_in(data_dir), is_named=is_named)


@history_app.command()
def export(
    directory: Annotated[str, typer.Argument(metavar="DIRECTORY", show_default=False)],
    from_revision: Annotated[
        int | None,
        typer.Option(
            "--from", help="The first revision. Default: all that DIRECTORY lacks.", show_default=False
        ),
    ] = None,
    to_revision: Annotated[
        int | None,
        typer.Option("--to", help="The last revision. Default: the current one.", show_default=False),
    ] = None,
    rows_per_file: Annotated[
        int, typer.Option("--rows-per-file", help="Approximate number of rows per file.")
    ] = 500_000,
    show_secrets: Unmasked = False,
    *,
    at: SlowClientOptions,
) -> None:
    """Export the history as Parquet files, with a database that the DuckDB shell opens.

    `duckdb DIRECTORY/_history.duckdb` has the same tables and functions as `etcray sql`. Run the command
    again to add new revisions, and to remove values that were erased since.
    """
    from etcray.cli.history import export as history_export

    history_export.export(directory, from_revision, to_revision, rows_per_file, at, show_secrets=show_secrets)


@history_app.command()
def restore(
    key_at_revision: Annotated[
        str,
        typer.Argument(
            metavar="KEY@REVISION",
            help="A key or a prefix, and a revision or a time: /app/size@42, /app/@10m, /app/@14:00.",
            show_default=False,
        ),
    ],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be written.")] = False,
    delete: Annotated[
        bool,
        typer.Option("--delete", help="If the key did not exist then, delete it. A prefix implies this."),
    ] = False,
    prefix: Prefix = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask before restoring a prefix.")] = False,
    partial: Annotated[
        bool,
        typer.Option("--partial", help="Succeed although keys with leases or etcray's own objects differ."),
    ] = False,
    batch_keys: Annotated[
        int, typer.Option("--batch-keys", min=1, help="The most keys in one transaction.")
    ] = 128,
    *,
    at: SlowClientOptions,
) -> None:
    """Return a key or a prefix to a past state. A key that is modified concurrently is not overwritten.

    For a prefix, it shows the keys that it would put and delete, and asks. It leaves keys with leases and
    etcray's own objects alone, and fails if they differ, unless you accept that. An entry with a TTL gets
    its past deadline back. A name that ends in / and was never a key needs no --prefix.
    """
    from etcray.cli.history import restore as history_restore
    from etcray.cli.history import restore_prefix, subjects

    key, moment = history_restore.parse(key_at_revision, may_be_empty=prefix)
    with at.client() as client:
        if prefix or (key.endswith(b"/") and not subjects.was_key(client, key)):
            plan = client.plan_restore(key, moment, batch_keys=batch_keys, timeout=client.timeout)
            restore_prefix.restore(plan, key, at, dry_run=dry_run, yes=yes, partial=partial)
        else:
            history_restore.restore(client, key, moment, at, dry_run=dry_run, delete=delete)
