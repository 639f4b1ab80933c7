"""The hashes of code that releases up to 3668e8d9 stored, to recognise such a job once. They must not change.

They depend on the versions of libraries, so nothing new is stored with them.
"""

from __future__ import annotations

import ast
import dataclasses
import sys
import typing
from collections.abc import Mapping
from enum import Enum
from types import FunctionType, ModuleType
from typing import Any, Final

from etcray.maps.identity.declarations import annotations_of, docstring
from etcray.maps.identity.fingerprints import SCALARS, Hasher, hash_of, is_special, is_users_class

_IGNORED: Final = frozenset(
    {
        *("__module__", "__firstlineno__", "__static_attributes__", "__slotnames__"),
        *("__annotations__", "__annotations_cache__", "__annotate_func__", "__doc__"),
        *("__pydantic_core_schema__", "__pydantic_parent_namespace__", "__pydantic_setattr_handlers__"),
        *("__pydantic_complete__", "__pydantic_fields_complete__"),
    }
)
"""Special attributes that differ between runs of the same code, or that are read in another way."""
_LIBRARY_OPTIONS: Final = frozenset({"__dataclass_params__", "__attrs_attrs__", "__private_attributes__"})
"""Special attributes that count although they hold a library's objects. Others of that kind are derived from
the rest of the class, and may hold addresses."""
DEPTH_MAX: Final = 32
"""A special attribute with more levels is taken for a library's data."""


def of_code(thing: Any, *, has_declarations: bool) -> tuple[str, str, dict[str, str]]:
    """The hashes of the code, of its declarations, and of their parts. Only 3668e8d9 stored the second."""
    hasher, digests = Hasher(), dict[int, bytes]()
    try:
        digest = hasher.digest(thing)
        while has_declarations and (
            new := [one for key, one in hasher.users_code.items() if key not in digests]
        ):
            for one in sorted(new, key=lambda one: one.__qualname__):
                found = _of_class(one) if isinstance(one, type) else _of_function(one)
                name = f"the docstring, annotations or options of {one.__qualname__}"
                digests[id(one)] = hasher.digest(found)
                hasher.parts.setdefault(name, digests[id(one)])
    except Exception:  # no job was begun with this code
        return "", "", {}
    parts = {name: part[:4].hex() for name, part in hasher.parts.items()}
    return digest.hex(), hash_of(sorted(set(digests.values()))).hex(), parts


def _of_function(function: FunctionType) -> list[Any]:
    return [function.__name__, function.__doc__, _annotations(function, _Types(function.__globals__))]


def _of_class(kind: type) -> list[Any]:
    own = dict(vars(kind))
    types = _Types({**own, **getattr(sys.modules.get(kind.__module__), "__dict__", {})})
    special = {
        name: value
        for name, value in sorted(own.items())
        if is_special(name) and name not in _IGNORED and not isinstance(value, FunctionType)
        if name in _LIBRARY_OPTIONS or _is_data(value)
    }
    members = kind.__members__.values() if issubclass(kind, Enum) else ()
    return [
        (kind.__qualname__, type(kind), docstring(kind)),
        _annotations(kind, types),
        types.described(own.get("__orig_bases__", ())),
        [name for name in own if not is_special(name)],  # their order
        [(one.__doc__, one.fdel) for one in own.values() if isinstance(one, property)],
        [{name: value for name, value in vars(one).items() if name != "_inverted_"} for one in members],
        special,
        _validators(own.get("__pydantic_decorators__")),
    ]


def _validators(decorators: Any) -> list[Any]:
    """The arguments of a pydantic model's decorators, without the address that is kept beside them."""
    fields = dataclasses.fields(decorators) if dataclasses.is_dataclass(decorators) else ()
    groups = [getattr(decorators, field.name) for field in fields]
    return [(name, one.info) for group in groups if isinstance(group, dict) for name, one in group.items()]


def _is_data(value: Any, depth: int = 0) -> bool:
    if type(value) not in (list, tuple, set, frozenset, dict):
        return isinstance(value, (*SCALARS, type, FunctionType)) or is_users_class(type(value))
    parts = [*value, *value.values()] if type(value) is dict else value
    return depth < DEPTH_MAX and all(_is_data(one, depth + 1) for one in parts)


def _annotations(thing: FunctionType | type, types: _Types) -> dict[str, Any]:
    return {name: types.described(one) for name, one in annotations_of(thing).items()}


class _Types:
    """Describes annotations together with what their aliases and quoted names stand for."""

    def __init__(self, namespace: Mapping[str, Any]) -> None:
        self._namespace = namespace
        self._seen: set[object] = set()
        """Texts and aliases that were described already. They can refer to themselves."""

    def described(self, annotation: Any) -> Any:
        origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
        if isinstance(annotation, typing.ForwardRef | str):
            return self._quoted(getattr(annotation, "__forward_arg__", annotation))
        if type(annotation) in (list, tuple):
            return list(map(self.described, annotation))
        if origin is typing.Literal:
            return "Literal", arguments
        if origin is typing.Annotated:
            return "Annotated", self.described(arguments[0]), arguments[1:]
        if origin is not None:
            return self.described(origin), self.described(arguments)
        if type(annotation).__name__ in ("TypeAliasType", "NewType", "TypeVar"):
            return self._alias(annotation)
        return annotation

    def _alias(self, alias: Any) -> Any:
        if alias in self._seen:
            return alias.__name__
        self._seen.add(alias)
        try:
            meanings = ("__value__", "__supertype__", "__bound__", "__constraints__")
            return alias.__name__, [self.described(getattr(alias, name, None)) for name in meanings]
        except NameError:  # only a type checker knows the name
            return alias.__name__

    def _quoted(self, text: Any) -> Any:
        """The text is parsed and not evaluated, because that could run code."""
        if text in self._seen:
            return text
        self._seen.add(text)
        try:
            return text, self._named_in(ast.parse(text.strip(), mode="eval"))
        except (SyntaxError, ValueError):
            return text

    def _named_in(self, node: ast.AST) -> Any:
        if isinstance(node, ast.Name | ast.Attribute):
            value = self._value_of(node)
            return None if isinstance(value, ModuleType) else self.described(value)
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            # This is either the name of a type, or any text, as in `Literal["results"]`.
            value = self._namespace.get(node.value)
            is_type = isinstance(value, type) or typing.get_origin(value) is not None
            return self.described(value) if is_type else None
        return list(map(self._named_in, ast.iter_child_nodes(node)))

    def _value_of(self, node: ast.AST) -> Any:
        """For an attribute of anything but a module, this is the attribute's owner."""
        if isinstance(node, ast.Name):
            return self._namespace.get(node.id)
        if not isinstance(node, ast.Attribute):
            return None
        owner = self._value_of(node.value)
        return getattr(owner, node.attr, None) if isinstance(owner, ModuleType) else owner
