"""Closes a connection whose client may still be sending.

Closing a socket with unread input resets the connection, and the reset discards the error response that the
client has not read yet. So the sending half is shut down after the response, and input is read and dropped
until the client closes its half.
"""

from __future__ import annotations

from etcray.gateway.http.messages import Socket
from etcray_storage.protocol import limits


class LingeringClose:
    """Takes the place of a protocol that has written its last answer."""

    def __init__(self, owner: Socket) -> None:
        self._owner = owner
        self._bytes_left = limits.HTTP_DROPPED_BYTES_MAX
        owner.end_writing()
        owner.start_timer()
        owner.resume_reading()

    def data_received(self, data: bytes) -> None:
        self._bytes_left -= len(data)
        if self._bytes_left < 0:
            self._owner.close()
        else:
            self._owner.start_timer()

    def connection_lost(self) -> None:
        """Do nothing: there is nothing to release."""

    def flush(self) -> None:
        """Do nothing: a closing connection writes no more."""

    def shut_down(self) -> None:
        self._owner.close()
