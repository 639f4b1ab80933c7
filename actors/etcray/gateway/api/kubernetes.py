"""POST /kubernetes/decode: a stored Kubernetes protobuf as JSON. Unlike SQL, it works without the history."""

from __future__ import annotations

import asyncio
from typing import Annotated, Final

import msgspec

from etcray.gateway.http.messages import JSON, HttpRequest, HttpResponse, error_response
from etcray.gateway.services.context import ServiceContext
from etcray.support.documents import decode_json
from etcray_storage.commands import Right
from etcray_storage.kubernetes import object_json
from etcray_storage.limits import MIB

BODY_BYTES_MAX: Final = 3 * MIB
DECODINGS_MAX: Final = 16
"""The most requests that one gateway holds. It decodes one at a time, because that needs the GIL."""


class _Question(msgspec.Struct, forbid_unknown_fields=True):
    value: bytes
    revision: Annotated[int, msgspec.Meta(ge=0)] = 0


class KubernetesApi:
    """Decodes Kubernetes objects. With authentication enabled, the caller must be a user."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._turn = asyncio.Lock()
        self._held = 0

    async def handle(self, request: HttpRequest) -> HttpResponse:
        await self._context.may(await self._context.caller_of(request), Right.SIGNED_IN)
        if request.too_large or len(request.body) > BODY_BYTES_MAX:
            return error_response(413, "invalid", f"a request may have at most {BODY_BYTES_MAX} bytes")
        try:
            question = decode_json(request.body, _Question)
        except msgspec.DecodeError as error:
            return error_response(400, "invalid", f"invalid request: {error}")
        if self._held >= DECODINGS_MAX:
            return error_response(429, "busy", f"{DECODINGS_MAX} values are being decoded: retry later")
        self._held += 1
        try:
            async with self._turn:
                found = await asyncio.to_thread(object_json, question.value, question.revision)
        finally:
            self._held -= 1
        return HttpResponse(200, JSON, (found or "null").encode())
