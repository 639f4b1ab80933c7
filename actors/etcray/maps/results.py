"""Results to bytes and back. A large one may go to a file, and only a reference to it into the store."""

from __future__ import annotations

import json
import os
import re
import secrets
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import Any, Final

import msgspec

from etcray.client import Client, CodecError, Range
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.client.objects import codecs, json_values, pickling
from etcray.client.values import prefix_end
from etcray.maps import records
from etcray.maps.errors import MapError
from etcray.maps.records import Definition
from etcray_storage import urls
from etcray_storage.errors import Code

INLINE_BYTES_MAX: Final = 16 * 1024
"""With `storage`, a larger result goes to a file."""
FOLDERS_MAX: Final = 16
"""Folders whose file systems a process keeps open."""
RESULTS_PER_READ: Final = 100

_FILE_MARK: Final = b"@"
"""The first byte of a reference, and of no JSON text or pickle."""
_FOLDER_NAME: Final = re.compile(r"etcray-map-[0-9a-f]{16}")
_FILE_NAME: Final = re.compile(r"[0-9a-f]{32}\.result")


class _Reference(msgspec.Struct, frozen=True):
    folder: str
    file: str
    crc32: int


def folder_in(storage: str | os.PathLike[str], job_id: str) -> str:
    """The path or URI of a job's own folder."""
    place = os.fspath(storage)
    base, mark, query = (
        place.partition("?") if "://" in place else (os.path.abspath(os.path.expanduser(place)), "", "")
    )
    return f"{base.rstrip('/')}/etcray-map-{job_id}{mark}{query}"


@lru_cache(FOLDERS_MAX)
def _opened(folder: str) -> tuple[Any, str]:
    """The folder's file system and path. The name is checked, because it may come from the store."""
    from pyarrow import fs

    from etcray_storage.object_store import open_file_system

    system, path = open_file_system(folder) if "://" in folder else (fs.LocalFileSystem(), folder)
    if not _FOLDER_NAME.fullmatch(path.rpartition("/")[2]):
        raise ValueError(f"{folder} is not the folder of a job")
    return system, path


@contextmanager
def _using(folder: str, failure: str, advice: str = "") -> Iterator[None]:
    """Raises MapError, without the secrets of the folder's URL."""
    try:
        yield
    except (OSError, ValueError) as error:
        raise MapError(f"{failure}: {urls.scrubbed(str(error), folder)}{advice}") from None


def create_storage(storage: str | os.PathLike[str]) -> None:
    """Raises MapError."""
    folder = folder_in(storage, "0" * 16)
    with _using(folder, f"cannot use storage={urls.shown(os.fspath(storage))!r}"):
        system, path = _opened(folder)
        system.create_dir(os.path.dirname(path))


def create_folder(folder: str) -> None:
    """Raises MapError."""
    with _using(folder, f"cannot create {urls.shown(folder)}"):
        system, path = _opened(folder)
        system.create_dir(path)
        _sync(system, os.path.dirname(path))


def remove_folder(folder: str, key: str) -> None:
    """Remove the result files, and the folder if it holds nothing else. `key` is the one that names the
    folder. Raises MapError."""
    from pyarrow import fs

    advice = f". Try again, or delete the key {key} to leave them"
    with _using(folder, f"cannot remove the files in {urls.shown(folder)}", advice):
        system, path = _opened(folder)
        # Only a recursive listing shows all directories on GCS.
        entries = system.get_file_info(fs.FileSelector(path, allow_not_found=True, recursive=True))
        ours = [one for one in entries if one.is_file and _FILE_NAME.fullmatch(one.path[len(path) + 1 :])]
        for entry in ours:
            system.delete_file(entry.path)
    if len(ours) == len(entries):
        with suppress(OSError):  # it holds no data, and may be gone already
            system.delete_dir(path)


def _sync(system: Any, *paths: str) -> None:
    """Sync local files. An object store needs no sync: a closed file is durable."""
    for path in paths if system.type_name == "local" else ():
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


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


