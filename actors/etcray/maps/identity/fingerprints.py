"""Hashes of items that are the same in every process. In doubt, they differ.

A pickle will not do: it changes with the order of sets, with which equal strings are one object, and with
file names and line numbers, and it holds only the name of an imported function.

The user's own functions and classes count by their bytecode and by all that they refer to. What an installed
module exports counts by name. Arrays count by type, shape and values, handles by their name, and other
objects by what pickle would store. The hashes are stored, so a change of these rules is a new format.
`code` refines them for a job's function.
"""

from __future__ import annotations

import ast
import copyreg
import dis
import hashlib
import sys
import weakref
from collections.abc import ItemsView, Iterable, Iterator, KeysView, ValuesView
from contextlib import suppress
from enum import Enum
from functools import lru_cache, reduce
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import resolve_name
from pathlib import Path
from pickle import PickleBuffer
from types import CodeType, FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any, Final

from etcray.maps.identity import sources
from etcray.maps.identity.hashed_names import hashed_name
from etcray.runtime import ray_private

ITEM_DIGEST_BYTES: Final = 8
BYTES_PER_COST: Final = 64
"""The cost of a hash is the number of objects in it, plus one for so many bytes."""
REMEMBERED_COST_MIN: Final = 64
"""Cheaper objects are hashed again when they come up again."""
REMEMBERED_COST_MAX: Final = 1 << 20
"""The cache limit for a stream of items, which must not all be kept alive."""
SHORT_BYTES_MAX: Final = REMEMBERED_COST_MIN * BYTES_PER_COST
FUNCTIONS_MAX: Final = 1_024
"""Functions whose disassembly is cached."""
MODULES_MAX: Final = 256
"""Modules whose syntax is cached."""
SCALARS: Final = frozenset({type(None), bool, int, float, complex, str, bytes})
_HEAP_TYPE: Final = 1 << 9
"""A flag of all classes but the interpreter's own."""


class Items:
    """Hashes the items of one run. A shared object is hashed once, unless it `may_change` between two
    items."""

    def __init__(self, *, is_stream: bool, may_change: bool = False) -> None:
        self._may_change = may_change
        self.classes: set[type] = set()
        """The user's classes that occur in the items. They count by name here, and as code elsewhere."""
        self._is_stream = is_stream
        self._hasher = Hasher(self.classes)
        self._largest = 0

    def digest(self, item: Any) -> bytes:
        hasher = self._hasher
        before = hasher.cost
        try:
            digest = hasher.digest(item)
        except RecursionError:
            raise ValueError("an item is nested too deeply to hash: name the items with key=") from None
        if self._may_change:
            hasher.forget_mutable()
        self._largest = max(self._largest, hasher.cost - before)
        if self._is_stream and hasher.cost > max(REMEMBERED_COST_MAX, 4 * self._largest):
            self._hasher = Hasher(self.classes)
        return digest[:ITEM_DIGEST_BYTES]


def is_users_class(kind: type) -> bool:
    is_made_at_run_time = bool(kind.__flags__ & _HEAP_TYPE) and not is_exported(kind)
    return is_made_at_run_time or sources.is_users(sys.modules.get(kind.__module__))


def is_exported(thing: Any, module: str | None = None) -> bool:
    """Whether its module has it under its name, so that pickle stores only that name."""
    owner = sys.modules.get(module or getattr(thing, "__module__", None) or "")
    name = thing.__name__ if module else thing.__qualname__
    return reduce(lambda found, part: getattr(found, part, None), name.split("."), owner) is thing


def is_special(name: str) -> bool:
    return name.startswith("__") and name.endswith("__")


def hash_of(parts: Iterable[Any]) -> bytes:
    total = hashlib.blake2b(digest_size=16)
    for part in parts:
        total.update(b"%d:" % len(part))
        total.update(part)
    return total.digest()


