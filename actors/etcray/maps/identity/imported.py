"""Makes sure that a worker has the settings that the driver has hashed.

A worker imports the user's modules itself, so it lacks what the main program has put into them, and it reads
its own environment. Both sides hash the texts, integers, flags and short floats in those modules' globals.
They pass over *state*: the variables and attributes that the job's own code writes, such as a cache, or a
model that is loaded on first use.
"""

from __future__ import annotations

import ast
import os
import re
import sys
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache, cached_property, partial
from itertools import zip_longest
from pathlib import PurePath
from socket import gethostname
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, TypeAlias

from etcray.maps.errors import MapError
from etcray.maps.identity import declarations, sources, varying
from etcray.maps.identity.code import Code, CodeHasher
from etcray.maps.identity.fingerprints import SCALARS, hash_of, is_special

Place: TypeAlias = tuple[str, str]
"""A module's name, and that of a global in it."""

SETTINGS_MAX: Final = 1_000
"""The settings of one global that are compared one by one. Further ones are a part of its shape."""
TYPED_DIGITS_MAX: Final = 7
IMPORTS_MAX: Final = 10
"""A value that may have the order of a small set is often the same in two imports, so it gets this many."""
_ORDERED_BYTES: Final = 16
_NO_SETTINGS: Final = (bytes, datetime, time.struct_time)
_CHANGING_METHODS: Final = ("append", "appendleft", "extend", "insert", "add", "update", "setdefault", "pop")
_DEFAULTS: Final = (int, float, str, list, set, dict)
_CONSTRUCTORS: Final = ("__init__", "__post_init__", "__attrs_post_init__", "model_post_init", "__setstate__")


@dataclass
class Values:
    state: set[str] = field(default_factory=set)
    """Names such as `CACHE`, `stats.calls` or `Client.session`."""
    digests: dict[Place, list[bytes]] = field(default_factory=dict)
    """For each global, the hash of its shape, and then that of each setting in it."""

    def differing(self) -> dict[Place, list[bytes]]:
        """This worker's hashes of the globals that it has loaded, where they are not the driver's."""
        # A module may be installed on this node.
        loaded = [place for place in self.digests if sources.is_users(sys.modules.get(place[0]))]
        found = _settings_in(loaded, self.state)
        return {place: own for place, own in found.items() if own != self.digests[place]}

    def verify(self) -> None:
        """Compare each global once, as soon as this worker has loaded its module. Raises MapError."""
        differing = self.differing()
        modules = sorted({module for module, _ in self.digests if module in sys.modules})
        unexplained = {place: _positions(self.digests[place], own) for place, own in differing.items()}
        for attempt in range(IMPORTS_MAX):
            if not unexplained or (attempt and not self._only_order_differs(differing, unexplained)):
                break
            # In another time zone, a time differs even if it has only minutes or hours.
            read = partial(_settings_in, list(unexplained), self.state)
            for place, again in (varying.after_new_import(modules, read, TZ="ELSEWHERE+13:37") or {}).items():
                unexplained[place] -= _positions(differing[place], again)
            unexplained = {place: positions for place, positions in unexplained.items() if positions}
        if unexplained:
            raise MapError(
                f"workers import {varying.name_of(min(unexplained))}, and it has another value there than in "
                "the driver. Pass the value to the function, for example by functools.partial, or set "
                "environment variables in the runtime_env of ray_options. Only if you want the workers' "
                'value, pass version= and on_change="keep"'
            )
        self.digests = {place: one for place, one in self.digests.items() if place[0] not in sys.modules}

    def _only_order_differs(self, own: dict[Place, list[bytes]], positions: dict[Place, set[int]]) -> bool:
        return all(
            self.digests[place][at][_ORDERED_BYTES:] == own[place][at][_ORDERED_BYTES:] != b""
            for place, some in positions.items()
            for at in some
            if at < min(len(own[place]), len(self.digests[place]))
        )


def _positions(first: list[bytes], second: list[bytes]) -> set[int]:
    """Where two lists of hashes differ."""
    return {at for at, (one, other) in enumerate(zip_longest(first, second)) if one != other}


def _settings_in(places: list[Place], state: set[str]) -> dict[Place, list[bytes]]:
    return {(module, name): _SettingsHasher(sys.modules[module], state).of(name) for module, name in places}


