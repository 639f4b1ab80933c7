"""POST /kubernetes/decode and POST /diff, for values that the caller sends. They work without the history."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Annotated, Final

import msgspec

from etcray.gateway.http.messages import JSON, HttpRequest, HttpResponse, error_response
from etcray.gateway.routes import HttpRoutes
from etcray.gateway.services.context import ServiceContext
from etcray.support.documents import decode_json
from etcray_storage.kubernetes import object_json
from etcray_storage.protocol.commands import Right
from etcray_storage.protocol.limits import MIB
from etcray_storage.query.changes.field_changes import side_by_side

BODY_BYTES_MAX: Final = 3 * MIB
REQUESTS_MAX: Final = 16
"""The most requests that one gateway holds. It answers one at a time, because that needs the GIL."""


class _Decode(msgspec.Struct, forbid_unknown_fields=True):
    value: bytes
    revision: Annotated[int, msgspec.Meta(ge=0)] = 0

    def answer(self) -> bytes:
        return (object_json(self.value, self.revision) or "null").encode()


class _Diff(msgspec.Struct, forbid_unknown_fields=True):
    old: str
    new: str

    def answer(self) -> bytes:
        return msgspec.json.encode({"rows": side_by_side(self.old, self.new)})


class ValuesApi:
    """With authentication enabled, the caller must be a user."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._turn = asyncio.Lock()
        self._held = 0

    def add_to(self, routes: HttpRoutes) -> None:
        routes.add("POST", "/kubernetes/decode", partial(self._handle, _Decode))
        routes.add("POST", "/diff", partial(self._handle, _Diff))

    async def _handle(self, kind: type[_Decode | _Diff], request: HttpRequest) -> HttpResponse:
        await self._context.may(await self._context.caller_of(request), Right.SIGNED_IN)
        if request.too_large or len(request.body) > BODY_BYTES_MAX:
            return error_response(413, "invalid", f"a request may have at most {BODY_BYTES_MAX} bytes")
        try:
            question: _Decode | _Diff = decode_json(request.body, kind)
        except msgspec.DecodeError as error:
            return error_response(400, "invalid", f"invalid request: {error}")
        if self._held >= REQUESTS_MAX:
            return error_response(
                429, "busy", f"{REQUESTS_MAX} values are being decoded or compared: retry later"
            )
        self._held += 1
        try:
            async with self._turn:
                found = await asyncio.to_thread(question.answer)
        finally:
            self._held -= 1
        return HttpResponse(200, JSON, found)
