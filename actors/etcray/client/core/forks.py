"""What a child must not share with the process that it was forked from.

A child begins with a copy of its parent's memory, the parent's open files, and one thread: the one that
forked. So it has clients whose threads are gone, whose locks may be held by nobody, and whose sockets are
the parent's, who goes on with them.

1. Every socket of ours becomes /dev/null in the child, under the same number. The parent's connection is as
   it was, and ends when the parent ends it. Whoever still has the number in the child, such as an event
   loop, finds nothing there that it could harm.
2. Every client begins anew: with no connection, and nothing that it keeps alive.
3. Leases, locks and watches stay with the parent. Each knows the process that it belongs to (`Belonging`).
"""

from __future__ import annotations

import os
from typing import Final, Protocol
from weakref import WeakSet


class HasFile(Protocol):
    """A socket, or what has one."""

    def fileno(self) -> int:
        """-1 if it is closed."""


class BeginsAnew(Protocol):
    def _begin_anew(self) -> None:
        """In a child, before anything else happens there."""


PARENT: Final = "the parent process"
"""For messages."""

_generation = 0
"""How many forks lie between the first process and this one."""
_files: Final[WeakSet[HasFile]] = WeakSet()
_clients: Final[WeakSet[BeginsAnew]] = WeakSet()


def keep_file(file: HasFile) -> None:
    """Children must not have it."""
    _files.add(file)


def keep_client(client: BeginsAnew) -> None:
    """Have it begin anew in children."""
    _clients.add(client)


class Belonging:
    """Belongs to the process in which it was made."""

    def __init__(self) -> None:
        self._generation = _generation

    @property
    def is_inherited(self) -> bool:
        """This is a child of that process."""
        return self._generation != _generation


def _begin_anew() -> None:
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
            client._begin_anew()


os.register_at_fork(after_in_child=_begin_anew)
