"""A value to bytes by a job's codec, if it reads back, and bytes to a value."""

from __future__ import annotations

import json
from typing import Any, Final

import msgspec

from etcray.client import Client, CodecError
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.client.objects import codecs, json_values, pickling
from etcray.maps import records
from etcray.maps.errors import MapError
from etcray.maps.folder import folders
from etcray_storage.errors import Code

REFERENCE_MARK: Final = b"@"
"""In format 2, the first byte of a result that is in a file of its own, and of no JSON text or pickle."""

_to_json: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def _serialized(value: Any, codec: codecs.Codec, classes: dict[str, bytes]) -> bytes:
    if codec == "json":
        return _to_json(json_values.exact(value)).encode()
    return pickling.round_trip(value, classes)[0]


def _refusal(value: Any, codec: codecs.Codec, error: Exception) -> str:
    """Says why the result cannot be stored, and names another codec only if that would store it."""
    text = f"cannot encode the result as {codec}: {error}"
    try:
        _serialized(value, "pickle", {})
    except pickling.RayReferenceError:
        return f"{text}; no codec stores a reference of Ray: return its value, from ray.get, or its name"
    except Exception as other:
        return f"{text}; convert it" + (f", since pickle fails too: {other}" if codec == "json" else "")
    return f'{text}; convert it, or use codec="pickle", with on_change="keep" for the results so far'


def encode(value: Any, codec: codecs.Codec, classes: dict[str, bytes]) -> bytes:
    """Adds the classes that a pickle needs to `classes`. Raises CodecError for a value that would not read
    back."""
    try:
        return _serialized(value, codec, classes)
    except Exception as error:
        raise CodecError(Code.INVALID_ARGUMENT, _refusal(value, codec, error)) from None


class _Reference(msgspec.Struct, frozen=True):
    folder: str
    file: str
    crc32: int


class Decoder:
    def __init__(self, client: Client, name: str, codec: codecs.Codec) -> None:
        self._client = client
        self._prefix = records.prefix_of(name)
        self._codec = codec
        self.classes: dict[str, bytes] = {}
        """The definitions that files have brought. Others are read from the store."""
        self._loader = pickling.Loader(self._class_definition)

    def _class_definition(self, name: str) -> bytes:
        if name in self.classes:
            return self.classes[name]
        pair = run(self._client, steps.get(self._client._objects, self._prefix + b"classes/" + name.encode()))
        if pair is None:
            raise LookupError("the definition of its class was deleted")
        return pair.value

    def decode(self, item_id: bytes, data: bytes) -> Any:
        """Raises CodecError, and MapError for a file."""
        if data.startswith(REFERENCE_MARK):
            try:
                reference = msgspec.json.decode(data[1:], type=_Reference)
                data = bytes(folders.read(reference.folder, reference.file, reference.crc32))
            except msgspec.DecodeError as error:
                raise MapError(f"cannot read a result: {error}") from None
            except folders.LostFileError as error:
                error.add_note('Put the file back, or run the job with storage= and on_change="keep".')
                raise
        return codecs.decode(data, self._codec, self._prefix + b"results/" + item_id, self._loader.loads)
