# etcray: compiled
"""The generated table of kinds and fields, prepared for decoding.

In `table.json`, `kinds` maps "API-VERSION KIND" to a message, and `messages` maps a message to its fields,
each `[number, JSON name, type, label]`. A type is a message or one of `BUILT_IN_TYPES`. The labels follow
Go's JSON encoding:

    value        shown whenever it is stored
    nonzero      left out if it is empty, zero or false
    list, map    repeated; a map has text keys
    inline       its fields belong to the enclosing object
    ...-or-null  null if it is not stored
"""

from __future__ import annotations

from functools import cache
from importlib.resources import files
from pathlib import Path
from typing import Final, final

import msgspec

TABLE_FILE: Final = Path(str(files("etcray_storage"))) / "kubernetes" / "table.json"
OBJECT_META: Final = "meta.v1.ObjectMeta"

MESSAGE: Final = 0
STRING: Final = 1
INT: Final = 2
BOOL: Final = 3
BYTES: Final = 4
TIME: Final = 5
MICROTIME: Final = 6
JSON: Final = 7
QUANTITY: Final = 8
INT_OR_STRING: Final = 9
STRINGS: Final = 10
BUILT_IN_TYPES: Final = {
    "string": STRING, "int": INT, "bool": BOOL, "bytes": BYTES, "time": TIME, "microtime": MICROTIME,
    "json": JSON, "quantity": QUANTITY, "intorstring": INT_OR_STRING, "strings": STRINGS,
}  # fmt: skip

VALUE: Final = 0
NONZERO: Final = 1
LIST: Final = 2
MAP: Final = 3
INLINE: Final = 4
_LABELS: Final = {"value": VALUE, "nonzero": NONZERO, "list": LIST, "map": MAP, "inline": INLINE}

VARINT: Final = 0
FIXED_64: Final = 1
DELIMITED: Final = 2
FIXED_32: Final = 5
"""Protobuf's wire types."""


@final
class Message:
    def __init__(self) -> None:
        self.fields: dict[int, Field] = {}
        """Keyed by tag (number and wire type), so a field with an unexpected wire type is unknown."""
        self.nulls: list[str] = []
        """The fields that are null if they are not stored."""

    def add(self, number: int, name: str, kind: int, label: int, message: Message | None = None) -> Message:
        """Add a field, and return self."""
        if label == MAP:  # protobuf stores a map as a list of messages with a key and a value
            message = Message().add(1, "key", STRING, VALUE).add(2, "value", kind, VALUE, message)
            kind = MESSAGE
        wire_type = VARINT if kind in (INT, BOOL) else DELIMITED
        self.fields[number << 3 | wire_type] = Field(name, kind, label, message or self)
        return self


@final
class Field:
    def __init__(self, name: str, kind: int, label: int, message: Message) -> None:
        self.name = name
        self.kind = kind
        self.label = label
        self.message = message
        """This is only meaningful if `kind` is MESSAGE."""


@final
class Table:
    def __init__(self, text: bytes) -> None:
        source = msgspec.json.decode(text)
        messages = {name: Message() for name in source["messages"]}
        for name, message in messages.items():
            for number, field, kind, label in source["messages"][name]:
                plain = label.removesuffix("-or-null")
                message.add(
                    number, field, BUILT_IN_TYPES.get(kind, MESSAGE), _LABELS[plain], messages.get(kind)
                )
                if plain != label:
                    message.nulls.append(field)
        self._kinds: dict[str, Message] = {kind: messages[name] for kind, name in source["kinds"].items()}
        self.versioned_kinds: list[str] = list(self._kinds)
        self.kinds: list[str] = sorted({kind.partition(" ")[2] for kind in self._kinds})
        self._unknown_kind = Message().add(1, "metadata", MESSAGE, VALUE, messages[OBJECT_META])

    def of_kind(self, api_version: str, kind: str) -> Message:
        return self._kinds.get(f"{api_version} {kind}", self._unknown_kind)


@cache
def table() -> Table:
    """Reads the file on the first call."""
    return Table(TABLE_FILE.read_bytes())
