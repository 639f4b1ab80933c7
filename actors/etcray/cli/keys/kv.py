"""get, put, del, compact and txn: options to requests, results to output.

The options of one command are read in one place, whether they come from the shell or from a line of a
transaction: `*_from` take what typer parsed, by the parameter names in `commands`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from etcray.cli.client_options import ClientOptions
from etcray.cli.keys.lease import lease_id_from
from etcray.cli.keys.txn_grammar import parse_condition, split_operation
from etcray.cli.output import pair_lines, result_json, result_lines
from etcray.client import CompactedError, Delete, Put, Range
from etcray.client.compare import Condition
from etcray.client.core.requests import DeleteOptions, Operation, PutOptions, RangeOptions, SortTarget
from etcray.errors import OptionsError

Parameters = Mapping[str, Any]
ReadLine = Callable[[str, list[str]], Parameters]
"""Parses the options of an input line, given the command's name and its words. Raises OptionsError."""

_SORT_TARGETS: Final[dict[str, SortTarget]] = {
    "KEY": "key",
    "VERSION": "version",
    "CREATE": "create",
    "MODIFY": "mod",
    "VALUE": "value",
}


class PrintedParts(NamedTuple):
    """Which parts of the pairs `get` prints."""

    keys_only: bool
    count_only: bool
    values_only: bool


class RangeArguments(NamedTuple):
    key: bytes
    range_end: bytes | None
    options: RangeOptions


class PutArguments(NamedTuple):
    key: bytes
    value: bytes
    options: PutOptions


class DeleteArguments(NamedTuple):
    key: bytes
    range_end: bytes | None
    options: DeleteOptions


# --- commands ---------------------------------------------------------------------------------


def get(arguments: RangeArguments, parts: PrintedParts, at: ClientOptions) -> None:
    with at.client() as client:
        result = client.range(arguments.key, arguments.range_end, **arguments.options)
    if parts.count_only:
        lines = [b"%d" % result.count]
    elif parts.values_only:
        lines = [pair.value for pair in result.kvs]
    else:
        lines = [line for pair in result.kvs for line in pair_lines(pair)]
    at.answer(result_json(result) if at.json else None, lines)


def put(arguments: PutArguments, at: ClientOptions) -> None:
    with at.client() as client:
        result = client.put(arguments.key, arguments.value, **arguments.options)
    at.answer(result_json(result), result_lines(result))


def delete(arguments: DeleteArguments, at: ClientOptions) -> None:
    with at.client() as client:
        result = client.delete(arguments.key, arguments.range_end, **arguments.options)
    at.answer(result_json(result), result_lines(result))


def compact(revision: int | None, at: ClientOptions) -> None:
    """A revision that is already compacted is no error, because the cluster also compacts by itself."""
    with at.client() as client:
        revision = revision or client.get_prefix(b"\0", count_only=True).revision
        told = f"compacted revision {revision}"
        try:
            client.compact(revision)
        except CompactedError:
            told = f"revision {revision} is already compacted"
    at.answer({"compact_revision": revision}, [told])


def txn(interactive: bool, at: ClientOptions, read_line: ReadLine) -> None:
    lines = (line.rstrip("\r\n") for line in sys.stdin)
    prompts = ("compares:", "success requests (get, put, del):", "failure requests (get, put, del):")
    sections: list[list[str]] = []
    for prompt in prompts:
        if interactive:
            print(prompt, file=sys.stderr)
        sections.append(_section(lines))
    conditions = [_condition(line) for line in sections[0]]
    success = [operation_from(line, read_line) for line in sections[1]]
    failure = [operation_from(line, read_line) for line in sections[2]]
    with at.client() as client:
        result = client.txn().compare(*conditions).then(*success).otherwise(*failure).commit()
    at.answer(result_json(result), result_lines(result))


# --- options to requests ----------------------------------------------------------------------


