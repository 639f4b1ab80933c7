"""Splits a query string into statements, and recognizes those that are about the session.

Everything else is a `query`: it goes to the history as it is, and the sandbox decides whether it may run.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from etcray.addons.postgres.copying import CopyFormat, parse_copy
from etcray.addons.postgres.messages import (
    FEATURE_NOT_SUPPORTED,
    PROGRAM_LIMIT_EXCEEDED,
    SYNTAX_ERROR,
    PostgresError,
)
from etcray.addons.postgres.settings import SETTINGS
from etcray_storage.protocol.limits import HISTORY_QUERY_SQL_BYTES_MAX
from etcray_storage.query.syntax.sql_tokens import QUOTED, STRING, WORD, Token, tokenize

ALL_ROWS: Final = 1 << 62
NAME_CHARACTERS_MAX: Final = 256
"""The longest name of a cursor, a savepoint or a prepared statement."""


class Command(NamedTuple):
    kind: str
    """query, empty, or the statement's first word; also `rollback to`, `set local` and `set transaction`."""
    name: str | None = None
    """The setting, savepoint, cursor or prepared statement. None means all of them."""
    text: str | None = None
    """The query, or the value of the setting. None: its default."""
    rows: int = 0
    """The number of rows to fetch."""
    is_held: bool = False
    """The cursor outlasts its transaction."""
    copy_format: CopyFormat | None = None


EMPTY: Final = Command("empty")

_NAME: Final = r"(?P<name>\S+)"
_WORK: Final = "(?: work| transaction)?"
_MODES: Final = (
    r"(?:(?: ,)? (?:isolation level (?P<level>serializable|repeatable read|read (?:un)?committed)"
    r"|read only|read write|(?:not )?deferrable))*"
)
_FORMS: Final = [
    (kind, re.compile(pattern))
    for kind, pattern in (
        ("begin", f"(?:begin{_WORK}|start transaction){_MODES}"),
        ("set transaction", f"set (?:session characteristics as )?transaction{_MODES}"),
        ("commit", f"(?:commit|end){_WORK}"),
        ("rollback", f"(?:rollback|abort){_WORK}"),
        ("rollback to", f"rollback{_WORK} to(?: savepoint)? {_NAME}"),
        ("savepoint", f"savepoint {_NAME}"),
        ("release", f"release(?: savepoint)? {_NAME}"),
        ("deallocate", f"deallocate(?: prepare)? (?:all|{_NAME})"),
        ("close", f"close (?:all|{_NAME})"),
        ("discard", "discard all"),
        ("unlisten", r"unlisten \*"),
        *(
            (kind, rf"{kind}(?: forward| next)?(?: (?P<count>all|\d{{1,18}}))?(?: from| in)? {_NAME}")
            for kind in ("fetch", "move")
        ),
    )
]
_FIRST_WORDS: Final = frozenset({
    "begin", "start", "set", "commit", "end", "rollback", "abort", "savepoint", "release",
    "deallocate", "close", "discard", "unlisten", "fetch", "move",
})  # fmt: skip
_FORM_TOKENS_MAX: Final = 24
_SPELLINGS: Final = {
    "time zone": "timezone",
    "transaction isolation level": "transaction_isolation",
    "session authorization": "session_authorization",
}


def commands(sql: str) -> list[Command]:
    """Parse a query string, skipping empty statements. Raises PostgresError."""
    if len(sql.encode()) > HISTORY_QUERY_SQL_BYTES_MAX:
        text = f"a query string may have at most {HISTORY_QUERY_SQL_BYTES_MAX} bytes"
        raise PostgresError(PROGRAM_LIMIT_EXCEEDED, text)
    statements: list[list[Token]] = [[]]
    for token in tokenize(sql):
        if token.text == ";" and token.depth <= 0:
            statements.append([])
        else:
            statements[-1].append(token)
    return [_command(sql, tokens) for tokens in statements if tokens]


def checked_name(name: str) -> str:
    if len(name) > NAME_CHARACTERS_MAX:
        raise PostgresError(
            PROGRAM_LIMIT_EXCEEDED, f"a name may have at most {NAME_CHARACTERS_MAX} characters"
        )
    return name


def _command(sql: str, tokens: Sequence[Token]) -> Command:
    first = tokens[0].word
    if first in _FIRST_WORDS and len(tokens) <= _FORM_TOKENS_MAX:
        words = " ".join("_" if token.kind in (QUOTED, STRING) else token.word for token in tokens)
        for kind, form in _FORMS:
            if match := form.fullmatch(words):
                return _of_form(kind, match.groupdict(), tokens)
    if first == "set":
        return _set(tokens[1:])
    if first in ("show", "reset") and len(tokens) > 1:
        name = _setting(tokens[1:])
        if first == "reset" or name == "all" or name in SETTINGS:
            return Command(first, None if name == "all" else name)
    if first == "copy":
        query, copy_format = parse_copy(sql, tokens)
        return Command(first, text=query, copy_format=copy_format)
    if first == "declare":
        return _declare(sql, tokens)
    if first in ("fetch", "move"):
        raise PostgresError(FEATURE_NOT_SUPPORTED, "a cursor can only move forward")
    return Command("query", text=sql[tokens[0].start : tokens[-1].end])


def _of_form(kind: str, found: dict[str, str | None], tokens: Sequence[Token]) -> Command:
    if found.get("level") in ("serializable", "repeatable read"):
        raise PostgresError(
            FEATURE_NOT_SUPPORTED,
            "the only isolation level is READ COMMITTED: to read one revision repeatedly, use kv_at()",
        )
    count = found.get("count") or "1"
    name = checked_name(tokens[-1].value) if found.get("name") else None
    return Command(kind, name, rows=ALL_ROWS if count == "all" else int(count))


def _setting(tokens: Sequence[Token]) -> str:
    name = " ".join(token.value.lower() for token in tokens).replace(" . ", ".")
    return _SPELLINGS.get(name, name)


def _set(tokens: Sequence[Token]) -> Command:
    words = [token.word for token in tokens]
    kind = "set local" if words[:1] == ["local"] else "set"
    start = 1 if words[:1] in (["local"], ["session"]) else 0
    if words[start : start + 2] == ["time", "zone"]:
        name, given = "timezone", tokens[start + 2 :]
    else:
        place = next((place for place, word in enumerate(words) if word in ("=", "to")), len(words))
        name, given = _setting(tokens[start:place]), tokens[place + 1 :]
    if not name or not given:
        raise PostgresError(SYNTAX_ERROR, "syntax error: write SET name = value")
    if len(given) == 1 and given[0].kind == WORD and given[0].word in ("default", "local"):
        return Command(kind, name)
    return Command(kind, name, "".join(", " if token.text == "," else token.value for token in given))


def _declare(sql: str, tokens: Sequence[Token]) -> Command:
    words = [token.word for token in tokens]
    place = words.index("for") if "for" in words[:-1] else 0
    options = " ".join(words[2:place])
    if not re.fullmatch(r"(?:(?:a|in)sensitive )?(?:no scroll )?cursor(?: with(?:out)? hold)?", options):
        text = "the supported form is DECLARE name [NO SCROLL] CURSOR [WITH HOLD] FOR query"
        raise PostgresError(FEATURE_NOT_SUPPORTED, text)
    query = sql[tokens[place + 1].start : tokens[-1].end]
    return Command("declare", checked_name(tokens[1].value), query, is_held=options.endswith("with hold"))
