# etcray: pure
"""COPY ... TO STDOUT: its options, and its text, CSV and binary formats."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from etcray.addons.postgres.messages import (
    FEATURE_NOT_SUPPORTED,
    INVALID_PARAMETER_VALUE,
    UINT16,
    Column,
    PostgresError,
    message,
    sized,
)
from etcray_storage.query.syntax.sql_tokens import Token, closing_of

_SIGNATURE: Final = b"PGCOPY\n\xff\r\n\0" + bytes(8)
_TRAILER: Final = b"\xff\xff"
_FORMATS: Final = ("text", "csv", "binary")
_BOOLEANS: Final = {"true": True, "on": True, "1": True, "false": False, "off": False, "0": False}
_ESCAPES: Final = {b"\b": b"b", b"\f": b"f", b"\n": b"n", b"\r": b"r", b"\t": b"t", b"\v": b"v"}
_SUPPORTED: Final = (
    "the supported form is COPY { table [(columns)] | (query) } TO STDOUT, with the options FORMAT, HEADER, "
    "DELIMITER, NULL, QUOTE and ESCAPE"
)


class CopyFormat(NamedTuple):
    name: str
    has_header: bool
    delimiter: bytes
    null: bytes
    quote: bytes
    escape: bytes


def parse_copy(sql: str, tokens: Sequence[Token]) -> tuple[str, CopyFormat]:
    """The query and the format of a statement that begins with COPY. Raises PostgresError."""
    words = [token.word if token.depth == 0 else "" for token in tokens]
    to = words.index("to") if "to" in words else 0
    if to < 2 or words[to + 1 : to + 2] != ["stdout"]:
        raise PostgresError(FEATURE_NOT_SUPPORTED, _SUPPORTED)
    opening = words.index("(") if "(" in words[:to] else to
    if opening < to and closing_of(tokens, opening) != to - 1:
        raise PostgresError(FEATURE_NOT_SUPPORTED, _SUPPORTED)
    query = sql[tokens[opening].end : tokens[to - 1].start] if opening < to else "*"
    if opening > 1:
        query = f"SELECT {query} FROM {sql[tokens[1].start : tokens[opening - 1].end]}"
    return query, _format_of(_options(tokens[to + 2 :]))


def _options(tokens: Sequence[Token]) -> dict[str, str]:
    """Parse COPY's options, with parentheses or in the older syntax without them."""
    given = [token for token in tokens if token.word not in ("with", "as", "(", ")", ",")]
    options: dict[str, str] = {}
    while given:
        name = given.pop(0).word
        if name in _FORMATS:
            options["format"] = name
        elif name == "header":
            options[name] = (
                given.pop(0).value.lower() if given and given[0].value.lower() in _BOOLEANS else "on"
            )
        elif name in ("format", "delimiter", "null", "quote", "escape") and given:
            options[name] = given.pop(0).value
        else:
            raise PostgresError(FEATURE_NOT_SUPPORTED, _SUPPORTED)
    return options


def _format_of(options: dict[str, str]) -> CopyFormat:
    name = options.get("format", "text").lower()
    delimiter = options.get("delimiter", "," if name == "csv" else "\t").encode()
    null = options.get("null", "" if name == "csv" else "\\N").encode()
    quote = options.get("quote", '"').encode()
    escape = options["escape"].encode() if "escape" in options else quote
    refused = {"text": {"quote", "escape"}, "binary": options.keys() - {"format"}}.get(name, set()) & set(
        options
    )
    if name not in _FORMATS:
        problem = f'COPY format "{name}" not recognized'
    elif refused:
        problem = f"COPY option {min(refused)} cannot be used with the format {name}"
    elif any(len(one) != 1 or one in b"\r\n" for one in (delimiter, quote, escape)):
        problem = "COPY delimiter, quote and escape must each be one single-byte character, and no line break"
    elif delimiter in null or re.fullmatch(re.escape(quote) if name == "csv" else rb"[\\.a-z0-9]", delimiter):
        problem = f'COPY delimiter cannot be "{delimiter.decode()}"'
    else:
        return CopyFormat(name, _BOOLEANS[options.get("header", "off")], delimiter, null, quote, escape)
    raise PostgresError(INVALID_PARAMETER_VALUE, problem)


class CopyWriter:
    """Encodes one COPY. Each row is one message, and drivers expect the binary header in the first row's."""

    def __init__(self, form: CopyFormat) -> None:
        self._form = form
        self.is_binary = form.name == "binary"
        self._prefix = _SIGNATURE if self.is_binary else b""
        special = form.quote + b"\r\n" if form.name == "csv" else b"\\" + b"".join(_ESCAPES)
        self._special = re.compile(b"[%b]" % re.escape(form.delimiter + special))
        self._quoted = re.compile(b"[%b]" % re.escape(form.quote + form.escape))

    def begin(self, columns: Sequence[Column]) -> bytes:
        formats = UINT16.pack(len(columns)) + UINT16.pack(self.is_binary) * len(columns)
        header = self.row([column.name.encode() for column in columns]) if self._form.has_header else b""
        return message(b"H", bytes([self.is_binary]) + formats) + header

    def row(self, values: Sequence[bytes | None]) -> bytes:
        if self.is_binary:
            prefix, self._prefix = self._prefix, b""
            return message(b"d", prefix + UINT16.pack(len(values)) + b"".join(map(sized, values)))
        cells = (self._form.null if one is None else self._cell(one, len(values) == 1) for one in values)
        return message(b"d", self._form.delimiter.join(cells) + b"\n")

    def end(self) -> bytes:
        return (message(b"d", self._prefix + _TRAILER) if self.is_binary else b"") + message(b"c")

    def _cell(self, value: bytes, is_alone: bool) -> bytes:
        form = self._form
        if form.name == "text":
            return self._special.sub(lambda found: b"\\" + _ESCAPES.get(found[0], found[0]), value)
        if value == form.null or self._special.search(value) or (is_alone and value == b"\\."):
            return form.quote + self._quoted.sub(lambda found: form.escape + found[0], value) + form.quote
        return value
