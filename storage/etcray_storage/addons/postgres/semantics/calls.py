"""Translates a call of a function or an operator, whose arguments are translated."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from etcray_storage.addons.postgres.semantics import documents, patterns
from etcray_storage.addons.postgres.semantics.patterns import UnsupportedError
from etcray_storage.addons.postgres.semantics.signatures import REFUSED, SIGNATURES, Signature, checked
from etcray_storage.addons.postgres.semantics.values import (
    FOREIGN,
    UNKNOWN,
    Builder,
    Value,
    common_kind,
    constant,
    converts,
    integer_of,
    mixed,
    shown,
)
from etcray_storage.query.syntax.references import Node

_TIMES: Final = ("date", "timestamp", "timestamptz")
_JSON: Final = ("json", "jsonb")
_SAME_IN_JSON: Final = (
    *_JSON,
    UNKNOWN,
    "text",
    "int4",
    "int8",
    "numeric",
    "inexact",
    "float",
    "bool",
    "date",
    "uuid",
)
_UNORDERED: Final = ("row", "set", "jsonb", "jsonb[]")
"""Types whose values DuckDB compares in another way."""
_LIKE: Final = {"~~": "a LIKE b", "!~~": "a NOT LIKE b", "~~*": "a ILIKE b", "!~~*": "a NOT ILIKE b"}
_ZONE: Final = re.compile(r"UTC|GMT|(?!Etc)[A-Z][a-z]{3,}/[A-Za-z_/-]+|Etc/UTC", re.IGNORECASE)
"""PostgreSQL reads an offset with the opposite sign, and an abbreviation without summer time."""
_PLACES_MAX: Final = 20

_FIELDS: Final = {
    **{
        name: f"date_part('{name}', a)"
        for name in (
            "minute",
            "hour",
            "day",
            "month",
            "quarter",
            "year",
            "week",
            "isoyear",
            "dow",
            "isodow",
            "doy",
        )
    },
    "epoch": "epoch_us(a)::DECIMAL(30, 0) * 0.000001",
    "second": "date_part('microsecond', a) * 0.000001",
    "millisecond": "date_part('microsecond', a) * 0.001",
    "microsecond": "date_part('microsecond', a)",
}
_DUCKDB_FIELDS: Final = ("dayofweek", "weekday", "dayofmonth", "dayofyear", "weekofyear", "yearweek", "era")
_INTERVAL_FIELDS: Final = {
    **{
        name: _FIELDS[name]
        for name in ("microsecond", "millisecond", "second", "minute", "hour", "day", "month", "year")
    },
    "epoch": "(epoch_us(a) + year(a) * 453600000000)::DECIMAL(30, 0) * 0.000001",  # a year has 365.25 days
}
_UNITS: Final = (
    "microsecond",
    "millisecond",
    "second",
    "minute",
    "hour",
    "day",
    "week",
    "month",
    "quarter",
    "year",
)


class CallTranslator:
    """One call. Each method returns its translation, or None to leave that to the table of signatures."""

    def __init__(self, builder: Builder, node: Node, arguments: Sequence[Value]) -> None:
        self._builder = builder
        self._build = builder.build
        self._node = node
        self._name: str = node["function_name"].lower()
        self._arguments = arguments
        self._kinds = [one.kind for one in arguments]

    def translated(self) -> Value:
        """Raises UnsupportedError."""
        special = SPECIAL.get(self._name)
        if special is not None and (found := special(self)) is not None:
            return found
        if special is None and self._name not in SIGNATURES and self._name not in REFUSED:
            return self.foreign()
        return self._by_signature()

    def foreign(self, kind: str = FOREIGN) -> Value:
        return Value(self._with([one.for_duckdb for one in self._arguments]), kind)

    def _with(self, nodes: Sequence[Node]) -> Node:
        given = zip(self._node["arguments"], nodes, strict=True)
        return {**self._node, "arguments": [{**old, "expression": new} for old, new in given]}

    def _is(self, *wanted: str | tuple[str, ...]) -> bool:
        """Whether the arguments can have these types. `text` includes what may be text."""
        options = [("text", UNKNOWN, FOREIGN) if one == "text" else one for one in wanted]
        return len(wanted) == len(self._kinds) and all(
            kind in ([one] if isinstance(one, str) else one)
            for kind, one in zip(self._kinds, options, strict=True)
        )

    # --- the table --------------------------------------------------------------------------------

    def _fitting(self) -> Iterator[Signature]:
        """The signatures that fit, with the type that `same` stands for."""
        for signature in SIGNATURES.get(self._name, ()):
            if len(signature.arguments) != len(self._kinds):
                continue
            pairs = [(kind, one) for kind, one in zip(self._kinds, signature.arguments, strict=True)]
            shared = [kind.removesuffix(one[4:]) for kind, one in pairs if one.startswith("same")]
            same = common_kind(shared)
            if shared and same in _UNORDERED and self._name in ("min", "max", "nullif", "array_position"):
                continue
            wanted = tuple(one.replace("same", same) for one in signature.arguments)
            if not any(
                one.endswith("[][]") for one in (*wanted, signature.result.replace("same", same))
            ) and all(
                one == "any" or kind == FOREIGN or converts(kind, one)
                for kind, one in zip(self._kinds, wanted, strict=True)
            ):
                result = signature.result.replace("same", mixed(same) if len(shared) > 1 else same)
                yield Signature(wanted, FOREIGN if FOREIGN in result else result, signature.template)

    def _by_signature(self) -> Value:
        fitting = list(self._fitting())
        if FOREIGN in self._kinds:
            results = {one.result for one in fitting} - {FOREIGN}
            return self.foreign(
                results.pop() if results in ({"bool"}, {"int4"}) or self._name == "count" else FOREIGN
            )
        if (
            not fitting and self._name not in REFUSED
        ):  # PostgreSQL takes no json as text, and no bigint as integer
            if "json" in self._kinds:
                return self.foreign()
            if "int8" in self._kinds:
                narrowed = [one._replace(kind=one.kind.replace("int8", "int4")) for one in self._arguments]
                return CallTranslator(self._builder, self._node, narrowed).translated()
        if not fitting:
            raise UnsupportedError(
                f"{self._name}({', '.join(map(shown, self._kinds))})", REFUSED.get(self._name, "")
            )
        known = common_kind(self._kinds) if self._node.get("is_operator") else "text"
        assumed = [known if kind == UNKNOWN else kind for kind in self._kinds]
        best = max(fitting, key=lambda one: (
            one.result != FOREIGN or UNKNOWN not in self._kinds, sum(map(str.__eq__, assumed, one.arguments))
        ))  # fmt: skip
        if best.result == FOREIGN:
            return self.foreign()
        arguments = list(map(self._builder.convert, self._arguments, best.arguments))
        call = self._with([one.node for one in arguments])
        if not best.template:
            return Value(call, best.result)
        return self._build(best.template, best.result, *arguments, call=call)

    # --- numbers ----------------------------------------------------------------------------------

    def subtract(self) -> Value | None:
        """In `now() - $1` an interval is meant, unless the value looks like a time."""
        if self._is(_TIMES[1:], UNKNOWN) and not re.match(r"\s*\d{4}[-/]", self._arguments[1].text or ""):
            self._arguments = [self._arguments[0], self._builder.convert(self._arguments[1], "interval")]
            self._kinds[1] = "interval"
        return None

    def divide(self) -> Value | None:
        """A sum or a part of a time is an integer in DuckDB, and a numeric in PostgreSQL."""
        waiting = [self._node] if FOREIGN in self._kinds else []
        while waiting:
            node = waiting.pop()
            if node.get("function_name") in ("sum", "date_part"):
                return self._build("a * 1e0 / b", FOREIGN, *self._arguments)
            waiting += [one["expression"] for one in node["arguments"]] if node.get("is_operator") else []
        return None

    def round(self) -> Value | None:
        places = (
            integer_of(self._arguments[-1])
            if self._is(("int4", "int8", "numeric", "inexact"), "int4")
            else None
        )
        if places is None or not 0 <= places <= _PLACES_MAX:
            return None
        return self._build(f"a::VARCHAR::DECIMAL(38, {places})", "numeric", self._arguments[0])

    def percentile(self) -> Value | None:
        """The parser has moved WITHIN GROUP into the call."""
        if not self._node.get("order_bys", {}).get("orders") or len(self._kinds) != (self._name != "mode"):
            return self.foreign()
        if self._name == "mode":
            raise UnsupportedError("mode() WITHIN GROUP", "use mode(column)")
        (order, *_) = self._node["order_bys"]["orders"]
        if self._name == "quantile_disc":
            return self.foreign(order["kind"] if self._kinds[0] in ("numeric", "int4", "float") else FOREIGN)
        if not converts(order["kind"], "float"):
            return self.foreign()
        order["expression"] = self._build("a::DOUBLE", "float", Value(order["expression"], FOREIGN)).node
        return self.foreign(FOREIGN if self._kinds[0].endswith("[]") else "float")

    def series(self) -> Value | None:
        """Outside FROM, DuckDB returns a list."""
        kind = common_kind(self._kinds[:2]).replace("date", "timestamptz")
        if kind == FOREIGN or len(self._kinds) < 2:
            return self.foreign()
        wanted = [kind, kind, "interval" if kind in _TIMES else kind]
        if kind not in ("int4", "int8", *_TIMES):
            raise UnsupportedError(f"generate_series of {shown(kind)}")
        call = self._with([one.node for one in map(self._builder.convert, self._arguments, wanted)])
        return self._build("unnest(call)", kind, call=call)._replace(plain=call)

    def unnest(self) -> Value | None:
        return self.foreign() if self._kinds and not self._kinds[0].endswith("[]") else None

    def neighbour(self) -> Value | None:
        """Translate `lag` and `lead`. DuckDB would round the default to the decimal places of the value."""
        if len(self._kinds) == 3 and common_kind(self._kinds[::2]) in ("int8", "numeric", "inexact"):
            value, offset, default = self._arguments
            widened = self._build("CASE WHEN true THEN a ELSE b END", value.kind, value, default)
            self._arguments = [widened, offset, default]
        return None

    def extreme(self) -> Value | None:
        """Translate GREATEST and LEAST."""
        kind = common_kind(self._kinds)
        if kind in (*_UNORDERED, "interval"):  # here DuckDB takes 36 hours for less than a day
            return None
        return Value(
            self._with([self._builder.convert(one, kind).node for one in self._arguments]), mixed(kind)
        )

    # --- text -------------------------------------------------------------------------------------

    def concatenate(self) -> Value | None:
        """If one operand is a text, the other is cast to text, unless it is an array."""
        others = [kind for kind in self._kinds if kind not in ("text", UNKNOWN)]
        if len(others) == 2 and set(others) <= {"int4", "int8", "numeric", "bool", *_TIMES}:
            return self.foreign()
        if len(others) != 1 or others[0] == FOREIGN or others[0].endswith("[]"):
            return None
        if UNKNOWN in self._kinds and others[0] == "jsonb":
            raise UnsupportedError("|| of jsonb", "use json_merge_patch")
        if UNKNOWN in self._kinds and others[0] == "bytea":
            return None
        return self._build("a || b", "text", *(self._builder.cast(one, "text") for one in self._arguments))

    def concat(self) -> Value | None:
        """A boolean becomes t or f here."""
        texts = [
            self._build("left(a::VARCHAR, 1)", "text", one) if one.kind == "bool"
            else one if one.kind == FOREIGN else self._builder.cast(one, "text")
            for one in self._arguments
        ]  # fmt: skip
        return Value(self._with([one.node for one in texts]), FOREIGN if FOREIGN in self._kinds else "text")

    def joined(self) -> Value | None:
        """Translate `string_agg` with NULL as the separator."""
        if self._is("text", "text") and self._arguments[1].text is None:
            self._arguments = [self._arguments[0], self._build("coalesce(a, '')", "text", self._arguments[1])]
        return None

    def like(self) -> Value | None:
        """ESCAPE would keep a prefix from skipping row groups, so a pattern gets it only if it needs it."""
        pattern = self._arguments[-1].text if self._arguments else ""
        if self._is(("text", "json", UNKNOWN, FOREIGN), "text") and (pattern is None or "\\" in pattern):
            return self._build(f"{_LIKE[self._name]} ESCAPE '\\'", "bool", *self._arguments)
        return None

    def _pattern(self, function: str, translate: Callable[[str], str]) -> Value:
        pattern = self._arguments[1]
        if pattern.text is not None:
            return constant(translate(pattern.text))
        return self._build(f"postgres_{function}(a::VARCHAR)", "text", pattern)

    def matches(self) -> Value | None:
        """Translate `~` and `~*`. DuckDB parses them as `regexp_matches`, which in PostgreSQL is a function
        that returns rows."""
        if self._node["schema"] or len(self._kinds) < 2:
            return self.foreign(FOREIGN if FOREIGN in self._kinds else "set")
        text, _, *flags = self._arguments
        return Value(
            self._with(
                [text.node, self._pattern("regex", patterns.regex).node, *(one.node for one in flags)]
            ),
            "bool",
        )

    def similar(self) -> Value | None:
        if self._node["schema"] or len(self._kinds) != 2:
            return self.foreign()
        return Value(
            self._with([self._arguments[0].node, self._pattern("similar", patterns.similar).node]), "bool"
        )

    def substring(self) -> Value | None:
        if self._name == "substr" or not self._is("text", ("text", UNKNOWN)):
            return None
        text, given = self._arguments
        pattern = self._builder.text_of(given, "x", "a pattern")
        template = (
            f"CASE WHEN regexp_matches(a, b) THEN regexp_extract(a, b, {patterns.has_group(pattern):d}) END"
        )
        found = self._build(template, "text", text, constant(patterns.matched_regex(pattern, repeats=False)))
        return self._builder.unless_null(found, given)

    def replace(self) -> Value | None:
        if not (self._is("text", "text", "text") or self._is("text", "text", "text", "text")):
            return None
        if FOREIGN in self._kinds:
            return self.foreign()
        text, *given = self._arguments
        pattern, new, *flags = (self._builder.text_of(one, "i", "a pattern") for one in given)
        if flags and flags[0].strip("gi"):
            raise UnsupportedError(f"the flags {flags[0]!r} of regexp_replace")
        translated = patterns.matched_regex(pattern, repeats="g" in "".join(flags))
        constants = map(constant, (translated, patterns.replacement(new), "".join(flags)))
        return self._builder.unless_null(
            self._build("regexp_replace(a, b, c, d)", "text", text, *constants), *given
        )

    def split(self) -> Value | None:
        if not self._is("text", "text") or FOREIGN in self._kinds:
            return None
        text, given = self._arguments
        pattern = patterns.matched_regex(self._builder.text_of(given, "x", "a pattern"), repeats=True)
        if "^" in pattern.replace("[^", ""):
            raise UnsupportedError(f"^ in the pattern of {self._name}")
        found = self._build("regexp_split_to_array(a::VARCHAR, b)", "text[]", text, constant(pattern))
        found = self._builder.unless_null(found, given)
        return found if self._name.endswith("array") else self._build("unnest(a)", "text", found)

    def format(self) -> Value | None:
        """A format with braces and without % can only be meant for DuckDB."""
        text = self._arguments[0].text or "" if self._arguments else ""
        return self.foreign() if "{" in text and "%" not in text else None

    def to_char(self) -> Value | None:
        if len(self._kinds) != 2:
            return None
        value, given = self._arguments
        text = self._builder.text_of(given, "0", "a format")
        if value.kind in _TIMES or (value.kind == FOREIGN and not re.fullmatch(r"(FM)?[09,.]+", text)):
            template = checked(
                "isfinite(a) AND year(a) > 0", patterns.time_format(text), "such a time in to_char"
            )
            found = self._build(template, "text", self._build("a::TIMESTAMP", "timestamp", value))
        elif value.kind in ("int4", "int8", "numeric", "inexact", FOREIGN):
            patterns.format_number("0", text)
            found = self._build("postgres_format_number(a::VARCHAR, b)", "text", value, constant(text))
        else:
            raise UnsupportedError(f"to_char of {value.kind}", "cast a number to numeric")
        return self._builder.unless_null(found, given)

    # --- times ------------------------------------------------------------------------------------

    def _unit(self, known: Sequence[str]) -> str:
        unit = self._builder.text_of(self._arguments[0], "day", "a unit").lower().removesuffix("s")
        if unit not in known:
            raise UnsupportedError(
                f"the unit {unit!r} for {self._kinds[1]}", f"use one of {', '.join(known)}"
            )
        return unit

    def extract(self) -> Value | None:
        """EXTRACT gives a numeric, and `date_part` a float."""
        if not self._is("text", (*_TIMES, "interval")):
            return None
        unit, value = self._arguments
        if (unit.text or "").lower() in _DUCKDB_FIELDS:
            return self.foreign()
        fields = _INTERVAL_FIELDS if value.kind == "interval" else _FIELDS
        template = fields[self._unit(list(fields))]
        if value.kind == "date" and "epoch" in template:
            template = "epoch_us(a) // 1000000"
        if value.kind != "interval":
            template = checked("isfinite(a) AND a >= '0001-01-08'", template, "a part of such a time")
        found = self._build(template, "numeric", value)
        return self._builder.unless_null(
            self._builder.convert(found, "float") if self._node["schema"] else found, unit
        )

    def truncate(self) -> Value | None:
        if not self._is("text", _TIMES):
            return None
        unit, value = self._arguments
        kind = "timestamp" if value.kind == "timestamp" else "timestamptz"
        found = self._build(
            f"date_trunc('{self._unit(_UNITS)}', a)::{kind}", kind, self._builder.convert(value, kind)
        )
        return self._builder.unless_null(found, unit)

    def in_zone(self) -> Value | None:
        if not self._is("text", _TIMES):
            return None
        zone, value = self._arguments
        if not _ZONE.fullmatch(name := self._builder.text_of(zone, "UTC", "a time zone")):
            raise UnsupportedError(f"the time zone {name!r}", "use a name such as UTC or Europe/Berlin")
        before, after = ("timestamp", "timestamptz")[:: 1 if value.kind == "timestamp" else -1]
        return self._build("timezone(a::VARCHAR, b)", after, zone, self._builder.convert(value, before))

    def interval(self) -> Value | None:
        """Translate the call into which the parser turns INTERVAL '1' DAY."""
        return self.foreign("interval")

    # --- JSON -------------------------------------------------------------------------------------

    def part(self, *, is_path: bool, as_text: bool) -> Value | None:
        if len(self._kinds) != 2:
            return None
        document, key = self._arguments
        is_duckdb_path = re.match(r"/|\$($|[.\[])", key.text or "") or key.kind.endswith("[]")
        if not is_path and (document.kind not in _JSON or key.kind == FOREIGN or is_duckdb_path):
            template = "json_extract_string(a, b)" if as_text else "json_extract(a, b)"
            return self._build(template, FOREIGN, Value(document.for_duckdb, FOREIGN), key)
        document = document if document.kind in _JSON else self._build("a::JSON", "json", document)
        return documents.extract(self._builder, document, key, is_path=is_path, as_text=as_text)

    def part_by_keys(self) -> Value | None:
        """Translate `json_extract_path`. With one key, the call may mean DuckDB's function of that name."""
        as_text = self._name.endswith("text")
        if (
            len(self._kinds) < 2
            or self._kinds[0] not in (*_JSON, UNKNOWN)
            or re.match(r"[/$]", self._arguments[1].text or "")
        ):
            return self.foreign()
        document = self._builder.convert(self._arguments[0], "json")
        for place, key in enumerate(self._arguments[1:], 2):
            path = self._build("[a]", "text[]", key)
            if key.text is not None and re.fullmatch(r"[\w.-]+", key.text):
                path = constant(f'{{"{key.text}"}}')
            document = documents.extract(
                self._builder, document, path, is_path=True, as_text=as_text and place == len(self._kinds)
            )
        return document

    def contains(self) -> Value | None:
        if not set(self._kinds) & set(_JSON) or len(self._kinds) != 2:
            return None
        first, second = self._arguments[:: 1 if self._name == "@>" else -1]
        return documents.relate(self._builder, first, second, "@>")

    def to_json(self) -> Value | None:
        """This also translates `json_build_object`, which `dialect` has renamed."""
        if FOREIGN in self._kinds:
            return self.foreign()
        if self._name == "json_object" and not self._node["schema"]:  # PostgreSQL's takes arrays
            is_of_arrays = self._kinds[:1] == ["text[]"] or any(
                (one.text or "")[:1] == "{" for one in self._arguments[:1]
            )
            return None if is_of_arrays else self.foreign()
        nodes = []
        for one in self._arguments:
            if one.kind in ("timestamp", "timestamptz"):
                iso = r"regexp_replace(replace(a::VARCHAR, ' ', 'T'), '(:.*[-+]\d\d)$', '\1:00')"
                nodes.append(self._build(iso, "text", one).node)
            elif one.kind in ("bytea", "interval"):
                nodes.append(self._builder.cast(one, "text").node)
            elif one.kind.removesuffix("[]") in _SAME_IN_JSON:
                nodes.append(one.node)
            else:
                return None
        return Value(self._with(nodes), "json")


