# etcray: pure, compiled
"""Who is at the other end of a connection."""

from __future__ import annotations

from typing import final


@final
class Peer:
    """As far as the connection itself tells."""

    __slots__ = ("address", "common_name", "is_known", "is_monitor")

    def __init__(self, address: str = "", common_name: str = "") -> None:
        self.address = address
        """Without the port."""
        self.common_name = common_name
        """Of the certificate that was shown. Empty: there was none, or it has no such name."""
        self.is_known = bool(common_name)
        """The client has authenticated."""
        self.is_monitor = False
        """Its last plain request was a scrape or a health check."""
