"""The hash of a job's code, in format 3. It is stored, so a change of what it covers is a new format.

A *definition* is a function or class that a module of the user's has under its name. Each is hashed alone,
and others refer to it by that name, so neither the size of a program nor its cycles deepen the recursion.

A library's function or class counts by name. Of its objects, only data counts: arrays, tables, containers and
the fields of records, and the user's code in them. The rest is left to `state`.
"""

from __future__ import annotations

import datetime
import inspect
import sys
import typing
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from functools import cache, partial
from importlib.util import resolve_name
from types import FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any, Final

from etcray.maps.identity import declarations, fingerprints, owners, sources, varying
from etcray.maps.identity.fingerprints import SCALARS, hash_of

DEPTH_MAX: Final = 100
"""A value with more levels is left out. Python's own limit would depend on the caller's stack."""
ARROW_ROWS_MAX: Final = 16_384
"""The rows of an Arrow column that are copied at once."""

_WITHOUT_EFFECT: Final = frozenset(
    {"logging", "threading", "_thread", "queue", "_queue", "asyncio", "concurrent", "multiprocessing"}
    | {"weakref", "_weakrefset", "_contextvars", "loguru", "structlog", "filelock", "tqdm"}
    | {"prometheus_client"}
)
"""Packages whose objects count in neither hash."""
_OF_ONE_PROCESS: Final = frozenset({"random", "_random", "tempfile", "socket", "subprocess"})
"""Python's modules whose objects differ between runs of one program."""
_URLS: Final = ("pydantic._BaseUrl", "pydantic_core.Url", "yarl.URL", "httpx.URL")
_CACHED_FUNCTION: Final = type(cache(len))


@dataclass(frozen=True, slots=True)
class Code:
    digest: str
    parts: dict[str, str]
    """Hashes of the functions and values in it, by name, to tell the user what has changed."""
    has_objects: bool
    """Whether it uses anything whose state the digest may not cover."""
    is_partial: bool
    """Whether the digest leaves out more than the details of tables and records."""
    libraries: set[str]
    """The full names of the libraries' functions and classes. The digest has only their last part."""
    singles: dict[str, Any]
    """The imported globals that may differ with each import, by `varying.name_of`."""
    imported: set[tuple[str, str]]
    """The module and name of each global and definition that a worker imports instead of receiving it."""
    functions: list[FunctionType]


def of_code(thing: Any, assumed: Mapping[str, bytes] = MappingProxyType({})) -> Code:
    """`assumed` has hashes that count in place of the values of some `Code.singles`."""
    return CodeHasher(assumed).code(thing)


