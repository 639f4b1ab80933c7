"""GET / and /console/...: the files of the console, with the headers that keep other sites out."""

from __future__ import annotations

import hashlib
from functools import cache
from pathlib import Path
from typing import Final

from etcray.gateway.http.messages import HttpRequest, HttpResponse, text_response

PATH: Final = "/console/"
_FILES: Final = Path(__file__).parent / "static"
_TYPES: Final = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
_POLICY: Final = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "img-src 'self' data: blob:",
        "connect-src 'self'",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
    )
)
"""Scripts, styles and data may come only from this origin, and text cannot become markup."""
_GUARDS: Final = (
    ("content-security-policy", _POLICY),
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-cache"),  # cached, but revalidated
)


@cache
def _files() -> dict[str, Path]:
    """Return the console's files by URL path. No other file can be requested."""
    found = {PATH + path.relative_to(_FILES).as_posix(): path for path in _FILES.rglob("*.*")}
    return {"/": _FILES / "index.html", **found}


def find_page(request: HttpRequest) -> HttpResponse | None:
    """Return the requested file, or None if the console has no such file."""
    path = _files().get(request.target.partition("?")[0])
    if path is None:
        return None
    if request.method not in ("GET", "HEAD"):
        return text_response(405, "Method Not Allowed", allow="GET, HEAD")
    content = path.read_bytes()
    tag = f'"{hashlib.blake2b(content, digest_size=12).hexdigest()}"'
    headers = (("etag", tag), *_GUARDS)
    if request.headers.get("if-none-match") == tag.encode():
        return HttpResponse(304, "", b"", headers=headers, is_shared=False)
    return HttpResponse(200, _TYPES[path.suffix], content, headers=headers, is_shared=False)
