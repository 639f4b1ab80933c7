"""Declares get, put, del, compact, txn and watch: names, options and help. Their code is imported later.

The input lines of `txn` and `watch --interactive` take the same options; `read_line` parses them.
"""

from __future__ import annotations

import sys
from functools import cache
from typing import Annotated, Any

import typer
from typer.core import TyperCommand, TyperGroup

from etcray.cli.client_options import ClientOptions
from etcray.cli.option_classes import Commands
from etcray.cli.options import (
    Consistency,
    FromKey,
    Key,
    Order,
    Prefix,
    PrevKv,
    RangeEnd,
    SortBy,
)
from etcray.errors import OptionsError

app = Commands()


@app.command()
def get(
    context: typer.Context,
    key: Key,
    range_end: RangeEnd = None,
    prefix: Prefix = False,
    from_key: FromKey = False,
    rev: Annotated[int, typer.Option("--rev", help="Read at this revision; 0 means the latest.")] = 0,
    limit: Annotated[int, typer.Option("--limit", help="Maximum number of results; 0 means no limit.")] = 0,
    keys_only: Annotated[bool, typer.Option("--keys-only", help="Print only the keys.")] = False,
    count_only: Annotated[bool, typer.Option("--count-only", help="Print only the number of keys.")] = False,
    print_value_only: Annotated[
        bool, typer.Option("--print-value-only", help="Print only the values.")
    ] = False,
    sort_by: Annotated[
        SortBy, typer.Option("--sort-by", case_sensitive=False, help="Sort target.")
    ] = SortBy.KEY,
    order: Annotated[Order, typer.Option("--order", case_sensitive=False, help="Sort order.")] = Order.ASCEND,
    consistency: Annotated[
        Consistency,
        typer.Option("--consistency", help="l: linearizable. s: serializable (faster, may be stale)."),
    ] = Consistency.LINEARIZABLE,
    *,
    at: ClientOptions,
) -> None:
    """Get a key or a range of keys."""
    from etcray.cli.keys import kv

    kv.get(
        kv.range_from(context.params),
        kv.PrintedParts(keys_only, count_only, print_value_only),
        at,
    )


@app.command()
def put(
    context: typer.Context,
    key: Key,
    value: Annotated[
        str | None, typer.Argument(metavar="VALUE", help="Read from standard input if omitted.")
    ] = None,
    lease: Annotated[str, typer.Option("--lease", help="Lease ID (hexadecimal) to attach the key to.")] = "0",
    prev_kv: PrevKv = False,
    ignore_value: Annotated[
        bool, typer.Option("--ignore-value", help="Keep the key's current value.")
    ] = False,
    ignore_lease: Annotated[
        bool, typer.Option("--ignore-lease", help="Keep the key's current lease.")
    ] = False,
    *,
    at: ClientOptions,
) -> None:
    """Write a key."""
    from etcray.cli.keys import kv

    kv.put(kv.put_from(context.params, standard_input=True), at)


@app.command(name="del")
def delete(
    context: typer.Context,
    key: Key,
    range_end: RangeEnd = None,
    prefix: Prefix = False,
    from_key: FromKey = False,
    prev_kv: PrevKv = False,
    *,
    at: ClientOptions,
) -> None:
    """Delete a key or a range of keys."""
    from etcray.cli.keys import kv

    kv.delete(kv.delete_from(context.params), at)


@app.command()
def compact(
    revision: Annotated[
        int | None,
        typer.Argument(
            metavar="REVISION",
            min=1,
            max=2**63 - 1,
            help="The oldest revision to keep. By default the newest.",
            show_default=False,
        ),
    ] = None,
    *,
    at: ClientOptions,
) -> None:
    """Discard the values that were overwritten or deleted up to a revision, which frees their share of the
    quota. Reads and watches of earlier revisions then fail. The SQL history keeps them."""
    from etcray.cli.keys import kv

    kv.compact(revision, at)


@app.command()
def txn(
    interactive: Annotated[
        bool, typer.Option("--interactive", "-i", help="Show prompts (the default on a terminal).")
    ] = False,
    *,
    at: ClientOptions,
) -> None:
    """Run a transaction that is read from standard input.

    The input has three parts, each ended by an empty line: comparisons, operations to run if all
    comparisons succeed, and operations to run otherwise. A comparison looks like mod("key") > "0"; the
    targets are mod, create, version, value and lease, and the operators < = != >. An operation is get, put
    or del, with the options of those commands.
    """
    from etcray.cli.keys import kv

    kv.txn(interactive or sys.stdin.isatty(), at, read_line)


class CommandBehindDashes(TyperCommand):
    """Takes only the words after `--` as the command, since the arguments before it are optional."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        own, command = args, None
        if "--" in args:
            own, command = args[: args.index("--")], args[args.index("--") + 1 :]
        rest = super().parse_args(ctx, own)
        if ctx.params.get("command"):
            raise OptionsError("to run a command for each event, put it after --")
        ctx.params["command"] = command
        return rest


@app.command(cls=CommandBehindDashes)
def watch(
    context: typer.Context,
    key: Annotated[str | None, typer.Argument(metavar="KEY", show_default=False)] = None,
    range_end: RangeEnd = None,
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="-- COMMAND", help="Command to run for each event, after --."),
    ] = None,
    prefix: Prefix = False,
    from_key: FromKey = False,
    rev: Annotated[int, typer.Option("--rev", help="Start at this revision; 0 means now.")] = 0,
    prev_kv: PrevKv = False,
    progress_notify: Annotated[
        bool, typer.Option("--progress-notify", help="Request periodic progress notifications.")
    ] = False,
    interactive: Annotated[
        bool,
        typer.Option("--interactive", "-i", help="Read watch and progress commands from standard input."),
    ] = False,
    *,
    at: ClientOptions,
) -> None:
    """Watch a key or a range of keys, until Ctrl-C."""
    from etcray.cli.keys import watch as program

    if interactive:
        program.interactive(at, read_line)
    else:
        program.watch(program.arguments_from(context.params), at)


def read_line(verb: str, words: list[str]) -> dict[str, Any]:
    """Parse the options of a command in an input line. Raises OptionsError."""
    from typer.exceptions import TyperException

    try:
        return _group().commands[verb].make_context(verb, words).params
    except TyperException as error:
        raise OptionsError(str(error)) from error


@cache
def _group() -> TyperGroup:
    return typer.main.get_group(app)
