"""Routes the HTTP requests that are not gRPC.

Browsers and proxies act on a status by themselves, so etcray's own routes keep these rules. No answer has
status 408, which browsers repeat without end. 503 and 504, which proxies may repeat, mean that nothing was
changed. A 401 has no `WWW-Authenticate`, which would open the browser's login prompt. No answer may be
cached, except the console's files.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

import msgspec

from etcray.gateway.addon_interfaces import FindPage
from etcray.gateway.grpc.router import PlainHandler
from etcray.gateway.http.messages import HttpRequest, HttpResponse, error_response, text_response
from etcray.gateway.json.gateway import HTTP_STATUSES
from etcray_storage.errors import EtcdError

_JSON_API: Final = ("/v3/", "/v3beta/")
_OWN: Final = ("/cluster", "/kubernetes", "/sql", "/tree", "/watchers")
"""Prefixes of the paths that etcd does not have."""
_MONITORING: Final = ("/metrics", "/health", "/livez", "/readyz")


class HttpRoutes:
    """The route table. An `EtcdError` from a handler becomes an error response."""

    json_api: PlainHandler
    """The handler of the JSON API. It must be set before the first request."""

    def __init__(self, find_page: FindPage | None = None, *, only_added: bool = False) -> None:
        """With `only_added`, the JSON API is not served."""
        self._find_page = find_page
        self._only_added = only_added
        self._handlers: dict[str, tuple[str, PlainHandler]] = {}
        self.request_count = 0
        """Excludes scrapes and health checks, which must not keep an idle machine from being scaled down."""

    def add(self, methods: str, path: str, handler: PlainHandler) -> None:
        """`methods` is a comma-separated list. A path that ends with a slash matches all paths below it."""
        self._handlers[path] = methods, handler

    async def handle(self, request: HttpRequest) -> HttpResponse:
        """Dispatch a request. OPTIONS needs only the CORS headers that every response has."""
        request.peer.is_monitor = request.target.startswith(_MONITORING)
        self.request_count += not request.peer.is_monitor
        if request.method == "OPTIONS":
            return HttpResponse(200, "", b"")
        if request.target.startswith(_JSON_API) and not self._only_added:
            return await self.json_api(request)
        response = await self._answer(request)
        if any(name == "cache-control" for name, _ in response.headers):
            return response
        return msgspec.structs.replace(response, headers=(*response.headers, ("cache-control", "no-store")))

    async def _answer(self, request: HttpRequest) -> HttpResponse:
        path = urlsplit(request.target).path
        found = self._handlers.get(path) or self._handlers.get(path[: path.find("/", 1) + 1])
        if found is None:
            page = None if self._find_page is None else self._find_page(request)
            return page or _refusal(path, 404, "404 page not found")
        methods, handler = found
        if request.method not in methods.split(", "):
            return _refusal(path, 405, "Method Not Allowed", methods)
        try:
            return await handler(request)
        except EtcdError as error:
            return error_response(HTTP_STATUSES[error.code], error.code.name.lower(), error.message)


def _refusal(path: str, status: int, text: str, allow: str = "") -> HttpResponse:
    """Return an error as JSON on etcray's own paths, and as plain text, like etcd, on the others."""
    if path.startswith(_OWN):
        return error_response(status, "invalid", text, allow)
    return text_response(status, text, allow)
