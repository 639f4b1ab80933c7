"""Serializes each item by itself, in the way that Ray serializes the argument of a task.

A task carries many items. If Ray pickled them together, they would share in the worker what they share in
the driver, and would be sent as they are at submission instead of as they were when they were read.
"""

from __future__ import annotations

import io
import pickle
import sys
from contextlib import suppress
from typing import Any, Final, NamedTuple

from etcray.client.objects import pickling
from etcray.runtime import ray_private

SHARED_BYTES_MIN: Final = 64 * 1024
"""A buffer of this size that equals one of the previous item is kept and sent only once."""

_MESSAGE_PACK: Final = ray_private.message_pack()
_RayPickler: Final[Any] = ray_private.pickler_class()


class Argument(NamedTuple):
    outline: bytes
    """The lists, dictionaries and scalars at the top, in MessagePack. If empty, `pickled` is the item."""
    pickled: bytes = b""
    """The objects that the outline refers to."""
    buffers: tuple[bytes, ...] = ()
    attached: tuple[Any, ...] = ()
    """What Ray must serialize itself: references, which it counts, and classes, once for each task."""


def _attached(number: int) -> Any:
    """Stands in a pickle for an element of `Argument.attached`."""
    raise pickle.UnpicklingError(f"object {number} of an item was loaded without its task")


class _Pickler(_RayPickler):  # type: ignore[misc]
    attached: list[Any]

    def reducer_override(self, thing: Any) -> Any:
        if pickling.is_dynamic(thing) if isinstance(thing, type) else ray_private.is_reference(thing):
            self.attached.append(thing)
            return _attached, (len(self.attached) - 1,)
        if pickling.is_tensor_view(thing):
            return pickling.reduced_copy(thing)
        return super().reducer_override(thing)


class _Unpickler(pickle.Unpickler):
    attached: tuple[Any, ...]

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == (__name__, _attached.__name__):
            return self.attached.__getitem__
        return super().find_class(module, name)


class Packer:
    def __init__(self) -> None:
        self._previous: list[bytes] = []

    def pack(self, item: Any) -> Argument:
        """A snapshot of the item. Raises what pickle raises."""
        objects: list[Any] = []

        def number_of(thing: Any) -> int:
            objects.append(thing)
            return len(objects) - 1

        outline = b""
        if _MESSAGE_PACK is not None:
            with suppress(ValueError):  # a list that contains itself, or a file name with surrogates
                outline = _MESSAGE_PACK.dumps(item, number_of)
        if outline and not objects:
            return Argument(outline)
        file = io.BytesIO()
        views: list[pickle.PickleBuffer] = []
        pickler = _Pickler(file, protocol=5, buffer_callback=views.append)
        pickler.attached = []
        pickler.dump(objects if outline else item)
        copies = (view.raw().tobytes() for view in views)
        buffers = tuple(next((old for old in self._previous if old == new), new) for new in copies)
        self._previous = [buffer for buffer in buffers if len(buffer) >= SHARED_BYTES_MIN]
        return Argument(outline, file.getvalue(), buffers, tuple(pickler.attached))


def unpack(argument: Argument) -> Any:
    """A new copy of the item. As in Ray, its arrays are read-only, and a reference as the whole item is
    replaced by its value."""
    item: Any = None
    if argument.pickled:
        # Copied, because libraries such as torch write to read-only memory.
        buffers = (memoryview(bytearray(buffer)).toreadonly() for buffer in argument.buffers)
        unpickler = _Unpickler(io.BytesIO(argument.pickled), buffers=buffers)
        unpickler.attached = argument.attached
        item = unpickler.load()
    if argument.outline:
        objects = item
        item = _MESSAGE_PACK.loads(argument.outline, lambda number: objects[number])
    ray = sys.modules["ray"]
    return ray.get(item) if isinstance(item, ray.ObjectRef) else item
