"""The digest of a stored object: enough to filter its changes without decoding it.

A digest depends on one key and its value alone. Comparing those of two versions shows whether only the status
changed, and which manager wrote. Only the top level of the object and its metadata are parsed.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from contextlib import suppress
from datetime import datetime, timedelta
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final, NamedTuple

import msgspec
from zlib_ng import zlib_ng as zlib

from etcray_storage.kubernetes.decoding import MAGIC, split_fields
from etcray_storage.kubernetes.kinds import DEFINITION, KEY, Kind, kinds_by_resource
from etcray_storage.kubernetes.managers import Entry
from etcray_storage.kubernetes.table import table

LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
BOOKKEEPING: Final = ("resourceVersion", "generation", "managedFields")
"""These metadata fields, and the annotation LAST_APPLIED, change only as a result of other changes."""
CACHED_MAX: Final = 4_096
TYPE_BYTES_MAX: Final = 1_024
TIME_BYTES_MAX: Final = 32
"""The caches of parsed types and times hold CACHED_MAX entries, whose keys have at most these sizes."""

_NAMESPACE, _RESOURCE_VERSION, _GENERATION, _ANNOTATIONS, _MANAGED_FIELDS = 3, 6, 7, 12, 17
_MANAGER, _OPERATION, _TIME, _FIELDS, _SUBRESOURCE = 1, 2, 4, 7, 8
"""The field numbers of ObjectMeta and of ManagedFieldsEntry."""
_LAST_APPLIED_ITEM: Final = bytes([0x0A, len(LAST_APPLIED)]) + LAST_APPLIED.encode()
_EPOCH: Final = datetime(1970, 1, 1)
_KEY: Final = re.compile(KEY)
_MALFORMED: Final = (LookupError, ValueError, OverflowError, RecursionError, msgspec.DecodeError)
_encode: Final = msgspec.msgpack.Encoder(order="sorted").encode
_members: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class Identity(NamedTuple):
    """What the filters look at. Many objects share one."""

    kind: Kind
    namespace: str
    """A Namespace counts as being in itself."""
    managers: tuple[str, ...] = ()
    defines: tuple[Kind, tuple[str, ...]] | None = None
    """The kind that a CustomResourceDefinition defines, and its short names."""


class Digest(NamedTuple):
    identity: bytes | None = None
    """An encoded `Identity`, or None if it is no Kubernetes object."""
    content: int | None = None
    """A hash of everything but status and bookkeeping, or None if the value cannot be read."""
    entries: bytes | None = None
    """An encoded list of `Entry`."""


decode_identity: Final = msgspec.msgpack.Decoder(Identity).decode
decode_entries: Final = msgspec.msgpack.Decoder(list[Entry]).decode


class _Parsed(NamedTuple):
    api_version: str
    kind: str
    namespace: str
    content: object
    entries: list[Entry]
    defines: tuple[Kind, tuple[str, ...]] | None = None


class _JsonEntry(msgspec.Struct, rename={"fields": "fieldsV1"}):
    manager: str = ""
    operation: str = ""
    subresource: str = ""
    time: str | None = None
    fields: msgspec.Raw = msgspec.Raw(b"{}")


class _Names(msgspec.Struct, rename="camel"):
    kind: str
    plural: str
    short_names: tuple[str, ...] = ()


class _Definition(msgspec.Struct):
    group: str
    names: _Names


_json_entries: Final = msgspec.json.Decoder(list[_JsonEntry]).decode


def digest(key: bytes, value: bytes | None) -> Digest:
    """Never raises. If the value is missing or cannot be read, the identity comes from the key."""
    text = key.decode(errors="replace")
    name, found = text.rpartition("/")[2], _KEY.search(text)
    group, resource, namespace = found.groups("") if found else ("", "", "")
    try:
        value = value or b""
        parsed = _of_protobuf(value) if value.startswith(MAGIC) else _of_json(value, name)
    except msgspec.ValidationError:  # JSON of another shape
        return Digest()
    except _MALFORMED:
        kind = Kind(group, "" if group else kinds_by_resource().get(resource, ""), resource)
        return Digest(_encode(Identity(kind, _scope(kind, namespace, name))) if found else None)
    if parsed is None:
        return Digest()
    kind = Kind(parsed.api_version.rpartition("/")[0], parsed.kind, resource)
    managers = tuple(sorted({one.manager for one in parsed.entries}))
    return Digest(
        _encode(Identity(kind, _scope(kind, parsed.namespace, name), managers, parsed.defines)),
        int.from_bytes(sha256(_encode(parsed.content)).digest()[:8], signed=True),
        _encode(parsed.entries),
    )


def is_namespace(kind: Kind) -> bool:
    return kind.name == "Namespace" and not kind.group


def _scope(kind: Kind, namespace: str, name: str) -> str:
    return name if is_namespace(kind) else namespace


def _of_protobuf(value: bytes) -> _Parsed:
    envelope = dict(split_fields(value, len(MAGIC)))
    api_version, kind, status = _type_of(envelope[1])
    content: list[object] = [envelope[1]]
    namespace, entries = b"", []
    for number, member in split_fields(envelope.get(2, b"")):
        if number == 1:
            for field in split_fields(member):
                inner, data = field
                if inner == _MANAGED_FIELDS:
                    entries.append(_entry_of(dict(split_fields(data))))
                elif inner == _NAMESPACE:
                    namespace = data
                elif inner not in (_RESOURCE_VERSION, _GENERATION) and not (
                    inner == _ANNOTATIONS and data.startswith(_LAST_APPLIED_ITEM)
                ):
                    content.append(field)
        elif number != status:
            content += (number, member)
    return _Parsed(api_version, kind, namespace.decode(errors="replace"), (namespace, content), entries)


@lru_cache(CACHED_MAX)
def _type_of(type_meta: bytes) -> tuple[str, str, int]:
    """The API version, the kind, and the field number of its status or 0."""
    found = dict(split_fields(type_meta))
    api_version, kind = found[1].decode(), found[2].decode()
    if not kind or len(type_meta) > TYPE_BYTES_MAX:
        raise ValueError("no kind")
    fields = table().of_kind(api_version, kind).fields
    return api_version, kind, next((tag >> 3 for tag, one in fields.items() if one.name == "status"), 0)


def _entry_of(found: dict[int, bytes]) -> Entry:
    fields = dict(split_fields(found.get(_FIELDS, b""))).get(1, b"{}")
    return Entry(
        found.get(_MANAGER, b"").decode(errors="replace"),
        found.get(_OPERATION, b"").decode(errors="replace"),
        found.get(_SUBRESOURCE, b"").decode(errors="replace"),
        _time_of(found.get(_TIME, b"")[:TIME_BYTES_MAX]),
        len(fields),
        zlib.crc32(fields),
    )


@lru_cache(CACHED_MAX)
def _time_of(timestamp: bytes) -> str:
    varint = dict(split_fields(timestamp)).get(1, b"")
    seconds = sum((byte & 0x7F) << 7 * place for place, byte in enumerate(varint))
    return f"{(_EPOCH + timedelta(0, seconds)).isoformat()}Z" if timestamp else ""


def _of_json(value: bytes, name: str) -> _Parsed | None:
    """JSON is an object only under a key that ends with its name."""
    if not value.startswith(b"{"):
        value = value.removeprefix(BOM_UTF8)
        msgspec.json.decode(value, type=msgspec.Raw)  # raises if it is no JSON at all
    members = _members(value)
    metadata = _members(members.pop("metadata", b"{}"))
    api_version, kind = _text(members, "apiVersion"), _text(members, "kind")
    if not (api_version and kind and _text(metadata, "name") == name):
        return None
    entries, defines = [], None
    with suppress(KeyError, msgspec.ValidationError):
        for one in _json_entries(metadata["managedFields"]):
            fields = msgspec.json.format(one.fields, indent=-1)
            stamp = one.manager, one.operation, one.subresource, one.time or ""
            entries.append(Entry(*stamp, len(fields), zlib.crc32(fields)))
    if kind == DEFINITION:
        with suppress(KeyError, msgspec.ValidationError):
            spec = msgspec.json.decode(members["spec"], type=_Definition)
            defines = Kind(spec.group, spec.names.kind, spec.names.plural), spec.names.short_names
    annotations = {}
    with suppress(KeyError, msgspec.ValidationError):
        annotations = _members(metadata["annotations"])
        del metadata["annotations"]
    content = [
        {member: bytes(raw) for member, raw in level.items() if member not in ignored}
        for level, ignored in (
            (members, ("status",)),
            (metadata, BOOKKEEPING),
            (annotations, (LAST_APPLIED,)),
        )
    ]
    return _Parsed(api_version, kind, _text(metadata, "namespace"), content, entries, defines)


def _text(members: dict[str, msgspec.Raw], name: str) -> str:
    found: Any = msgspec.json.decode(members.get(name, b"null"))
    return found if isinstance(found, str) else ""
