# etcray: pure, compiled
"""HPACK (RFC 7541) for the gateway and the client.

Only the tables come from the `hpack` library. Its codec logs every field, also a token, and takes the lock of
`logging`, which a thread that a signal handler has suspended may hold.

Each direction has a dynamic table that both ends keep in step. So every block must be decoded, in order, even
if its stream is ignored.

A block of only table references keeps its meaning until the table changes. `is_steady` marks such a block, so
that a connection can cache it. Most clients send all requests but the first that way.
"""

from __future__ import annotations

from typing import Final, final

from hpack import huffman_table
from hpack.table import HeaderTable
from librt.strings import BytesWriter
from mypy_extensions import i64

Fields = list[tuple[str, bytes]]

TABLE_BYTES_MAX: Final = 4096
"""The size of each dynamic table: HPACK's default, which is never raised."""
LIST_BYTES_MAX: Final = 64 * 1024
"""The size of all fields of one block, as HPACK counts it; some tokens are long. etcd allows 16 MiB, which
a client could tie up for each of its streams.
"""
_FIELD_BYTES: Final = 32
"""HPACK's overhead for each field."""
_NUMBER_BITS_MAX: Final = 28
_STATIC: Final = [(name.decode(), value) for name, value in HeaderTable.STATIC_TABLE]
_STATIC_COUNT: Final = 61
_STATIC_INDEXES: Final = {field: index for index, field in enumerate(_STATIC, 1)}
_HUFFMAN: Final = bytes(number for step in huffman_table.HUFFMAN_TABLE for number in step)
"""For each state and the next four bits: the next state, flags, and a symbol."""
_MAY_END: Final[i64] = huffman_table.HUFFMAN_COMPLETE
_HAS_SYMBOL: Final[i64] = huffman_table.HUFFMAN_EMIT_SYMBOL
_IS_WRONG: Final[i64] = huffman_table.HUFFMAN_FAIL


class HeaderError(Exception):
    """A header block is invalid, which makes all later blocks of the connection undecodable."""


@final
class HeaderDecoder:
    __slots__ = ("_bytes", "_bytes_max", "_table", "is_steady", "list_bytes")

    def __init__(self) -> None:
        self._table: Fields = []
        """HPACK's dynamic table, newest entry first."""
        self._bytes: i64 = 0
        self._bytes_max: i64 = TABLE_BYTES_MAX
        self.is_steady = False
        """Whether the last block had only indexed fields."""
        self.list_bytes: i64 = 0
        """The size of the last block's fields, as HPACK counts it."""

    @property
    def is_too_large(self) -> bool:
        """Whether the last block exceeded the limit. The excess fields were dropped."""
        return self.list_bytes > LIST_BYTES_MAX

    def decode(self, block: bytes) -> Fields:
        """Decode one block. A field that HTTP/2 forbids gets an empty name. Raises `HeaderError`."""
        fields: Fields = []
        at: i64 = 0
        size: i64 = 0
        self.is_steady = True
        while at < len(block):
            first: i64 = block[at]
            if first >= 0x80:
                index, at = _number(block, at, 0x7F)
                name, value = self._field(index)
            elif first >= 0x40 or first < 0x20:
                self.is_steady = False
                is_kept = first >= 0x40
                index, at = _number(block, at, 0x3F if is_kept else 0x0F)
                if index:
                    name = self._field(index)[0]
                else:
                    text, at = _text(block, at)
                    name = text.decode("latin-1")
                value, at = _text(block, at)
                if name != name.lower() or b"\n" in value or b"\r" in value or b"\0" in value:
                    name, value = "", name.encode("latin-1") + value
                if is_kept:
                    self._add(name, value)
            else:
                self.is_steady = False
                index, at = _number(block, at, 0x1F)
                if index > TABLE_BYTES_MAX or fields:
                    raise HeaderError("invalid header table size update")
                self._bytes_max = index
                self._shrink()
                continue
            size += len(name) + len(value) + _FIELD_BYTES
            if size <= LIST_BYTES_MAX:
                fields.append((name, value))
        self.list_bytes = size
        return fields

    def _field(self, index: i64) -> tuple[str, bytes]:
        if index == 0 or index > _STATIC_COUNT + len(self._table):
            raise HeaderError(f"invalid header field index {index}")
        return _STATIC[index - 1] if index <= _STATIC_COUNT else self._table[index - _STATIC_COUNT - 1]

    def _add(self, name: str, value: bytes) -> None:
        self._table.insert(0, (name, value))
        self._bytes += len(name) + len(value) + _FIELD_BYTES
        self._shrink()

    def _shrink(self) -> None:
        while self._bytes > self._bytes_max:
            name, value = self._table.pop()
            self._bytes -= len(name) + len(value) + _FIELD_BYTES


