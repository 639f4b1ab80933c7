# etcray: pure
"""Rewrites the PostgreSQL spellings that clients and drivers send, and DuckDB does not understand.

`semantics` then translates its meaning. The result is checked against the allow list like any
other statement.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any, Final

from etcray_storage.addons.postgres.catalog import FUNCTIONS, INFORMATION_SCHEMA, TABLES
from etcray_storage.addons.postgres.types import parse_array
from etcray_storage.query.result_types import POSTGRES_FUNCTION
from etcray_storage.query.syntax.sql_tokens import (
    PARAMETER,
    QUOTED,
    STRING,
    SYMBOL,
    WORD,
    Edit,
    Token,
    closing_of,
    edited,
    literal,
    tokenize,
)
from etcray_storage.query.views.schema import NAMES

OPERATORS: Final = {"->": "@>@", "#>": "@@>", "#>>": "@>>"}
"""DuckDB parses these operators not at all, or with another precedence. It parses the replacements."""

_OPERATOR: Final = re.compile(r"#>>?|->(?!>)")
_UNICODE: Final = re.compile(r"\\(?:u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|\\)")
_ALSO_SYNTAX: Final = frozenset({"date_part", "regexp_matches", "regexp_full_match"})
"""The parser also makes calls of these from EXTRACT, ~ and SIMILAR TO. The schema main marks written ones."""
_CASTS: Final = {
    "oid": "BIGINT",
    "float": "DOUBLE",
    **dict.fromkeys(("name", "regclass", "regtype", "regproc", "regnamespace", "regrole"), "VARCHAR"),
}
_WITHOUT_BRACKETS: Final = frozenset(
    {"user", "current_user", "session_user", "current_role", "current_schema", "current_catalog"}
)
_CLAUSES: Final = frozenset({"select", "from", "join", "on", "where", "by", "having"})
_SET_RETURNING: Final = frozenset({"unnest", "generate_series"})
_ASYNCPG_TYPES: Final = "WITH RECURSIVE typeinfo_tree("
_ASYNCPG_COLUMNS: Final = (
    "encode(kind) AS kind, encode(elemdelim) AS elemdelim, NULL::VARCHAR[] AS attrtypoids"
)
"""Replacement columns for the query with which asyncpg looks up array types. asyncpg expects "char" as bytes.
If the result had an array of numbers, asyncpg would look up that array's type too, endlessly. So
`attrtypoids` is a NULL text array, which loses nothing because there are no composite types."""
_END: Final = Token("", "", 0, 0)


def to_duckdb(sql: str) -> tuple[str, bool]:
    """The statement in DuckDB's spelling, and whether it reads the catalog."""
    if sql.startswith(_ASYNCPG_TYPES):
        sql = f"SELECT * REPLACE ({_ASYNCPG_COLUMNS}) FROM ({sql}\n) ORDER BY depth DESC"
    sql = edited(sql, _without_schemas(tokenize(sql)))
    tokens = tokenize(sql)
    reads_catalog = any(token.value in TABLES for token in tokens if token.kind != STRING)
    edits = [*_literals(tokens, reads_catalog), *_names(tokens), *_operators(sql, tokens)]
    edits += _functions_as_tables(tokens) if reads_catalog else _lost_types(tokens)
    return edited(sql, sorted(edits, key=lambda edit: edit[:2])), reads_catalog


def _operators(sql: str, tokens: Sequence[Token]) -> Iterator[Edit]:
    for token in tokens:
        if token.kind == SYMBOL and (found := _OPERATOR.match(sql, token.start)):
            yield token.start, found.end(), f" {OPERATORS[found[0]]} "


def _lost_types(tokens: Sequence[Token]) -> Iterator[Edit]:
    """Names the types that DuckDB's parser would turn into others, so that they can be refused."""
    for index, token in enumerate(tokens):
        after = _at(tokens, index + 1)
        is_padded = token.kind != STRING and token.value in ("char", "character", "bpchar", "nchar")
        if is_padded and after.word != "varying" and _is_type(tokens, index):
            yield token.start, token.end, "postgres_char"
        elif token.word in ("timestamp", "float") and after.text == "(" and _is_type(tokens, index):
            yield token.start, token.end, "postgres_precision"


def _is_type(tokens: Sequence[Token], index: int) -> bool:
    before, is_literal = _at(tokens, index - 1), _at(tokens, index + 1).kind == STRING
    return (
        before.text == "::"
        or (before.word == "as" and _is_in_cast(tokens, index))
        or (is_literal and tokens[index].word in ("float", "char", "character"))
    )


def _at(tokens: Sequence[Token], index: int) -> Token:
    return tokens[index] if 0 <= index < len(tokens) else _END


def _without_schemas(tokens: Sequence[Token]) -> Iterator[Edit]:
    for index, token in enumerate(tokens):
        following = [one.value for one in tokens[index + 1 : index + 4]]
        if token.word == "operator" and following == ["(", "pg_catalog", "."]:
            closing = tokens[closing_of(tokens, index + 1)]
            yield token.start, tokens[index + 3].end, " "
            yield closing.start, closing.end, " "
        elif token.word == "collate" and following == ["pg_catalog", ".", "default"]:
            yield token.start, tokens[index + 3].end, " "
        elif token.kind in (WORD, QUOTED) and len(following) > 1 and following[0] == ".":
            name = tokens[index + 2]
            if token.value == "pg_catalog" or (token.value == "public" and name.value in NAMES):
                yield token.start, name.start, " "
            elif token.value == "information_schema" and name.value.isidentifier():
                yield token.start, name.end, f" {INFORMATION_SCHEMA}{name.value} "


