"""JSON to protobuf messages and back, by the conventions of grpc-gateway.

What goes out: names as in the .proto file, 64-bit numbers as decimal strings, bytes as base64, enums by
name, fields with their default value left out. What comes in: proto names or lowerCamelCase, numbers as
numbers or strings, enums by name or number, standard or URL-safe base64 with or without padding; `null`
stands for the default, unknown names are passed over. Errors are worded as Go's encoding/json does,
because that is what etcd's clients see.

A codec is compiled once for each message type, from its descriptor. `google.protobuf.json_format` takes
several times as long.
"""

from __future__ import annotations

import binascii
import json
import re
from collections.abc import Callable, Iterator
from typing import Any, Final, NoReturn

import msgspec
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from etcray.protocol.responses import parse_response
from etcray_storage.errors import Code, EtcdError

_WHITESPACE: Final = re.compile(r"[ \t\n\r]*")
_INTEGER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)")
_NUMBER: Final = re.compile(r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_OWN_PREFIX: Final = "etcray."
"""The prefix of etcray's protobuf packages, which etcd's lack."""


def _refuse(text: str) -> NoReturn:
    raise EtcdError(Code.INVALID_ARGUMENT, text)


# --- text to objects ------------------------------------------------------------------------------


class _Fraction(str):
    """A number that is no integer, as it was written."""

    __slots__ = ()


def _refuse_constant(name: str) -> NoReturn:
    _refuse(f"invalid character {name.lstrip('-')[0]!r} looking for beginning of value")


_scan: Final = json.JSONDecoder(parse_float=_Fraction, parse_constant=_refuse_constant).raw_decode


def parse_values(body: bytes) -> Iterator[Any]:
    """Yield the concatenated JSON values of a body. Raises `EtcdError` on reaching invalid JSON."""
    text = body.decode("utf-8", errors="replace")
    match = _WHITESPACE.match(text)
    while match is not None and match.end() < len(text):
        try:
            value, end = _scan(text, match.end())
        except json.JSONDecodeError as error:
            _refuse(_syntax_error(error))
        except ValueError:
            _refuse("json: a number has too many digits")
        except RecursionError:
            _refuse("exceeded max depth")
        yield value
        match = _WHITESPACE.match(text, end)


def _syntax_error(error: json.JSONDecodeError) -> str:
    if error.pos >= len(error.doc) or error.msg.startswith("Unterminated"):
        return "unexpected EOF"
    character = error.doc[error.pos]
    shown = "'\\''" if character == "'" else f"'{character}'"
    if error.msg.startswith("Expecting property name"):
        return f"invalid character {shown} looking for beginning of object key string"
    if error.msg.startswith("Expecting ':'"):
        return f"invalid character {shown} after object key"
    if error.msg.startswith("Expecting ','"):
        return f"invalid character {shown} after object key:value pair"
    if error.msg.startswith("Expecting value"):
        return f"invalid character {shown} looking for beginning of value"
    return f"invalid character {character!r} in string literal"


# --- objects to values of fields ------------------------------------------------------------------


def _cannot_unmarshal(value: object, go_type: str) -> NoReturn:
    if isinstance(value, int | _Fraction) and not isinstance(value, bool):
        number = str(value) if go_type[0] in "ipu" else ""
        _refuse(f"json: cannot unmarshal {f'number {number}'.rstrip()} into Go value of type {go_type}")
    kinds = {bool: "bool", str: "string", list: "array", dict: "object"}
    _refuse(f"json: cannot unmarshal {kinds.get(type(value), 'null')} into Go value of type {go_type}")


def _read_bool(value: object) -> bool:
    if type(value) is not bool:
        _cannot_unmarshal(value, "bool")
    return value


def _read_string(value: object) -> str:
    if type(value) is not str:
        _cannot_unmarshal(value, "string")
    try:
        value.encode()
    except UnicodeEncodeError:  # half of a surrogate pair, escaped
        return value.encode("utf-8", "replace").decode()
    return value


def _read_bytes(value: object) -> bytes:
    if type(value) is not str:
        _cannot_unmarshal(value, "[]uint8")
    try:
        return binascii.a2b_base64(value, strict_mode=True)
    except ValueError:
        return _read_odd_base64(value)


def _read_odd_base64(text: str) -> bytes:
    """Decode URL-safe, unpadded or wrapped base64. Raises `EtcdError` for anything else."""
    standard = text.replace("-", "+").replace("_", "/").replace("\n", "").replace("\r", "")
    if "=" not in standard:
        standard += "=" * (-len(standard) % 4)
    try:
        return binascii.a2b_base64(standard, strict_mode=True)
    except ValueError:
        strange = re.search(r"[^A-Za-z0-9+/]", standard)
        place = strange.start() if strange is not None else len(standard)
        if strange is None or strange[0] == "=":
            place -= place % 4
        _refuse(f"illegal base64 data at input byte {place}")


def _integer_reader(go_type: str, lowest: int, highest: int) -> Callable[[object], int]:
    def read(value: object) -> int:
        if type(value) is str:
            value = _quoted_number(value)
        if type(value) is not int or not lowest <= value <= highest:
            _cannot_unmarshal(value, go_type)
        return value

    return read


def _quoted_number(text: str) -> object:
    if len(text) <= 20 and _INTEGER.fullmatch(text):
        return int(text)
    if not text:
        _refuse("unexpected end of JSON input")
    if _NUMBER.fullmatch(text):
        return _Fraction(text)
    _refuse(f"invalid character {text[0]!r} looking for beginning of value")


def _enum_reader(field: FieldDescriptor) -> Callable[[object], int]:
    enum = field.enum_type
    assert enum is not None, f"{field.full_name} has no enum type"
    numbers = {value.name: value.number for value in enum.values}
    name = enum.full_name.removeprefix(_OWN_PREFIX)

    def read(value: object) -> int:
        if type(value) is int and -(1 << 31) <= value < 1 << 31:
            return value
        if type(value) is not str:
            _cannot_unmarshal(value, "protoreflect.EnumNumber")
        number = numbers.get(value)
        if number is None:
            _refuse(f"unknown value {json.dumps(json.dumps(value))} for enum {name}")
        return number

    return read


_SCALARS: Final[dict[int, Callable[[Any], Any]]] = {
    FieldDescriptor.TYPE_BOOL: _read_bool,
    FieldDescriptor.TYPE_STRING: _read_string,
    FieldDescriptor.TYPE_BYTES: _read_bytes,
    FieldDescriptor.TYPE_INT64: _integer_reader("int64", -(1 << 63), (1 << 63) - 1),
    FieldDescriptor.TYPE_UINT64: _integer_reader("uint64", 0, (1 << 64) - 1),
    FieldDescriptor.TYPE_INT32: _integer_reader("int32", -(1 << 31), (1 << 31) - 1),
    FieldDescriptor.TYPE_UINT32: _integer_reader("uint32", 0, (1 << 32) - 1),
}
_WRITTEN_AS_STRING: Final = (FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64)

# --- messages -------------------------------------------------------------------------------------

_Reader = Callable[[Any], Any]
_Writer = Callable[[Any], Any] | None
"""Converts a field's value for JSON. With None the value is written unchanged, and bytes become base64."""


class MessageCodec:
    """Encodes and decodes one message type. Get it from `codec_for`."""

    def __init__(self, descriptor: Descriptor) -> None:
        self._type: type[Message] = GetMessageClass(descriptor)
        self._descriptor = descriptor
        self._readers: dict[str, tuple[str, _Reader]] = {}
        """The field readers, by every accepted spelling of a field's name."""
        self._writers: dict[int, tuple[str, _Writer]] = {}

    def compile(self) -> None:
        """Build the field codecs. This is separate from the constructor, because message types may be
        recursive.
        """
        for field in self._descriptor.fields:
            reader, writer = _field_codec(field)
            self._readers[field.json_name] = self._readers[field.name] = (field.name, reader)
            self._writers[field.number] = (field.name, writer)

    def decode(self, value: object) -> Message:
        """A message from a parsed JSON object. Raises `EtcdError`."""
        if value is None:
            return self._type()
        if type(value) is not dict:
            _cannot_unmarshal(value, "map[string]json.RawMessage")
        readers = self._readers
        fields: dict[str, Any] = {}
        for name, item in value.items():
            known = readers.get(name)
            if known is not None and item is not None:
                fields[known[0]] = known[1](item)
        return self._type(**fields)

    def encode(self, message: bytes) -> bytes:
        """JSON text of a serialized message."""
        return msgspec.json.encode(self.to_object(parse_response(self._type, message)))

    def to_object(self, message: Message) -> dict[str, Any]:
        writers = self._writers
        fields: dict[str, Any] = {}
        for field, value in message.ListFields():
            name, write = writers[field.number]
            fields[name] = value if write is None else write(value)
        return fields


def _field_codec(field: FieldDescriptor) -> tuple[_Reader, _Writer]:
    read: _Reader
    write: _Writer = None
    if field.message_type is not None:
        codec = codec_for(field.message_type)
        read, write = codec.decode, codec.to_object
    elif field.enum_type is not None:
        read = _enum_reader(field)
        names = {value.number: value.name for value in field.enum_type.values}
        write = lambda number: names.get(number, number)  # noqa: E731
    else:
        read = _SCALARS[field.type]
        if field.type in _WRITTEN_AS_STRING:
            write = str
    if not field.is_repeated:
        return read, write
    return _list_reader(read), _list_writer(write)


def _list_reader(read: _Reader) -> _Reader:
    def read_list(value: Any) -> list[Any]:
        if type(value) is not list:
            _cannot_unmarshal(value, "[]json.RawMessage")
        return [read(item) for item in value]

    return read_list


def _list_writer(write: _Writer) -> _Writer:
    if write is None:
        return list
    return lambda values: list(map(write, values))


_CODECS: Final[dict[str, MessageCodec]] = {}


def codec_for(descriptor: Descriptor) -> MessageCodec:
    """The codec of a message type, made when it is asked for the first time."""
    codec = _CODECS.get(descriptor.full_name)
    if codec is None:
        codec = _CODECS[descriptor.full_name] = MessageCodec(descriptor)
        codec.compile()
    return codec
