# etcray: compiled
"""The beginning of an HTTP/2 request, and what makes one malformed (RFC 9113, section 8)."""

from __future__ import annotations

from typing import Final, final

from etcray.protocol.header_compression import Fields

_OF_CONNECTIONS: Final = frozenset(
    ("connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade")
)
"""Connection-specific fields of HTTP/1.1, which make an HTTP/2 request malformed."""
_TIMEOUT: Final = "grpc-timeout"
CACHED_HEADS_MAX: Final = 32
"""The most heads with a timeout that one connection caches."""
CACHED_HEAD_BYTES_MAX: Final = 4096
"""Larger heads are not cached."""


@final
class HeaderFields:
    """The header fields of a request; names are lower-case."""

    __slots__ = ("_fields",)

    def __init__(self, fields: Fields) -> None:
        self._fields = fields

    def get(self, name: str) -> bytes | None:
        """Return the first value with this name."""
        for known, value in self._fields:
            if known == name:
                return value
        return None

    def items(self) -> Fields:
        return self._fields


@final
class RequestHead:
    """The parsed header fields of a request. Requests with the same fields may share one."""

    __slots__ = ("body_bytes", "headers", "method", "note", "path", "timeout")

    def __init__(
        self, method: str, path: str, headers: HeaderFields, body_bytes: int, timeout: bytes | None
    ) -> None:
        self.method = method
        self.path = path
        self.headers = headers
        self.body_bytes = body_bytes
        """The content-length; -1 if there is none."""
        self.timeout = timeout
        """The value of `grpc-timeout`. If `note` is set, `headers` may have that of an earlier request."""
        self.note: object = None
        """The application's cached routing for requests with this head, whatever their timeout."""


@final
class HeadCache:
    """Caches the heads of one connection that differ only in `grpc-timeout`, which changes with every call.
    They are parsed once, and share their note.
    """

    __slots__ = ("_known",)

    def __init__(self) -> None:
        self._known: dict[tuple[object, ...], RequestHead] = {}

    def read(self, fields: Fields, size: int) -> RequestHead | None:
        """Parse like `read_head`, using the cache. `size` is the size of the fields in bytes."""
        place = len(fields) - 1
        while place >= 0 and fields[place][0] != _TIMEOUT:
            place -= 1
        if place < 0 or size > CACHED_HEAD_BYTES_MAX:
            return read_head(fields)
        others: list[object] = [*fields]
        others[place] = None
        alike = tuple(others)
        timeout = fields[place][1]
        known = self._known.get(alike)
        if known is not None and known.note is not None:
            same = RequestHead(known.method, known.path, known.headers, known.body_bytes, timeout)
            same.note = known.note
            return same
        head = read_head(fields)
        if head is not None:
            if len(self._known) >= CACHED_HEADS_MAX:
                self._known.clear()
            self._known[alike] = head
        return head


def read_head(fields: Fields) -> RequestHead | None:
    """Parse and validate the fields. Returns None if the request is malformed."""
    special: dict[str, bytes] = {}
    others: Fields = []
    body_bytes = -1
    timeout: bytes | None = None
    for name, value in fields:
        if name.startswith(":"):
            if others or name in special:
                return None
            special[name] = value
            continue
        if not name or name in _OF_CONNECTIONS or (name == "te" and value != b"trailers"):
            return None
        if name == "content-length":
            if not value.isdigit() or body_bytes >= 0 or len(value) > 18:
                return None
            body_bytes = int(value)
        elif name == _TIMEOUT:
            timeout = value
        others.append((name, value))
    method, path = special.pop(":method", b""), special.pop(":path", b"")
    scheme = special.pop(":scheme", b"")
    special.pop(":authority", None)
    if special or not method or not scheme or not path.isascii() or path[:1] not in (b"/", b"*"):
        return None
    return RequestHead(
        method.decode("latin-1"), path.decode("latin-1"), HeaderFields(others), body_bytes, timeout
    )


def is_trailers(fields: Fields) -> bool:
    """Whether these fields are valid as trailers."""
    return all(name and not name.startswith(":") for name, _ in fields)