def range_from(parameters: Parameters) -> RangeArguments:
    """Raises OptionsError for options that exclude each other."""
    range_end = range_end_of(parameters)
    if parameters["keys_only"] and parameters["count_only"]:
        raise OptionsError("--keys-only and --count-only are mutually exclusive")
    if parameters["print_value_only"] and (parameters["keys_only"] or parameters["count_only"]):
        raise OptionsError("--print-value-only leaves nothing to print with --keys-only or --count-only")
    options = RangeOptions(
        prefix=parameters["prefix"],
        from_key=parameters["from_key"],
        revision=parameters["rev"],
        limit=parameters["limit"],
        keys_only=parameters["keys_only"],
        count_only=parameters["count_only"],
        sort=_SORT_TARGETS[str(parameters["sort_by"])],
        descending=parameters["order"] == "DESCEND",
        serializable=parameters["consistency"] == "s",
    )
    return RangeArguments(key_of(parameters), range_end, options)


def put_from(parameters: Parameters, *, standard_input: bool) -> PutArguments:
    """Parse the arguments of a put. With `standard_input`, a missing value is read from it. Raises
    OptionsError."""
    lease = lease_id_from(parameters["lease"])
    if lease and parameters["ignore_lease"]:
        raise OptionsError("--lease and --ignore-lease are mutually exclusive")
    text: str | None = parameters["value"]
    if parameters["ignore_value"]:
        if text is not None:
            raise OptionsError("--ignore-value keeps the current value: omit VALUE")
        value = b""
    elif text is not None:
        value = os.fsencode(text)
    elif standard_input:
        value = sys.stdin.buffer.read()
    else:
        raise OptionsError("put needs a KEY and a VALUE")
    options = PutOptions(
        lease=lease,
        prev_kv=parameters["prev_kv"],
        ignore_value=parameters["ignore_value"],
        ignore_lease=parameters["ignore_lease"],
    )
    return PutArguments(key_of(parameters), value, options)


def delete_from(parameters: Parameters) -> DeleteArguments:
    """Raises OptionsError for options that exclude each other."""
    options = DeleteOptions(
        prefix=parameters["prefix"], from_key=parameters["from_key"], prev_kv=parameters["prev_kv"]
    )
    return DeleteArguments(key_of(parameters), range_end_of(parameters), options)


def operation_from(line: str, read_line: ReadLine) -> Operation:
    """Parse one line of a transaction. Raises OptionsError."""
    try:
        verb, *words = split_operation(line)
    except ValueError as error:
        raise OptionsError(f"{line!r}: {error}") from error
    if verb not in ("get", "put", "del"):
        raise OptionsError(f"{line!r}: an operation must be get, put or del")
    try:
        parameters = read_line(verb, words)
    except OptionsError as error:
        raise OptionsError(f"{line!r}: {error}") from error
    if verb == "put":
        key, value, put_options = put_from(parameters, standard_input=False)
        return Put(key, value, **put_options)
    if verb == "get":
        key, range_end, range_options = range_from(parameters)
        return Range(key, range_end, **range_options)
    key, range_end, delete_options = delete_from(parameters)
    return Delete(key, range_end, **delete_options)


def key_of(parameters: Parameters) -> bytes:
    """Raises OptionsError for an empty key that does not mean all keys."""
    key = os.fsencode(parameters["key"])
    if not key and not (parameters.get("prefix") or parameters.get("from_key")):
        raise OptionsError("an empty KEY requires --prefix or --from-key, and then selects all keys")
    return key


def range_end_of(parameters: Parameters) -> bytes | None:
    """Raises OptionsError if the end of the range is given in more than one way."""
    text: str | None = parameters["range_end"]
    if (text is not None) + parameters["prefix"] + parameters["from_key"] > 1:
        raise OptionsError("RANGE_END, --prefix and --from-key are mutually exclusive")
    return None if text is None else os.fsencode(text)


def _condition(line: str) -> Condition:
    try:
        return parse_condition(line)
    except ValueError as error:
        raise OptionsError(f"{line!r}: {error}") from error


def _section(lines: Iterator[str]) -> list[str]:
    section: list[str] = []
    for line in lines:
        if not line.strip():
            break
        section.append(line)
    return section
