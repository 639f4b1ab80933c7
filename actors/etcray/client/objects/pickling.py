"""Pickles whose instances come back with the reader's own class.

cloudpickle stores a class that cannot be imported, such as one of `__main__`, by value, and loading it makes
a new class: `Label.BAD != Label.BAD`. Here such a class is stored as a `_Reference` and its definition. The
reader uses its own class if it has the same one, and the stored definition otherwise. This is format 2 of
pickled values; format 1 is a plain cloudpickle, and still loads.

A Ray worker has the classes of its driver's script in no module. They are found in the table in which Ray's
copy of cloudpickle tracks the classes that it has sent or received.
"""

from __future__ import annotations

import hashlib
import io
import pickle
import sys
import warnings
import zlib
from collections.abc import Callable, Iterator
from enum import Enum
from functools import cache, reduce
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from etcray.client.objects.former_names import present_name
from etcray.runtime import ray_private


class _Reference(NamedTuple):
    module: str
    name: str
    signature: bytes
    ray_id: str
    """The same in all processes to which Ray has sent the class; empty without Ray."""


def dumps(value: Any, definitions: dict[str, bytes] | None = None) -> bytes:
    """Pickle a value. If `definitions` is given, the definitions of classes that came through Ray are added
    to it instead of to the pickle."""
    file = io.BytesIO()
    _pickler_class()(file, definitions).dump(value)
    return file.getvalue()


def loads(data: bytes) -> Any:
    return _Unpickler(io.BytesIO(data)).load()


def round_trip(value: Any, definitions: dict[str, bytes]) -> tuple[bytes, Any]:
    """Like `dumps`, and also returns the value that the pickle loads as. Raises whatever loading raises, and
    RayReferenceError."""
    file = io.BytesIO()
    pickler = _pickler_class()(file, definitions)
    pickler.dump(value)
    data = file.getvalue()
    # Loading a definition in the process that wrote it would replace the methods of the live class.
    return data, _JobUnpickler(data, lambda *reference: pickler.classes[reference]).load()


class RayReferenceError(pickle.PicklingError):
    """A job's value refers to an object or actor of Ray, which a later reader would not find."""


class Loader:
    """Loads the results of one job. The job's identity covers the code, so classes are matched by name, as in
    `pickle`. `definition_of` returns what `dumps` added to `definitions`."""

    def __init__(self, definition_of: Callable[[str], bytes]) -> None:
        self._definition_of = definition_of
        self._classes: dict[_Reference, type] = {}

    def loads(self, data: bytes) -> Any:
        return _JobUnpickler(data, self._class).load()

    def _class(self, fields: tuple[Any, ...], definition: bytes) -> type:
        reference = _Reference(*fields)
        if definition and "<locals>" in reference.name:  # made by the call, so there may be many
            return _defined_by(definition)
        if reference not in self._classes:
            sent = _sent_by_ray(reference.module, reference.name)
            same = sent.get(reference.ray_id)
            self._classes[reference] = (
                _in_module(reference.module, same.__qualname__ if same else reference.name)
                or same
                or (next(iter(sent.values())) if len(sent) == 1 else None)
                or _defined_by(definition or self._definition_of(reference.ray_id))
            )
        return self._classes[reference]


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        return super().find_class(*present_name(module, name))


class _JobUnpickler(_Unpickler):
    def __init__(self, data: bytes, find: Callable[..., type]) -> None:
        super().__init__(io.BytesIO(data))
        self._find = find

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == (__name__, load_class.__name__):
            return self._find
        return super().find_class(module, name)


def load_class(fields: tuple[Any, ...], definition: bytes) -> type:
    """Stored pickles refer to this function by its module and name."""
    reference = _Reference(*fields)
    sent = _sent_by_ray(reference.module, reference.name)
    # One function can make many classes that differ only in their closures.
    namesakes = [] if "<locals>" in reference.name else list(reversed(sent.values()))
    own = _in_module(reference.module, reference.name)
    for kind in (own, sent.get(reference.ray_id), *namesakes):
        if kind is not None and _signature(kind) == reference.signature:
            return kind
    if own is not None or namesakes:
        warnings.warn(
            f"a value was stored with another definition of {reference.module}.{reference.name} than this "
            "program's, and keeps that class. Define the class in a module to let it change",
            RuntimeWarning,
            stacklevel=2,
        )
    return _defined_by(definition)


def _defined_by(definition: bytes) -> type:
    kind: type = loads(zlib.decompress(definition))
    return kind


def _in_module(module: str, name: str) -> type | None:
    found = reduce(lambda owner, part: getattr(owner, part, None), name.split("."), sys.modules.get(module))
    return found if isinstance(found, type) else None