class Hasher:
    """Hashes an object graph, visiting each object once. Cycles are found as in Tarjan's algorithm, and the
    hash of each object in a cycle covers them all."""

    def __init__(self, named_classes: set[type] | None = None) -> None:
        self.cost = 0
        self._named_classes = named_classes
        self._is_in_code = named_classes is None
        self._known: dict[int, tuple[Any, bytes]] = {}
        """The hashes by object id. Each object is kept with its hash, so that its id is not reused."""
        self._mutable: list[int] = []
        """The ids in `_known` of values that can change. Members of a cycle are not among them, because their
        stored hashes depend on which was met first."""
        self._stack: list[Any] = []
        """Objects that are being hashed, or that refer to one that is."""
        self._positions: dict[int, int] = {}
        self._lowest = 0
        """The lowest position on the stack that the current object refers to."""

    def digest(self, thing: Any) -> bytes:
        self.cost += 1
        kind = type(thing)
        if thing is None or thing is Ellipsis or kind in (bool, float, complex):
            return hash_of([repr(thing).encode()])
        if kind is int:
            return hash_of([b"int", b"%x" % thing])
        if kind in (str, bytes) and len(thing) <= SHORT_BYTES_MAX:
            return hash_of(self._parts(thing))
        if (known := self._known.get(id(thing))) is not None:
            return known[1]
        if (position := self._positions.get(id(thing))) is not None:
            self._lowest = min(self._lowest, position)
            return b"back %d" % (len(self._stack) - position)
        position, outer, cost = len(self._stack), self._lowest, self.cost
        self._stack.append(thing)
        self._positions[id(thing)] = self._lowest = position
        digest = hash_of(self._parts(thing))
        if self._lowest == position:
            for number, member in enumerate(self._stack[position:]):
                del self._positions[id(member)]
                if self.cost - cost >= REMEMBERED_COST_MIN:
                    self._known[id(member)] = member, hash_of([digest, b"%d" % number]) if number else digest
            if len(self._stack) == position + 1 and id(thing) in self._known and not _is_constant(thing):
                self._mutable.append(id(thing))
            del self._stack[position:]
        self._lowest = min(self._lowest, outer)
        return digest

    def forget_mutable(self) -> None:
        while self._mutable:
            del self._known[self._mutable.pop()]

    def _all(self, *things: Any) -> list[bytes]:
        return list(map(self.digest, things))

    def _named(self, name: str, thing: Any) -> bytes:
        """Hash a part of code. A subclass may note its name."""
        return self.digest(thing)

    def _parts(self, thing: Any) -> list[Any]:
        kind = type(thing)
        if kind in (str, bytes, bytearray):
            self.cost += len(thing) // BYTES_PER_COST
            return [kind.__name__.encode(), thing.encode(errors="surrogatepass") if kind is str else thing]
        if kind in (memoryview, PickleBuffer):
            view = memoryview(thing)
            self.cost += view.nbytes // BYTES_PER_COST
            data = view.cast("B") if view.c_contiguous and view.nbytes else view.tobytes()
            return [*self._all("buffer", view.format, view.shape), data]
        if kind in (list, tuple):
            return self._all(kind.__name__, *thing)
        if kind in (dict, MappingProxyType):
            return self._all("dict", *thing, *thing.values())
        if isinstance(thing, set | frozenset):
            return [*self._all(kind, getattr(thing, "__dict__", None)), *sorted(self._all(*thing))]
        if kind is CodeType:
            names = (thing.co_names, thing.co_varnames, thing.co_argcount, thing.co_kwonlyargcount)
            return self._all(thing.co_code, thing.co_consts, thing.co_exceptiontable, *names)
        if issubclass(kind, ModuleType):
            return self._module(thing.__name__)
        if not isinstance(thing, FunctionType | type):
            return self._instance(thing)
        was_in_code, self._is_in_code = self._is_in_code, True
        parts = self._class(thing) if isinstance(thing, type) else self._function(thing)
        self._is_in_code = was_in_code
        return parts

    # --- code -------------------------------------------------------------------------------------

    def _module(self, name: str) -> list[bytes]:
        """A module that is used as a whole, so that any of its source may matter."""
        return [self.digest(name), self._named(f"module {name}", source_of(name))]

    def _function(self, function: FunctionType) -> list[bytes]:
        code, module = function.__code__, function.__globals__.get("__name__", "")
        is_installed = sources.is_installed(code.co_filename)
        if (
            is_installed
            and is_exported(function)
            and not sources.is_users(sys.modules.get(function.__module__))
        ):
            return self._all(hashed_name(function.__module__), function.__qualname__)
        if is_installed:  # made by a library, for example by a decorator around the user's function
            parts = self._all(module, code.co_qualname, function.__defaults__, function.__kwdefaults__)
        else:
            parts = [self.digest((code, function.__defaults__, function.__kwdefaults__))]
        for cell in function.__closure__ or ():
            try:
                value = cell.cell_contents
            except ValueError:  # not assigned yet
                value = None
            parts.append(self.digest(value))
        parts.append(self.digest(vars(function)))
        if is_installed:
            return parts
        chains, imports = references(code)
        for first, *attributes in chains:
            if first in function.__globals__:
                value = function.__globals__[first]
                while attributes and sources.is_users(value) and attributes[0] in vars(value):
                    value = vars(value)[attributes.pop(0)]
                parts.append(self.digest(value))
        for name in imports:
            with suppress(ImportError):
                parts += self._module(resolve_name(name, function.__globals__.get("__package__")))
        return parts

    def _class(self, kind: type) -> list[bytes]:
        if not is_users_class(kind):
            return self._all(hashed_name(kind.__module__), kind.__qualname__)
        if self._named_classes is not None:  # the hash of an item lacks the declarations
            self._named_classes.add(kind)
        parts = self._all(kind.__name__, kind.__bases__, list(vars(kind).get("__annotations__", ())))
        for name, member in sorted(vars(kind).items()):
            # Python and libraries keep caches and addresses in special attributes that hold data.
            is_reserved = is_special(name) and not name.endswith("fields__")
            if name in ("__dict__", "__weakref__", "_abc_impl") or (is_reserved and not _is_method(member)):
                continue
            parts += self._all(name, member)
        return parts

    # --- values -----------------------------------------------------------------------------------

    def _kind(self, kind: type) -> bytes:
        """Hash the class of an instance."""
        if self._named_classes is None or self._is_in_code or not is_users_class(kind):
            return self.digest(kind)
        self._named_classes.add(kind)
        return self.digest(kind.__qualname__)

    def _instance(self, thing: Any) -> list[bytes]:
        kind = type(thing)
        if callable(thing) and hasattr(kind, "__self__") and hasattr(thing, "__name__"):
            # Such as `random.uniform`, a method of a generator whose state differs in each process.
            for module in (getattr(thing, "__module__", None), type(thing.__self__).__module__):
                if module and not sources.is_users(sys.modules.get(module)) and is_exported(thing, module):
                    return self._all(module, thing.__name__)
        if kind is MethodType:
            return self._all(thing.__func__, thing.__self__)
        if isinstance(thing, staticmethod | classmethod):
            return self._all(kind, thing.__func__)
        if isinstance(thing, property):
            return self._all(kind, thing.fget, thing.fset)
        if isinstance(thing, Enum):
            return [self._kind(kind), *self._all(thing.name, thing.value)]
        if isinstance(thing, weakref.ref):
            return self._all(kind, thing())
        if isinstance(thing, KeysView | ValuesView | ItemsView):
            return self._all(kind, *thing)
        if (parts := self._handle(thing) or self._array(thing)) is not None:
            return parts
        try:
            reducer = copyreg.dispatch_table.get(kind)
            reduced: Any = reducer(thing) if reducer else thing.__reduce_ex__(5)
        except RecursionError:
            raise
        except Exception as error:
            return self._unpicklable(thing, error)
        if isinstance(reduced, str):  # a global, such as a function below `functools.cache`
            return [self._kind(kind), *self._all(reduced, getattr(thing, "__wrapped__", None))]
        make, arguments, *state = reduced
        state[:1] = [self._attributes(kind, one) for one in state[:1]]
        return [
            self._kind(kind),
            *(self._kind(kind) if one is kind else self.digest(one) for one in (make, *arguments)),
            *self._all(len(arguments), *(list(one) if isinstance(one, Iterator) else one for one in state)),
        ]

    def _attributes(self, kind: type, found: Any) -> Any:
        """Those attributes of a class or its instance that count."""
        return found

    def _unpicklable(self, thing: Any, error: Exception) -> list[bytes]:
        if not self._is_in_code:
            raise TypeError(
                f"cannot hash a {type(thing).__name__} in an item ({error}): pass key="
            ) from error
        # A lock or a connection in an imported module, which Ray does not have to pickle either.
        return self._all(type(thing), getattr(thing, "__dict__", None))

    def _fetched(self, value: Any) -> bytes:
        inner = Hasher(self._named_classes)
        digest = inner.digest(value)
        self.cost += 0 if self._is_in_code else inner.cost  # so that items that share it fetch it once
        return digest

    def _handle(self, thing: Any) -> list[bytes] | None:
        """Objects of Ray and etcray that hold ids and addresses, which differ from run to run."""
        kind, ray = type(thing), sys.modules.get("ray")
        if kind.__module__ == "etcray.cluster":
            return self._all(kind, thing.name)
        if kind.__module__.startswith("etcray.") and hasattr(thing, "_reset_state"):  # a client
            return self._all(kind)
        if ray is None:
            return None
        if isinstance(thing, ray.ObjectRef):
            return [self._fetched(ray.get(thing))]
        if (code := ray_private.undecorated(thing)) is not None:
            return self._all(code)
        if ray_private.is_actor_handle(thing):
            return self._all(kind) if self._is_in_code else self._all(kind, repr(thing))
        return None

    def _array(self, thing: Any) -> list[bytes] | None:
        """Hash an array by its values: its pickle may hold addresses, strides and uninitialised padding."""
        numpy: Any = sys.modules.get("numpy")
        kind = type(thing)
        if numpy is None or not hasattr(kind, "__dlpack__") or not hasattr(kind, "dtype"):
            return None
        head = self._all(kind, str(thing.dtype), tuple(thing.shape))
        if kind is not numpy.ndarray:
            if isinstance(thing, numpy.ndarray):  # a subclass, with more state
                return None
            with suppress(Exception):
                plain = thing.detach().cpu() if hasattr(thing, "detach") else thing
                plain = plain.float() if "bfloat" in str(thing.dtype) else plain
                return [*head, self.digest(numpy.from_dlpack(plain))]
            return None
        if thing.dtype.names:
            return head + self._all(*(thing[name] for name in thing.dtype.names))
        if thing.dtype.hasobject:
            return [*head, self.digest(thing.tolist())]
        return head + self._parts(memoryview(numpy.ascontiguousarray(thing).reshape(-1).view("u1")))