SPECIAL: Final[dict[str, Callable[[CallTranslator], Value | None]]] = {
    "-": CallTranslator.subtract,
    "/": CallTranslator.divide,
    "round": CallTranslator.round,
    **dict.fromkeys(("quantile_cont", "quantile_disc", "mode"), CallTranslator.percentile),
    "generate_series": CallTranslator.series,
    "unnest": CallTranslator.unnest,
    **dict.fromkeys(("greatest", "least"), CallTranslator.extreme),
    **dict.fromkeys(("lag", "lead"), CallTranslator.neighbour),
    "||": CallTranslator.concatenate,
    **dict.fromkeys(("concat", "concat_ws"), CallTranslator.concat),
    **dict.fromkeys(_LIKE, CallTranslator.like),
    "string_agg": CallTranslator.joined,
    "regexp_matches": CallTranslator.matches,
    "regexp_full_match": CallTranslator.similar,
    "substring": CallTranslator.substring,
    "regexp_replace": CallTranslator.replace,
    **dict.fromkeys(("regexp_split_to_array", "regexp_split_to_table"), CallTranslator.split),
    "format": CallTranslator.format,
    "to_char": CallTranslator.to_char,
    "date_part": CallTranslator.extract,
    "date_trunc": CallTranslator.truncate,
    "timezone": CallTranslator.in_zone,
    **dict.fromkeys((f"to_{unit}s" for unit in _UNITS), CallTranslator.interval),
    "@>@": partial(CallTranslator.part, is_path=False, as_text=False),
    "->>": partial(CallTranslator.part, is_path=False, as_text=True),
    "@@>": partial(CallTranslator.part, is_path=True, as_text=False),
    "@>>": partial(CallTranslator.part, is_path=True, as_text=True),
    **dict.fromkeys(("json_extract_path", "json_extract_path_text"), CallTranslator.part_by_keys),
    **dict.fromkeys(("@>", "<@"), CallTranslator.contains),
    **dict.fromkeys(("to_json", "json_object"), CallTranslator.to_json),
}
"""Calls whose translation depends on more than the types of their arguments. For the names of the JSON
operators, see `dialect.OPERATORS`."""
