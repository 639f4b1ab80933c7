"""A pickle of every public class, as a value with `codec="pickle"` may hold it."""

from __future__ import annotations

import base64
import collections.abc
import dataclasses
import enum
import inspect
import itertools
import json
import pickle
import types
import typing
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache
from importlib import import_module
from typing import Any, Final

import pyarrow as pa

from tests.upgrade.surface import public_names

ENDPOINT: Final = "127.0.0.1:1"
"""Nothing is sent: a client connects on first use."""
SCALARS: Final = (bool, int, float, str, bytes, datetime, types.NoneType)

_numbers = itertools.count(1)


@cache
def public_classes() -> dict[str, type]:
    return {name: kind for name, kind in public_names() if isinstance(kind, type)}


def fields_of(kind: type) -> tuple[str, ...]:
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    return getattr(kind, "__struct_fields__", None) or getattr(kind, "_fields", ())


def _sample(hint: Any) -> Any:
    """A value of the type. No two are equal where the type allows, so that swapped fields show."""
    number, origin, parts = next(_numbers), typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Literal:
        return parts[0]
    if origin in (typing.Union, types.UnionType, typing.Annotated):
        return _sample(parts[0])
    if origin in (dict, collections.abc.Mapping):
        return {_sample(parts[0]): _sample(parts[1])}
    if origin is tuple:
        return tuple(_sample(part) for part in parts if part is not Ellipsis)
    if origin in (list, frozenset, collections.abc.Sequence):
        return (frozenset if origin is frozenset else list)([_sample(parts[0])])
    if isinstance(hint, enum.EnumType):
        return next(iter(hint))
    if isinstance(hint, type) and fields_of(hint):
        return _record(hint)
    moment = datetime.fromtimestamp(number, UTC)
    simple = {bool: number % 2 == 0, str: f"s{number}", bytes: b"b%d" % number, datetime: moment}
    return simple.get(hint, number + 0.5 if hint is float else number)


def _record(kind: type) -> Any:
    """A spec keeps its secrets: loading one without them would connect to Ray."""
    parameters = inspect.signature(kind).parameters
    hints = typing.get_type_hints(kind, localns={one.__name__: one for one in public_classes().values()})
    with suppress(Exception):
        return kind(**{name: _sample(hints[name]) for name in parameters if name != "withholds_secrets"})
    # The class checks its values.
    required = {name: _sample(hints[name]) for name, one in parameters.items() if one.default is one.empty}
    return kind(**required | ({"kind": "bars"} if kind.__name__ == "Plot" else {}))


def sql_result() -> Any:
    sink, table = pa.BufferOutputStream(), pa.table({"n": [1]})
    with pa.ipc.new_stream(sink, table.schema) as stream:
        stream.write_table(table)
    return import_module("etcray.client").SqlResult(7, False, 1.5, sink.getvalue().to_pybytes())


def _handles() -> Iterator[Any]:
    client = import_module("etcray.client")
    for name in ("Value", "Version", "ModRevision", "CreateRevision", "Lease"):
        yield getattr(client, name)("key")
    yield from (client.Put("key", "value"), client.Range("key"), client.Delete("key"))
    for prefix in ("", "Async"):
        kv = getattr(client, f"{prefix}Client")(ENDPOINT)
        yield from (kv, kv.txn(), getattr(kv, "auth", None), kv.session(5))
        yield getattr(client, f"{prefix}GrantedLease")(kv, 7, 5, 0.0)
        for method in (
            "lock",
            "election",
            "dict",
            "counter",
            "state",
            "queue",
            "cached",
            "semaphore",
            "barrier",
        ):
            if hasattr(kv, method):
                yield getattr(kv, method)("/name/", *([2] if method in ("semaphore", "barrier") else []))
        if hasattr(kv, "cached"):
            yield kv.dict("/name/").cached()
        if hasattr(kv, "queue"):
            delivery = _record(import_module("etcray.client.objects.queue_items").Delivery)
            yield getattr(client, f"{prefix}Message")(kv.queue("name"), delivery)
    yield client.Nested(kv.txn())
    yield sql_result()
    if hasattr(cluster := import_module("etcray").Cluster, "__setstate__"):
        handle = cluster.__new__(cluster)
        handle.__setstate__(("name", ENDPOINT))
        yield handle


def _instance(kind: type, handles: dict[type, Any]) -> Any:
    if kind in handles:
        return handles[kind]
    if issubclass(kind, import_module("etcray.client").EtcrayError):
        reason = ["invalid"] if kind.__name__ == "SqlError" else []
        return kind(import_module("etcray_storage.errors").Code.INTERNAL, "message", *reason)
    if issubclass(kind, BaseException):
        return kind("message")
    if issubclass(kind, enum.Enum):
        return next(iter(kind))
    if fields_of(kind) and not issubclass(kind, dict):
        return _record(kind)
    raise TypeError("it needs a server, or is an interface")


def scalar_fields(value: Any) -> dict[str, str]:
    if isinstance(value, BaseException):
        return {"text": str(value)}
    found = {name: getattr(value, name) for name in fields_of(type(value))}
    return {name: repr(one) for name, one in found.items() if type(one) in SCALARS}


def pickled() -> Iterator[str]:
    """A line for each class: its name, and the pickle with its scalar fields, or why there is none."""
    handles = {type(handle): handle for handle in _handles()}
    for name, kind in sorted(public_classes().items()):
        try:
            value = _instance(kind, handles)
            data = pickle.dumps(value, 5)
        except Exception as error:
            yield json.dumps({"name": name, "none": str(error)[:80]})
        else:
            text = base64.b64encode(data).decode()
            yield json.dumps({"name": name, "pickle": text, "fields": scalar_fields(value)})