def _is_constant(thing: object) -> bool:
    return isinstance(thing, str | bytes | FunctionType | type) or ray_private.is_reference(thing)


def _is_method(member: object) -> bool:
    return isinstance(member, FunctionType | staticmethod | classmethod | property) or hasattr(
        member, "__wrapped__"
    )


@lru_cache(FUNCTIONS_MAX)
def references(code: CodeType) -> tuple[list[tuple[str, ...]], list[str]]:
    """The globals that the code reads, each with the attributes that follow; the modules that it imports."""
    chains: list[list[str]] = []
    imports = set()
    for inner in sources.nested_codes(code):
        steps = [step for step in dis.get_instructions(inner) if step.opname != "EXTENDED_ARG"]
        chain: list[str] = []
        for at, step in enumerate(steps):
            if step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
                chain.append(step.argval)
                continue
            chain = []
            if step.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
                chains.append(chain := [step.argval])
            elif step.opname == "IMPORT_NAME":
                imports.update(_imported(steps[at - 2].argval, step.argval, steps[at - 1].argval or ()))
    return sorted(set(map(tuple, chains))), sorted(imports)


def _imported(level: int, module: str, names: Iterable[str]) -> list[str]:
    """What `from module import names` may load."""
    return ["." * level + module, *("." * level + f"{module}.{name}".lstrip(".") for name in names)]


