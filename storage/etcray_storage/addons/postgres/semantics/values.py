"""Typed expressions, and how they are built: from templates, by casts, and from literals."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec

from etcray_storage.addons.postgres.semantics.patterns import UnsupportedError
from etcray_storage.addons.postgres.semantics.signatures import CASTS, FORMS, IMPLICIT
from etcray_storage.addons.postgres.types import parse_array, parse_bytea
from etcray_storage.query.engine import Parser
from etcray_storage.query.syntax.references import Node, nodes_in

UNKNOWN: Final = "unknown"
"""The type of NULL, and of a quoted literal or a parameter whose place decides its type."""
FOREIGN: Final = "foreign"
REPEATED_NODES_MAX: Final = 60
"""A template computes a larger argument once, in a lambda, so that nested templates do not multiply."""
TEMPLATES_CACHED: Final = 512

_TYPE_NAMES: Final = {
    "int4": "INTEGER,int,int4,int2,smallint", "int8": "BIGINT,int8", "numeric": "DECIMAL,numeric,hugeint",
    "float": "DOUBLE,float8", "real": "FLOAT,float4,real", "text": "VARCHAR,text", "bool": "BOOLEAN,bool",
    "bytea": "BLOB,bytea", "timestamptz": "TIMESTAMPTZ,timestamp with time zone", "json": "JSON",
    **{name: name for name in ("jsonb", "date", "time", "timestamp", "interval", "uuid")},
}  # fmt: skip
_KINDS: Final = {name.lower(): kind for kind, names in _TYPE_NAMES.items() for name in names.split(",")}
_SQL_TYPES: Final = {
    **{kind: names.partition(",")[0] for kind, names in _TYPE_NAMES.items()},
    "numeric": "DECIMAL(38, 10)",
    "inexact": "DECIMAL(38, 10)",
    "jsonb": "JSON",
}
_ONCE: Final = frozenset({"random", "uuid", "gen_random_uuid", "uuidv4", "uuidv7", "unnest"})
"""Functions that an expression must not repeat."""
_NUMBER: Final = re.compile(r"\s*[-+]?(\d+\.?\d*|\.\d+)\s*")


class Value(NamedTuple):
    """A translated expression."""

    node: Node
    kind: str
    """Its PostgreSQL type, as `signatures` names it."""
    text: str | None = None
    """The expression's value, if it is a quoted literal or a parameter with text."""
    plain: Node | None = None
    """The expression as DuckDB means it, for DuckDB's own functions; None if that is `node`."""
    parts: tuple[Value, ...] = ()
    """The fields of a row. For a part of a JSON document: the document, and the steps of the path."""

    @property
    def for_duckdb(self) -> Node:
        return self.plain or self.node


def kind_of(type_name: str) -> str:
    """The PostgreSQL type for a name of either system."""
    name = type_name.lower().removesuffix("[]")
    kind = _KINDS.get(name.partition("(")[0], FOREIGN)
    return f"{kind}[]" if type_name.endswith("[]") and kind != FOREIGN and "[" not in name else kind


def constant(text: str) -> Value:
    node = {"class": "CONSTANT", "type": "VALUE_CONSTANT", "literal": {"kind": "STRING", "text": text}}
    return Value(node, UNKNOWN, text)


def integer_of(value: Value) -> int | None:
    given = value.node.get("literal", {})
    return int(given["text"]) if given.get("kind") == "INTEGER" and value.kind == "int4" else None


def converts(kind: str, target: str) -> bool:
    if kind.endswith("[]") and target.endswith("[]"):
        return converts(kind[:-2], target[:-2])
    return (
        kind in (target, UNKNOWN) or target in IMPLICIT.get(kind, ()) or (kind, target) == ("json", "jsonb")
    )


