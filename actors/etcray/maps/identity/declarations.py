"""Reads what the user has declared in a class or an annotation, without what a library derives from it.

Programs that call a language model build their prompts and schemas from these declarations.
"""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
import sys
import typing
from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import Enum
from types import FunctionType, ModuleType
from typing import Any, Final

from msgspec import Struct

from etcray.maps.identity import owners, sources
from etcray.maps.identity.fingerprints import SCALARS, is_special

SCHEMA_PACKAGES: Final = ("dataclasses", "attr", "attrs", "msgspec", "pydantic", "annotated_types")
_OPTIONS: Final = (
    *("default", "default_factory", "factory", "takes_self", "init", "repr", "compare", "eq", "order"),
    *("kw_only", "frozen", "metadata", "validator", "converter", "alias", "validation_alias", "title"),
    *("serialization_alias", "description", "examples", "exclude", "exclude_if", "discriminator", "extra"),
    *("deprecated", "json_schema_extra", "extra_json_schema", "validate_default", "fields", "mode", "tz"),
    *("when_used", "gt", "ge", "lt", "le", "multiple_of", "pattern", "min_length", "max_length", "tag"),
    *("tag_field", "array_like", "omit_defaults", "forbid_unknown_fields", "max_digits", "decimal_places"),
    *("allow_inf_nan", "union_mode", "coerce_numbers_to_str", "unsafe_hash", "on_setattr", "eq_key"),
)
"""The options of fields and classes in those packages. The list is fixed, because new versions add others."""
_DERIVED: Final = re.compile(
    r"_abc_impl|__(.*pydantic|attrs|struct|msgspec|dataclass|annotat).*"
    r"|__(module|doc|dict|weakref|firstlineno|static_attributes|slots|slotnames|match_args|parameters"
    r"|orig_bases|abstractmethods|class_vars|private_attributes|closed|(readonly|mutable)_keys|.*proto.*)__"
)
"""Class attributes that Python and those packages write."""


def annotations_of(thing: FunctionType | type) -> dict[str, Any]:
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.get_annotations(thing, format=Format.FORWARDREF)
    return inspect.get_annotations(thing)


def docstring(kind: type) -> object:
    """A dataclass without a docstring gets its signature as one, which can show addresses."""
    text = vars(kind).get("__doc__")
    is_signature = str(text).startswith(f"{kind.__name__}(") and str(text).endswith(")")
    return None if is_signature and "__dataclass_fields__" in vars(kind) else text


def unknown_bases(kind: type) -> list[type]:
    """The bases from libraries whose declarations cannot be read here."""
    return [] if is_model(kind) or issubclass(kind, Struct) else owners.library_bases(kind)


def is_model(kind: type) -> bool:
    return "__pydantic_decorators__" in vars(kind) and not dataclasses.is_dataclass(kind)


def names_in(kind: type) -> set[str]:
    """The attributes that the user has annotated in a class and its bases, or mentions in their methods."""
    names: set[str] = set()
    for base in filter(owners.is_users, kind.__mro__):
        names.update(annotations_of(base))
        for method in owners.users_code_in(list(vars(base).values())):
            if type(method) is FunctionType:
                names.update(*(code.co_names for code in sources.nested_codes(method.__code__)))
    return names


def members(kind: type) -> Iterator[tuple[str, Any]]:
    """The methods and class attributes that the user wrote."""
    mentioned = names_in(kind) if unknown_bases(kind) else None
    for name, member in list(vars(kind).items()):
        if _DERIVED.fullmatch(name) or inspect.ismemberdescriptor(member):
            continue
        if name in ("model_config", "model_fields", "model_computed_fields") and is_model(kind):
            continue
        if issubclass(kind, Enum) and type(member) is kind:
            yield name, {key: one for key, one in vars(member).items() if key != "_inverted_"}
            continue
        is_data = type(member) in (*SCALARS, list, tuple, set, frozenset, dict)
        if owners.is_users(type(member)) or any(one is not kind for one in owners.users_code_in([member])):
            is_written = True
        elif mentioned is not None:
            is_written = name in mentioned or (is_data and not name.startswith("_"))
        elif is_special(name):
            is_written = is_data and member is not None
        else:
            is_written = not (issubclass(kind, Enum) and name.startswith("_") and name.endswith("_"))
        if is_written or type(member) is property:
            yield name, member


def fields(kind: type) -> dict[str, dict[str, Any]]:
    """The options of each field that the class itself declares."""
    own = vars(kind)
    if issubclass(kind, Struct):
        struct: Any = kind
        defaults = zip(struct.__struct_fields__[::-1], struct.__struct_defaults__[::-1], strict=False)
        return {name: {"default": option(default)} for name, default in defaults}
    found = own.get("__pydantic_fields__") or own.get("model_fields") or own.get("__dataclass_fields__")
    declared = {name: found[name] for name in annotations_of(kind) if type(found) is dict and name in found}
    declared |= {one.name: one for one in own.get("__attrs_attrs__", ())}
    declared |= sorted(own.get("__private_attributes__", {}).items())
    return {name: _options(one) for name, one in declared.items()}