def source_of(name: str) -> list[tuple[str, str]]:
    """The syntax of a module of the user's, and of those that it imports. Nothing is imported for it."""
    found: dict[str, str] = {}
    waiting = [name, *(other for other in list(sys.modules) if other.startswith(name + "."))]
    seen = set()
    while waiting:
        if (current := waiting.pop()) in seen:
            continue
        seen.add(current)
        spec = _find(current)
        if spec is None or not (spec.origin or "").endswith(".py") or sources.is_installed(spec.origin or ""):
            continue
        with suppress(OSError, SyntaxError, ImportError):
            found[current], imports = _syntax(Path(spec.origin or "").read_bytes())
            waiting += (resolve_name(one, spec.parent) for one in imports)
    return sorted(found.items())


@lru_cache(MODULES_MAX)
def _syntax(source: bytes) -> tuple[str, list[str]]:
    """A module's syntax tree as text, and the modules that it may import."""
    tree, imports = ast.parse(source), list[str]()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            imports += (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            imports += _imported(node.level, node.module or "", (alias.name for alias in node.names))
    return ast.dump(tree), imports


def _find(name: str) -> ModuleSpec | None:
    if name in sys.modules:
        return getattr(sys.modules[name], "__spec__", None) if sources.is_users(sys.modules[name]) else None
    package = name.rpartition(".")[0]
    if not package:
        return PathFinder.find_spec(name)
    parent = _find(package)
    with suppress(KeyError):  # a namespace package whose parent is not imported
        return parent and PathFinder.find_spec(name, list(parent.submodule_search_locations or ()))
    return None
