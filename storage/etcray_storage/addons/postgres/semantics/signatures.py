# etcray: pure
"""The functions, operators and casts of PostgreSQL that may run, by the types of their arguments.

A signature reads `arguments -> result`, or `arguments -> result: template`. Without a template DuckDB's call
of the same name agrees. In a template, `a`, `b`, `c` and `d` are the arguments, and `call` is that call.
Of several signatures that fit, the one with the most exact types wins, and then the first.

`inexact` is a numeric that DuckDB computes as a double, or with other decimal places than PostgreSQL. `same`
is the type that all such arguments share. The result `foreign` marks a signature that only DuckDB has.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class Signature(NamedTuple):
    arguments: tuple[str, ...]
    result: str
    template: str


def checked(condition: str, template: str, problem: str) -> str:
    """Return a template that fails unless the condition holds. It fails through an invalid cast, because
    DuckDB refuses `error()` in the ORDER BY of a window."""
    refusal = f"CASE WHEN NOT ({condition}) THEN '{problem} is not supported' ELSE 'true' END"
    return f"CASE WHEN ({refusal})::BOOLEAN THEN {template} END"


def _rounded(template: str) -> str:
    """A double has 15 reliable digits. With more, 0.3 / 0.1 would be below 3."""
    return f"printf('%.15g', {template})::DOUBLE"


def _each(kinds: str, signature: str) -> tuple[str, ...]:
    return tuple(signature.replace("T", kind, signature.split(":")[0].count("T")) for kind in kinds.split())


_NUMBERS: Final = "int4 int8 numeric inexact float"
_REAL: Final = ("float -> float", "numeric -> inexact", "inexact -> inexact")
_REALS: Final = ("float float -> float", "numeric numeric -> inexact", "inexact inexact -> inexact")
_ROUND: Final = "a::VARCHAR::DECIMAL(38, 0)"
_MEAN: Final = (*_each("int4 int8 numeric inexact", "T -> inexact"), "float -> float")
_SUBSTRING: Final = """CASE WHEN b > 0 THEN substring(a, b, c) WHEN b + c > 0 THEN substring(a, 1, b + c - 1)
    WHEN b + c IS NOT NULL THEN left(a, 0) END"""
_SPLIT: Final = """CASE WHEN a = '' THEN []::VARCHAR[] WHEN b IS NULL THEN string_split(a, '')
    WHEN b <> '' THEN string_split(a, b) WHEN a IS NOT NULL THEN [a] END"""
_JOINED: Final = (
    "same[] same[] -> same[]: CASE WHEN a IS NOT NULL OR b IS NOT NULL THEN list_concat(a, b) END"
)
_IN_UTC: Final = "timezone('UTC', a) - timezone('UTC', b)"


def _shifted(time: str, sign: str, span: str) -> str:
    """PostgreSQL moves by months, days and the rest, in this order, and the first two in local time."""
    months, days = (
        f"to_months((12 * year({span}) + month({span}))::INTEGER)",
        f"to_days(day({span})::INTEGER)",
    )
    local = f"(({time}::TIMESTAMP {sign} {months})::TIMESTAMPTZ::TIMESTAMP {sign} {days})::TIMESTAMPTZ"
    is_short = f"year({span}) = 0 AND month({span}) = 0 AND day({span}) = 0"
    return f"CASE WHEN {is_short} THEN {time} ELSE {local} END {sign} ({span} - {months} - {days})"


def _scaled(span: str, factor: str, operation: str) -> str:
    """DuckDB does not carry the fraction of a month or a day as PostgreSQL does."""
    return checked(
        f"year({span}) = 0 AND month({span}) = 0 AND day({span}) * {factor} % 1 = 0",
        f"to_days((day({span}) * {factor})::INTEGER) + "
        f"to_microseconds((epoch_us({span} - to_days(day({span}))) {operation})::BIGINT)",
        "a fraction of the months or days of an interval",
    )


_TABLE: Final[dict[str, tuple[str, ...]]] = {
    # numbers
    "+": (
        *_each(f"{_NUMBERS} real interval", "T T -> T"), *_each(_NUMBERS, "T -> T"),
        *_each("timestamp time", "T interval -> T"), *_each("timestamp time", "interval T -> T"),
        f"timestamptz interval -> timestamptz: {_shifted('a', '+', 'b')}",
        f"interval timestamptz -> timestamptz: {_shifted('b', '+', 'a')}",
        "date int4 -> date: a + b::INTEGER", "int4 date -> date: a::INTEGER + b", "date time -> timestamp",
    ),
    "-": (
        *_each(f"{_NUMBERS} real interval", "T T -> T"), *_each(f"{_NUMBERS} real interval", "T -> T"),
        *_each("timestamp time", "T interval -> T"),
        f"timestamptz interval -> timestamptz: {_shifted('a', '-', 'b')}",
        "date int4 -> date: a - b::INTEGER", "date date -> int4", "timestamp timestamp -> interval",
        f"timestamptz timestamptz -> interval: {_IN_UTC}",
    ),
    "*": (
        *_each(f"{_NUMBERS} real", "T T -> T"), "interval int8 -> interval", "int8 interval -> interval",
        f"interval float -> interval: {_scaled('a', 'b', '* b')}",
        f"float interval -> interval: {_scaled('b', 'a', '* a')}",
    ),
    "/": (
        *_each("int4 int8 float real", "T T -> T"),
        *_each("numeric inexact", f"T T -> inexact: {_rounded('a::DOUBLE / b')}"),
        f"interval float -> interval: {_scaled('a', '(1 / b)', '/ b')}",
    ),
    "% mod": (*_each("int4 int8 numeric inexact", "T T -> T"), "float float -> foreign"),
    "& | gcd lcm": _each("int4 int8", "T T -> T"),
    "~": _each("int4 int8", "T -> T"),
    "<<": (f"int4 int4 -> int4: {checked('b BETWEEN 0 AND 31', 'a::INTEGER << b::INTEGER', 'this shift')}",
           f"int8 int4 -> int8: {checked('b BETWEEN 0 AND 63', 'a::BIGINT << b', 'this shift')}"),
    ">>": (f"int4 int4 -> int4: {checked('b BETWEEN 0 AND 31', 'a >> b', 'this shift')}",
           f"int8 int4 -> int8: {checked('b BETWEEN 0 AND 63', 'a >> b', 'this shift')}"),
    "abs @": _each(f"{_NUMBERS} real", "T -> T"),
    "^ pow power": _REALS,
    "sqrt exp ln log10": _REAL,
    "log": (*_REAL, *_REALS[1:], "float float -> foreign"),
    "cbrt degrees radians sin cos tan cot asin acos atan sinh cosh tanh asinh acosh atanh": (
        "float -> float",
    ),
    "atan2": ("float float -> float",),
    "pi random": ("-> float",),
    "factorial": ("int8 -> numeric: factorial(a::INTEGER)",),
    "ceil ceiling floor": ("float -> float", "numeric -> numeric", "inexact -> inexact"),
    "sign": ("float -> float: call::DOUBLE", "numeric -> numeric", "inexact -> numeric"),
    "trunc": (
        "float -> float", "numeric -> numeric", "inexact -> inexact", "numeric int4 -> inexact",
        "float int4 -> foreign",
    ),
    "round": (
        "float -> float: CASE WHEN abs(a - trunc(a)) = 0.5 THEN 2 * round(a / 2) ELSE round(a) END",
        "numeric -> numeric", f"inexact -> numeric: {_ROUND}", "numeric int4 -> inexact",
        "float int4 -> foreign",
    ),
    "to_hex": (
        "int4 -> text: lower(to_hex(a::BIGINT & 4294967295))", "int8 -> text: lower(to_hex(a::BIGINT))",
        *_each("text bytea", "T -> foreign"),
    ),
    # text and bytes
    "||": ("text text -> text", "bytea bytea -> bytea", _JOINED,
           "same[] same -> same[]: list_append(a, b)", "same same[] -> same[]: list_prepend(a, b)"),
    "length": ("text -> int4", "bytea -> int4: octet_length(a)", "same[] -> foreign"),
    "char_length character_length ascii": ("text -> int4",),
    "octet_length": ("text -> int4: strlen(a)", "bytea -> int4"),
    "bit_length": ("text -> int4", "bytea -> int4: 8 * octet_length(a)"),
    "lower upper": ("text -> text",),
    "md5": ("text -> text", "bytea -> text"),
    "sha256": ("bytea -> bytea: unhex(call)", "text -> foreign"),
    "encode": ("text -> foreign",),
    "decode": ("bytea -> foreign",),
    "chr": ("int4 -> text: chr(a::INTEGER)",),
    "reverse": ("text -> text: array_to_string(list_reverse(string_split(a, '')), '')",),
    "trim": ("text -> text: trim(a, ' ')", "text text -> text"),
    "ltrim": ("text -> text: ltrim(a, ' ')", "text text -> text"),
    "rtrim": ("text -> text: rtrim(a, ' ')", "text text -> text"),
    "left right repeat": ("text int4 -> text",),
    "lpad": ("text int4 -> text: lpad(a, b::INTEGER, ' ')", "text int4 text -> text: lpad(a, b::INTEGER, c)"),
    "rpad": ("text int4 -> text: rpad(a, b::INTEGER, ' ')", "text int4 text -> text: rpad(a, b::INTEGER, c)"),
    "replace translate": ("text text text -> text",),
    "position strpos": ("text text -> int4",),
    "starts_with ^@": ("text text -> bool",),
    "substr substring": (
        "text int4 -> text: substring(a, CASE WHEN b < 1 THEN 1 ELSE b END)",
        f"text int4 int4 -> text: {_SUBSTRING}", "text int8 -> foreign", "text int8 int8 -> foreign",
    ),
    "split_part": (
        """text text int4 -> text: CASE WHEN b <> '' AND a IS NOT NULL AND c IS NOT NULL THEN call
        WHEN b = '' THEN left(a, CASE WHEN abs(c) = 1 THEN length(a) ELSE 0 * c END) END""",
    ),
    "string_to_array": (f"text text -> text[]: {_SPLIT}",),
    "~~ !~~ ~~* !~~*": ("text text -> bool",),
    "like_escape ilike_escape not_like_escape not_ilike_escape": ("text text text -> bool",),
    # times
    "now transaction_timestamp": ("-> timestamptz",),
    "to_timestamp": ("float -> timestamptz",),
    "isfinite": (*_each("date timestamp timestamptz", "T -> bool"), "float -> foreign"),
    "make_date": ("int4 int4 int4 -> date: " + checked("a > 0", "call", "a year before 1"),),
    "make_timestamp": (
        "int4 int4 int4 int4 int4 float -> timestamp: " + checked("a > 0", "call", "a year before 1"),
        "int8 -> foreign",
    ),
    "make_timestamptz": ("int8 -> foreign",),
    "age": (
        "timestamp timestamp -> interval",
        "timestamptz timestamptz -> interval: age(a::TIMESTAMP, b::TIMESTAMP)",
        "timestamptz -> interval: age(current_date::TIMESTAMP, a::TIMESTAMP)",
    ),
    # arrays
    "array_length": ("same[] int4 -> int4: CASE WHEN b = 1 THEN nullif(len(a), 0) END", "same[] -> foreign"),
    "cardinality": ("same[] -> int4: len(a)",),
    "array_to_string": ("same[] text -> text",),
    "array_append": ("same[] same -> same[]",),
    "array_prepend": ("same same[] -> same[]",),
    "array_cat": (_JOINED,),
    "array_position": ("same[] same -> int4",),
    "@>": ("same[] same[] -> bool: list_has_all(a, b) AND list_count(b) = len(b) OR (a IS NULL AND NULL)",),
    "<@": ("same[] same[] -> bool: list_has_all(b, a) AND list_count(a) = len(a) OR (b IS NULL AND NULL)",),
    "&&": ("same[] same[] -> bool",),
    "unnest": ("same[] -> same",),
    # JSON; see also `documents`
    "json_array_length": ("json -> int4: call::INTEGER", "json text -> foreign", "text -> foreign"),
    # aggregates and windows
    "count": ("any -> int8", "-> int8"),
    "count_star row_number rank dense_rank": ("-> int8",),
    "percent_rank cume_dist": ("-> float",),
    "ntile": ("int4 -> int4",),
    "sum": ("int4 -> int8", "int8 -> numeric", *_each("numeric inexact float", "T -> T"),
            "bool -> foreign"),
    "avg": (*(f"{one}: {_rounded('call')}" for one in _MEAN[:-1]), _MEAN[-1], "interval -> interval",
            *_each("timestamp timestamptz", "T -> foreign")),
    "stddev stddev_pop stddev_samp variance var_pop var_samp": _MEAN,
    "covar_pop covar_samp regr_avgx regr_avgy": ("float float -> float",),
    "corr regr_slope regr_intercept": ("float float -> float: nullif(call, 'nan'::DOUBLE)",),
    "min max": ("same -> same", "any int4 -> foreign"),
    "mode": ("any -> foreign",),
    "bool_and bool_or": ("bool -> bool",),
    "bit_and bit_or bit_xor": _each("int4 int8", "T -> T"),
    "string_agg": ("text text -> text", "text -> foreign", *_each("int8 numeric", "T text -> foreign")),
    "array_agg": ("same -> same[]",),
    "first_value last_value": ("same -> same",),
    "nth_value": ("same int4 -> same",),
    "lag lead": ("same -> same", "same int4 -> same", "same int4 same -> same"),
    # others
    "nullif": ("same same -> same",),
    "gen_random_uuid": ("-> uuid",),
}  # fmt: skip

REFUSED: Final = {
    **dict.fromkeys(("row_to_json", "array_to_json", "json_object"), "use json_build_object"),
    "pg_size_pretty": "use format_bytes",
    "pg_typeof": "use typeof",
    "format": "use printf",
    "overlay": "use substring and ||",
    **dict.fromkeys(
        (
            "<->", "bit_count", "enum_first", "enum_last", "enum_range", "get_bit", "set_bit", "make_time",
            "json_strip_nulls", "regr_count", "regr_r2", "regr_sxx", "regr_sxy", "regr_syy",
        ),
        "",
    ),
}  # fmt: skip
"""Functions that PostgreSQL and DuckDB both have but with different meanings, and what to use instead."""

IMPLICIT: Final = {
    "int4": ("int8", "numeric", "inexact", "float"),
    "int8": ("numeric", "inexact", "float"),
    "numeric": ("inexact", "float"),
    "inexact": ("float",),
    "real": ("float",),
    "date": ("timestamp", "timestamptz"),
    "timestamp": ("timestamptz",),
}
"""The types to which PostgreSQL converts a type by itself."""

_DAY: Final = r"[1-9]\d{3,}[-/]\d\d?[-/]\d\d?"
_CLOCK: Final = r"\d\d?:\d\d(:\d\d(\.\d{1,6})?)?"
_ZONE: Final = r"Z| UTC| GMT|[-+]\d\d(:?\d\d)?| [A-Z][a-z]{3,}/[A-Za-z_/]+"
_UNIT: Final = r"(years?|y|months?|mons?|weeks?|w|days?|d|hours?|h|minutes?|mins?|m|seconds?|secs?|s)"
_SMALL_UNIT: Final = r"(hours?|h|minutes?|mins?|seconds?|secs?|s|milliseconds?|ms)"
FORMS: Final = {
    "date": rf"(?i)-?infinity|epoch|{_DAY}([ T]{_CLOCK}Z?)?|\d{{4}}-\d\d-\d\d \(?BC\)?",
    "timestamp": rf"(?i)-?infinity|epoch|{_DAY}([ T]{_CLOCK}Z?)?",
    "timestamptz": rf"(?i:-?infinity|epoch)|{_DAY}([ T]{_CLOCK}({_ZONE})?)?",
    "time": _CLOCK,
    "interval": rf"(?i)( ?(-?\d+ ?({_UNIT}|milliseconds?|ms|microseconds?|us)"
    rf"|-?\d+\.\d{{1,3}} ?{_SMALL_UNIT}|\d+\.\d{{4,6}} sec(ond)?s))*"
    rf"( ago|( |^)-?\d+:\d\d:\d\d(\.\d{{1,6}})?)?",
    "inexact": r"\s*[-+]?\d*(\.\d{0,10}0*)?\s*",
}
"""The texts that PostgreSQL and DuckDB read as the same value. Other types have no such difference."""

_FLOAT_TEXT: Final = checked("abs(a) < 1e15", r"regexp_replace(a::VARCHAR, '\.0$', '')", "this float as text")
_INTERVAL_TEXT: Final = checked(
    "a::VARCHAR NOT LIKE '%-%'", "replace(a::VARCHAR, 'month', 'mon')", "a negative interval as text"
)
_BYTES: Final = checked(r"NOT contains(a, '\')", "encode(a)", "a backslash in text that is cast to bytea")
_EXACT_OR_FLOAT: Final = ("int4", "int8", "numeric", "float", "real")
_TIMES: Final = ("date", "timestamp", "timestamptz")
_CASTS: Final = (
    *_each("int4 int8 numeric bool date time timestamp timestamptz uuid json jsonb", "T -> text"),
    f"float -> text: {_FLOAT_TEXT}",
    f"interval -> text: {_INTERVAL_TEXT}",
    r"bytea -> text: '\x' || lower(hex(a))",
    *_each("int4 int8 float real bool uuid json", "text -> T"),
    f"text -> bytea: {_BYTES}",
    *(
        f"text -> {kind}: " + checked(f"regexp_full_match(a, '{form}')", "call", "text in this form")
        for kind, form in FORMS.items()
    ),
    *(f"{a} -> {b}" for a in _EXACT_OR_FLOAT for b in ("int4", "int8", "float", "real")),
    *_each("int4 int8", f"inexact -> T: {_ROUND}::BIGINT"),
    *_each("float real", "inexact -> T"),
    "bool -> int4", "int4 -> bool", "jsonb -> json", "timestamp -> time",
    "timestamptz -> time: a::TIMESTAMP::TIME",
    *(f"{a} -> {b}" for a in _TIMES for b in _TIMES),
    *_each("int4 int8", "T -> inexact: a::DECIMAL(38, 0)"),
    f"float -> inexact: {_rounded('a')}",
    "jsonb -> float: a::VARCHAR::DOUBLE",
    *_each("int4 int8", "jsonb -> T: a::VARCHAR::DECIMAL(38, 0)::BIGINT"),
    "jsonb -> bool",
)  # fmt: skip


def _parsed(text: str) -> Signature:
    types, _, template = text.partition(": ")
    arguments, _, result = types.partition("->")
    return Signature(tuple(arguments.split()), result.strip(), template)


SIGNATURES: Final = {name: [*map(_parsed, rows)] for names, rows in _TABLE.items() for name in names.split()}
CASTS: Final = {(one.arguments[0], one.result): one.template for one in map(_parsed, _CASTS)}
"""The template of each cast, by the types before and after. `call` is DuckDB's cast."""