def common_kind(kinds: Sequence[str]) -> str:
    """The type to which PostgreSQL converts all of these; FOREIGN if there is none."""
    known = [kind for kind in kinds if kind != UNKNOWN] or ["text"]
    candidates = [*known, "float"] if "real" in known else known
    return next((one for one in candidates if all(converts(kind, one) for kind in known)), FOREIGN)


def mixed(kind: str) -> str:
    """Return the type of a choice between several values. A numeric becomes inexact, because DuckDB gives all
    of them the same decimal places."""
    return kind.replace("numeric", "inexact")


@lru_cache(TEMPLATES_CACHED)
def _template(parser: Parser, text: str) -> Node:
    node: Node = msgspec.json.decode(parser.tree(f"SELECT {text}"))["statements"][0]["node"]["select_list"][0]
    return node


def _filled(value: Any, given: dict[str, Node]) -> Any:
    if not isinstance(value, dict):
        return [_filled(item, given) for item in value] if isinstance(value, list) else value
    if value.get("class") == "COLUMN_REF" and value["column_names"][0] in given:
        return {**given[value["column_names"][0]], "alias": value["alias"]}
    return {name: _filled(item, given) for name, item in value.items()}


def _is_repeatable(node: Node) -> bool:
    nodes = [one for one in nodes_in(node) if "class" in one]
    return len(nodes) <= REPEATED_NODES_MAX and not any(one.get("function_name") in _ONCE for one in nodes)