def _number(block: bytes, at: i64, mask: i64) -> tuple[i64, i64]:
    """Decode an integer that starts in the masked bits at `at`. Returns it and the next offset."""
    number: i64 = block[at] & mask
    at += 1
    if number < mask:
        return number, at
    shift: i64 = 0
    while at < len(block) and shift <= _NUMBER_BITS_MAX:
        byte: i64 = block[at]
        at += 1
        number += (byte & 0x7F) << shift
        if byte < 0x80:
            return number, at
        shift += 7
    raise HeaderError("truncated integer")


def _text(block: bytes, at: i64) -> tuple[bytes, i64]:
    if at >= len(block):
        raise HeaderError("truncated header field")
    is_compressed = block[at] >= 0x80
    size, start = _number(block, at, 0x7F)
    end = start + size
    if end > len(block):
        raise HeaderError("truncated string")
    return _expanded(block, start, end) if is_compressed else block[start:end], end


def _expanded(block: bytes, start: i64, end: i64) -> bytes:
    """Decode a Huffman string with the library's table. The library's own loop is interpreted, and most calls
    of Go clients have such a string.
    """
    text = BytesWriter()
    state: i64 = 0
    flags: i64 = _MAY_END
    for half in range(2 * start, 2 * end):
        byte: i64 = block[half >> 1]
        step: i64 = 3 * (state << 4 | (byte & 0x0F if half & 1 else byte >> 4))
        state, flags = _HUFFMAN[step], _HUFFMAN[step + 1]
        if flags & _IS_WRONG:
            raise HeaderError("invalid Huffman code")
        if flags & _HAS_SYMBOL:
            text.append(_HUFFMAN[step + 2])
    if not flags & _MAY_END:
        raise HeaderError("a Huffman string ends inside a symbol")
    return text.getvalue()


@final
class RequestEncoder:
    """Keeps every field that fits in the server's table, so that a repeated request is a steady block."""

    __slots__ = ("_bytes", "_bytes_max", "_change", "_table", "is_steady")

    def __init__(self) -> None:
        self._table: Fields = []
        """HPACK's dynamic table, newest entry first."""
        self._bytes = 0
        self._bytes_max = TABLE_BYTES_MAX
        self._change = b""
        """The table size update with which the next block must start."""
        self.is_steady = False
        """Whether the last block had only indexed fields."""

    def set_table_bytes(self, requested: int) -> None:
        """Apply the server's table size, and empty the table."""
        size = min(requested, TABLE_BYTES_MAX)
        if size != self._bytes_max:
            self._table, self._bytes, self._bytes_max = [], 0, size
            self._change = _emptied_table(size)

    def encode(self, fields: list[tuple[str, str]]) -> bytes:
        parts, self.is_steady = [self._change], not self._change
        self._change = b""
        for name, text in fields:
            field = name, text.encode()
            index = _STATIC_INDEXES.get(field, 0)
            if not index and field in self._table:
                index = _STATIC_COUNT + 1 + self._table.index(field)
            if index:
                parts.append(_encoded_number(index, 0x7F, 0x80))
            else:
                self.is_steady = False
                kind = b"\x40" if self._keep(field) else b"\x00"
                parts.append(kind + _encoded_text(name) + _encoded_bytes(field[1]))
        return b"".join(parts)

    def _keep(self, field: tuple[str, bytes]) -> bool:
        """False if the field is larger than the table."""
        if _table_bytes(field) > self._bytes_max:
            return False
        self._table.insert(0, field)
        self._bytes += _table_bytes(field)
        while self._bytes > self._bytes_max:
            self._bytes -= _table_bytes(self._table.pop())
        return True


