"""Makes sure that a worker has the values that the driver has hashed.

A worker imports the user's modules itself, so it lacks what the main program has put into them, and it reads
its own environment. Both sides hash those values, without their *state*: the variables and attributes that
the job's own code writes, such as a cache, or a model that is loaded on first use.
"""

from __future__ import annotations

import ast
import os
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache, cached_property
from pathlib import PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from etcray.maps.errors import MapError
from etcray.maps.identity import declarations, sources
from etcray.maps.identity.code import Code, CodeHasher
from etcray.maps.identity.fingerprints import hash_of, is_special
from etcray.maps.identity.statements import Statements

_CHANGING_METHODS: Final = ("append", "appendleft", "extend", "insert", "add", "update", "setdefault", "pop")
_DEFAULTS: Final = (int, float, str, list, set, dict)
_CONSTRUCTORS: Final = ("__init__", "__post_init__", "__attrs_post_init__", "model_post_init", "__setstate__")


@dataclass
class Values:
    state: set[str] = field(default_factory=set)
    """Names such as `CACHE`, `stats.calls` or `Client.session`."""
    digests: dict[tuple[str, str], bytes] = field(default_factory=dict)
    """By module and name."""

    def verify(self) -> None:
        """Compare each value once, as soon as this worker has loaded its module. Raises MapError."""
        for module, name in [place for place in self.digests if place[0] in sys.modules]:
            if not sources.is_users(sys.modules[module]):  # it is installed on this node
                continue
            if _ValueHasher(sys.modules[module], self.state).of(name) != self.digests[module, name]:
                raise MapError(
                    f"workers import {module}.{name}, and it has another value there than in the driver. "
                    "Pass the value to the function, for example by functools.partial, or set environment "
                    "variables in the runtime_env of ray_options. If the difference does not matter, pass "
                    'version= and on_change="keep"'
                )
            del self.digests[module, name]


def values_of(codes: Sequence[Code]) -> Values:
    """Raises MapError if a module's file already shows that workers would have another value."""
    places = sorted({place for code in codes for place in code.imported})
    if not places:
        return Values()
    state = _state_of([function.__code__ for code in codes for function in code.functions])
    places = [(one, name) for one, name in places if not {name, f"{one.rpartition('.')[2]}.{name}"} & state]
    sources.check_constants(places)
    statements = Statements()
    found: dict[tuple[str, str], Any] = {at: vars(sys.modules[at[0]]).get(at[1]) for at in places}
    for kind in {id(one): one for one in found.values() if issubclass(type(one), type)}.values():
        state.update(f"{kind.__name__}.{name}" for name in statements.volatile_attributes(kind))
    places = [at for at, one in found.items() if callable(one) or not statements.is_volatile(at[1], one)]
    return Values(
        state, {(one, name): _ValueHasher(sys.modules[one], state).of(name) for one, name in places}
    )


def _state_of(codes: list[CodeType]) -> set[str]:
    """A method that the job never names, such as one that fills in settings, does not count."""
    state: set[str] = set()
    named, functions_in = {"forward"}, cache(sources.functions_in)  # PyTorch calls `forward`
    calls: list[ast.Call] = []
    changed_arguments: set[tuple[str, int]] = set()
    waiting = {id(code): code for code in codes}
    while called := [
        one
        for one in waiting.values()
        if not _class_of(one) or is_special(one.co_name) or one.co_name in named
    ]:
        for code in called:
            del waiting[id(code)]
            named.update(*(inner.co_names for inner in sources.nested_codes(code)))
            if function := functions_in(code.co_filename).get(code.co_firstlineno):
                state |= (written := set(_written_by(function, code)))
                calls += (one for one in ast.walk(function) if isinstance(one, ast.Call))
                arguments = enumerate(code.co_varnames[: code.co_argcount], -bool(_class_of(code)))
                changed_arguments.update((code.co_name, at) for at, name in arguments if name in written)
    for call in calls:  # such as `remember(CACHE, key)`; the object of a method has the position -1
        *owner, name = _path(call.func) or [""]
        paths = enumerate([owner, *map(_path, call.args)], -1)
        state.update(".".join(path) for at, path in paths if (name, at) in changed_arguments)
    return state


def _class_of(code: CodeType) -> str:
    return code.co_qualname.rpartition(".")[0].rpartition(".")[2].replace("<locals>", "")