def class_options(kind: type) -> list[Any]:
    own = vars(kind)
    config = own.get("model_config" if is_model(kind) else "__pydantic_config__")
    if type(config) is dict:
        implied = {"validate_by_alias": True, "validate_by_name": config.get("populate_by_name")}
        for base in owners.library_bases(kind)[::-1]:
            implied |= vars(base).get("model_config", {})
        config = {key: option(one) for key, one in sorted(config.items()) if implied.get(key, ...) != one}
    groups = owners.attributes(own.get("__pydantic_decorators__")).values()
    decorators = {name: one.info for group in groups if type(group) is dict for name, one in group.items()}
    return [
        config or None,
        {name: _options(one) for name, one in sorted(decorators.items()) if name in own},
        _options(own.get("__dataclass_params__") or getattr(kind, "__struct_config__", None)),
        getattr(kind, "__struct_encode_fields__", None),
        # attrs shows its options only by the methods that it adds.
        [name in own for name in ("__eq__", "__lt__", "__delattr__")],
    ]


def _options(thing: Any) -> dict[str, Any]:
    return {name: option(one) for name in _OPTIONS if (one := getattr(thing, name, None)) is not None}


def option(value: Any) -> Any:
    """A field's option, or an argument of `Annotated`. A library's record becomes its name and arguments."""
    kind = type(value)
    if kind in (list, tuple):
        return list(map(option, value))
    if isinstance(value, type | Enum) or owners.is_users(kind):
        return value
    record = (
        dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else getattr(kind, "__attrs_attrs__", ())
    )
    if record:
        given = ((one, getattr(value, one.name, None)) for one in record)
        return kind.__name__, {
            one.name: option(found) for one, found in given if not _is_same(found, one.default)
        }
    if owners.package_of(kind) in SCHEMA_PACKAGES and (options := _options(value)):
        return options
    return value


def given_fields(record: Any) -> list[tuple[str, Any]]:
    """The arguments with which a library's dataclass or model was made, unless it may have changed them."""
    kind = type(record)
    if is_model(kind):
        names = [] if kind.__pydantic_decorators__.model_validators else record.model_fields_set
    elif dataclasses.is_dataclass(kind) and not hasattr(kind, "__post_init__"):
        plain = (
            one for one in dataclasses.fields(kind) if one.init and one.default_factory is dataclasses.MISSING
        )
        names = [one.name for one in plain if not _is_same(getattr(record, one.name), one.default)]
    else:
        names = []
    return [(name, getattr(record, name)) for name in sorted(names) if not name.startswith("_")]


def _is_same(value: Any, default: Any) -> bool:
    return value is default or (type(value) is type(default) and type(value) in SCALARS and value == default)


def leaves(hint: Any) -> Iterator[Any]:
    """The types and quoted texts of which an annotation consists."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if type(hint) in (list, tuple):
        arguments = hint
    else:
        yield hint if origin is None else origin
    if origin is not typing.Literal:
        for one in arguments[:1] if origin is typing.Annotated else arguments:
            yield from leaves(one)


def quoted_in(hints: list[Any], namespace: Mapping[str, Any]) -> dict[str, Any]:
    """What the names in quoted annotations stand for. The texts are not evaluated, which could run code."""
    found: dict[str, Any] = {}
    waiting, seen = list(leaves(hints)), set()
    for leaf in waiting:  # grows by the aliases that are found
        text = leaf.__forward_arg__ if isinstance(leaf, typing.ForwardRef) else leaf
        if type(leaf).__name__ in ("TypeVar", "TypeAliasType") and leaf not in seen:
            seen.add(leaf)
            waiting += leaves(meanings(leaf))
        if type(text) is not str or text in seen:
            continue
        seen.add(text)
        with suppress(SyntaxError, ValueError):
            tree = ast.parse(text.strip(), mode="eval").body
            waiting += [tree.value] if isinstance(tree, ast.Constant) else ()  # it was quoted twice
            for node in ast.walk(tree):
                if (value := _value_of(node, namespace)) is not None and not isinstance(value, ModuleType):
                    found[ast.unparse(node)] = option(value)
                    waiting += () if type(value) is str else leaves(value)
    return found


def meanings(alias: Any) -> list[Any]:
    """What a type variable, a new type or an alias of the user's stands for."""
    module = sys.modules.get(alias.__module__)
    if module is None or sources.is_users(module) or module is typing:
        with suppress(NameError):  # only a type checker knows the name
            return [
                getattr(alias, f"__{one}__", None) for one in ("value", "supertype", "bound", "constraints")
            ]
    return []


def _value_of(node: ast.AST, namespace: Mapping[str, Any]) -> Any:
    match node:
        case ast.Name(name):
            return namespace.get(name)
        case ast.Attribute(left, name) if sources.is_users(module := _value_of(left, namespace)):
            return vars(module).get(name)
        case ast.Constant(str(name)):  # the name of a type, or any text, as in `Literal["results"]`
            value = namespace.get(name)
            return value if isinstance(value, type) or typing.get_origin(value) is not None else None
    return None
