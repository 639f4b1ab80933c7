# etcray: compiled
"""Tickets: the callbacks through which the dispatcher returns answers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, Protocol, final

from mypy_extensions import mypyc_attr

from etcray.gateway.dispatch.proposals import Reply
from etcray_storage.errors import EtcdError


class AnswerStream(Protocol):
    """Takes one large body in pieces. Nothing may be written once its ticket is over."""

    def begin(self, size: int) -> None: ...

    def write(self, piece: bytes) -> None: ...

    def drained(self) -> Awaitable[None]:
        """Wait until the client's flow control has let everything through."""

    def end(self) -> None: ...

    def abort(self) -> None:
        """Drop what the client has not read, and reset its call."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Ticket:
    """Receives the answer to one request. Its methods run in a callback of the loop, so they must neither
    raise nor submit requests.
    """

    __slots__ = ()

    def is_over(self) -> bool:
        """Whether the caller has stopped waiting."""
        raise NotImplementedError

    def answered(self, reply: Reply) -> None:
        raise NotImplementedError

    def failed(self, error: EtcdError) -> None:
        raise NotImplementedError

    def stream(self, reply: Reply) -> AnswerStream | None:
        """Called instead of `answered` for a reply whose body follows in pieces. Returns None if the caller
        wants the body whole.
        """
        return None


def is_over(ticket: Any) -> bool:
    """`Ticket.is_over` as a function, for the pure modules, to which a ticket is opaque."""
    known: Ticket = ticket
    return known.is_over()


@final
class FutureTicket(Ticket):
    """A ticket that resolves a future."""

    __slots__ = ("_future", "takes_held")

    def __init__(self, future: asyncio.Future[Reply], takes_held: bool = False) -> None:
        self._future = future
        self.takes_held = takes_held
        """The caller fetches a held body itself."""

    def is_over(self) -> bool:
        return self._future.done()

    def answered(self, reply: Reply) -> None:
        self._future.set_result(reply)

    def failed(self, error: EtcdError) -> None:
        self._future.set_exception(error)
