"""Recognises, by its assignment, a global that gets another value with each import of its module.

The driver's value is then never the one that a worker uses, so it is neither hashed nor compared.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Mapping
from datetime import datetime
from pathlib import PurePath
from types import ModuleType
from typing import Any, Final
from uuid import UUID

from etcray.maps.identity import sources

_CLOCKS: Final = ("time", "time_ns", "now", "utcnow", "monotonic", "perf_counter")
"""They count only as a whole value, because a derived one, such as a date, can be a setting."""
_UNIQUE: Final = ("getpid", "gethostname", "uuid1", "uuid4", "mkdtemp", "token_hex", "urandom")


def globals_of(module: ModuleType) -> dict[str, Any]:
    """The names of such globals, each with the part of its value that is the same in every process."""
    names, found = vars(module), dict[str, Any]()
    for node, bound in sources.bindings_in(module):
        match node:
            case ast.Assign([ast.Name(name)], source) | ast.AnnAssign(
                ast.Name(name), _, ast.expr() as source
            ):
                value, called = names.get(name), set(map(_called, ast.walk(source)))
                is_single = issubclass(type(value), int | float | str | bytes | PurePath | UUID | datetime)
                if is_single and differs_each_time(source):
                    found[name] = None
                    continue
                is_unordered = "sorted" not in called and any(
                    _lists_a_set(one, names) for one in ast.walk(source)
                )
                content: Any = value.pattern if type(value) is re.Pattern else value
                if (
                    is_unordered
                    and type(content) in (str, bytes, list, tuple)
                    and set(map(type, content)) in ({str}, {int})
                ):
                    found[name] = sorted(content)
                    continue
        for name in bound:  # the last assignment decides
            found.pop(name, None)
    return found


def differs_each_time(source: ast.AST) -> bool:
    return _called(source) in _CLOCKS or any(_called(one) in _UNIQUE for one in ast.walk(source))


def _called(node: ast.AST) -> str:
    match node:
        case ast.Call(ast.Name(name) | ast.Attribute(_, name)):
            return name
    return ""


def _lists_a_set(node: ast.AST, names: Mapping[str, Any]) -> bool:
    return _called(node) in ("join", "list", "tuple") and any(
        isinstance(one, ast.Set | ast.SetComp)
        or _called(one) in ("set", "frozenset")
        or (isinstance(one, ast.Name) and type(names.get(one.id)) in (set, frozenset))
        for one in ast.walk(node)
    )