class Builder:
    """Builds the expressions of one statement."""

    def __init__(self, parser: Parser, *, is_strict: bool) -> None:
        """Without `is_strict`, an unsupported expression keeps DuckDB's meaning."""
        self.parser = parser
        self.is_strict = is_strict

    def build(self, template: str, kind: str, *arguments: Value, call: Node | None = None) -> Value:
        """See `signatures` for templates."""
        given = {name: one.node for name, one in zip("abcdef", arguments, strict=False)}
        given |= {"call": call} if call else {}
        tree = _template(self.parser, template)
        uses = [one["column_names"][0] for one in nodes_in(tree) if one.get("class") == "COLUMN_REF"]
        bound = [name for name in given if uses.count(name) > 1 and not _is_repeatable(given[name])]
        if bound:
            fields = {name: _template(self.parser, f"postgres_bound['{name}']") for name in bound}
            packed = ", ".join(f"{name} := {name}" for name in bound)
            given["body"] = _filled(tree, given | fields)
            tree = _template(
                self.parser, f"list_transform([struct_pack({packed})], lambda postgres_bound: body)[1]"
            )
        return Value(_filled(tree, given), kind)

    def convert(self, value: Value, kind: str, *, is_compared: bool = False) -> Value:
        """Convert a value as PostgreSQL does without a cast. In a comparison DuckDB does most of that by
        itself, and `references` has to find the literal."""
        if value.kind == kind or FOREIGN in (kind, value.kind) or kind in ("any", "row"):
            return value
        if kind == "jsonb":
            return self.jsonb(value)
        if value.kind == UNKNOWN and value.text is not None and (read := self._literal(value, kind)):
            return read
        is_kept = (
            kind in ("int8", "numeric", "inexact")
            if value.kind != UNKNOWN
            else kind == "text" and value.text is not None
        )
        if is_kept or (is_compared and value.kind != "real" and (value.kind == UNKNOWN or kind != "float")):
            return value._replace(kind=kind)
        element = kind.removesuffix("[]")
        return self.build(f"a::{_SQL_TYPES.get(element, 'VARCHAR')}{kind[len(element) :]}", kind, value)

    def _literal(self, value: Value, kind: str) -> Value | None:
        """Read a quoted literal. None if DuckDB's cast reads it alike."""
        text = value.text or ""
        if kind in ("numeric", "inexact"):
            if not _NUMBER.fullmatch(text):
                raise UnsupportedError(f"the numeric {text!r}")
            return self.build(f"a::DECIMAL(38, {len(text.strip().partition('.')[2])})", "numeric", value)
        if kind in FORMS and not re.fullmatch(FORMS[kind], text.strip()):
            raise UnsupportedError(
                f"the {kind} {text!r}", "write it as in '2026-03-02 14:00:00+01' or '2 hours'"
            )
        with suppress(ValueError):  # PostgreSQL refuses it, and DuckDB has forms of its own
            if kind == "bytea" and ("\\" in text or not text.isascii()):
                return self.build("unhex(a)", kind, constant(parse_bytea(text.encode()).hex()))
            if kind.endswith("[]"):
                return self._array(parse_array(text), kind)
        return None

    def _array(self, items: list[Any], kind: str) -> Value:
        if any(isinstance(item, list) for item in items):
            raise UnsupportedError("an array of several dimensions")
        null = self.build("NULL", UNKNOWN)
        values = [self.convert(null if item is None else constant(item), kind[:-2]) for item in items]
        if not values:
            return self.convert(self.build("[]", UNKNOWN), kind)
        arguments = [{"name": "", "expression": one.node} for one in values]
        return Value({**_template(self.parser, "[]"), "arguments": arguments}, mixed(kind))

    def jsonb(self, value: Value) -> Value:
        """Operators read the document as it is. Only its text has to be PostgreSQL's."""
        document = value if value.kind == "json" else self.build("a::JSON", "json", value)
        normal = self.build("postgres_jsonb(a::VARCHAR)::JSON", "jsonb", document)
        parts = document.parts or (document,)
        return normal._replace(plain=document.for_duckdb, parts=parts, text=value.text)

    def cast(self, value: Value, kind: str, call: Node | None = None) -> Value:
        """`call` is DuckDB's cast of the value's node. The default is the one to the usual type."""
        if kind == "jsonb" and value.kind in ("text", "json", UNKNOWN, FOREIGN):
            return self.jsonb(value)
        if value.kind == kind and (call is None or kind in ("jsonb", "inexact")):
            return value
        call = call or self.build(f"a::{_SQL_TYPES.get(kind, 'VARCHAR')}", kind, value).node
        if value.kind == UNKNOWN and value.text is not None:
            return self._literal(value, kind) or Value(
                call, kind, value.text if kind in ("text", "json") else None
            )
        if value.kind in (kind, UNKNOWN, FOREIGN):
            return Value(call, kind, value.text)
        pair = value.kind.removesuffix("[]"), kind.removesuffix("[]")
        if value.kind.endswith("[]") and kind.endswith("[]") and CASTS.get(pair) == "":
            return Value(call, kind)
        if (template := CASTS.get((value.kind, kind))) is None:
            if value.kind == "json" or (value.kind, kind) == ("bytea", "json"):  # PostgreSQL has no such cast
                return Value(call, FOREIGN)
            advice = "round it to a number of places first" if value.kind == "inexact" else ""
            raise UnsupportedError(f"a cast from {shown(value.kind)} to {shown(kind)}", advice)
        if "call" in template:  # so that the value is computed once
            template = template.replace("call", f"a::{_SQL_TYPES[kind]}")
        return self.build(template, kind, value) if template else Value(call, kind)

    def text_of(self, value: Value, default: str, what: str) -> str:
        """The value of an argument that must be constant. `default` stands for NULL, which is also the value
        of a parameter while a statement is described."""
        if (
            value.text is None
            and value.node["class"] not in ("CONSTANT", "PARAMETER")
            and value.kind != UNKNOWN
        ):
            raise UnsupportedError(f"{what} that is no literal or parameter")
        return default if value.text is None else value.text

    def unless_null(self, result: Value, *constants: Value) -> Value:
        """Make the result NULL if one of the constants is NULL, where `text_of` has substituted its
        default."""
        for one in constants:
            if one.text is None:
                result = self.build("CASE WHEN b::VARCHAR IS NOT NULL THEN a END", result.kind, result, one)
        return result


def shown(kind: str) -> str:
    return kind.replace("inexact", "numeric")
