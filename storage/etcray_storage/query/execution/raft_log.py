"""The table function `raft_log()`: which entries a statement needs, and the macro over them.

The entries are on the members, and only a worker parses SQL. So a query runs up to three times:

1. The worker finds the calls in the syntax tree, and answers with the ranges that it needs.
2. It runs on these entries without their payloads. The column `payload` raises an error if it is evaluated.
3. Only after that error, it runs again with the payloads.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import pyarrow as pa

from etcray_storage.log.columns import ENTRY_SCHEMA
from etcray_storage.query.checking.allow_list import RefusedError
from etcray_storage.query.messages import LogRange

LOG_ROWS_SCHEMA: Final = ENTRY_SCHEMA.append(pa.field("member_name", pa.string()))
PAYLOAD_MARK: Final = "etcray raft_log: the payloads were not fetched"
INDEX_MAX: Final = 2**63 - 1
LOG_CALLS_MAX: Final = 16
"""The most calls of `raft_log` in one statement."""

_PARAMETERS: Final = ("member", "first_index", "last_index")
_USAGE: Final = (
    "raft_log takes a member's name, and optionally a first and a last index, each as a literal or a "
    "parameter: raft_log('member2') or raft_log('member2', 100, 200)"
)


def macro(has_payloads: bool) -> str:
    payload = "payload" if has_payloads else f"error('{PAYLOAD_MARK}')::BLOB AS payload"
    return f"""CREATE MACRO raft_log(member, first_index := NULL, last_index := NULL) AS TABLE
        SELECT index, term, time, kind, origin, commands, size, {payload} FROM store.log_rows
        WHERE member_name = member::VARCHAR
          AND index BETWEEN coalesce(first_index::BIGINT, 0) AND coalesce(last_index::BIGINT, {INDEX_MAX})"""


def ranges_of(
    calls: Sequence[Sequence[Mapping[str, Any]]], parameters: Sequence[Any] | Mapping[str, Any]
) -> list[LogRange]:
    """One range for each member, from the arguments of each call in the tree. Raises RefusedError."""
    if len(calls) > LOG_CALLS_MAX:
        raise RefusedError(f"a statement may call raft_log at most {LOG_CALLS_MAX} times")
    if not isinstance(parameters, Mapping):
        parameters = {str(place): value for place, value in enumerate(parameters, start=1)}
    bound = {name.lower(): value for name, value in parameters.items()}
    ranges: dict[str, LogRange] = {}
    for arguments in calls:
        names = [each["name"].lower() or name for each, name in zip(arguments, _PARAMETERS, strict=False)]
        if "member" not in names or len(set(names) & set(_PARAMETERS)) != len(arguments):
            raise RefusedError(_USAGE)
        given = {name: _value(each["expression"], bound) for name, each in zip(names, arguments, strict=True)}
        member = given["member"]
        if member is None:
            continue
        if not isinstance(member, str):
            raise RefusedError(_USAGE)
        first, last = _index(given.get("first_index"), 0), _index(given.get("last_index"), INDEX_MAX)
        known = ranges.get(member, LogRange(member, first, last))
        ranges[member] = LogRange(member, min(first, known.first_index), max(last, known.last_index))
    return list(ranges.values())


def _value(expression: Mapping[str, Any], bound: Mapping[str, Any]) -> object:
    if expression["class"] == "PARAMETER" and expression["identifier"].lower() in bound:
        return bound[expression["identifier"].lower()]
    if expression["class"] == "CONSTANT":
        literal = expression["literal"]
        if literal["kind"] in ("STRING", "INTEGER"):
            return literal["text"]
        if literal["kind"].startswith("NULL"):
            return None
    raise RefusedError(_USAGE)


def _index(value: object, default: int) -> int:
    if value is None:
        return default
    if not re.fullmatch(r"[0-9]{1,18}", str(value)):
        raise RefusedError(_USAGE)
    return int(str(value))
