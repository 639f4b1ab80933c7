# etcray: pure
"""The messages of version 3.0 of the PostgreSQL protocol, and its errors."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final, NamedTuple

INT16: Final = Struct(">h")
UINT16: Final = Struct(">H")
INT32: Final = Struct(">i")
UINT32: Final = Struct(">I")
_FIELD: Final = Struct(">IhIhih")

SSL_REQUEST: Final = 80877103
GSS_REQUEST: Final = 80877104
CANCEL_REQUEST: Final = 80877102

# SQLSTATE codes, by PostgreSQL's names.
FEATURE_NOT_SUPPORTED: Final = "0A000"
PROTOCOL_VIOLATION: Final = "08P01"
INVALID_PARAMETER_VALUE: Final = "22023"
CHARACTER_NOT_IN_REPERTOIRE: Final = "22021"
INVALID_TEXT_REPRESENTATION: Final = "22P02"
NO_ACTIVE_TRANSACTION: Final = "25P01"
IN_FAILED_TRANSACTION: Final = "25P02"
INVALID_STATEMENT_NAME: Final = "26000"
INVALID_AUTHORIZATION: Final = "28000"
INVALID_PASSWORD: Final = "28P01"
INVALID_CURSOR_NAME: Final = "34000"
INVALID_SAVEPOINT: Final = "3B001"
INSUFFICIENT_PRIVILEGE: Final = "42501"
SYNTAX_ERROR: Final = "42601"
UNDEFINED_OBJECT: Final = "42704"
DUPLICATE_CURSOR: Final = "42P03"
DUPLICATE_STATEMENT: Final = "42P05"
INSUFFICIENT_RESOURCES: Final = "53000"
OUT_OF_MEMORY: Final = "53200"
TOO_MANY_CONNECTIONS: Final = "53300"
PROGRAM_LIMIT_EXCEEDED: Final = "54000"
QUERY_CANCELED: Final = "57014"
ADMIN_SHUTDOWN: Final = "57P01"
CANNOT_CONNECT_NOW: Final = "57P03"
INTERNAL_ERROR: Final = "XX000"


class PostgresError(Exception):
    """An error that is sent to the client. A fatal one closes the connection."""

    def __init__(self, state: str, text: str, *, is_fatal: bool = False, routine: str = "") -> None:
        super().__init__(text)
        self.state = state
        self.is_fatal = is_fatal
        self.routine = routine

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.state, str(self)), vars(self)

    def message(self) -> bytes:
        return _report(b"E", "FATAL" if self.is_fatal else "ERROR", self.state, str(self), self.routine)


class Column(NamedTuple):
    name: str
    oid: int
    size: int = -1


RowWriter = Callable[[Sequence[bytes | None]], bytes]
"""Makes the message for the encoded values of one row."""


class Fields:
    """Reads the body of a message. Raises PostgresError if it is malformed."""

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._position = 0

    def take(self, size: int) -> bytes:
        start, self._position = self._position, self._position + size
        if size < 0 or self._position > len(self._body):
            raise PostgresError(PROTOCOL_VIOLATION, "invalid message format")
        return self._body[start : self._position]

    def number(self, layout: Struct) -> int:
        found: int = layout.unpack(self.take(layout.size))[0]
        return found

    def numbers(self, layout: Struct) -> list[int]:
        """Read a count, and then that many numbers."""
        return [self.number(layout) for _ in range(self.number(UINT16))]

    def value(self) -> bytes | None:
        size = self.number(INT32)
        return None if size == -1 else self.take(size)

    def text(self) -> str:
        return decoded(self.take(self._body.find(0, self._position) + 1 - self._position or -1)[:-1])

    def end(self) -> None:
        if self._position != len(self._body):
            raise PostgresError(PROTOCOL_VIOLATION, "invalid message format")


def decoded(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise PostgresError(
            CHARACTER_NOT_IN_REPERTOIRE, 'invalid byte sequence for encoding "UTF8"'
        ) from error


def message(kind: bytes, body: bytes = b"") -> bytes:
    return kind + INT32.pack(len(body) + 4) + body


def text(*values: str) -> bytes:
    """Encode null-terminated strings. A zero byte within a value is escaped."""
    return b"".join(value.replace("\0", "\\0").encode(errors="replace") + b"\0" for value in values)


def _report(kind: bytes, severity: str, state: str, words: str, routine: str = "") -> bytes:
    fields = [f"S{severity}", f"V{severity}", f"C{state}", f"M{words}", *([f"R{routine}"] if routine else ())]
    return message(kind, text(*fields, ""))


def warning(words: str) -> bytes:
    return _report(b"N", "WARNING", "01000", words)


def row_description(columns: Sequence[Column], are_binary: Sequence[bool]) -> bytes:
    fields = (
        text(column.name) + _FIELD.pack(0, 0, column.oid, column.size, -1, is_binary)
        for column, is_binary in zip(columns, are_binary, strict=True)
    )
    return message(b"T", UINT16.pack(len(columns)) + b"".join(fields))


def parameter_description(oids: Sequence[int]) -> bytes:
    return message(b"t", UINT16.pack(len(oids)) + b"".join(map(UINT32.pack, oids)))


def sized(value: bytes | None) -> bytes:
    """Encode a length-prefixed value for a row or a binary array."""
    return b"\xff\xff\xff\xff" if value is None else INT32.pack(len(value)) + value


def data_row(values: Sequence[bytes | None]) -> bytes:
    return message(b"D", UINT16.pack(len(values)) + b"".join(map(sized, values)))


def binary_flags(formats: Sequence[int], count: int) -> list[bool]:
    """Whether each value is binary, by Bind's format codes. No code means text; one code applies to all."""
    if set(formats) - {0, 1} or len(formats) not in (0, 1, count):
        raise PostgresError(PROTOCOL_VIOLATION, f"the format codes of Bind do not fit its {count} values")
    return [bool(code) for code in formats] if len(formats) == count else [any(formats)] * count
