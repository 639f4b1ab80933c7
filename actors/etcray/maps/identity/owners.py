"""Tells the user's functions and classes from those of Python and of installed libraries."""

from __future__ import annotations

import sys
import typing
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import partial
from types import FunctionType, MemberDescriptorType, MethodType
from typing import Any, Final

from etcray.maps.identity import fingerprints, sources

WRAPPERS_MAX: Final = 8
"""The levels of decorators and lists in which the user's code is looked for."""


def package_of(thing: Any) -> str:
    """Only the first part of a module's name counts, because libraries move code between their modules."""
    return str(getattr(thing, "__module__", None) or type(thing).__module__).partition(".")[0]


def is_generated(thing: Any) -> bool:
    """Whether a library has written this function, such as the `__init__` of a dataclass."""
    if type(thing) is not FunctionType:
        return False
    code, module = thing.__code__, sys.modules.get(thing.__globals__.get("__name__", ""))
    is_foreign, is_text = module is not None and not sources.is_users(module), code.co_filename == "<string>"
    is_special = fingerprints.is_special(thing.__name__) and not hasattr(thing, "__wrapped__")
    if is_special and code.co_qualname != thing.__qualname__:
        return is_text or is_foreign or code.co_filename.startswith("<attrs")
    return (is_text and is_foreign) or code.co_filename.startswith("<attrs")


def is_users(thing: Any) -> bool:
    """Whether this is a function or class that the user wrote."""
    if type(thing) is FunctionType:
        return not is_generated(thing) and not sources.is_installed(thing.__code__.co_filename)
    if not issubclass(type(thing), type) or not fingerprints.is_users_class(thing):
        return False
    if package_of(thing) not in sys.modules or sources.is_users(sys.modules.get(thing.__module__)):
        return True
    # A factory such as `make_dataclass` gives the user's class the name of its own module.
    own = vars(thing)
    is_declared = (
        own.get("__annotations__") or issubclass(thing, Enum) or thing.__module__ in ("types", "abc")
    )
    has_methods = any(type(one) is FunctionType and is_users(one) for one in own.values())
    return has_methods or (bool(is_declared) and "<locals>" not in thing.__qualname__)


def is_standard(package: str) -> bool:
    return package in sys.stdlib_module_names or package in ("typing_extensions", "etcray", "etcray_storage")


def packages_of(kind: type) -> set[str]:
    """The packages of a class and its bases, except for the user's own."""
    return {package_of(one) for one in kind.__mro__ if not is_users(one)}


def library_bases(kind: type) -> list[type]:
    """The classes of installed libraries among this one and its bases."""
    return [one for one in kind.__mro__ if not is_standard(package_of(one)) and not is_users(one)]


def attributes(thing: Any) -> dict[str, Any]:
    """An object's dictionary and slots. No property runs."""
    found: dict[str, Any] = {}
    for kind in type(thing).__mro__:
        for name, slot in vars(kind).items():
            if type(slot) is MemberDescriptorType and not name.startswith("__"):
                with suppress(AttributeError):
                    found[name] = slot.__get__(thing)
    with suppress(AttributeError):
        found.update(object.__getattribute__(thing, "__dict__"))
    return found


def closure(function: FunctionType) -> dict[str, Any]:
    found = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            found[name] = cell.cell_contents
    return found


def users_code_in(thing: Any) -> Iterator[Any]:
    """The user's code that a decorator, a type hint or a library's object was given."""
    level, seen = [thing], {id(thing): thing}
    for _ in range(WRAPPERS_MAX):
        held: list[Any] = []
        for one in level:
            if is_users(one) or (one is not thing and callable(one) and is_users(type(one))):
                yield one
            else:
                held += _held_by(one, is_outermost=one is thing)
        new = {id(one): one for one in held if type(one) not in fingerprints.SCALARS and id(one) not in seen}
        seen |= new
        level = list(new.values())


def _held_by(thing: Any, *, is_outermost: bool) -> list[Any]:
    kind = type(thing)
    if kind in (list, tuple):
        return list(thing)
    if kind in (MethodType, staticmethod, classmethod):
        return [thing.__func__]
    if kind is partial:
        return [thing.func, *thing.args, *thing.keywords.values()]
    if kind is FunctionType and not is_generated(thing):
        return [*closure(thing).values(), vars(thing).get("__wrapped__")]
    if package_of(kind) in ("typing", "types") and typing.get_origin(thing) is not None:
        return [typing.get_origin(thing), *typing.get_args(thing)]
    may_wrap = (is_outermost or callable(thing)) and not issubclass(kind, type)
    return list(attributes(thing).values()) if may_wrap else []
