"""Reads the statements that define a global of the user's.

They count in place of a value that the hash leaves out. They also show whether it is *volatile*: whether it
gets another value with each import of its module, so that the driver's is never the one that a worker uses.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from functools import cache, cached_property
from pathlib import PurePath
from types import ModuleType
from typing import Any, Final
from uuid import UUID

from etcray.maps.identity import owners, sources

_CLOCKS: Final = frozenset(
    {"time", "time_ns", "now", "utcnow", "monotonic", "monotonic_ns", "perf_counter", "strftime"}
)
_UNIQUE: Final = frozenset(
    {"getpid", "gethostname", "uuid1", "uuid4", "token_hex", "token_urlsafe", "urandom"}
    | {"mkdtemp", "mkstemp", "mktemp", "TemporaryDirectory", "NamedTemporaryFile"}
)
_PREPARING: Final = ("add", "fit", "load", "seed", "set", "update")
"""How the names of methods begin that prepare an object. Others, such as `print`, only use it."""
_SINGLE: Final = (int, float, str, bytes, PurePath, UUID, datetime)


class Statements:
    """Parses each file once. A global is given by its name and value, which finds it after `from` too."""

    def __init__(self) -> None:
        self._in = cache(_by_name)

    @cached_property
    def _modules(self) -> list[ModuleType]:
        return list(filter(sources.is_users, list(sys.modules.values())))

    def _of(self, name: str, value: Any) -> list[tuple[dict[str, Any], ast.AST]]:
        homes = (one for one in self._modules if vars(one).get(name, ...) is value)
        return [(vars(one), node) for one in homes for node in self._in(one).get(name, ())]

    def _origins(self, name: str, value: Any) -> Iterator[tuple[dict[str, Any], ast.expr]]:
        """The expressions from which a global is computed, directly or through other globals."""
        waiting, seen = [(name, value)], {(name, id(value))}
        for one in waiting:  # grows
            for names, node in self._of(*one):
                for source in _results(node):
                    yield names, source
                    new = {(key, id(used)): (key, used) for key, used in _used_by(source, names)}
                    waiting += (used for key, used in new.items() if key not in seen)
                    seen.update(new)

    def is_volatile(self, name: str, value: Any) -> bool:
        return any(
            differs_each_time(source) or _lists_a_set(source, names)
            for names, source in self._origins(name, value)
        )

    def stable_part(self, name: str, value: Any) -> list[Any]:
        """What to hash in place of a volatile value. Empty if the value itself has to count, because it
        may hold a setting: a container, or something derived from a clock, such as a date."""
        own = [(names, source) for names, node in self._of(name, value) for source in _results(node)][-1:]
        if issubclass(type(value), _SINGLE) and (
            any(_called(source) in _CLOCKS - {"strftime"} for _, source in own)
            or any(_calls(source) & _UNIQUE for _, source in self._origins(name, value))
        ):
            return [None]
        content = value.pattern if type(value) is re.Pattern else value
        is_flat = type(content) in (str, bytes, list, tuple) and set(map(type, content)) in ({str}, {int})
        return [sorted(content)] if is_flat and any(_lists_a_set(one, names) for names, one in own) else []

    def volatile_attributes(self, kind: type) -> Iterator[str]:
        """Those that the body of a class or one of its methods assigns."""
        for _, definition in self._of(kind.__name__, kind):
            for node in ast.walk(definition):
                match node:
                    case ast.Assign([target], source) | ast.AnnAssign(target, _, ast.expr() as source):
                        if differs_each_time(source):
                            yield _last_name(target)

    def written(self, name: str, value: Any) -> list[str]:
        """The syntax that defines a global, with the functions, constants and settings that it names."""
        found, waiting = set[str](), self._of(name, value)
        seen, own = {name}, {node for _, node in waiting}
        for names, node in waiting:  # grows
            with suppress(RecursionError, ValueError):
                found.add(ast.dump(node))
                is_definition = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
                for key, used in _used_by(node, names):
                    is_setting = type(used) in (bool, int, float, str) and not is_definition
                    if is_setting and not self.is_volatile(key, used):
                        found.add(f"{key}={used!r}")
                    if key not in seen:
                        seen.add(key)
                        is_direct = node in own and not is_definition
                        waiting += (one for one in self._of(key, used) if is_direct or not _calls(one[1]))
        return sorted(found)


def _by_name(module: ModuleType) -> dict[str, list[ast.AST]]:
    found: dict[str, list[ast.AST]] = {}
    for name, node in _bindings(sources.syntax_of(vars(module).get("__file__") or "")):
        found.setdefault(name, []).append(node)
    return found


def _bindings(block: ast.AST) -> Iterator[tuple[str, ast.AST]]:
    """`session.headers[...] = ...` and `model.fit(...)` are parts of a definition too."""
    for node in ast.iter_child_nodes(block):
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                yield name, node
            case ast.Assign(targets):
                yield from ((name, node) for one in targets for name in _roots(one))
            case ast.AnnAssign(target):
                yield from ((name, node) for name in _roots(target))
            case ast.Expr(ast.Call(ast.Attribute(target, method))) if method.startswith(_PREPARING):
                yield from ((name, node) for name in _roots(target))
            case ast.stmt() | ast.ExceptHandler() | ast.match_case():
                yield from _bindings(node)


def _roots(target: ast.AST) -> list[str]:
    match target:
        case ast.Attribute(owner) | ast.Subscript(owner):
            return _roots(owner)
        case ast.Name(name):
            return [name]
    return sources.assigned_in(target)


def _results(node: ast.AST) -> list[ast.expr]:
    """What a statement assigns, or a function returns."""
    if isinstance(node, ast.FunctionDef):
        return [one.value for one in ast.walk(node) if isinstance(one, ast.Return) and one.value]
    return [node.value] if isinstance(node, ast.Assign | ast.AnnAssign) and node.value else []


def _used_by(source: ast.AST, names: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """The globals that are read here, and settings such as `config.MODEL` or `arguments.model`."""
    local = set(sources.assigned_in(source)) | {"__name__", "__file__"}
    for node in ast.walk(source):
        match node:
            case ast.Name(name) if name in names and name not in local:
                if not issubclass(type(names[name]), ModuleType):
                    yield name, names[name]
            case ast.Attribute(ast.Name(name), key, ast.Load()) if name in names and name not in local:
                kind = type(names[name])
                if sources.is_users(names[name]) or owners.is_users(kind) or "Namespace" in kind.__name__:
                    yield from (one for one in owners.attributes(names[name]).items() if one[0] == key)


def differs_each_time(source: ast.AST) -> bool:
    return bool(_calls(source) & (_CLOCKS | _UNIQUE))


def _calls(source: ast.AST) -> set[str]:
    return set(map(_called, ast.walk(source))) - {""}


def _called(node: ast.AST) -> str:
    match node:
        case ast.Call(function) | ast.keyword("default_factory" | "factory", function):
            return _last_name(function)
    return ""


def _last_name(node: ast.AST) -> str:
    return node.id if isinstance(node, ast.Name) else getattr(node, "attr", "")


def _lists_a_set(source: ast.AST, names: Mapping[str, Any]) -> bool:
    """A dictionary does not count, because numbers that follow the order of a set change the results."""
    lists = [one for one in ast.walk(source) if _called(one) in ("join", "list", "tuple")]
    lists += [one.generators[0].iter for one in ast.walk(source) if isinstance(one, ast.ListComp)]
    return "sorted" not in _calls(source) and any(
        isinstance(one, ast.Set | ast.SetComp)
        or _called(one) in ("set", "frozenset")
        or (isinstance(one, ast.Name) and type(names.get(one.id)) in (set, frozenset))
        for node in lists
        for one in ast.walk(node)
    )
