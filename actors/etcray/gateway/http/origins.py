# etcray: pure
"""Restricts which web pages may call a gateway. Any site's page can send requests to the user's own machine.

A browser sends the page's origin with each request and WebSocket. Other clients send none, and are
unaffected. The gateway's own site is allowed, and so are the origins in `--cors`: by default the browser's
own machine. Other sites are refused, so that opening a page does not expose the keys.

A host name is classified by its form, without a DNS lookup. Defence against DNS rebinding is left to the
browser.
"""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from etcray.gateway.http.messages import Headers, HttpResponse
from etcray.support.shell import shell_word

LOCAL: Final = "local"
"""In a list of origins, this word stands for the browser's own machine and its extensions."""
PRIVATE: Final = "private"
"""In a list of origins, this word stands for `LOCAL` and private networks."""
ANY: Final = "*"

_OWN_SITES: Final = (b"same-origin", b"same-site")
_PRIVATE_NAMES: Final = (
    *(".localhost", ".local", ".internal", ".lan", ".home", ".home.arpa", ".intranet", ".corp", ".private"),
    ".test",
)
_EXTENSIONS: Final = ("chrome-extension", "moz-extension", "safari-web-extension", "vscode-webview")
"""The schemes of browser and editor extensions, which the user has installed."""


class Origins:
    def __init__(self, allowed: str = LOCAL) -> None:
        """`allowed`: a comma-separated list of origins as browsers write them, LOCAL, PRIVATE or ANY."""
        self._allowed = frozenset(allowed.lower().split(","))

    def refusal(self, headers: Headers) -> HttpResponse | None:
        """Return the response for a forbidden origin, or None if the request is allowed."""
        sent = headers.get("origin")
        if sent is None or headers.get("sec-fetch-site") in _OWN_SITES:
            return None
        origin = sent.decode("latin-1").lower()
        host = (headers.get("host") or headers.get(":authority") or b"").decode("latin-1").lower()
        if self._may(origin, host):
            return None
        text = (
            f"requests from the origin {origin} are not allowed; allow them with `etcray up --cors "
            f"{shell_word(f'{LOCAL},{origin}')}`\n"
        )
        return HttpResponse(403, "text/plain; charset=utf-8", text.encode(), is_shared=False)

    def _may(self, origin: str, host: str) -> bool:
        if ANY in self._allowed or origin in self._allowed:
            return True
        try:
            site = urlsplit(origin)
            name = site.hostname or ""
            if name and name == urlsplit(f"//{host}").hostname:
                return True
        except ValueError:  # not a valid URL
            return False
        if site.scheme in _EXTENSIONS or _is_local(name):
            return LOCAL in self._allowed or PRIVATE in self._allowed
        return PRIVATE in self._allowed and _is_private(name)


def is_origin(text: str) -> bool:
    """Whether the text is valid in a list of origins."""
    return (
        text in (LOCAL, PRIVATE, ANY)
        or re.fullmatch(r"[a-z][a-z0-9+.-]*://[^/\s?#@]+", text.lower()) is not None
    )


def _is_local(name: str) -> bool:
    try:
        return ip_address(name).is_loopback
    except ValueError:
        return name == "localhost" or name.endswith(".localhost")


def _is_private(name: str) -> bool:
    try:
        return not ip_address(name).is_global
    except ValueError:
        return bool(name) and ("." not in name or name.endswith(_PRIVATE_NAMES))
