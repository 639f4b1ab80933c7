"""The plain HTTP paths beside gRPC, and what they have in common."""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

from etcray.gateway.console.pages import find_page
from etcray.gateway.grpc.router import PlainHandler
from etcray.gateway.http.messages import HttpRequest, HttpResponse, error_response, text_response
from etcray.gateway.json.gateway import HTTP_STATUSES
from etcray_storage.errors import EtcdError

_JSON_API: Final = ("/v3/", "/v3beta/")
_OWN: Final = ("/cluster", "/sql", "/tree", "/watchers")
"""Prefixes of the paths that etcd does not have."""
_MONITORING: Final = ("/metrics", "/health", "/livez", "/readyz")


class HttpRoutes:
    """An `EtcdError` of a handler becomes its response."""

    json_api: PlainHandler
    """Set it before the first request."""

    def __init__(self, *, only_added: bool = False) -> None:
        """`only_added`: without the JSON API and the console."""
        self._only_added = only_added
        self._handlers: dict[str, tuple[str, PlainHandler]] = {}
        self.request_count = 0
        """Without scrapes and health checks, which must not keep an idle machine from being scaled away."""

    def add(self, methods: str, path: str, handler: PlainHandler) -> None:
        """Methods have commas between them. A path that ends with a slash stands for all below it."""
        self._handlers[path] = methods, handler

    async def handle(self, request: HttpRequest) -> HttpResponse:
        """OPTIONS gets its answer from the headers that every response has."""
        request.peer.is_monitor = request.target.startswith(_MONITORING)
        self.request_count += not request.peer.is_monitor
        if request.method == "OPTIONS":
            return HttpResponse(200, "", b"")
        if request.target.startswith(_JSON_API) and not self._only_added:
            return await self.json_api(request)
        path = urlsplit(request.target).path
        found = self._handlers.get(path) or self._handlers.get(path[: path.find("/", 1) + 1])
        if found is None:
            page = None if self._only_added else find_page(request)
            return page or _refusal(path, 404, "404 page not found")
        methods, handler = found
        if request.method not in methods.split(", "):
            return _refusal(path, 405, "Method Not Allowed", methods)
        try:
            return await handler(request)
        except EtcdError as error:
            return error_response(HTTP_STATUSES[error.code], error.code.name.lower(), error.message)


def _refusal(path: str, status: int, text: str, allow: str = "") -> HttpResponse:
    """In etcd's own form where etcd has the path, too."""
    if path.startswith(_OWN):
        return error_response(status, "invalid", text, allow)
    return text_response(status, text, allow)
