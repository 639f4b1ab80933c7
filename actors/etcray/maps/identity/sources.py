"""Makes sure that a worker runs the code that the driver has.

Ray sends a function of an importable module by name, and the worker imports it from its own disk, or has
done so long ago. So the driver sends a hash of each module of the user's that it has loaded. A worker drops
the modules that it loaded before an edit, and compares the hashes before it commits anything.
"""

from __future__ import annotations

import ast
import hashlib
import os
import sys
import sysconfig
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache, lru_cache
from importlib import invalidate_caches
from importlib.machinery import SourceFileLoader
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

import etcray_storage
from etcray.maps.errors import MapError
from etcray.support.processes import process_started

NOT_RELOADED: Final = "not reloaded"
"""Replaces the hash of a module whose file differs from the code that the driver has loaded."""
TREES_MAX: Final = 512
"""Files whose syntax trees are cached while a run is prepared."""

_OWN_PACKAGES: Final = (
    os.path.dirname(os.path.dirname(os.path.dirname(__file__))) + os.sep,
    os.path.dirname(etcray_storage.__file__) + os.sep,
)

_verified: dict[str, tuple[ModuleType, str]] = {}
"""The modules that this worker has verified, with the hash of the file that each was loaded from."""


@cache
def is_installed(path: str) -> bool:
    """Part of Python or of an installed package, and so not edited between two runs."""
    standard = sysconfig.get_path("stdlib") + os.sep
    is_in_site = bool({"site-packages", "dist-packages"} & set(path.split(os.sep)))
    return is_in_site or path.startswith((standard, "<frozen ", *_OWN_PACKAGES))


def is_users(module: object) -> bool:
    """Whether this is a module of the user's own: a script, a file or a folder without `__init__.py`."""
    if not issubclass(type(module), ModuleType):  # some objects only claim that class
        return False
    names = object.__getattribute__(module, "__dict__")  # does not trigger a lazy import
    try:
        paths = [names["__file__"]] if names.get("__file__") else list(names.get("__path__") or ())
    except (KeyError, TypeError):  # a namespace package whose parent is gone, or no real path
        paths = []
    return names.get("__name__") == "__main__" or any(not is_installed(str(path)) for path in paths)


def _source_file(module: object) -> str | None:
    """The path of a user's module that a worker would import from a plain source file; else None."""
    if not is_users(module):
        return None
    loader = object.__getattribute__(module, "__dict__").get("__loader__")
    return loader.path if type(loader) is SourceFileLoader and loader.name != "__main__" else None


def _loaded() -> dict[str, tuple[ModuleType, str]]:
    return {name: (one, path) for name, one in list(sys.modules.items()) if (path := _source_file(one))}


def _read(path: str) -> bytes:
    with suppress(OSError), open(path, "rb") as file:
        return file.read()
    return b""


def _hash(path: str) -> str:
    return hashlib.blake2b(_read(path).replace(b"\r\n", b"\n"), digest_size=8).hexdigest()


def _was_edited(path: str) -> bool:
    """Whether the file has changed since this process started."""
    try:
        started = process_started(os.getpid()) / os.sysconf("SC_CLK_TCK")
        return os.stat(path).st_ctime >= time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + started
    except (OSError, AttributeError):
        return True


# --- the driver -------------------------------------------------------------------------------


def manifest() -> dict[str, str]:
    """The hash of each module of the user's that is loaded here."""
    loaded = _loaded()
    edited = {path: _compiled(path) for _, path in loaded.values() if _was_edited(path)}
    hashes = {}
    for name, (module, path) in loaded.items():
        codes = _codes_in(vars(module).values()) if edited else ()
        is_stale = any(_is_outdated(code, edited.get(code.co_filename, {})) for code in codes)
        is_stale = is_stale or (path in edited and bool(_reassigned(module, path)))
        hashes[name] = NOT_RELOADED if is_stale else _hash(path)
    _parsed.cache_clear()  # this is the last step that reads them
    return hashes


def is_sent_by_name(module: str) -> bool:
    """Whether a worker imports the functions and classes of this module from the user's source file."""
    by_value: set[str] = getattr(sys.modules.get("ray.cloudpickle"), "list_registry_pickle_by_value", set)()
    is_copied = module == "__main__" or any(f"{module}.".startswith(f"{one}.") for one in by_value)
    return not is_copied and _source_file(sys.modules.get(module)) is not None


def check_constants(places: Iterable[tuple[str, str]]) -> None:
    """Raises MapError if one of these globals, by module and name, is a constant that was reassigned."""
    reassigned = cache(_reassigned)
    for module, name in places:
        if (path := _source_file(sys.modules[module])) and name in reassigned(sys.modules[module], path):
            raise MapError(
                f"workers import {module}.{name} from {path}, and it has another value in this process. "
                "Reload the module, or pass the value to the function, for example by functools.partial"
            )


