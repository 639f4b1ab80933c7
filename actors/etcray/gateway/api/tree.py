"""POST /tree: one level of the key hierarchy, with the number and size of the keys below each child.

etcd's API has no such call: a client would have to read all keys to show ten folders.
"""

from __future__ import annotations

import time
from typing import Annotated, Final

import msgspec

from etcray.gateway.audit import Answered, Listener
from etcray.gateway.http.messages import JSON, HttpRequest, HttpResponse, error_response
from etcray.gateway.services.context import ANYBODY, ServiceContext
from etcray.support.documents import decode_json
from etcray_storage.errors import Code, EtcdError
from etcray_storage.mvcc.memory.children import end_of_prefix
from etcray_storage.protocol.commands import By, Level, ReadKind, decode_children, encode_level

PATH: Final = "/tree"
CHILDREN_MAX: Final = 1_000
"""The most children in one response."""


class _Question(msgspec.Struct, forbid_unknown_fields=True):
    """The request body. Bytes are base64, as in the rest of the API."""

    prefix: bytes = b""
    delimiter: Annotated[bytes, msgspec.Meta(min_length=1)] = b"/"
    start: bytes = b""
    limit: Annotated[int, msgspec.Meta(ge=1, le=CHILDREN_MAX)] = CHILDREN_MAX


class _Range(msgspec.Struct):
    """A key range in the form of etcd's requests."""

    key: bytes
    range_end: bytes


class _Answer(msgspec.Struct):
    revision: int
    keys: int
    children: list[dict[str, object]]
    next: bytes
    ranges: list[_Range]
    """The ranges to watch for changes at this level."""


class TreeApi:
    """Serves /tree with a linearizable read, limited to the keys that the user may read."""

    def __init__(self, context: ServiceContext, listener: Listener | None) -> None:
        """`listener`: audits every well-formed request."""
        self._context = context
        self._listener = listener

    async def handle(self, request: HttpRequest) -> HttpResponse:
        try:
            question = decode_json(request.body or b"{}", _Question)
        except msgspec.DecodeError as error:
            return error_response(400, "invalid", f"invalid request: {error}")
        began_at, by, code, sent = time.monotonic(), None, Code.CANCELED, b""
        try:
            by = await self._context.caller_of(request)
            sent = await self._find(question, by)
            code = Code.OK
            return HttpResponse(200, JSON, sent)
        except EtcdError as error:
            code = error.code
            raise
        finally:
            if self._listener is not None:
                user = "" if by is None else by[0]
                keys = question.prefix, end_of_prefix(question.prefix) or b"\0"
                took = round((time.monotonic() - began_at) * 1e6)
                sizes = len(request.body), len(sent)
                self._listener(Answered(user, request.peer.address, PATH, *keys, *sizes, took, code))

    async def _find(self, question: _Question, by: By | None) -> bytes:
        level = encode_level(Level(question.prefix, question.delimiter, question.start, question.limit))
        read = self._context.dispatcher.read
        reply = await read(ReadKind.CHILDREN, level, by or ANYBODY, serializable=False)
        found = decode_children(reply.body)
        children = [msgspec.structs.asdict(child) for child in found.children]
        ranges = [_Range(start or b"\0", end or b"\0") for start, end in found.intervals]
        return msgspec.json.encode(_Answer(reply.revision, found.keys, children, found.next, ranges))