def encode(value: Any, codec: codecs.Codec, folder: str | None, classes: dict[str, bytes]) -> bytes:
    """Adds the classes that a pickle needs to `classes`. Raises CodecError for a value that would not read
    back, and MapError for the folder."""
    try:
        data = _serialized(value, codec, classes)
    except Exception as error:
        raise CodecError(Code.INVALID_ARGUMENT, _refusal(value, codec, error)) from None
    if folder is not None and len(data) > INLINE_BYTES_MAX:
        return _FILE_MARK + msgspec.json.encode(_write(folder, data))
    if len(data) > steps.VALUE_BYTES_MAX:
        raise CodecError(
            Code.INVALID_ARGUMENT,
            f"the result is {len(data):,} bytes as {codec}, and the store takes {steps.VALUE_BYTES_MAX:,}: "
            "pass storage=, a directory or URL for large results",
        )
    return data


def _write(folder: str, data: bytes) -> _Reference:
    """Write a result under a new name, so that a second computation cannot damage the committed file."""
    from etcray_storage.object_store import write_object

    with _using(folder, f"a worker cannot write to {urls.shown(folder)}, which all nodes have to share"):
        (system, path), name = _opened(folder), secrets.token_hex(16) + ".result"
        write_object(system, f"{path}/{name}", [data])
        _sync(system, f"{path}/{name}", path)
    return _Reference(folder, name, zlib.crc32(data))


class Decoder:
    def __init__(self, client: Client, name: str, codec: codecs.Codec) -> None:
        self._client = client
        self._prefix = records.prefix_of(name)
        self._codec = codec
        self._loader = pickling.Loader(self._class_definition)

    def _class_definition(self, name: str) -> bytes:
        pair = run(self._client, steps.get(self._client._objects, self._prefix + b"classes/" + name.encode()))
        if pair is None:
            raise LookupError("the definition of its class was deleted")
        return pair.value

    def decode(self, item_id: bytes, data: bytes) -> Any:
        """Raises CodecError, and MapError for a file."""
        key = self._prefix + b"results/" + item_id
        if data.startswith(_FILE_MARK):
            data = _read(key, data[1:])
        return codecs.decode(data, self._codec, key, self._loader.loads)


def _read(key: bytes, encoded: bytes) -> bytes:
    failure = f"cannot read the result {key.decode(errors='replace')}"
    advice = (
        ". Delete that key to compute it again, put the file back where it was, or discard the whole job "
        "with delete_map"
    )
    with _using("", failure, advice):
        reference = msgspec.json.decode(encoded, type=_Reference)
    with _using(reference.folder, failure, advice):
        system, path = _opened(reference.folder)
        if not _FILE_NAME.fullmatch(reference.file):
            raise ValueError(f"{reference.file} is not the file of a result")
        with system.open_input_stream(f"{path}/{reference.file}", compression=None) as file:
            data: bytes = file.read()
        if zlib.crc32(data) != reference.crc32:
            raise ValueError(f"{path}/{reference.file} is damaged")
    return data


def stored(client: Client, name: str, codec: codecs.Codec) -> Iterator[tuple[int | str, Any]]:
    """Pages are read at the current revision, so that compaction does not end a slow reader."""
    prefix, decoder = records.prefix_of(name), Decoder(client, name, codecs.checked(codec))
    folder = start = prefix + b"results/"
    first = None
    while True:
        wanted = Range(prefix + b"job"), Range(start, prefix_end(folder), limit=RESULTS_PER_READ)
        job, page = run(client, steps.read(client._objects, *wanted))
        definition = records.decoded(next(iter(job), None), Definition)
        if definition is None or (first is not None and first.id not in ("", definition.id)):
            raise MapError(f"the job {name!r} {'does not exist' if first is None else 'was discarded'}")
        first = definition
        for pair in page:
            item_id = pair.key[len(folder) :]
            yield (
                item_id.decode() if definition.has_keys else int(item_id),
                decoder.decode(item_id, pair.value),
            )
        if not page.more:
            return
        start = page.kvs[-1].key + b"\0"
