"""Finds the PostgreSQL type of each expression, and translates it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from etcray_storage.addons.postgres.semantics import documents
from etcray_storage.addons.postgres.semantics.calls import CallTranslator
from etcray_storage.addons.postgres.semantics.patterns import UnsupportedError
from etcray_storage.addons.postgres.semantics.values import (
    FOREIGN,
    UNKNOWN,
    Builder,
    Value,
    common_kind,
    integer_of,
    kind_of,
    mixed,
)
from etcray_storage.query.engine import QueryParameters
from etcray_storage.query.syntax.references import Node, parameter_value

ANY_NAME: Final = "*"
"""The name of a column that stands for the unknown columns of a foreign table."""

_KEYWORDS: Final = {
    "current_date": "date",
    "current_timestamp": "timestamptz",
    "localtimestamp": "timestamp",
    "localtime": "time",
}
_REFUSED_TYPES: Final = frozenset(
    {"bit", "varbit", "timetz", "time with time zone", "postgres_char", "postgres_precision"}
)
_OPERATORS: Final = {
    "EQUAL": "=", "NOTEQUAL": "<>", "LESSTHAN": "<", "GREATERTHAN": ">", "LESSTHANOREQUALTO": "<=",
    "GREATERTHANOREQUALTO": ">=",
}  # fmt: skip
_PYTHON_KINDS: Final = {bool: "bool", float: "float", bytes: "bytea", str: UNKNOWN, type(None): UNKNOWN}


class Column(NamedTuple):
    table: str
    name: str
    kind: str
    is_listed: bool = True
    """Whether `*` includes the column. It does not include the columns that a join has merged."""


Scope = Sequence[Sequence[Column]]
"""The columns of the FROM clause, and then those of each query around it."""


def _integer_kind(number: int) -> str:
    return "int4" if -(2**31) <= number < 2**31 else "int8" if -(2**63) <= number < 2**63 else "numeric"


def _parameter_kind(value: Any) -> str:
    if isinstance(value, list):
        kinds = list(map(_parameter_kind, value))
        kind = common_kind(kinds) if set(kinds) - {UNKNOWN} else UNKNOWN
        return FOREIGN if kind.endswith("[]") else kind if kind in (UNKNOWN, FOREIGN) else f"{kind}[]"
    if isinstance(value, dict):
        return kind_of(value.get("type", ""))
    return _integer_kind(value) if type(value) is int else _PYTHON_KINDS.get(type(value), FOREIGN)


class Expressions:
    """Translates the expressions in one scope."""

    def __init__(
        self,
        builder: Builder,
        parameters: QueryParameters,
        scope: Scope,
        query: Callable[[Node, Scope], list[Column]],
    ) -> None:
        """`query` translates a subquery in place, and returns its columns."""
        self._builder = builder
        self._build = builder.build
        self._parameters = parameters
        self._scope = scope
        self._query = query

    def value(self, node: Node) -> Value:
        """Raises UnsupportedError."""
        method = getattr(self, f"_{node['class'].lower()}", self._other)
        found: Value = method(node)
        return found._replace(node={**found.node, "alias": node.get("alias", "")})

    def inside(self, value: Any, skipped: Sequence[str] = ()) -> None:
        """Translate, in place, the expressions in a node whose types do not matter to it."""
        for key, item in list(value.items() if isinstance(value, dict) else enumerate(value)):
            if key in skipped or not isinstance(item, dict | list):
                continue
            if isinstance(item, dict) and "null_order" in item:
                self.order(item, self.value(item["expression"]))
            elif isinstance(item, dict) and "class" in item:
                value[key] = self.value(item).node
            else:
                self.inside(item)

    def order(self, order: Node, value: Value) -> None:
        """In PostgreSQL, NULL is the largest value."""
        self._require(value.kind not in ("jsonb", "set"), f"the order of {value.kind}")
        order["expression"], order["kind"] = value.node, value.kind
        if order["type"] == "DESCENDING" and order["null_order"] == "ORDER_DEFAULT":
            order["null_order"] = "NULLS FIRST"

    def _require(self, condition: bool, what: str) -> None:
        if not condition and self._builder.is_strict:
            raise UnsupportedError(what)

    def _or_foreign(self, translate: Callable[[], Value], fallback: Callable[[], Value]) -> Value:
        try:
            return translate()
        except UnsupportedError:
            if self._builder.is_strict:
                raise
            return fallback()

    def unified(self, values: Sequence[Value], *, is_compared: bool = False) -> tuple[list[Value], str]:
        """The values converted to their common type, and that type."""
        kind = common_kind([one.kind for one in values])
        self._require(kind != "set", "regexp_matches outside a condition")
        return [self._builder.convert(one, kind, is_compared=is_compared) for one in values], kind

    # --- one method for each class of expression --------------------------------------------------

    def _other(self, node: Node) -> Value:
        self.inside(node)
        return Value(node, FOREIGN)

    def _lambda(self, node: Node) -> Value:
        hidden = [[Column("", ANY_NAME, FOREIGN)]]
        Expressions(self._builder, self._parameters, hidden, self._query).inside(node, ("lhs",))
        return Value(node, FOREIGN)

    def _constant(self, node: Node) -> Value:
        kind, text = node["literal"]["kind"], node["literal"]["text"]
        if kind == "INTEGER":
            return Value(node, _integer_kind(int(text)) if len(text) < 38 else "inexact")
        if kind == "NUMERIC":
            return Value(node, "inexact" if "e" in text.lower() or len(text) > 38 else "numeric")
        self._require(kind in ("STRING", "BOOLEAN", "NULL_LITERAL"), "a bit string")
        return Value(node, "bool" if kind == "BOOLEAN" else UNKNOWN, text if kind == "STRING" else None)

    def _parameter(self, node: Node) -> Value:
        value = parameter_value(node, self._parameters)
        return Value(node, _parameter_kind(value), value if isinstance(value, str) else None)

    def _column_ref(self, node: Node) -> Value:
        *tables, name = (one.lower() for one in node["column_names"])
        for columns in self._scope:
            visible = [one for one in columns if ([one.table] == tables if tables else one.is_listed)]
            for wanted in (name, ANY_NAME):
                if found := [one for one in visible if one.name.lower() == wanted]:
                    return Value(node, found[0].kind)
        is_row = not tables and any(one.table == name for columns in self._scope for one in columns)
        return Value(node, "row" if is_row else _KEYWORDS.get(name, FOREIGN))

    def _positional_reference(self, node: Node) -> Value:
        columns = self._scope[0][node["index"] - 1 : node["index"]] if self._scope else []
        return Value(node, columns[0].kind if columns else FOREIGN)

    def _collate(self, node: Node) -> Value:
        self._require("_" not in node["collation"] and "-" not in node["collation"], "this collation")
        child = self.value(node["child"])
        return (
            child
            if node["collation"].upper() in ("C", "POSIX")
            else Value({**node, "child": child.node}, FOREIGN)
        )

    def _conjunction(self, node: Node) -> Value:
        return self._other(node)._replace(kind="bool")

    def _function(self, node: Node) -> Value:
        arguments = [self.value(one["expression"]) for one in node["arguments"]]
        self.inside(node, ("arguments",))
        call = CallTranslator(self._builder, node, arguments)
        if any(one["name"] for one in node["arguments"]):
            return call.foreign()
        if node["function_name"] == "row":
            return call.foreign("row")._replace(parts=tuple(arguments))
        if node["function_name"] == "list_value" and not arguments:  # ARRAY(query) has it
            return call.foreign(UNKNOWN)
        return self._or_foreign(call.translated, call.foreign)

    _window = _function

    def _cast(self, node: Node) -> Value:
        child, target = self.value(node["child"]), node["type_expr"]
        call, suffix = {**node, "child": child.node}, ""
        if target["type_name"] == "list" and target.get("children"):
            target, suffix = target["children"][0], "[]"
        name, sizes = target.get("type_name", "").lower(), target.get("children", [])
        if name in _REFUSED_TYPES:
            what = "a time with a precision" if "precision" in name else name.removeprefix("postgres_")
            raise UnsupportedError(f"a cast to {what}")
        kind = kind_of(name + suffix)
        if kind == FOREIGN or node["try_cast"] or name == "hugeint":
            return Value({**node, "child": child.for_duckdb}, FOREIGN)
        return self._or_foreign(lambda: self._sized(child, kind, sizes, call), lambda: Value(call, FOREIGN))

    def _sized(self, child: Value, kind: str, sizes: list[Node], call: Node) -> Value:
        numbers = [
            int(one["literal"]["text"]) for one in sizes if one.get("literal", {}).get("kind") == "INTEGER"
        ]
        if kind == "numeric" and not sizes:
            if child.kind in ("int4", "int8", "numeric"):
                return (
                    child if child.kind == kind else self._builder.cast(child, "inexact")._replace(kind=kind)
                )
            return self._builder.cast(child, "inexact")
        if kind == "numeric" and child.kind in ("text", "float", "inexact", "jsonb"):
            exact = self._builder.cast(child, "inexact") if child.kind == "float" else child
            return Value({**call, "child": self._build("a::VARCHAR", "text", exact).node}, kind)
        if kind == "numeric" and child.kind in ("int4", "int8", UNKNOWN):
            return Value(call, kind)
        if kind == "text" and numbers:
            return self._build(f"left(a, {numbers[0]})", kind, self._builder.cast(child, kind))
        if kind.startswith("numeric[") or (sizes and kind != "numeric"):
            raise UnsupportedError(f"a cast to {kind} with a size" if sizes else f"a cast to {kind}")
        return self._builder.cast(child, kind, call)

    def _case(self, node: Node) -> Value:
        checks = node["case_checks"]
        results, kind = self.unified(
            [self.value(one) for one in (*(c["then_expr"] for c in checks), node["else_expr"])]
        )
        for check, result in zip(checks, results, strict=False):
            check.update(when_expr=self.value(check["when_expr"]).node, then_expr=result.node)
        return Value({**node, "else_expr": results[-1].node}, mixed(kind))

    def _comparison(self, node: Node) -> Value:
        left, right = self.value(node["left"]), self.value(node["right"])
        operator = _OPERATORS.get(node["type"].removeprefix("COMPARE_"), "")
        if operator and (found := self._compared(left, operator, right)) is not None:
            return found
        (left, right) = self._comparable([left, right], rows=not operator)
        return Value({**node, "left": left.node, "right": right.node}, "bool")

    def _comparable(self, values: Sequence[Value], *, rows: bool = False) -> list[Value]:
        converted, kind = self.unified(values, is_compared=True)
        self._require(kind != "jsonb" and (rows or kind != "row"), f"this comparison of {kind}")
        return converted

    def _compared(self, left: Value, operator: str, right: Value) -> Value | None:
        """The comparisons that DuckDB's do not agree with: of jsonb, and of rows, field by field."""
        if "jsonb" in (left.kind, right.kind) and operator in ("=", "<>"):
            equal = documents.relate(self._builder, left, right, "=")
            return equal if operator == "=" else self._build("NOT a", "bool", equal)
        if not left.kind == right.kind == "row" or len(left.parts) != len(right.parts) or not left.parts:
            return None
        *pairs, last = (self._comparable(pair) for pair in zip(left.parts, right.parts, strict=True))
        templates = {"=": "a = b AND c", "<>": "a <> b OR c"}
        template = templates.get(operator, f"CASE WHEN a = b THEN c ELSE a {operator} b END")
        result = self._build(f"a {operator} b", "bool", *last)
        for pair in reversed(pairs):
            result = self._build(template, "bool", *pair, result)
        return result

    def _between(self, node: Node) -> Value:
        names = ("input", "lower", "upper")
        values = self._comparable([self.value(node[name]) for name in names])
        return Value({**node, **{name: one.node for name, one in zip(names, values, strict=True)}}, "bool")

    def _operator(self, node: Node) -> Value:
        values, operator = [self.value(one) for one in node["children"]], node["type"]
        first, kind = values[0] if values else Value(node, FOREIGN), "bool"
        if operator in ("COMPARE_IN", "COMPARE_NOT_IN"):
            tests = [self._compared(first, "=", one) for one in values[1:]]
            if tests and all(tests):
                either = {
                    "class": "CONJUNCTION",
                    "type": "CONJUNCTION_OR",
                    "children": [one.node for one in tests if one],
                }
                found = Value(either if len(tests) > 1 else either["children"][0], kind)  # type: ignore[arg-type]
                return found if operator == "COMPARE_IN" else self._build("NOT a", kind, found)
            values = self._comparable(values)
        elif operator in ("OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL"):
            self._require(first.kind not in ("row", "set"), f"IS NULL of a {first.kind}")
            values = (
                [Value(first.node if first.kind == "jsonb" else first.for_duckdb, first.kind)]
                if first.kind.startswith("json")
                else values
            )
        elif operator in ("OPERATOR_COALESCE", "ARRAY_CONSTRUCTOR"):
            values, kind = self.unified(values)
            if operator == "ARRAY_CONSTRUCTOR" and kind != FOREIGN:
                self._require(not kind.endswith("[]"), "an array of several dimensions")
                kind = f"{kind}[]" if values else UNKNOWN
        elif operator in ("ARRAY_EXTRACT", "ARRAY_SLICE") and first.kind.endswith("[]"):
            bounds = [
                one if one.kind == UNKNOWN else self._index(one, place, operator)
                for place, one in enumerate(values[1:])
            ]
            values, kind = [first, *bounds], first.kind[: -2 if operator == "ARRAY_EXTRACT" else None]
        elif operator != "OPERATOR_NOT":
            self._require(first.kind != "jsonb", "a subscript of jsonb")
            values, kind = [Value(one.for_duckdb, FOREIGN) for one in values], FOREIGN
        is_choice = operator in ("OPERATOR_COALESCE", "ARRAY_CONSTRUCTOR")
        return Value({**node, "children": [one.node for one in values]}, mixed(kind) if is_choice else kind)

    def _index(self, index: Value, place: int, operator: str) -> Value:
        """DuckDB counts a negative index from the end."""
        if (integer_of(index) or 0) > 0:
            return index
        least = int(operator == "ARRAY_SLICE" and not place)
        return self._build(f"CASE WHEN a < 1 THEN {least} ELSE a END", index.kind, index)

    def _subquery(self, node: Node) -> Value:
        query, how = node["subquery"]["node"], node["subquery_type"]
        if how != "ANY":
            columns = self._query(query, self._scope)
            kind = columns[0].kind if columns else FOREIGN
            return Value(node, ("text" if kind == UNKNOWN else kind) if how == "SCALAR" else "bool")
        child = self.value(node["child"])
        match query:
            case {
                "select_list": [{"function_name": "unnest", "arguments": [items]}],
                "from_table": {"type": "EMPTY"},
            }:
                return self._any_item(node, child, items)
        kinds = [one.kind for one in self._query(query, self._scope)]
        if len(kinds) == 1:
            child = self._comparable([child, Value(node, kinds[0])], rows=True)[0]
        return Value({**node, "child": child.node}, "bool")

    def _any_item(self, node: Node, child: Value, argument: Node) -> Value:
        """The parser turns ANY(array) into a subquery, which gives false for a NULL array."""
        items = self.value(argument["expression"])
        if items.kind.endswith("[]"):
            child = self._comparable([child, Value(node, items.kind[:-2])])[0]
        elif items.text is not None:
            items = self._builder.convert(items, f"{common_kind([child.kind]).replace(FOREIGN, 'text')}[]")
        argument["expression"] = items.node
        found = Value({**node, "child": child.node}, "bool")
        is_listed = (
            items.node.get("type") == "ARRAY_CONSTRUCTOR" or items.node.get("function_name") == "list_value"
        )
        if is_listed or items.kind == FOREIGN or parameter_value(items.node, self._parameters) is not None:
            return found
        return self._build("CASE WHEN b IS NOT NULL THEN a END", "bool", found, items)