@final
class ResponseEncoder:
    """Encodes the header fields of responses. gRPC's content type and success status are in nearly all, so
    they are kept in the client's table. All other fields are literals.
    """

    __slots__ = ("_bytes_max", "_change", "_status", "_type")

    def __init__(self) -> None:
        self._bytes_max = TABLE_BYTES_MAX
        self._change = b""
        """The table size update with which the next block must start."""
        self._type = 0
        """The index of this field in the table, where the newest is 62; 0 if it is absent."""
        self._status = 0

    def set_table_bytes(self, requested: int) -> None:
        """Apply the client's table size. The table is emptied first, so that both ends agree on its
        content.
        """
        size = min(requested, TABLE_BYTES_MAX)
        if size != self._bytes_max:
            self._bytes_max = size
            self._change = _emptied_table(size)
            self._type = self._status = 0

    def grpc_head(self) -> bytes:
        """Status 200 and the content type of gRPC."""
        if self._type and not self._change:
            return b"\x88\xbf" if self._type > self._status > 0 else bytes((0x88, 0x80 | self._type))
        return self._begin() + b"\x88" + self._kept_type()

    def grpc_success(self) -> bytes:
        """The trailers of a call that succeeded."""
        if self._status and not self._change:
            return b"\xbe" if self._status == _STATIC_COUNT + 1 else bytes((0x80 | self._status,))
        return self._begin() + self._kept_status()

    def _kept_type(self) -> bytes:
        if self._bytes_max < _KEPT_BYTES:
            return b"\x0f\x10\x10application/grpc"
        self._type = _STATIC_COUNT + 1
        if self._status:
            self._status += 1
        return b"\x5f\x10application/grpc"

    def _kept_status(self) -> bytes:
        if self._bytes_max < _KEPT_BYTES:
            return b"\x00\x0bgrpc-status\x010"
        self._status = _STATIC_COUNT + 1
        if self._type:
            self._type += 1
        return b"\x40\x0bgrpc-status\x010"

    def encode(self, fields: list[tuple[str, str]], status: int = 0) -> bytes:
        """Encode any fields, after `:status` unless `status` is 0."""
        parts = [self._begin()]
        if status == 200:
            parts.append(b"\x88")
        elif status:
            parts.append(b"\x08" + _encoded_text(str(status)))
        for name, value in fields:
            parts.append(b"\x00" + _encoded_text(name) + _encoded_text(value))
        return b"".join(parts)

    def _begin(self) -> bytes:
        change, self._change = self._change, b""
        return change


_KEPT_BYTES: Final = 2 * _FIELD_BYTES + len("content-typeapplication/grpcgrpc-status0")


def _table_bytes(field: tuple[str, bytes]) -> int:
    return len(field[0]) + len(field[1]) + _FIELD_BYTES


def _emptied_table(size: int) -> bytes:
    """Two table size updates: to 0, and to `size`."""
    return b"\x20" + _encoded_number(size, 0x1F, 0x20)


def _encoded_number(number: int, mask: int, first: int) -> bytes:
    """Encode an HPACK integer. `mask` selects its bits in the first byte, and `first` has the other bits."""
    if number < mask:
        return bytes((first | number,))
    encoded = bytearray((first | mask,))
    number -= mask
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def _encoded_text(text: str) -> bytes:
    return _encoded_bytes(text.encode("latin-1"))


def _encoded_bytes(data: bytes) -> bytes:
    return _encoded_number(len(data), 0x7F, 0) + data
