"""How this process names itself in the keys of its locks and permits."""

from __future__ import annotations

import os
import socket

from etcray_storage.protocol import lock_holders


def this_process() -> bytes:
    """It is not cached, because the process may fork."""
    return lock_holders.encode(socket.gethostname(), os.getpid())