def _literals(tokens: Sequence[Token], reads_catalog: bool) -> Iterator[Edit]:
    """Strings that PostgreSQL reads as the oid of a table, or as an array in the catalog."""
    for index, token in enumerate(tokens):
        if token.kind not in (STRING, PARAMETER):
            continue
        if token.text[0] in "eE" and (text := _UNICODE.sub(_as_bytes, token.text)) != token.text:
            yield token.start, token.end, text
        cast = _at(tokens, index + 2).word if _at(tokens, index + 1).text == "::" else ""
        is_array = bool(cast) and _at(tokens, index + 3).text == "["
        if (
            _at(tokens, index + 1).word == "as"
            and _is_in_cast(tokens, index)
            and _at(tokens, index - 1).text == "("
        ):
            if (name := _at(tokens, index + 2).word) in ("regclass", "regtype"):
                yield (
                    token.start,
                    tokens[index + 2].end,
                    f"{POSTGRES_FUNCTION}to_{name}({token.text}) AS BIGINT",
                )
        elif cast in ("regclass", "regtype"):
            yield token.start, tokens[index + 2].end, f" {POSTGRES_FUNCTION}to_{cast}({token.text}) "
        elif token.value.startswith("{") and reads_catalog and (is_array or not cast):
            try:
                yield token.start, token.end, f" {_list(parse_array(token.value))}"
            except ValueError:
                continue  # DuckDB says what is wrong with it


def _as_bytes(escape: re.Match[str]) -> str:
    """DuckDB reads the escape of a code point as plain letters."""
    code = int(escape[0][2:] or "0", 16)
    if not 0 < code <= sys.maxunicode:
        return escape[0]
    return "".join(f"\\x{byte:02x}" for byte in chr(code).encode(errors="surrogatepass"))


def _list(items: Any) -> str:
    if isinstance(items, list):
        return f"[{', '.join(map(_list, items))}]"
    return "NULL" if items is None else literal(items)


def _names(tokens: Sequence[Token]) -> Iterator[Edit]:
    """Functions and types that only PostgreSQL has, or that mean something else in DuckDB."""
    aliases = {one.word for before, one in pairwise(tokens) if before.word == "as"}
    for index, token in enumerate(tokens):
        before, after = _at(tokens, index - 1), _at(tokens, index + 1)
        if token.word in ("typreceive", "typsend") and _texts(tokens[index + 1 : index + 4]) == "!=0":
            yield after.start, tokens[index + 3].end, " IS NOT NULL "  # a regproc is both a name and a number
        if token.kind != WORD or before.text == ".":
            continue
        if token.word in _CASTS and after.text != "(" and _is_type(tokens, index):
            yield token.start, token.end, _CASTS[token.word]
        elif after.text == "(" and token.word == "json_build_object":
            yield token.start, token.end, "main.json_object"
        elif after.text == "(" and token.word in _ALSO_SYNTAX:
            yield token.start, token.start, "main."
        elif after.text == "(" and token.word in FUNCTIONS:
            yield token.start, token.end, POSTGRES_FUNCTION + token.word
        elif token.word in _WITHOUT_BRACKETS - aliases and after.text not in ("(", "."):
            yield token.start, token.end, f"{POSTGRES_FUNCTION}{token.word}()"


def _texts(tokens: Sequence[Token]) -> str:
    return "".join(token.text for token in tokens)


def _is_in_cast(tokens: Sequence[Token], index: int) -> bool:
    opening = next((place for place in range(index, -1, -1) if tokens[place].depth < tokens[index].depth), 0)
    return _at(tokens, opening - 1).word in ("cast", "try_cast")


def _functions_as_tables(tokens: Sequence[Token]) -> Iterator[Edit]:
    """In PostgreSQL, `FROM f(...) x` names the column x too, and any function may stand there."""
    clauses: dict[int, str] = {}
    for index, token in enumerate(tokens):
        if token.word in _CLAUSES:
            clauses[token.depth] = token.word
        elif token.text == "(":
            clauses.pop(token.depth + 1, None)
        elif token.word in (*_SET_RETURNING, "string_to_array") and _at(tokens, index + 1).text == "(":
            closing = closing_of(tokens, index + 1)
            place = closing + 1 + (_at(tokens, closing + 1).word == "as")
            alias = _at(tokens, place)
            is_named = alias.kind == WORD and alias.word not in (*_CLAUSES, "with", "order", "group", "limit")
            if (
                clauses.get(token.depth) in ("from", "join")
                and is_named
                and _at(tokens, place + 1).text != "("
            ):
                if token.word not in _SET_RETURNING:
                    yield token.start, token.start, "(SELECT "
                    yield tokens[closing].end, tokens[closing].end, ")"
                yield alias.end, alias.end, f"({alias.text})"