def _sent_by_ray(module: str, name: str) -> dict[str, type]:
    """The classes of this name that Ray has sent or received, by Ray's id, oldest first. Only the last part
    of the name is compared, because a class that Ray has rebuilt has lost the outer parts."""
    short = name.rpartition(".")[2]
    return {
        ray_id: kind
        for ray_id, kind in ray_private.tracked_classes().items()
        if isinstance(kind, type) and (kind.__module__, kind.__name__) == (module, short)
    }


def _signature(kind: type) -> bytes:
    """A hash of fields, constants and methods, which a copy by cloudpickle shares."""
    parts: list[object] = []
    for base in kind.__mro__:
        parts += base.__name__, list(vars(base).get("__annotations__", ())), vars(base).get("_fields")
        if base.__module__ == kind.__module__:
            parts += _own_members(base)
    if issubclass(kind, Enum):
        parts += ((name, _constant(member.value)) for name, member in kind.__members__.items())
    return hashlib.blake2b(repr(parts).encode(), digest_size=8).digest()


def _own_members(kind: type) -> Iterator[object]:
    for name, member in sorted(vars(kind).items()):
        if any(vars(base).get(name, kind) is member for base in kind.__mro__[1:]):
            continue  # cloudpickle leaves out what is inherited anyway
        function = getattr(member, "__func__", None) or getattr(member, "fget", None) or member
        if isinstance(function, FunctionType):
            if function.__module__ == kind.__module__:
                yield name, _constant(function.__code__), _constant(function.__defaults__)
        elif not name.endswith("_") and type(member) in (bool, int, float, str, bytes, tuple):
            yield name, _constant(member)


def _constant(value: object) -> object:
    if isinstance(value, CodeType):
        return value.co_code, value.co_names, _constant(value.co_consts)
    if isinstance(value, tuple):
        return tuple(map(_constant, value))
    if isinstance(value, frozenset):
        return sorted(repr(_constant(one)) for one in value)
    return value if type(value) in (bool, int, float, str, bytes) else type(value).__name__


@cache
def _pickler_class() -> Any:
    import cloudpickle  # type: ignore[import-untyped]

    class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
        def __init__(self, file: io.BytesIO, definitions: dict[str, bytes] | None) -> None:
            super().__init__(file, protocol=5)
            self.definitions = definitions
            self.classes: dict[tuple[Any, ...], type] = {}
            """The loaded classes, by the arguments of `load_class`."""

        def reducer_override(self, thing: Any) -> Any:
            if self.definitions is not None and ray_private.is_reference(thing):
                raise RayReferenceError(f"it has an {type(thing).__name__}, which ends with its owner in Ray")
            if _is_on_device(thing):
                return reduced_copy(thing, "cpu")
            if is_tensor_view(thing):
                return reduced_copy(thing)
            if not isinstance(thing, type) or not is_dynamic(thing):
                return super().reducer_override(thing)
            ray_id, definition = ray_private.class_id(thing, create=self.definitions is None), b""
            if self.definitions is None or not ray_id:
                definition = zlib.compress(cloudpickle.dumps(thing))
            elif ray_id not in self.definitions:
                self.definitions[ray_id] = zlib.compress(cloudpickle.dumps(thing))
            signature = _signature(thing) if self.definitions is None else b""
            reference = (thing.__module__, thing.__qualname__, signature, ray_id), definition
            self.classes[reference] = thing
            return load_class, reference

    return Pickler


def reduced_copy(tensor: Any, device: str | None = None) -> Any:
    """What a pickler stores for an independent copy of a torch tensor, by default on the same device."""
    own = tensor.detach().to(device or tensor.device, copy=True).requires_grad_(tensor.requires_grad)
    vars(own).update(vars(tensor))
    return own.__reduce_ex__(5)


def is_tensor_view(thing: Any) -> bool:
    """Whether `thing` is a view of a larger torch tensor, all of which torch would pickle."""
    torch: Any = sys.modules.get("torch")
    if type(thing) is not getattr(torch, "Tensor", None) or thing.layout != torch.strided or thing.is_meta:
        return False
    return bool(thing.untyped_storage().nbytes() > thing.numel() * thing.element_size())


def _is_on_device(thing: Any) -> bool:
    """Whether `thing` is a torch tensor whose pickle would load only on a machine with its accelerator. A
    Parameter is pickled as the plain tensor that it wraps."""
    torch: Any = sys.modules.get("torch")
    if not hasattr(torch, "Tensor") or not isinstance(thing, torch.Tensor):
        return False
    if isinstance(thing, torch.nn.Parameter):
        return False
    return thing.device.type not in ("cpu", "meta")


def is_dynamic(kind: type) -> bool:
    """Whether the class cannot be imported by its name."""
    module = kind.__module__
    return module == "__main__" or (
        module != "builtins" and _in_module(module, kind.__qualname__) is not kind
    )
