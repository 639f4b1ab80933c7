"""Separates a forked child from its parent's connections, leases, locks and watches.

A child has a copy of its parent's memory and open files, but only the thread that forked. So its clients have
lost their threads, may have locks that no thread will release, and share sockets with the parent.

1. Each client socket is replaced by /dev/null in the child, under the same descriptor. The parent's
   connection is unaffected, and ends when the parent closes it. Code in the child that still has the
   descriptor, such as an event loop, can do no harm with it.
2. Each client is reset: it has no connection and renews no lease.
3. Leases, locks and watches stay with the parent. Each knows the process that it belongs to (`ProcessBound`).
"""

from __future__ import annotations

import os
from typing import Final, Protocol
from weakref import WeakSet


class HasFile(Protocol):
    """A socket, or an object that wraps one."""

    def fileno(self) -> int:
        """Return the descriptor, or -1 if the socket is closed."""


class Resettable(Protocol):
    def _reset_state(self) -> None:
        """Called in a forked child, before any other code runs there."""


PARENT: Final = "the parent process"
"""The wording for error messages."""

_generation = 0
"""The number of forks between the first process and this one."""
_files: Final[WeakSet[HasFile]] = WeakSet()
_clients: Final[WeakSet[Resettable]] = WeakSet()


def register_file(file: HasFile) -> None:
    """Have the file replaced by /dev/null in forked children."""
    _files.add(file)


def register_client(client: Resettable) -> None:
    """Have the client reset in forked children."""
    _clients.add(client)


class ProcessBound:
    """An object that belongs to the process that created it."""

    def __init__(self) -> None:
        self._generation = _generation

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the one that created the object."""
        return self._generation != _generation


def _reset_state() -> None:
    global _generation
    _generation += 1
    try:
        nothing = os.open(os.devnull, os.O_RDWR)
        for file in list(_files):
            if file.fileno() >= 0:
                os.dup2(nothing, file.fileno(), inheritable=False)
        os.close(nothing)
    finally:
        for client in list(_clients):
            client._reset_state()


os.register_at_fork(after_in_child=_reset_state)