class CodeHasher(fingerprints.Hasher):
    def __init__(self, assumed: Mapping[str, bytes] = MappingProxyType({})) -> None:
        super().__init__()
        self._assumed = assumed
        self._named_parts: dict[str, bytes] = {}
        self._functions: dict[int, FunctionType] = {}
        self._definitions: list[Any] = []
        self._references: dict[int, tuple[str, int]] = {}
        self._namesakes: Counter[str] = Counter()
        self._has_objects = self._is_partial = False
        self._libraries: set[str] = set()
        self._singles: dict[str, Any] = {}
        self._names_in: Callable[[type], set[str]] = cache(declarations.names_in)
        self._packages: Callable[[type], set[str]] = cache(owners.packages_of)
        self._imported: set[tuple[str, str]] = set()
        self._globals: dict[tuple[str, str], tuple[Any, bytes]] = {}
        self._modules: dict[str, list[bytes]] = {}
        self._name, self._depth = "the function", 0
        self._home_name = ""
        """The module of the global that was met last."""
        self._is_imported = False
        """Whether a worker gets the current object by an import."""

    def code(self, thing: Any) -> Code:
        digests = [self._guarded(thing, self.digest)]
        for one in self._definitions:  # grows
            self._name = one.__qualname__
            self._is_imported = sources.is_sent_by_name(one.__module__)
            if self._is_imported:
                self._imported.add((one.__module__, one.__qualname__))
            parts = [self.digest(self._references[id(one)]), self._guarded(one, self._definition)]
            digests.append(hash_of(parts))
        return Code(
            hash_of([digests[0], *sorted(digests[1:])]).hex(),
            {name: part[:4].hex() for name, part in self._named_parts.items()},
            self._has_objects or self._is_partial,
            self._is_partial,
            self._libraries,
            self._singles,
            self._imported,
            list(self._functions.values()),
        )

    # --- what is left out -------------------------------------------------------------------------

    def _guarded(self, thing: Any, digest: Callable[[Any], bytes]) -> bytes:
        """After a failure, forget what was found on the way, which may depend on the order of a set."""
        height, lowest, count, cost = len(self._stack), self._lowest, len(self._definitions), self.cost
        try:
            return digest(thing)
        except Exception:
            while len(self._stack) > height:
                self._positions.pop(id(self._stack.pop()), None)
            while len(self._definitions) > count:
                self._namesakes[self._references.pop(id(self._definitions.pop()))[0]] -= 1
            self._lowest, self.cost = lowest, cost
            self._known.clear()
            self._globals.clear()
            return hash_of(self._leave_out(thing))

    def _leave_out(self, thing: Any) -> list[bytes]:
        self._is_partial = True
        return [self._reference(type(thing)) if _is_definition(type(thing)) else b"left out"]

    def _named(self, name: str, thing: Any) -> bytes:
        outer, self._name = self._name, name
        digest = self._guarded(thing, self.digest)
        self._name = outer
        if type(thing) is not FunctionType and not issubclass(
            type(thing), type
        ):  # those have their own parts
            self._named_parts.setdefault(name, digest)
        return digest

    def _parts(self, thing: Any) -> list[Any]:
        if self._depth >= DEPTH_MAX:
            raise RecursionError
        self._depth += 1
        try:
            return self._parts_by_type(thing)
        except RecursionError:
            raise
        except Exception:
            return self._leave_out(thing)
        finally:
            self._depth -= 1

    def _parts_by_type(self, thing: Any) -> list[Any]:
        kind = type(thing)
        if kind in (list, tuple) and SCALARS.issuperset(map(type, thing)):
            self.cost += len(thing)
            with suppress(ValueError):  # an integer with thousands of digits
                return [b"scalars", self._text(repr(thing))]
        if kind in (dict, MappingProxyType):
            return self._all("dict", list(thing), list(thing.values()))
        if kind in (set, frozenset):
            return [kind.__name__.encode(), *self._unordered(thing)]
        if _is_definition(thing):
            return [self._reference(thing)]
        return super()._parts(thing)

    def _text(self, text: str) -> bytes:
        return text.encode(errors="surrogatepass")

    def _unordered(self, things: Iterable[Any]) -> list[bytes]:
        if set(map(type, things)) in ({str}, {int}):
            return [self.digest(sorted(things))]
        height = len(self._stack)
        digests = self._all(*sorted(things, key=_full_name))
        if len(self._stack) > height and len(digests) > 1:
            raise RecursionError("the hash of a cycle depends on the order of its members")
        return sorted(set(digests))

    # --- code -------------------------------------------------------------------------------------

    def _reference(self, thing: Any) -> bytes:
        """The module's name does not count, so that a script can also be imported."""
        if id(thing) not in self._references:
            self._namesakes[thing.__qualname__] += 1
            self._references[id(thing)] = thing.__qualname__, self._namesakes[thing.__qualname__]
            self._definitions.append(thing)
        return repr(self._references[id(thing)]).encode()

    def _module(self, name: str) -> list[bytes]:
        if name not in self._modules:
            self._modules[name] = super()._module(name)
        return self._modules[name]

    def _definition(self, thing: Any) -> bytes:
        return hash_of(super()._parts(thing))

    def _kind(self, kind: type) -> bytes:
        return (
            self._reference(kind)
            if id(kind) in self._references or _is_definition(kind)
            else self.digest(kind)
        )

    def _by_name(self, thing: Any) -> list[bytes]:
        self.cost += fingerprints.REMEMBERED_COST_MIN  # each of many objects names the function that makes it
        package = owners.package_of(thing)
        module = getattr(thing, "__module__", None)
        if package not in sys.stdlib_module_names:
            if not owners.is_standard(package):
                self._libraries.add(f"{module}.{getattr(thing, '__qualname__', thing.__name__)}")
            module = package
        return self._all("typing" if package == "typing_extensions" else module, thing.__name__)

    def _function(self, function: FunctionType) -> list[bytes]:
        if not owners.is_users(function):
            return self._library_function(function)
        self._functions[id(function)] = function
        parts = self._body(function)
        for name, value in self._variables(function).items():
            parts += self.digest(name), self._named(name, value)
        return parts

    def _variables(self, function: FunctionType) -> dict[str, Any]:
        """A function's defaults, closure and attributes."""
        code, defaults = function.__code__, function.__defaults__ or ()
        found = dict(zip(code.co_varnames[: code.co_argcount][::-1], defaults[::-1], strict=False))
        found |= {
            f"{code.co_name}.{name}": one for name, one in vars(function).items() if name != "__signature__"
        }
        return found | (function.__kwdefaults__ or {}) | owners.closure(function)

    def _library_function(self, function: FunctionType) -> list[bytes]:
        if "<locals>" not in function.__code__.co_qualname and not hasattr(function, "__wrapped__"):
            return self._by_name(function)
        if fingerprints.is_exported(function) and not sources.is_users(sys.modules[function.__module__]):
            return self._by_name(function)
        package = function.__globals__.get("__name__", "").partition(".")[0]
        overloads = vars(function).get("registry") if package == "functools" else None
        parts = [*self._all(package, overloads), *self._users_code_in(function)]
        if not owners.is_standard(package) and not function.__name__.endswith("model_post_init"):
            parts += self._added_by_library(self._variables(function))
        return parts

    def _added_by_library(self, values: dict[str, Any]) -> list[bytes]:
        """What a decorator or a base class has put into a function or a class of the user's."""
        self._is_partial = True
        return []

    def _users_code_in(self, thing: Any) -> list[bytes]:
        return sorted(set(self._all(*owners.users_code_in(thing))))

    def _body(self, function: FunctionType) -> list[bytes]:
        code, names = function.__code__, function.__globals__
        parts = [self._named(f"function {code.co_qualname}", code), self._declared(function, names)]
        chains, imports = fingerprints.references(code)
        parts += (self._global(names, *chain) for chain in chains if chain[0] in names)
        for name in imports:
            with suppress(ImportError):
                parts += self._module(resolve_name(name, names.get("__package__")))
        return parts

    def _global(self, names: dict[str, Any], *chain: str) -> bytes:
        """Hash a global, or what the attributes after it select from the user's modules."""
        at, was_imported = 0, self._is_imported
        while sources.is_users(value := names[chain[at]]) and vars(value).keys() & chain[at + 1 : at + 2]:
            names, at = vars(value), at + 1
        place, is_module = (names.get("__name__", ""), chain[at]), issubclass(type(value), ModuleType)
        self._is_imported = (was_imported or at > 0) and sources.is_sent_by_name(place[0])
        self._home_name = place[0]
        if self._is_imported and not is_module and not self._packages(type(value)) & _WITHOUT_EFFECT:
            self._imported.add(place)
        known, digest = self._globals.get(place, (None, b""))
        if not digest or known is not value:
            name, height = ".".join(chain[: at + 1]), len(self._stack)
            if self._is_imported and varying.is_single(value):
                digest = self._single(name, varying.name_of(place), value)
            else:
                digest = self._named(name, value)
            if len(self._stack) == height and id(value) not in self._positions:  # it is in no open cycle
                self._globals[place] = value, digest
        self._is_imported = was_imported
        return digest

    def _single(self, name: str, full_name: str, value: Any) -> bytes:
        self._singles[full_name] = value
        if full_name in self._assumed and not varying.is_generator(value):
            self._named_parts.setdefault(name, self._assumed[full_name])
            self._named(name, value)  # it may be a library's object
            return self._assumed[full_name]
        return self._named(name, value)

    def _declared(self, thing: FunctionType | type, names: dict[str, Any]) -> bytes:
        def read(thing: FunctionType | type) -> bytes:
            hints = declarations.annotations_of(thing)
            if isinstance(thing, type):
                hints["the bases"] = vars(thing).get("__orig_bases__", ())
                own = [
                    declarations.docstring(thing),
                    declarations.fields(thing),
                    declarations.class_options(thing),
                ]
            else:
                own = [thing.__doc__]
            found = [thing.__name__, hints, declarations.quoted_in(list(hints.values()), names), own]
            return self._named(f"the docstring, annotations or options of {thing.__qualname__}", found)

        return self._guarded(thing, read)

    def _class(self, kind: type) -> list[bytes]:
        if (generic := vars(kind).get("__pydantic_generic_metadata__")) and generic["origin"]:
            return self._all(generic["origin"], generic["args"])
        if not owners.is_users(kind):
            return self._by_name(kind)
        names = {**vars(kind), **getattr(sys.modules.get(kind.__module__), "__dict__", {})}
        parts = self._all(kind.__bases__, type(kind) if owners.is_users(type(kind)) else None)
        parts.append(self._declared(kind, names))
        members = self._attributes(kind, dict(declarations.members(kind)))
        # The order of data can show in a prompt. Libraries change that of methods.
        for name in sorted(members, key=lambda name: name if hasattr(type(members[name]), "__get__") else ""):
            parts += self.digest(name), self._named(f"{kind.__name__}.{name}", members[name])
        if declarations.unknown_bases(kind):
            others = (name for name in vars(kind) if name not in members and name != "_abc_impl")
            added = {name: vars(kind)[name] for name in others if not fingerprints.is_special(name)}
            parts += self._added_by_library(added)
        return parts

    def _hint(self, hint: Any) -> list[bytes] | None:
        origin, arguments = typing.get_origin(hint), typing.get_args(hint)
        if isinstance(hint, typing.ForwardRef):
            return self._all(hint.__forward_arg__)
        if type(hint).__name__ in ("TypeVar", "ParamSpec", "TypeVarTuple", "NewType", "TypeAliasType"):
            meanings = declarations.meanings(hint)
            return self._all(hint.__name__ if meanings else owners.package_of(hint), meanings)
        if origin is None:
            return None
        if origin is typing.Annotated:
            return self._all("Annotated", arguments[0], declarations.option(arguments[1:]))
        # An alias such as `NDArray` or `ArrayLike` expands differently in each version of its library.
        classes = [
            one for one in declarations.leaves(hint) if isinstance(one, type) and not owners.is_users(one)
        ]
        if owners.package_of(origin) == "numpy":
            return self._all(
                "array", *(one for one in classes if issubclass(one, sys.modules["numpy"].generic))
            )
        if any(one.__name__.startswith("_") and owners.library_bases(one) for one in classes):
            return [b"alias", *self._users_code_in(hint)]
        if origin is typing.Union:  # `typing` caches unions in the order of whoever wrote them first
            return [b"union", *sorted(self._all(*arguments))]
        return self._all(origin, arguments)

    # --- values -----------------------------------------------------------------------------------

    def _instance(self, thing: Any) -> list[bytes]:
        kind = type(thing)
        packages = self._packages(kind)
        if packages & _WITHOUT_EFFECT or thing is sys.stdout or thing is sys.stderr:
            return self._of_subclass(thing) if owners.is_users(kind) else [b"left out"]
        if (parts := self._hint(thing) or self._handle(thing) or self._bound(thing)) is not None:
            return parts
        is_volatile = bool(packages & _OF_ONE_PROCESS) or kind.__name__ == "_Environ"
        if isinstance(thing, Enum) or (all(map(owners.is_standard, packages)) and not is_volatile):
            return super()._instance(thing)
        return self._object(thing)

    def _object(self, thing: Any) -> list[bytes]:
        """An instance of a library's class, or of the user's subclass of one."""
        kind, numpy = type(thing), sys.modules.get("numpy")
        self._has_objects |= numpy is None or not (kind is numpy.ndarray or issubclass(kind, numpy.generic))
        data = self._array(thing) or self._data(thing)
        if not owners.is_users(kind):
            return data or self._library_object(thing)
        self._is_partial |= bool(self._packages(kind) & _OF_ONE_PROCESS or declarations.unknown_bases(kind))
        return [*self._of_subclass(thing), *(data or ())]

    def _bound(self, thing: Any) -> list[bytes] | None:
        """Hash a function apart from what is bound to it, so that it counts even if that is left out."""
        if type(thing) is partial:
            given = [*enumerate(thing.args, 1), *thing.keywords.items()]
            parts = [self._named(f"argument {name}", one) for name, one in given]
            return [*self._all(thing.func, list(thing.keywords)), *parts]
        if type(thing) is property:
            return self._all(thing.fget, thing.fset, thing.fdel, thing.__doc__)
        if type(thing) is MethodType and owners.is_users(thing.__func__):
            return [self.digest(thing.__func__), self._guarded(thing.__self__, self.digest)]
        if inspect.ismethod(thing) or inspect.isbuiltin(thing):
            if isinstance(thing.__self__, ModuleType | None):
                return self._by_name(thing)
            if fingerprints.is_exported(thing, owners.package_of(type(thing.__self__))):  # `random.uniform`
                return self._by_name(thing)
            return self._all(thing.__name__, thing.__self__)
        return None

    def _unpicklable(self, thing: Any, error: Exception) -> list[bytes]:
        if owners.is_users(type(thing)):
            return self._all(type(thing), self._attributes(type(thing), owners.attributes(thing)))
        return [*self._leave_out(thing), *self._users_code_in(thing)]

    def _fetched(self, value: Any) -> bytes:
        known, self._known = self._known, {}  # so that the value is freed
        digest = self.digest(value)
        self._known = known
        return digest

    def _of_subclass(self, thing: Any) -> list[bytes]:
        """Hash the user's attributes of an object whose class has a library's base."""
        found, names = owners.attributes(thing), set(self._names_in(type(thing)))
        if declarations.is_model(type(thing)):
            found |= (thing.__pydantic_private__ or {}) | (thing.model_extra or {})
            names |= {"root", *thing.model_fields_set}
        own = {name: found[name] for name in sorted(names & found.keys())}
        return self._all(type(thing), self._attributes(type(thing), own))

    def _library_object(self, thing: Any) -> list[bytes]:
        users_code, package = self._users_code_in(thing), owners.package_of(type(thing))
        if not users_code and callable(thing) and isinstance(getattr(thing, "__name__", None), str):
            return self._by_name(thing)  # a compiled function
        constants = [name for name, one in vars(sys.modules[package]).items() if one is thing]
        if constants and all(map(fingerprints.is_special, owners.attributes(thing))):  # such as `pandas.NA`
            return self._all(package, min(constants))
        return [*self._leave_out(thing), *users_code, *self._all(*declarations.given_fields(thing))]

    def _data(self, thing: Any) -> list[bytes] | None:
        """Hash the content of a library's container, as its public methods give it."""
        numpy: Any = sys.modules.get("numpy")
        kinds = {f"{owners.package_of(one)}.{one.__name__}" for one in type(thing).__mro__}
        if kinds & {"numpy.generic", "numpy.ndarray"}:
            return self._all(type(thing), numpy.asarray(thing), getattr(thing, "mask", None))
        if kinds & {"numpy.dtype", "pandas.Interval", "pandas.Period", *_URLS} or isinstance(
            thing, datetime.date | datetime.timedelta
        ):
            return self._all("as text", str(thing))
        if "pandas.DataFrame" in kinds:
            return self._all(thing.columns, thing.index, *(_column(one) for _, one in thing.items()))
        if kinds & {"pandas.Series", "pandas.Index"}:
            return self._all(thing.name, getattr(thing, "index", None), _column(thing))
        if "pandas.ExtensionArray" in kinds:
            return self._all(_column(thing))
        if kinds & {"polars.DataFrame", "polars.Series"}:
            return self._data(thing.to_arrow())
        if kinds & {"pyarrow.Table", "pyarrow.RecordBatch"}:
            return self._all(thing.schema.names, *thing.columns)
        if kinds & {"pyarrow.Array", "pyarrow.ChunkedArray"}:
            pieces = (thing.slice(at, ARROW_ROWS_MAX) for at in range(0, len(thing), ARROW_ROWS_MAX))
            return [b"arrow", *(self._fetched(_arrow_values(one)) for one in pieces)]
        if "torch.Module" in kinds:
            layers = [self._of_subclass(one) for one in thing.modules()]
            return [*self._leave_out(thing), *self._all(dict(thing.state_dict()), layers)]
        plain = (one for one in (dict, list, tuple, str, bytes, int, float) if isinstance(thing, one))
        return self._all(*(one(thing) for one in plain)) or None


