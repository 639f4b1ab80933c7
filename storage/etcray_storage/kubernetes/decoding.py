# etcray: compiled
"""Decodes a stored Kubernetes protobuf to JSON."""

from __future__ import annotations

import re
from binascii import b2a_base64
from datetime import datetime, timedelta
from typing import Any, Final

import msgspec

from etcray_storage.kubernetes.table import (
    BOOL,
    BYTES,
    DELIMITED,
    FIXED_32,
    FIXED_64,
    INLINE,
    INT,
    INT_OR_STRING,
    JSON,
    LIST,
    MAP,
    MESSAGE,
    NONZERO,
    QUANTITY,
    STRING,
    STRINGS,
    TIME,
    VALUE,
    VARINT,
    Message,
    table,
)

MAGIC: Final = b"k8s\x00"

DEPTH_MAX: Final = 32
"""Messages that are nested deeper are shown as base64."""

_TYPE_META: Final = Message().add(1, "apiVersion", STRING, VALUE).add(2, "kind", STRING, VALUE)
_NAMES: Final = Message().add(1, "name", STRING, NONZERO).add(3, "namespace", STRING, NONZERO)
_TIMESTAMP: Final = Message().add(1, "seconds", INT, VALUE).add(2, "nanos", INT, VALUE)
_TEXT: Final = Message().add(1, "text", STRING, VALUE)
_TEXTS: Final = Message().add(1, "texts", STRING, LIST)
_INT_OR_STRING: Final = Message().add(1, "is_text", INT, VALUE).add(2, "int", INT, VALUE)
_INT_OR_STRING.add(3, "text", STRING, VALUE)
_UNKNOWN: Final = Message()

_EPOCH: Final = datetime(1970, 1, 1)
_NOT_TEXT: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")
_MALFORMED: Final = (IndexError, ValueError, OverflowError)
_encode: Final = msgspec.json.Encoder().encode
_checked_json: Final = msgspec.json.Decoder(msgspec.Raw).decode


def object_json(value: bytes, revision: int = 0) -> str | None:
    """The object as JSON, or None if the value is not a Kubernetes protobuf.

    The API server does not store `metadata.resourceVersion`: it is the `revision` of the value, if given."""
    try:
        found, start, end = _envelope(value)
        _read(value, start, end, table().of_kind(found["apiVersion"], found["kind"]), found, 0)
    except _MALFORMED:
        return None
    if revision and "metadata" in found:
        found["metadata"]["resourceVersion"] = str(revision)
    return _encode(found).decode()


def identity_json(value: bytes) -> str | None:
    """This works like `object_json`, but decodes only API version, kind, name and namespace, which is much
    faster."""
    try:
        found, start, end = _envelope(value)
        start, end = _span(value, start, end, 1)
        metadata = found["metadata"] = {}
        for tag, field in _NAMES.fields.items():
            first, last = _span(value, start, end, tag >> 3)
            if last > first:
                metadata[field.name] = value[first:last].decode("utf-8", "replace")
    except _MALFORMED:
        return None
    return _encode(found).decode()


def split_fields(data: bytes, at: int = 0) -> list[tuple[int, bytes]]:
    """The number and the undecoded content of each field of a message. Raises ValueError or IndexError."""
    found: list[tuple[int, bytes]] = []
    end = len(data)
    while at < end:
        tag = data[at]
        at += 1
        if tag >= 0x80:
            tag, at = _varint(data, at - 1)
        start, wire_type = at, tag & 7
        if wire_type == DELIMITED:
            size = data[at]
            start += 1
            if size >= 0x80:
                size, start = _varint(data, at)
            at = start + size
        elif wire_type == VARINT:
            at = _varint(data, at)[1]
        elif wire_type in (FIXED_32, FIXED_64):
            at += 4 if wire_type == FIXED_32 else 8
        else:
            raise ValueError("no wire type")
        if at > end or tag >> 32:
            raise ValueError("truncated, or no field number")
        found.append((tag >> 3, data[start:at]))
    return found


def _envelope(value: bytes) -> tuple[dict[str, Any], int, int]:
    """The API version and kind, and the start and end offsets of the object."""
    if not value.startswith(MAGIC):
        raise ValueError("no Kubernetes protobuf")
    start, end = _span(value, len(MAGIC), len(value), 1)
    found = _read(value, start, end, _TYPE_META, {}, 0)
    if "apiVersion" not in found or not found.get("kind"):
        raise ValueError("no kind")
    start, end = _span(value, len(MAGIC), len(value), 2)
    return found, start, end


def _span(data: bytes, at: int, end: int, number: int) -> tuple[int, int]:
    """The offsets of a field's content, or an empty span. Searches only the leading delimited fields."""
    while at < end and data[at] & 0x87 == DELIMITED:
        found = data[at] >> 3
        size, at = _varint(data, at + 1)
        if at + size > end:
            raise ValueError("truncated")
        if found == number:
            return at, at + size
        at += size
    return end, end


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """The number, unsigned, and the position after it."""
    number = shift = 0
    while shift < 70:
        byte = data[at]
        at += 1
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number, at
        shift += 7
    raise ValueError("a varint is too long")


