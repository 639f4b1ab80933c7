"""Readiness notification for systemd units of `Type=notify`; see sd_notify(3)."""

from __future__ import annotations

import os
import socket
import sys
from typing import Final

from etcray.support.terminal import say

SEND_SECONDS: Final = 5.0


class Notifier:
    """Notifies systemd if it has set NOTIFY_SOCKET, which is then hidden from child processes."""

    def __init__(self) -> None:
        self._address = os.environ.pop("NOTIFY_SOCKET", "")
        self._status = ""

    def ready(self, status: str) -> None:
        self._status = status
        self._send(f"READY=1\nSTATUS={status}")

    def status(self, status: str) -> None:
        """The line that `systemctl status` shows; sent only when it changes."""
        if status != self._status:
            self._status = status
            self._send(f"STATUS={status}")

    def stopping(self) -> None:
        self._send("STOPPING=1")

    def _send(self, message: str) -> None:
        if not self._address:
            return
        is_abstract = self._address.startswith("@")
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(SEND_SECONDS)
                sender.sendto(message.encode(), "\0" + self._address[1:] if is_abstract else self._address)
        except OSError as error:
            say(f"warning: cannot notify systemd at {self._address}: {error.strerror or error}", sys.stderr)