def values_of(codes: Sequence[Code]) -> Values:
    """Raises MapError if a module's file already shows that workers would have another value."""
    places = sorted({place for code in codes for place in code.imported})
    if not places:
        return Values()
    state = _state_of([function.__code__ for code in codes for function in code.functions])
    places = [(one, name) for one, name in places if not {name, f"{one.rpartition('.')[2]}.{name}"} & state]
    sources.check_constants(places)
    return Values(state, _settings_in(places, state))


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


def _is_computed(value: Any) -> bool:
    """Nobody types as many digits as a clock or a product has."""
    return type(value) is float and float(f"{value:.{TYPED_DIGITS_MAX}g}") != value


def _is_environment(thing: dict[Any, Any]) -> bool:
    """Whether this is a copy of `os.environ`, which has a worker's own variables, like the original."""
    return "PATH" in thing and thing["PATH"] == os.environ.get("PATH")


class _SettingsHasher(CodeHasher):
    """Hashes one global without code, which `sources` compares, and without the globals that it uses."""

    def __init__(self, module: ModuleType, state: set[str]) -> None:
        super().__init__()
        self._home, self._state = module, state
        file = PurePath(module.__file__ or "")
        root = str(PurePath(*file.parts[: -1 - module.__name__.count(".") - (file.stem == "__init__")]))
        self._roots = [one for one in (os.path.realpath(root), root) if len(one) > 1]
        """Where the program lies. Ray copies a working directory to another place."""
        self._settings: list[bytes] = []
        self._is_in_set = False

    def of(self, name: str) -> list[bytes]:
        self._name, value = name, vars(self._home).get(name)
        program = sys.argv[0] if sys.argv else ""
        if type(value) is str and value and value in (program, os.path.basename(program), gethostname()):
            return [b"of this process"]
        return [self._guarded(value, self._value), *self._settings]

    def _value(self, value: Any) -> bytes:
        is_defined_here = callable(value) and getattr(value, "__module__", None) == self._home.__name__
        return self._definition(value) if is_defined_here else self.digest(value)

    def digest(self, thing: Any) -> bytes:
        if type(thing) is float:  # a product may be a round number, but for its last bits
            thing = round(thing, 12) + 0.0
        thing = thing.pattern if type(thing) is re.Pattern else thing
        is_words = type(thing) in (list, tuple) and set(map(type, thing)) == {str}
        if not (is_words or type(thing) in SCALARS or issubclass(type(thing), PurePath)):
            return super().digest(thing)
        if is_words or type(thing) is str:  # the second half is the same in any order
            texts = thing if is_words else [thing]
            plain = [self._text(one) for one in texts]
            digest = hash_of(plain) + hash_of(sorted(plain) if is_words else [bytes(sorted(plain[0]))])
        else:
            digest = b"computed" if _is_computed(thing) else super().digest(thing)
        if self._is_in_set or len(self._settings) >= SETTINGS_MAX:
            return digest
        self._settings.append(digest)
        return b"setting"

    def _unordered(self, things: Iterable[Any]) -> list[bytes]:
        was_in_set, self._is_in_set = self._is_in_set, True
        try:
            return super()._unordered(things)
        finally:
            self._is_in_set = was_in_set

    def _text(self, text: str) -> bytes:
        for root in self._roots:
            text = text.replace(root, "")
        return super()._text(text)

    def _parts_by_type(self, thing: Any) -> list[Any]:
        kind = type(thing)
        if issubclass(kind, PurePath):
            return [self._text(str(thing))]
        if (
            issubclass(kind, _NO_SETTINGS)
            or hasattr(kind, "__array__")
            or hasattr(kind, "__arrow_c_stream__")
        ):
            return [b"no setting"]
        if kind in (list, tuple):
            if len(thing) <= SETTINGS_MAX:
                return self._all(*thing)
            thing = [one for one in thing if type(one) is not float]  # as in an array
        if kind is defaultdict:  # reading adds keys
            thing = {key: one for key, one in thing.items() if type(one) not in _DEFAULTS or one}
        if type(thing) is dict and set(map(type, thing)) == {str}:  # a registry has the order of the imports
            thing = {} if _is_environment(thing) else {key: thing[key] for key in sorted(thing)}
            if len(thing) <= SETTINGS_MAX:
                return self._all(*thing, *thing.values())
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
