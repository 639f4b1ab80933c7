"""The JSON operators.

DuckDB finds a part of a document quickly, but writes containers and fractions in its own way, and its
containment looks at every depth. So DuckDB does what agrees, and the Python functions here do the rest.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

import msgspec

from etcray_storage.addons.postgres.semantics.patterns import UnsupportedError
from etcray_storage.addons.postgres.semantics.values import Builder, Value, constant, integer_of
from etcray_storage.addons.postgres.types import parse_array

FILTERS_MAX: Final = 4
"""DuckDB searches for at most this many strings of a constant, before Python checks containment."""
EXPONENT_MAX: Final = 1_000

_KEY: Final = re.compile(r"[\w .:/@-]+")
"""Keys that need no escape in DuckDB's paths."""
_INDEX: Final = re.compile(r"\s*[-+]?\d+")
_CONTAINER: Final = msgspec.json.Decoder(dict[str, msgspec.Raw] | list[msgspec.Raw])


def _loaded(text: str) -> Any:
    return json.loads(text, parse_float=Decimal, parse_int=Decimal)


def _normal(value: Any) -> str:
    if isinstance(value, dict):
        keys = sorted(value, key=lambda key: (len(key.encode()), key.encode()))
        return f"{{{', '.join(f'{_normal(key)}: {_normal(value[key])}' for key in keys)}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_normal, value))}]"
    if not isinstance(value, Decimal):
        return json.dumps(value, ensure_ascii=False)
    if abs(value.adjusted()) > EXPONENT_MAX:
        raise UnsupportedError(f"the number {value} in jsonb")
    return f"{value if value else value.copy_abs():f}"


def jsonb(text: str) -> str:
    """A document as PostgreSQL writes jsonb. What only DuckDB reads as JSON stays as it is."""
    with suppress(ValueError):
        return _normal(_loaded(text))
    return text


def part(text: str, steps: str, options: str) -> str | None:
    """Return the value at a path in a JSON document. A step is a key, an array index, or a one-element list
    whose text may be either. The letters in `options` mean: b, the document is jsonb; t, return text; p,
    every step may be a key or an index."""
    found: Any = msgspec.Raw(text.strip().encode())
    for given in json.loads(steps):
        step = [given] if "p" in options else given
        try:
            container = _CONTAINER.decode(found)
        except msgspec.ValidationError:
            container = (
                [found] if "b" in options and isinstance(step, int) else []
            )  # a jsonb scalar is an array
        except msgspec.DecodeError:
            return None
        key = step[0] if isinstance(step, list) else step
        if isinstance(step, list) and isinstance(container, list) and _INDEX.fullmatch(key or ""):
            key = int(key)
        try:
            found = container[key]
        except (LookupError, TypeError):
            return None
    result = bytes(found).decode()
    if "t" in options and result.startswith(('"', "null")):
        return json.loads(result)  # type: ignore[no-any-return]
    return jsonb(result) if "b" in options else result


def _is_equal(a: Any, b: Any) -> bool:
    if isinstance(a, dict) and isinstance(b, dict):
        return a.keys() == b.keys() and all(_is_equal(a[key], b[key]) for key in a)
    if isinstance(a, list) and isinstance(b, list):
        return len(a) == len(b) and all(map(_is_equal, a, b))
    return type(a) is type(b) and bool(a == b)


def _contains(a: Any, b: Any) -> bool:
    if isinstance(a, dict) and isinstance(b, dict):
        return all(key in a and _contains(a[key], b[key]) for key in b)
    if isinstance(a, list) and isinstance(b, list):
        return all(any(_contains(one, wanted) for one in a) for wanted in b)
    return _is_equal(a, b)


def relates(first: str, second: str, operator: str) -> str | None:
    """Evaluate `=` or `@>` of jsonb. The result is NULL for a text that only DuckDB reads as JSON."""
    with suppress(ValueError):
        a, b = _loaded(first), _loaded(second)
        if operator == "=":
            return str(_is_equal(a, b))
        return str(_contains(a, [b] if isinstance(a, list) and not isinstance(b, dict | list) else b))
    return None


