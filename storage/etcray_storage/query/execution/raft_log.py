"""`raft_log()` and `raft_commands()`: which entries a statement needs, and the macros over them.

The entries are on the members, and only a worker parses SQL. So a query runs up to three times:

1. The worker finds the calls in the syntax tree, and answers with the ranges that it needs.
2. It runs on these entries without their payloads. The column `payload` raises an error if it is evaluated.
3. Only after that error, it runs again with the payloads.

For `raft_commands()` the history decodes each entry into a list of commands, which the macro unnests.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import pyarrow as pa

from etcray_storage.log.columns import ENTRY_SCHEMA
from etcray_storage.query.checking.allow_list import RefusedError
from etcray_storage.query.execution.log_commands import COMMANDS_TYPE
from etcray_storage.query.messages import LogRange

LOG_ROWS_SCHEMA: Final = pa.schema(
    [*ENTRY_SCHEMA, ("member_name", pa.string()), ("leader", pa.string()), ("decoded", COMMANDS_TYPE)]
)
PAYLOAD_MARK: Final = "etcray raft_log: the payloads were not fetched"
INDEX_MAX: Final = 2**63 - 1
LOG_CALLS_MAX: Final = 16
"""The most calls of these functions in one statement."""

_PARAMETERS: Final = ("member", "first_index", "last_index")
_USAGE: Final = (
    "{0} takes a member's name, and optionally a first and a last index, each as a literal or a "
    "parameter: {0}('member2') or {0}('member2', 100, 200)"
)
_ENTRIES: Final = f"""store.log_rows WHERE member_name = member::VARCHAR
    AND index BETWEEN coalesce(first_index::BIGINT, 0) AND coalesce(last_index::BIGINT, {INDEX_MAX})"""

_COMMANDS_MACRO: Final = f"""CREATE MACRO raft_commands(member, first_index := NULL, last_index := NULL)
    AS TABLE SELECT index, term, leader, time, command.position, command.operation, command.key,
        try(decode(command.key)) AS key_text, command.range_end, command.revision, command.outcome,
        command.error
    FROM (SELECT index, term, leader, time, unnest(decoded) AS command FROM {_ENTRIES})"""


def _log_macro(has_payloads: bool) -> str:
    payload = "payload" if has_payloads else f"error('{PAYLOAD_MARK}')::BLOB AS payload"
    return f"""CREATE MACRO raft_log(member, first_index := NULL, last_index := NULL) AS TABLE
        SELECT index, term, time, kind, origin, commands, size, {payload} FROM {_ENTRIES}"""


def macros(names: Collection[str], has_payloads: bool) -> list[str]:
    """The definitions of those of the two functions that are among `names`."""
    both = {"raft_log": _log_macro(has_payloads), "raft_commands": _COMMANDS_MACRO}
    return [definition for name, definition in both.items() if name in names]


def ranges_of(
    calls: Sequence[tuple[str, Sequence[Mapping[str, Any]]]], parameters: Sequence[Any] | Mapping[str, Any]
) -> list[LogRange]:
    """One range for each member, from the name and the arguments of each call. Raises RefusedError."""
    if len(calls) > LOG_CALLS_MAX:
        raise RefusedError(f"a statement may call raft_log and raft_commands at most {LOG_CALLS_MAX} times")
    if not isinstance(parameters, Mapping):
        parameters = {str(place): value for place, value in enumerate(parameters, start=1)}
    bound = {name.lower(): value for name, value in parameters.items()}
    ranges: dict[str, LogRange] = {}
    for function, arguments in calls:
        usage = _USAGE.format(function)
        names = [each["name"].lower() or name for each, name in zip(arguments, _PARAMETERS, strict=False)]
        if "member" not in names or len(set(names) & set(_PARAMETERS)) != len(arguments):
            raise RefusedError(usage)
        given = {
            name: _value(each["expression"], bound, usage)
            for name, each in zip(names, arguments, strict=True)
        }
        member = given["member"]
        if member is None:
            continue
        if not isinstance(member, str):
            raise RefusedError(usage)
        first = _index(given.get("first_index"), 0, usage)
        last = _index(given.get("last_index"), INDEX_MAX, usage)
        known = ranges.get(member, LogRange(member, first, last))
        first, last = min(first, known.first_index), max(last, known.last_index)
        ranges[member] = LogRange(member, first, last, known.with_commands or function == "raft_commands")
    return list(ranges.values())


def _value(expression: Mapping[str, Any], bound: Mapping[str, Any], usage: str) -> object:
    if expression["class"] == "PARAMETER" and expression["identifier"].lower() in bound:
        return bound[expression["identifier"].lower()]
    if expression["class"] == "CONSTANT":
        literal = expression["literal"]
        if literal["kind"] in ("STRING", "INTEGER"):
            return literal["text"]
        if literal["kind"].startswith("NULL"):
            return None
    raise RefusedError(usage)


def _index(value: object, default: int, usage: str) -> int:
    if value is None:
        return default
    if not re.fullmatch(r"[0-9]{1,18}", str(value)):
        raise RefusedError(usage)
    return int(str(value))
