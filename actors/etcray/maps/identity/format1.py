"""The hashes in jobs of format 1, to recognise such a job once. They must not change.

They miss some changes that `fingerprints` sees, so nothing new is stored with them.
"""

from __future__ import annotations

import copyreg
import dis
import os
import sys
import sysconfig
from collections.abc import Iterable, Iterator
from enum import Enum
from functools import cache
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from etcray.maps.identity.fingerprints import hash_of
from etcray.maps.identity.hashed_names import hashed_name
from etcray.maps.identity.sources import nested_codes

_HANDLE_PACKAGES: Final = ("ray", "etcray")


def fingerprint(thing: Any) -> str:
    return _Hasher().digest(thing).hex()


@cache
def _is_installed(module: str | None) -> bool:
    """Part of Python or of an installed package, and so not edited between two runs."""
    if module is None or module == "__main__" or module not in sys.modules:
        return False
    file = getattr(sys.modules[module], "__file__", None)
    if file is None or module.partition(".")[0] in _HANDLE_PACKAGES:
        return True
    folders = set(file.split(os.sep))
    return bool(folders & {"site-packages", "dist-packages"}) or file.startswith(sysconfig.get_path("stdlib"))


class _Hasher:
    def __init__(self) -> None:
        self._open: set[int] = set()
        """Objects that are being hashed, to end cycles."""
        self._known: dict[int, tuple[Any, bytes]] = {}
        """Functions and classes. Each is kept with its hash, so that its id is not reused."""

    def digest(self, thing: Any) -> bytes:
        kind = type(thing)
        if thing is None or thing is Ellipsis or kind in (bool, float, complex):
            return hash_of([repr(thing).encode()])
        if kind is int:
            return hash_of([b"int", b"%x" % thing])
        if kind is str:
            return hash_of([b"str", thing.encode(errors="surrogatepass")])
        if kind in (bytes, bytearray):
            return hash_of([b"bytes", thing])
        if id(thing) in self._known:
            return self._known[id(thing)][1]
        if id(thing) in self._open:
            return b"cycle"
        self._open.add(id(thing))
        digest = hash_of(self._parts(thing))
        self._open.remove(id(thing))
        if isinstance(thing, FunctionType | type):
            self._known[id(thing)] = (thing, digest)
        return digest

    def _all(self, *things: Any) -> Iterator[bytes]:
        return map(self.digest, things)

    def _parts(self, thing: Any) -> Iterable[bytes]:
        kind = type(thing)
        if kind in (list, tuple):
            return self._all(kind.__name__, *thing)
        if isinstance(thing, set | frozenset):
            return [b"set", *sorted(self._all(*thing))]
        if kind is dict:
            return [b"dict", *sorted(self._all(*thing.items()))]
        if isinstance(thing, CodeType):
            names = (thing.co_names, thing.co_varnames, thing.co_argcount, thing.co_kwonlyargcount)
            return self._all(thing.co_code, thing.co_consts, thing.co_exceptiontable, *names)
        if isinstance(thing, ModuleType):
            return self._all("module", thing.__name__)
        if isinstance(thing, FunctionType | type) and _is_installed(thing.__module__):
            # A decorator of a library may wrap the user's function.
            return self._all(
                hashed_name(thing.__module__), thing.__qualname__, vars(thing).get("__wrapped__")
            )
        if isinstance(thing, FunctionType):
            return self._function(thing)
        if isinstance(thing, type):
            return self._class(thing)
        return self._instance(thing)

    def _function(self, function: FunctionType) -> Iterator[bytes]:
        yield from self._all(function.__code__, function.__defaults__, function.__kwdefaults__)
        codes = list(nested_codes(function.__code__))
        loaded = {
            step.argval
            for code in codes
            for step in dis.get_instructions(code)
            if step.opname in ("LOAD_GLOBAL", "LOAD_NAME")
        }
        used = [function.__globals__[name] for name in sorted(loaded) if name in function.__globals__]
        for cell in function.__closure__ or ():
            try:
                used.append(cell.cell_contents)
            except ValueError:  # not assigned yet
                used.append(None)
        attributes = sorted({name for code in codes for name in code.co_names})
        seen: set[int] = set()
        for value in used:  # grows by the attributes of the user's modules
            yield self.digest(value)
            if isinstance(value, ModuleType) and id(value) not in seen and not _is_installed(value.__name__):
                seen.add(id(value))
                used += (vars(value)[name] for name in attributes if name in vars(value))

    def _class(self, kind: type) -> Iterator[bytes]:
        yield from self._all(kind.__qualname__, kind.__bases__)
        for name, member in sorted(vars(kind).items()):
            if isinstance(member, staticmethod | classmethod):
                yield from self._all(name, member.__func__)
            elif isinstance(member, property):
                yield from self._all(name, member.fget)
            elif isinstance(member, FunctionType):
                # Methods that dataclasses generate refer to objects that differ from run to run.
                if not hasattr(member, "__wrapped__") or not name.startswith("__"):
                    yield from self._all(name, member)
            elif not name.startswith("_") and not hasattr(member, "__get__"):
                yield from self._all(name, member)

    def _instance(self, thing: Any) -> Iterable[bytes]:
        kind = type(thing)
        if isinstance(thing, MethodType):
            return self._all(thing.__func__, thing.__self__)
        if isinstance(thing, Enum):
            return self._all(kind.__qualname__, thing.name, thing.value)
        if kind.__module__.partition(".")[0] in _HANDLE_PACKAGES and not hasattr(
            kind, "__dataclass_fields__"
        ):
            return self._all(kind.__qualname__, getattr(thing, "__dict__", {}).get("_arguments"))
        if not isinstance(thing, BuiltinFunctionType) and "__wrapped__" in getattr(thing, "__dict__", ()):
            return self._all(kind, thing.__wrapped__)  # functools.cache
        try:
            reducer = copyreg.dispatch_table.get(kind)
            reduced: Any = reducer(thing) if reducer else thing.__reduce_ex__(4)
        except Exception:
            # A lock or a connection in an imported module, which Ray does not have to pickle either.
            return self._all(kind)
        if isinstance(reduced, str):
            return self._all(kind, reduced)
        return self._all(*(list(part) if isinstance(part, Iterator) else part for part in reduced))