def _path(steps: Sequence[Any]) -> str | None:
    """DuckDB's path for these steps, if there is one that finds the same."""
    path = "$"
    for step in steps:
        key = step[0] if isinstance(step, list) and not _INDEX.fullmatch(step[0] or "0") else step
        if isinstance(key, int):
            path += f"[{'#' if key < 0 else ''}{key}]"
        elif isinstance(key, str) and _KEY.fullmatch(key):
            path += f'."{key}"'
        else:
            return None
    return path


def _constant_steps(key: Value, is_path: bool) -> list[Any] | None:
    if is_path:
        with suppress(ValueError):
            steps = parse_array(key.text or "")
            return None if any(isinstance(one, list) for one in steps) else [[one] for one in steps]
        return None
    index = integer_of(key)
    return [key.text] if key.text is not None else None if index is None else [index]


def extract(builder: Builder, document: Value, key: Value, *, is_path: bool, as_text: bool) -> Value:
    """Translate `->`, `->>`, `#>` and `#>>`. A chain of them with constant keys reads the document once."""
    kind, is_jsonb = "text" if as_text else document.kind, document.kind == "jsonb"
    options, suffix = (
        constant(("b" if is_jsonb else "") + ("t" if as_text else "")),
        "" if as_text else "::JSON",
    )
    exact = f"postgres_json_part(a::VARCHAR, b::VARCHAR, c){suffix}"
    if (steps := _constant_steps(key, is_path)) is None:
        listed = builder.build("to_json(a::VARCHAR[])" if is_path else "to_json([a])", "json", key)
        return builder.build(
            exact, kind, document, listed, constant(f"{options.text}{'p' if is_path else ''}")
        )
    base, *earlier = document.parts or (document,)
    steps = [*(json.loads(earlier[0].text or "") if earlier else ()), *steps]
    given = constant(json.dumps(steps))
    parts = () if as_text else (base, given)
    if (path := _path(steps)) is None:
        return builder.build(exact, kind, base, given, options)._replace(parts=parts)
    quick = "json_extract_string(a, d)" if as_text else "json_extract(a, d)"
    differs = "json_type(a, d) IN ('OBJECT', 'ARRAY', 'DOUBLE')"
    differs += "" if as_text else r" OR contains(a::VARCHAR, '\')"
    differs += " OR json_type(a, d) IS NULL" if is_jsonb and (0 in steps or -1 in steps) else ""
    arguments = base, given, options, constant(path)
    found = builder.build(
        f"CASE WHEN {differs} THEN coalesce({exact}, {quick}) ELSE {quick} END", kind, *arguments
    )
    return (
        found if as_text else found._replace(plain=builder.build(quick, kind, *arguments).node, parts=parts)
    )


def _strings(value: Any, steps: list[str]) -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _strings(item, [*steps, key])
    elif isinstance(value, str) and value.isprintable() and steps and (path := _path(steps)):
        yield path, value


def relate(builder: Builder, first: Value, second: Value, operator: str) -> Value:
    """Translate the operator `=` or `@>`."""
    filters: list[tuple[str, str]] = []
    with suppress(ValueError):
        filters += _strings(_loaded(second.text or ""), [])
    a, b = (Value(builder.convert(one, "jsonb").for_duckdb, "json") for one in (first, second))
    result = builder.build(
        f"postgres_json_relates(a::VARCHAR, b::VARCHAR, '{operator}')::BOOLEAN", "bool", a, b
    )
    for path, text in filters[:FILTERS_MAX]:
        template = "CASE WHEN json_extract_string(a, b) = c THEN d WHEN a IS NOT NULL THEN false END"
        result = builder.build(template, "bool", a, constant(path), constant(text), result)
    return result
