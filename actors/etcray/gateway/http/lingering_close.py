"""The end of a connection whose client may still be sending.

A socket that is closed with something unread in it resets the connection, and a reset takes away what the
client has not read yet: the very answer that says what was wrong. So our half is ended behind the answer, and
what still comes is read and dropped, until the client ends its half.
"""

from __future__ import annotations

from etcray.gateway.http.messages import Socket
from etcray_storage import limits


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
        """There is nothing to give back."""

    def flush(self) -> None:
        """Nothing is written any more."""

    def shut_down(self) -> None:
        self._owner.close()
