# etcray: pure
"""Which pages may ask: a browser runs those of any site, also beside a gateway on the reader's own machine.

A browser says of each call of a page, and of each WebSocket, which origin the page has. Programs say
nothing, and are not concerned. Pages of this gateway's own site may ask, and those of the list that
`--cors` has: at first the same machine and private networks. Others are strangers: whoever opens one of
them did not mean to give it his keys.

A name is public if it looks like one: nobody is asked for its address. What is left to the browser is a
stranger who gives his own name the address of this machine ("DNS rebinding").
"""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from etcray.gateway.http.messages import Headers, HttpResponse

PRIVATE: Final = "private"
"""In a list of origins: the same machine, and private networks."""
ANY: Final = "*"

_OWN_SITES: Final = (b"same-origin", b"same-site")
_PRIVATE_NAMES: Final = (
    *(".localhost", ".local", ".internal", ".lan", ".home", ".home.arpa", ".intranet", ".corp", ".private"),
    ".test",
)
_EXTENSIONS: Final = ("chrome-extension", "moz-extension", "safari-web-extension", "vscode-webview")
"""The reader has installed them."""


class Origins:
    """Those that may ask."""

    def __init__(self, allowed: str = PRIVATE) -> None:
        """With commas: each an origin as browsers write it, PRIVATE or ANY."""
        self._allowed = frozenset(allowed.lower().split(","))

    def refusal(self, headers: Headers) -> HttpResponse | None:
        """None if whoever sends this may."""
        sent = headers.get("origin")
        if sent is None or headers.get("sec-fetch-site") in _OWN_SITES:
            return None
        origin = sent.decode("latin-1").lower()
        host = (headers.get("host") or headers.get(":authority") or b"").decode("latin-1").lower()
        if self._may(origin, host):
            return None
        text = (
            f"requests from the origin {origin} are not allowed; allow them with `etcray up --cors "
            f"private,{origin}`\n"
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
        except ValueError:  # no address at all
            return False
        return PRIVATE in self._allowed and (site.scheme in _EXTENSIONS or _is_private(name))


def is_origin(text: str) -> bool:
    """Whether it can stand in a list of origins."""
    return text in (PRIVATE, ANY) or re.fullmatch(r"[a-z][a-z0-9+.-]*://[^/\s?#@]+", text.lower()) is not None


def _is_private(name: str) -> bool:
    try:
        return not ip_address(name).is_global
    except ValueError:
        return bool(name) and ("." not in name or name.endswith(_PRIVATE_NAMES))
