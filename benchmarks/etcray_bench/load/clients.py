# etcray: compiled
"""Logical clients, each of which runs one operation at a time, and the kinds of operations.

All clients share one `Operation` object per kind; the state between a request and its response is in the
client. So a single-request operation allocates nothing, and a longer one allocates a generator.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Protocol

from mypy_extensions import mypyc_attr

from etcray_bench.load.connection import Connection, LoadCall
from etcray_bench.load.errors import RequestFailedError

Request = tuple[str, bytes]
"""A request is its method and its message."""
Steps = Generator[Request, bytes, None]
"""Yields requests, gets their answers, and returns when the operation is done."""


class Writer(Protocol):
    """The client that runs an operation. Its number and sequence identify the values that it writes."""

    number: int
    sequence: int


Make = Callable[[Writer], Steps]
Choose = Callable[[Writer], int]
"""Returns the number of the next key."""


class Client(LoadCall):
    """A logical client, with at most one operation in flight."""

    __slots__ = ("connection", "floor", "key", "missing", "number", "sequence", "stamp", "steps")

    def __init__(self, number: int) -> None:
        super().__init__()
        self.number = number
        self.sequence = 0
        """The sequence number of the next value that it writes."""
        self.connection: Connection | None = None
        """This and the following attributes belong to the current operation."""
        self.key = 0
        self.stamp = 0
        self.floor = 0
        self.missing = 0
        """A watched put counts here how many of its response and events are outstanding."""
        self.steps: Steps | None = None

    def send(self, path: str, message: bytes) -> None:
        raise NotImplementedError


@mypyc_attr(allow_interpreted_subclasses=True)
class Operation:
    """A kind of operations, counted under its name."""

    __slots__ = ("name",)

    def __init__(self, name: str) -> None:
        self.name = name

    def begin(self, client: Client) -> None:
        """Send the first request."""
        raise NotImplementedError

    def answered(self, client: Client, message: bytes) -> bool:
        """Handle a response. Returns False if a further request was sent. Raises CheckFailedError."""
        raise NotImplementedError

    def failed(self, client: Client, error: str) -> None:
        """Handle a request that failed or got no response."""
        raise NotImplementedError


class Stepwise(Operation):
    """An operation that a generator implements, and that may send several requests."""

    __slots__ = ("_make",)

    def __init__(self, name: str, make: Make) -> None:
        super().__init__(name)
        self._make = make

    def begin(self, client: Client) -> None:
        client.steps = steps = self._make(client)
        path, message = next(steps)
        client.send(path, message)

    def answered(self, client: Client, message: bytes) -> bool:
        steps = client.steps
        assert steps is not None, f"client {client.number} waits for nothing"
        try:
            path, following = steps.send(message)
        except StopIteration:
            return True
        client.send(path, following)
        return False

    def failed(self, client: Client, error: str) -> None:
        steps = client.steps
        assert steps is not None, f"client {client.number} waits for nothing"
        with suppress(RequestFailedError):
            steps.throw(RequestFailedError(error))


@mypyc_attr(allow_interpreted_subclasses=True)
class Workload:
    """Chooses each client's next operation."""

    def next(self, writer: Writer) -> Operation:
        raise NotImplementedError