@lru_cache(TREES_MAX)
def _parsed(source: bytes) -> ast.Module:
    try:
        return ast.parse(source)
    except (SyntaxError, ValueError, RecursionError):
        return ast.Module([], [])


def syntax_of(path: str) -> ast.Module:
    return _parsed(_read(path))


def assigned_in(node: ast.AST) -> list[str]:
    return [one.id for one in ast.walk(node) if isinstance(one, ast.Name) and type(one.ctx) is ast.Store]


def functions_in(path: str) -> dict[int, ast.AST]:
    """The functions in a file, by their first line."""
    return {
        min(one.lineno for one in (node, *getattr(node, "decorator_list", ()))): node
        for node in reversed(list(ast.walk(syntax_of(path))))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
    }


def nested_codes(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_codes(constant)


def _shape(code: Any) -> object:
    """The code without line numbers, for comparison."""
    if not isinstance(code, CodeType):
        return code
    return code.co_code, code.co_names, tuple(map(_shape, code.co_consts))


def _compiled(path: str) -> dict[str, list[object]]:
    shapes: dict[str, list[object]] = {}
    with suppress(SyntaxError, ValueError):  # a worker cannot import it either
        for code in nested_codes(compile(_read(path), path, "exec", dont_inherit=True)):
            shapes.setdefault(code.co_qualname, []).append(_shape(code))
    return shapes


def _is_outdated(code: CodeType, shapes: Mapping[str, list[object]]) -> bool:
    """A name that the file lacks does not count: `reload` leaves removed functions in the module."""
    return code.co_qualname in shapes and _shape(code) not in shapes[code.co_qualname]


def _codes_in(values: Iterable[Any], *, with_methods: bool = True) -> Iterator[CodeType]:
    for value in list(values):
        kind = type(value)  # `isinstance` would evaluate lazy proxies
        if kind is FunctionType:
            yield value.__code__
        if issubclass(kind, type) and with_methods:
            yield from _codes_in(vars(value).values(), with_methods=False)
        elif kind in (FunctionType, staticmethod, classmethod) and hasattr(value, "__wrapped__"):
            yield from _codes_in([value.__wrapped__], with_methods=False)


def _reassigned(module: ModuleType, path: str) -> set[str]:
    """Globals that the file binds only once, to a constant, and that have another value here."""
    tree = syntax_of(path)
    bound: Counter[str] = Counter()
    for node in ast.walk(tree):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            bound[node.id] += 1
        elif isinstance(node, ast.Global):
            bound.update(node.names)
        elif isinstance(node, ast.alias | ast.FunctionDef | ast.ClassDef):
            bound[getattr(node, "asname", None) or node.name] += 1
    if "*" in bound:
        return set()
    names = set()
    for node in tree.body:
        match node:
            case ast.Assign([ast.Name(name)], ast.Constant(value)) | ast.AnnAssign(
                ast.Name(name), _, ast.Constant(value)
            ) if bound[name] == 1:
                now = vars(module).get(name, value)
                if type(now) is not type(value) or now != value:
                    names.add(name)
    return names


# --- a worker ---------------------------------------------------------------------------------


def drop_outdated() -> bool:
    """Unload all of the user's modules if one may differ from its file, because they refer to each other."""
    for name, (module, path) in _loaded().items():
        known, digest = _verified.get(name, (None, ""))
        if digest != _hash(path) if known is module else _was_edited(path):
            drop_all()
            return True
    return False


def drop_all() -> None:
    for name, (module, _) in _loaded().items():
        del sys.modules[name]
        package, _, child = name.rpartition(".")
        if package in sys.modules and vars(sys.modules[package]).get(child) is module:
            delattr(sys.modules[package], child)
    _verified.clear()
    invalidate_caches()


def verify(wanted: Mapping[str, str]) -> None:
    """Raises MapError if this process has loaded another version of a module than the driver."""
    for name, digest in wanted.items():
        module = sys.modules.get(name)
        if module is None:
            continue
        if _verified.get(name, (None, ""))[0] is not module:
            if (path := _source_file(module)) is None:
                continue
            _verified[name] = module, _hash(path)
        if digest == NOT_RELOADED:
            raise MapError(
                f"the module {name}, or one that it imports from, was edited after the driver had loaded "
                "it, so workers would run other code: reload it, or start the program again"
            )
        if _verified[name][1] != digest:
            raise MapError(
                f"a worker has another version of the module {name} ({module.__file__}) than the driver: "
                "it was edited during the run, or the nodes have different copies"
            )