def _read(
    data: bytes, at: int, end: int, message: Message, into: dict[str, Any], depth: int
) -> dict[str, Any]:
    """Add the fields of a message to `into`, and return it.

    Nearly all time is spent in this loop, so the common cases make no calls."""
    if depth > DEPTH_MAX:
        raise ValueError("nested too deeply")
    fields = message.fields
    while at < end:
        tag = data[at]
        at += 1
        if tag >= 0x80:
            tag, at = _varint(data, at - 1)
        field = fields.get(tag)
        if field is None:
            at = _read_unknown(data, at, end, tag, into, depth)
            continue
        number = data[at]
        at += 1
        if number >= 0x80:
            number, at = _varint(data, at - 1)
        kind, label = field.kind, field.label
        if not number and label == NONZERO:
            continue
        value: Any
        if kind == INT:
            value = number if number < 0x4000_0000 else _signed(number)
        elif kind == BOOL:
            value = number != 0
        else:
            start = at
            at += number
            if at > end:
                break
            if kind == STRING:
                value = data[start:at].decode("utf-8", "replace")
            else:
                try:
                    if kind == MESSAGE:
                        value = _read(data, start, at, field.message, {}, depth + 1)
                    else:
                        value = _built_in(data, start, at, kind)
                except _MALFORMED:
                    _add_unknown(into, tag, _guess(data, start, at, depth))
                    continue
        if label <= NONZERO:
            into[field.name] = value
        elif label == INLINE:
            into.update(value)
        elif label == MAP:
            into.setdefault(field.name, {})[value.get("key", "")] = value.get("value")
        else:
            into.setdefault(field.name, []).append(value)
    if at > end:
        raise ValueError("truncated")
    for name in message.nulls:
        into.setdefault(name, None)
    return into


def _signed(number: int) -> int:
    number &= (1 << 64) - 1
    return number - (1 << 64) if number >> 63 else number


def _built_in(data: bytes, start: int, end: int, kind: int) -> Any:
    """Decode a type that has a special JSON form in Kubernetes, such as a quantity or a time."""
    if kind == QUANTITY:
        return _read(data, start, end, _TEXT, {}, 0).get("text", "0")
    if kind == BYTES:
        return _base64(data[start:end])
    if kind == INT_OR_STRING:
        either = _read(data, start, end, _INT_OR_STRING, {}, 0)
        return either.get("text", "") if either.get("is_text") else either.get("int", 0)
    if kind == STRINGS:
        return _read(data, start, end, _TEXTS, {}, 0).get("texts", [])
    if start == end:
        return None
    if kind == JSON:
        start, end = _span(data, start, end, 1)
        return _embedded_json(data[start:end]) if end > start else None
    parts = _read(data, start, end, _TIMESTAMP, {}, 0)
    moment = _EPOCH + timedelta(0, parts.get("seconds", 0))
    if kind == TIME:
        return moment.isoformat() + "Z"
    return (moment + timedelta(0, 0, parts.get("nanos", 0) // 1000)).isoformat("T", "microseconds") + "Z"


def _embedded_json(content: bytes) -> Any:
    """The raw JSON is validated, because it is embedded in the result unchanged."""
    try:
        content.decode()
        return _checked_json(content)
    except (ValueError, RecursionError, msgspec.DecodeError):
        return _base64(content)


def _read_unknown(data: bytes, at: int, end: int, tag: int, into: dict[str, Any], depth: int) -> int:
    """Returns the position after the field."""
    wire_type = tag & 7
    value: Any
    if not 0 < tag >> 3 < 1 << 29:
        raise ValueError("no field number")
    if wire_type == VARINT:
        number, at = _varint(data, at)
        value = _signed(number)
    elif wire_type == DELIMITED:
        size, start = _varint(data, at)
        at = start + size
        if at > end:
            raise ValueError("truncated")
        value = _guess(data, start, at, depth)
    elif wire_type in (FIXED_32, FIXED_64):
        start, at = at, at + (4 if wire_type == FIXED_32 else 8)
        value = int.from_bytes(data[start:at], "little")
    else:
        raise ValueError("no wire type")
    _add_unknown(into, tag, value)
    return at


def _add_unknown(into: dict[str, Any], tag: int, value: Any) -> None:
    """Kubernetes stores empty fields but usually does not show them. A repeated field becomes a list."""
    if not value:
        return
    name = str(tag >> 3)
    before = into.get(name)
    if before is None:
        into[name] = value
    elif isinstance(before, list):
        before.append(value)
    else:
        into[name] = [before, value]


def _guess(data: bytes, start: int, end: int, depth: int) -> Any:
    """Guess whether a field is text, a message or bytes, which protobuf does not record. A message often
    starts with a tab or line-break byte, so such text is tried as a message first."""
    text: str | None
    try:
        text = data[start:end].decode()
    except UnicodeDecodeError:
        text = None
    if text is not None and _NOT_TEXT.search(text):
        text = None
    if text is None or text.startswith(("\n", "\r", "\t")):
        try:
            return _read(data, start, end, _UNKNOWN, {}, depth + 1)
        except _MALFORMED:
            pass
    return _base64(data[start:end]) if text is None else text


def _base64(content: bytes) -> str:
    return b2a_base64(content, newline=False).decode()
