# etcray: pure, compiled
"""The client at the other end of a connection."""

from __future__ import annotations

from typing import final


@final
class Peer:
    """The facts about a client that its connection reveals."""

    __slots__ = ("address", "common_name", "is_known", "is_monitor")

    def __init__(self, address: str = "", common_name: str = "") -> None:
        self.address = address
        """The client's address, without the port."""
        self.common_name = common_name
        """The common name in the client's certificate; empty if there is none."""
        self.is_known = bool(common_name)
        """The client has authenticated."""
        self.is_monitor = False
        """Whether the client's last plain request was a scrape or a health check."""
