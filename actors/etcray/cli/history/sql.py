"""`etcray sql QUERY`: one query, its parameters, its result in a format."""

from __future__ import annotations

import re
import sys
from typing import Any, NamedTuple

from etcray.cli.client_options import ClientOptions
from etcray.cli.history import tables
from etcray.cli.interrupts import interruptible
from etcray.client import Client
from etcray.client.sql import SqlResult
from etcray.errors import OptionsError
from etcray.support.terminal import say

_NAMED = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)
_NUMBER = re.compile(r"[-+]?(\d+|\d*\.\d+([eE][-+]?\d+)?)")

Parameters = list[Any] | dict[str, Any]


class QueryOptions(NamedTuple):
    stale: bool
    rows_max: int
    timeout_seconds: float
    show_secrets: bool = False
    """Commands that write values back, or mask them by themselves, always set this."""


def run(
    text: str,
    parameters: list[str],
    output_format: str,
    output: str | None,
    at: ClientOptions,
    query_options: QueryOptions,
) -> None:
    """Run one query and print its result. Timing goes to standard error."""
    if not text.strip():
        raise OptionsError("no query was given")
    with interruptible(), at.client() as client:
        result = ask(client, text, parse_parameters(parameters), query_options)
        tables.write(result.arrow(), output_format, output)
        if output_format == "table" or output is not None:
            say(summary(result), sys.stderr)
        elif result.local_times:
            say(understood(result), sys.stderr)
        warn_of_gaps(result)


def ask(client: Client, text: str, parameters: Parameters, query_options: QueryOptions) -> SqlResult:
    """Raises EtcrayError."""
    return client.sql(
        text,
        parameters,
        stale=query_options.stale,
        timeout=query_options.timeout_seconds,
        rows_max=query_options.rows_max,
        show_secrets=query_options.show_secrets,
    )


def summary(result: SqlResult) -> str:
    """The metadata of a result."""
    rows = result.arrow().num_rows
    age = " (stale)" if result.stale else ""
    told = (
        f"{rows} row{'' if rows == 1 else 's'}, revision {result.revision}{age}, {result.elapsed_ms:.0f} ms"
    )
    return f"{told}; {understood(result)}" if result.local_times else told


def warn_of_gaps(result: SqlResult) -> None:
    """Print the warning to standard error in every format, because the rows do not show it."""
    if result.warning:
        say(f"Warning: {result.warning}", sys.stderr)


def understood(result: SqlResult) -> str:
    """Explain how times without a zone were read."""
    return f"in {result.time_zone}: {', '.join(result.local_times.values())}"


def parse_parameters(texts: list[str]) -> Parameters:
    """Positional values, or named ones; not both. A number is a number, everything else is text;
    quotes make text of a number. Raises OptionsError."""
    named = [_NAMED.fullmatch(text) for text in texts]
    if texts and all(named):
        return {found[1]: parse_value(found[2]) for found in named if found is not None}
    if any(named):
        raise OptionsError("use either --param NAME=VALUE (for $NAME) or --param VALUE (for ?), not both")
    return [parse_value(text) for text in texts]


def parse_value(text: str) -> Any:
    """Parse a value as a SQL literal; unquoted words are text."""
    if len(text) >= 2 and text[0] == text[-1] and text[0] in "'\"":
        return text[1:-1]
    match text.lower():
        case "null":
            return None
        case "true" | "false":
            return text.lower() == "true"
    if _NUMBER.fullmatch(text):
        return int(text) if text.lstrip("+-").isdecimal() else float(text)
    return text
