"""The history's ways to the members; see `etcray.transport`."""

from __future__ import annotations

from etcray.transport.link import Kind, Link


class BlockingStreamChannel:
    """Calls one member."""

    def __init__(self, link: Link) -> None:
        self._link = link

    def history_rows(self, request: bytes, timeout_seconds: float) -> bytes:
        return self._link.call(Kind.HISTORY_ROWS, request, timeout_seconds)

    def read(self, request: bytes, timeout_seconds: float) -> bytes:
        return self._link.call(Kind.READ, request, timeout_seconds)