def _written_by(function: ast.AST, code: CodeType) -> Iterator[str]:
    local = code.co_varnames[code.co_argcount + code.co_kwonlyargcount :]
    aliases: dict[str, list[str]] = {}
    for node in ast.walk(function):
        path = []
        match node:
            case ast.Global(names) | ast.Nonlocal(names):
                yield from set(names).intersection(sources.assigned_in(function))
            case ast.Assign([ast.Name(name)], source) if name in local:
                aliases[name] = _path(source)
            case ast.Call(ast.Name("setattr"), [target, ast.Constant(str(name)), _]):
                path = _path(ast.Attribute(target, name))
            case ast.Attribute(ctx=ast.Store()) | ast.Subscript(ctx=ast.Store()):
                path = _path(node)
            case ast.Call(ast.Attribute(target, method)) if method in _CHANGING_METHODS:
                path = _path(target)
            case ast.Call(ast.Name("next"), [target, *_]) | ast.keyword("out", target):
                path = _path(target)
        if path and aliases.get(path[0]):
            path = aliases[path[0]] + path[1:]
        if not path or path[0] in local or (path[0] == "self" and code.co_name in _CONSTRUCTORS):
            continue
        if path[0] in ("self", "cls") and len(path) > 1:
            path[0] = _class_of(code)
        yield ".".join(path[:2])


def _path(node: ast.AST) -> list[str]:
    """The variable at the start of an expression, and its attributes up to the first subscript."""
    match node:
        case ast.Name(name):
            return [name]
        case (
            ast.Attribute(ast.Subscript() as owner) | ast.Attribute(owner, "__class__") | ast.Subscript(owner)
        ):
            return _path(owner)
        case ast.Call(ast.Name("type")):
            return ["cls"]
        case ast.Attribute(owner, name) if path := _path(owner):
            return [*path, name]
    return []


class _ValueHasher(CodeHasher):
    """Hashes one global without code, which `sources` compares, and without the globals that it uses."""

    def __init__(self, module: ModuleType, state: set[str]) -> None:
        super().__init__()
        self._home, self._state = module, state
        file = PurePath(module.__file__ or "")
        root = str(PurePath(*file.parts[: -1 - module.__name__.count(".") - (file.stem == "__init__")]))
        self._roots = [one for one in (os.path.realpath(root), root) if len(one) > 1]
        """Where the program lies. Ray copies a working directory to another place."""

    def of(self, name: str) -> bytes:
        self._name = name
        return self._guarded(vars(self._home).get(name), self._value)

    def _value(self, value: Any) -> bytes:
        is_defined_here = callable(value) and getattr(value, "__module__", None) == self._home.__name__
        return self._definition(value) if is_defined_here else self.digest(value)

    def _text(self, text: str) -> bytes:
        for root in self._roots:
            text = text.replace(root, "")
        return super()._text(text)

    def _parts_by_type(self, thing: Any) -> list[Any]:
        if type(thing) is str or isinstance(thing, PurePath):
            return [self._text(str(thing))]
        if type(thing) is defaultdict:  # reading adds keys
            thing = {key: one for key, one in thing.items() if type(one) not in _DEFAULTS or one}
        if type(thing) is dict and set(map(type, thing)) == {str}:  # a registry has the order of the imports
            thing = {key: thing[key] for key in sorted(thing)}
        return super()._parts_by_type(thing)

    def _variables(self, function: FunctionType) -> dict[str, Any]:
        return {name: one for name, one in super()._variables(function).items() if name not in self._state}

    def _attributes(self, kind: type, found: Any) -> Any:
        if type(found) is tuple:  # a dictionary and slots
            return [self._attributes(kind, one) for one in found]
        if type(found) is not dict:
            return {} if found is None else found
        holders = [self._name, *(one.__name__ for one in kind.__mro__)]
        return {
            name: value
            for name, value in found.items()
            if self._state.isdisjoint(f"{one}.{str(name).removeprefix(f'_{one}')}" for one in holders)
            if not any(type(vars(one).get(name)) is cached_property for one in kind.__mro__)
        }

    def _declared(self, thing: FunctionType | type, names: dict[str, Any]) -> bytes:
        """pydantic completes the other options of a field only when its class is first used."""
        fields = declarations.fields(thing) if isinstance(thing, type) else {}
        return hash_of(self._all(*(options.get("default") for options in fields.values())))

    def _body(self, function: FunctionType) -> list[bytes]:
        return self._all(function.__code__.co_qualname)

    def _module(self, name: str) -> list[bytes]:
        return self._all(name)
