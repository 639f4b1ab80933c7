"""Carries an exception from a worker to the driver, where it becomes the cause of a MapError."""

from __future__ import annotations

import pickle
from contextlib import suppress
from typing import Any, Final

from etcray.client.objects import pickling

CAUSE_BYTES_MAX: Final = 256 * 1024


class _WithoutInit:
    """Pickles an exception whose `__init__` does not take its `args`, which pickle would pass to it."""

    def __init__(self, error: BaseException, attributes: dict[str, Any]) -> None:
        self._parts = type(error), error.args, attributes

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, self._parts


def _rebuild(kind: type[BaseException], args: tuple[Any, ...], attributes: dict[str, Any]) -> BaseException:
    error = kind.__new__(kind)
    error.args = args
    vars(error).update(attributes)
    return error


def pack(error: BaseException) -> bytes:
    """Pickle the exception, without its attributes if necessary. The result is empty if no pickle is small
    enough and keeps the message."""
    for form in (error, _WithoutInit(error, vars(error)), _WithoutInit(error, {})):
        with suppress(Exception):
            classes: dict[str, bytes] = {}
            data, copy = pickling.round_trip(form, classes)
            if type(copy) is type(error) and str(copy) == str(error) and len(data) <= CAUSE_BYTES_MAX:
                return pickle.dumps((data, classes))
    return b""


def attach(error: BaseException, packed: bytes) -> None:
    """Set the cause of `error`, or add a note on why that is not possible."""
    if not packed:
        error.add_note("The original exception is too large, or cannot be pickled.")
        return
    data, classes = pickle.loads(packed)
    try:
        error.__cause__ = pickling.Loader(classes.__getitem__).loads(data)
    except Exception as failure:
        error.add_note(f"The original exception cannot be loaded in the driver: {failure!r}")
