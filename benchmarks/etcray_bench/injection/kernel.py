"""The Linux system calls that Python does not wrap. All functions raise OSError."""

from __future__ import annotations

import ctypes
import os
import socket
import struct
from collections.abc import Sequence
from typing import Any, Final

RETURN: Final = 0x06
"""The instruction of classic BPF that ends a program."""
_PIDFD_OPEN: Final = 434
_PIDFD_GETFD: Final = 438
_SO_ATTACH_FILTER: Final = 26
_SO_DETACH_FILTER: Final = 27
_SO_MEMINFO: Final = 55
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


def call(function: str, *arguments: Any) -> int:
    """Call a function of the C library."""
    widened = [ctypes.c_long(one) if isinstance(one, int) else one for one in arguments]
    result: int = getattr(_LIBC, function)(*widened)
    if result < 0:
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")
    return result


class Program(ctypes.Structure):
    """A classic BPF program. An instruction has a code, the jumps if true and if false, and an operand."""

    _fields_ = (("length", ctypes.c_ushort), ("code", ctypes.c_char_p))

    def __init__(self, instructions: Sequence[tuple[int, int, int, int]]) -> None:
        super().__init__(len(instructions), b"".join(struct.pack("HBBI", *one) for one in instructions))


_DROP_ALL: Final = Program([(RETURN, 0, 0, 0)])


def socket_of(process: int, descriptor: int) -> socket.socket:
    """Duplicate a socket of another process. Close it soon, because it keeps the connection open."""
    handle = call("syscall", _PIDFD_OPEN, process, 0)  # not every Python has os.pidfd_open
    try:
        copy = call("syscall", _PIDFD_GETFD, handle, descriptor, 0)
    finally:
        os.close(handle)
    try:
        return socket.socket(fileno=copy)
    except OSError:
        os.close(copy)
        raise


def drop_packets(connection: socket.socket) -> None:
    """Discard all packets that arrive for this socket, before TCP sees them."""
    connection.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, bytes(_DROP_ALL))


def accept_packets(connection: socket.socket) -> None:
    """Undo `drop_packets`. Raises FileNotFoundError if that was not called."""
    connection.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)


def dropped_packets(connection: socket.socket) -> int:
    return int(struct.unpack("9I", connection.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, 36))[8])
