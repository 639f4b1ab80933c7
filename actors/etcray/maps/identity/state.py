"""The hash of a job's state, in format 1. It is stored, so a change of what it covers is a new format.

It covers what the hash of the code does, and all that pickle would store of a library's objects. An unchanged
object can hold a time or an address, and so differ from run to run. Then the job is refused: a needless
refusal is better than another model's results.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

import cloudpickle  # type: ignore[import-untyped]

from etcray.maps.identity import fingerprints, owners, varying
from etcray.maps.identity.code import Code, CodeHasher
from etcray.maps.identity.fingerprints import hash_of

_ADDED: Final = "what a library has added to "
_DERIVED_BY_PYDANTIC: Final = ("core_schema", "validator", "serializer")
"""What a `TypeAdapter` builds from its type. It has the addresses of classes."""


def of_state(thing: Any, code: Code) -> tuple[str, dict[str, str]]:
    """The hash, and the hashes of the named values that hold objects, to tell the user which has changed."""
    whole = _StateHasher().code(thing) if code.has_objects else None
    texts = [whole.digest if whole else "", *sorted((whole or code).libraries)]
    parts = {name: one for name, one in whole.parts.items() if one != code.parts.get(name)} if whole else {}
    return hash_of(text.encode() for text in texts).hex(), parts


def of_value(value: Any) -> bytes:
    """The hash of one of `Code.singles`. Except for a generator, it equals that in the hash of the code."""
    return (_StateHasher() if varying.is_generator(value) else CodeHasher()).digest(value)


def of_globals(names: Iterable[str]) -> dict[str, bytes]:
    places = {name: name.rpartition(".") for name in names}
    return {name: of_value(vars(sys.modules[at[0]]).get(at[2])) for name, at in places.items()}


class _StateHasher(CodeHasher):
    def _single(self, name: str, full_name: str, value: Any) -> bytes:
        return b"compared by itself"

    def _object(self, thing: Any) -> list[bytes]:
        package = owners.package_of(type(thing))
        if thing is os.environ and self._is_imported:  # a worker has its own
            return [b"left out"]
        if package == "polars" and hasattr(thing, "to_arrow"):
            return self._all(getattr(thing, "name", None), thing.to_arrow())
        if package == "pyarrow" and (data := self._data(thing)):  # the buffers have any bytes for a null
            return [self.digest(thing.schema if hasattr(thing, "schema") else thing.type), *data]
        return fingerprints.Hasher._instance(self, thing)

    def _attributes(self, kind: type, found: Any) -> Any:
        if type(found) is not dict or all(map(owners.is_standard, self._packages(kind))):
            return found
        derived = _DERIVED_BY_PYDANTIC if kind.__module__ == "pydantic.type_adapter" else ()
        addresses = set(map(id, found.values()))  # scikit-learn's vectorizers keep one
        return {
            name: value
            for name, value in found.items()
            if name not in derived and not (type(value) is int and value in addresses)
        }

    def _added_by_library(self, values: dict[str, Any]) -> list[bytes]:
        return [self._named(_ADDED + self._name.removeprefix(_ADDED), values)]

    def _unordered(self, things: Iterable[Any]) -> list[bytes]:
        """A cycle through a set counts in the order in which it is met, which may differ between runs."""
        if set(map(type, things)) in ({str}, {int}):
            return super()._unordered(things)
        return sorted(self._all(*things))

    def _leave_out(self, thing: Any) -> list[bytes]:
        """What cannot be pickled is not sent either."""
        with suppress(Exception):
            return [b"pickled", cloudpickle.dumps(thing)]
        return [b"left out"]

    def _unpicklable(self, thing: Any, error: Exception) -> list[bytes]:
        """Of an object that shows nothing, such as a connection, the module that makes it counts."""
        attributes = self._attributes(type(thing), owners.attributes(thing))
        made_by = (
            self._module(self._home_name)
            if self._is_imported and not getattr(thing, "__dict__", None)
            else []
        )
        return [*self._leave_out(thing), *self._all(type(thing), attributes), *made_by]
