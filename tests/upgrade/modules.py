"""The names in etcray's public modules, and the defaults of public parameters, a line for each.

`surface` has what `etcray` and `etcray.client` export. This module imports nothing of etcray at its start, so
that it also runs with releases that lack some of the modules.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterator
from contextlib import suppress
from enum import EnumType
from importlib import import_module
from types import GenericAlias, ModuleType, NoneType
from typing import Any, Final

EXPORTING: Final = ("etcray", "etcray.client", "etcray.maps", "etcray.testing", "etcray_bench.lab")
"""What their `__all__` has is public."""
WHOLE: Final = ("etcray.cluster", "etcray.errors", "etcray.spec", "etcray.status", "etcray.tuning")
"""All that they define without an underscore is public."""
OPTIONS: Final = {
    "etcray.launching.client_auth": "ClientAuthOptions",
    "etcray.launching.client_tls": "ClientTlsOptions",
    "etcray.launching.history_options": "BackupOptions",
    "etcray.launching.options": "LaunchOptions",
    "etcray.launching.restoring": "BackupMoment",
}
"""The classes of the parameters of `Cluster.launch` and `launch_with`."""
BUILT_IN: Final = (BaseException, str, int, dict, tuple)
"""What a class inherits from these differs between versions of Python."""


def _defined_in(module: ModuleType) -> Iterator[str]:
    for node in ast.parse(inspect.getsource(module)).body:
        if isinstance(node, ast.FunctionDef | ast.ClassDef):
            yield node.name
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            yield ast.unparse(node.target if isinstance(node, ast.AnnAssign) else node.targets[0])
        elif isinstance(node, ast.ImportFrom) and node.names[0].name == "*":
            yield from _defined_in(import_module(node.module or ""))


def _public_names() -> Iterator[tuple[str, str]]:
    for path in (*EXPORTING, *WHOLE, *OPTIONS):
        with suppress(ModuleNotFoundError):
            module = import_module(path)
            names = [*getattr(module, "__all__", ()), *(_defined_in(module) if path in WHOLE else ())]
            names += [OPTIONS[path]] if hasattr(module, OPTIONS.get(path, "")) else []
            yield from ((path, name) for name in names if not name.startswith("_"))


def _call(about: str, thing: Any) -> Iterator[str]:
    yield about
    if isinstance(thing, EnumType):  # its parameters are Python's
        return
    if isinstance(thing, GenericAlias):  # Python 3.11.7 finds no signature for a type alias, but 3.11.17 does
        thing = GenericAlias.__call__.__get__(thing)
    with suppress(TypeError, ValueError):  # not callable, or written in C
        for name, parameter in inspect.signature(thing).parameters.items():
            if not name.startswith("_") and parameter.kind >= parameter.POSITIONAL_OR_KEYWORD:
                yield f"{about}({name}=)"
                if type(parameter.default) in (bool, int, float, str, NoneType):
                    yield f"{about}({name}={parameter.default!r})"


def lines_of(path: str, name: str) -> Iterator[str]:
    """Nothing if the module lacks that name. It need not define it: a name may move, and be imported."""
    module = import_module(path)
    if hasattr(module, name):
        thing = getattr(module, name)
        yield from _call(f"{path}:{name}", thing)
        for member in dir(thing) if isinstance(thing, type) else ():
            if not member.startswith("_") and not any(
                issubclass(thing, base) and hasattr(base, member) for base in BUILT_IN
            ):
                yield from _call(f"{path}:{name}.{member}", getattr(thing, member, None))


def importable() -> list[str]:
    return sorted({line for path, name in _public_names() for line in lines_of(path, name)})
