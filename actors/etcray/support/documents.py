"""Reads the YAML and JSON that users write.

The usual parsers keep the last of two values for one key, and drop the other in silence. Here that is an
error, at any depth and through YAML's merge keys. A key that is repeated with the same value loses nothing.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any, Final, TypeVar

import msgspec

T = TypeVar("T")

_Pairs = list[tuple[Any, Any]]
"""The nodes of a YAML mapping's keys and values."""

_MERGE_TAG: Final = "tag:yaml.org,2002:merge"
_TEXT_TAGS: Final = ("tag:yaml.org,2002:null", _MERGE_TAG)


class DocumentError(ValueError):
    """The text cannot be read. The message says where and why."""


def read_json(text: str | bytes) -> Any:
    """Raises DocumentError."""
    try:
        return json.loads(text, object_pairs_hook=_json_object)
    except RecursionError as error:
        raise DocumentError("it is nested too deeply") from error
    except ValueError as error:
        raise DocumentError(str(error)) from error


def decode_json(body: bytes, kind: type[T]) -> T:
    """Decode the body of a request. Raises msgspec.DecodeError."""
    decoded = msgspec.json.decode(body, type=kind)
    try:
        read_json(body)
    except DocumentError as error:
        raise msgspec.DecodeError(str(error)) from error
    return decoded


def _json_object(pairs: Iterable[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if _differ(found.setdefault(key, value), value):
            raise DocumentError(f"the key {key!r} has two values; keep one")
    return found


def _differ(one: object, other: object) -> bool:
    """Python takes 1, 1.0 and true for equal; their texts are not."""
    return one is not other and repr(one) != repr(other)


def read_yaml(text: str | bytes, *, as_text: bool = False) -> Any:
    """With `as_text`, every scalar but null stays a string: YAML 1.1 would read `off` as false, `010` as 8
    and `1:30` as 90. Raises DocumentError."""
    import yaml

    class Loader(yaml.SafeLoader):  # type: ignore[misc]
        yaml_implicit_resolvers = {  # noqa: RUF012
            first: [resolver for resolver in resolvers if not as_text or resolver[0] in _TEXT_TAGS]
            for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
        }

    try:
        loader = Loader(text)
        if (root := loader.get_single_node()) is None:
            return None
        # All are listed first, because constructing a value resolves its merge keys in place.
        for pairs in _mappings(root, {}):
            first: dict[object, tuple[int, object]] = {}
            for nodes in pairs:
                key, value = (loader.construct_object(node, deep=True) for node in nodes)
                line = nodes[0].start_mark.line + 1
                earlier_line, earlier = first.setdefault(repr(key), (line, value))
                if _differ(earlier, value):
                    lines = " and ".join(f"line {one}" for one in sorted({earlier_line, line}))
                    raise DocumentError(f"{lines}: the key {key!r} has two values; keep one, or make a list")
        return loader.construct_document(root)
    except RecursionError as error:
        raise DocumentError("it is nested too deeply") from error
    except yaml.YAMLError as error:
        raise DocumentError(_problem(error, text)) from error
    except ValueError as error:  # also a scalar that does not fit its type, such as the date 2026-13-01
        raise DocumentError(str(error)) from error


def _mappings(node: Any, found: dict[int, _Pairs]) -> Iterable[_Pairs]:
    """The pairs of each mapping at or below a YAML node, with those that it merges. `found` has them by the
    ID of each visited node. A node that contains itself raises RecursionError."""
    if node.id != "scalar" and id(node) not in found:
        pairs: _Pairs = []
        for child in node.value if node.id == "sequence" else ():
            _mappings(child, found)
        for key, value in node.value if node.id == "mapping" else ():
            _mappings(value, found)
            if key.tag == _MERGE_TAG:
                for merged in value.value if value.id == "sequence" else [value]:
                    pairs += found.get(id(merged), ())
            else:
                pairs.append((key, value))
        found[id(node)] = list(dict.fromkeys(pairs))
    return found.values()


def _problem(error: Exception, text: str | bytes) -> str:
    """Describe a YAML error with its line number. No-break spaces, often pasted from web pages, are reported
    first because they are invisible."""
    lines = (text if isinstance(text, str) else text.decode(errors="replace")).splitlines()
    for number, line in enumerate(lines, 1):
        if "\u00a0" in line:
            return f"line {number} has a no-break space; use a normal space"
    mark = getattr(error, "problem_mark", None)
    return str(error) if mark is None else f"line {mark.line + 1}: {getattr(error, 'problem', '')}"