def _column(column: Any) -> Any:
    """The values of a Series or an Index. The dtypes of texts and times depend on the version of pandas."""
    if column.dtype.kind in "mM":
        return str(getattr(column.dtype, "tz", "")), column.to_numpy(f"{column.dtype.kind}8[ns]")
    values = column.to_numpy()
    if not values.dtype.hasobject:
        return values
    values = values.copy()
    values[sys.modules["pandas"].isna(values)] = None
    return values.tolist()


def _arrow_values(column: Any) -> Any:
    """The buffers will not do: they depend on the chunks, and hold any bytes in place of a null."""
    pa = sys.modules["pyarrow"]
    column = column.combine_chunks() if isinstance(column, pa.ChunkedArray) else column
    if isinstance(column, pa.ListArray | pa.LargeListArray | pa.FixedSizeListArray):
        if not isinstance(column, pa.MapArray):
            return column.value_lengths().to_pylist(), _arrow_values(column.flatten())
    elif pa.types.is_primitive(column.type) or column.type in (pa.string(), pa.large_string()):
        return [one.to_numpy(zero_copy_only=False) for one in (column.is_null(), column.drop_null())]
    return column.to_pylist()


def _full_name(thing: Any) -> str:
    named = thing if isinstance(thing, FunctionType | type) else type(thing)
    return f"{named.__module__}.{named.__qualname__}"


def _is_definition(thing: Any) -> bool:
    if type(thing) not in (FunctionType, _CACHED_FUNCTION) and not issubclass(type(thing), type):
        return False
    # A method is a part of its class. pydantic adds names such as `Reply[str]` to a module on first use.
    is_global = getattr(thing, "__qualname__", "").isidentifier()
    return (
        is_global and sources.is_users(sys.modules.get(thing.__module__)) and fingerprints.is_exported(thing)
    )
