# etcray: compiled
"""Single-key puts and gets, which are most of any load, at minimal cost: requests are written straight into
the send buffer, and responses are parsed by hand."""

from __future__ import annotations

from collections.abc import Callable

from mypy_extensions import i64

from etcray_bench.load.clients import Choose, Client, Operation
from etcray_bench.load.errors import CheckFailedError
from etcray_bench.load.keys import KeySpace, Values
from etcray_bench.load.ledger import Ledger
from etcray_bench.load.messages import PUT, RANGE, GetMessage, Messages, PutMessage


class Put(Operation):
    """A single-key put. `draw` chooses among the value sizes."""

    __slots__ = ("_choose", "_draw", "_ledger", "_messages")

    def __init__(
        self, name: str, messages: Messages, ledger: Ledger, choose: Choose, draw: Callable[[], float]
    ) -> None:
        super().__init__(name)
        self._messages: list[PutMessage] = messages.puts
        self._ledger = ledger
        self._choose = choose
        self._draw = draw

    def begin(self, client: Client) -> None:
        messages = self._messages
        message = messages[0] if len(messages) == 1 else messages[int(self._draw() * len(messages))]
        client.key = key = self._choose(client)
        client.stamp = stamp = client.number << 32 | client.sequence
        client.sequence += 1
        connection = client.connection
        assert connection is not None, "a put without a connection"
        out = connection.begin_short(client, PUT, message.length)
        if out is None:
            connection.begin(client, PUT, message.made(key, stamp))
        else:
            message.write(out, key, stamp)

    def answered(self, client: Client, message: bytes) -> bool:
        self._ledger.put(client.key, revision_of(message), client.stamp)
        return True

    def failed(self, client: Client, error: str) -> None:
        self._ledger.in_doubt(client.key, client.stamp)


class Get(Operation):
    """A single-key get. A serializable one may return a stale value."""

    __slots__ = ("_choose", "_is_serializable", "_ledger", "_message", "_space", "_values")

    def __init__(
        self,
        name: str,
        messages: Messages,
        ledger: Ledger,
        choose: Choose,
        *,
        serializable: bool = False,
    ) -> None:
        super().__init__(name)
        self._message: GetMessage = messages.any_read if serializable else messages.read
        self._space = messages.space
        self._values = messages.values
        self._ledger = ledger
        self._choose = choose
        self._is_serializable = serializable

    def begin(self, client: Client) -> None:
        client.key = key = self._choose(client)
        client.floor = 0 if self._is_serializable else self._ledger.revisions[key]
        connection = client.connection
        assert connection is not None, "a get without a connection"
        message = self._message
        out = connection.begin_short(client, RANGE, message.length)
        if out is None:
            connection.begin(client, RANGE, message.made(key))
        else:
            message.write(out, key)

    def answered(self, client: Client, message: bytes) -> bool:
        accept_read(message, client.key, client.floor, self._space, self._values, self._ledger)
        return True

    def failed(self, client: Client, error: str) -> None:
        """A failed read changes nothing in the ledger."""


def revision_of(message: bytes) -> int:
    """The revision in the header with which every response begins; raises ValueError without one."""
    end = after_header(message)
    at: i64 = 2
    while at < end:
        is_revision = message[at] == 0x18
        at += 1
        if is_revision:
            return varint(message, at)
        at = after_varint(message, at)
    raise ValueError("a response's header has no revision")


def has_succeeded(message: bytes) -> bool:
    """Whether a transaction succeeded. That field follows the header of its response."""
    at = after_header(message)
    return message[at : at + 2] == b"\x10\x01"


def accept_read(
    message: bytes, key: int, floor: int, space: KeySpace, values: Values, ledger: Ledger
) -> None:
    """Verify the response to a get. The value must have been written to that key. If `floor`, the key's known
    revision when the get was sent, is not 0, the key must exist and be at least that new."""
    at = after_header(message)
    if at == len(message) or message[at] != 0x12:
        if floor and key not in ledger.deleted:
            raise CheckFailedError(
                f"key {key} was written at revision {floor}, but a later read did not find it"
            )
        return
    at = after_varint(message, at + 1) + 1
    start = after_varint(message, at)
    end: i64 = start + varint(message, at)
    if not space.is_key(key, message, start, end):
        raise CheckFailedError(f"a read of {space.key(key)!r} was answered with {message[start:end]!r}")
    revision = 0
    at = end
    while message[at] != 0x2A:
        if message[at] == 0x18:
            revision = varint(message, at + 1)
        at = after_varint(message, at + 1)
    start = after_varint(message, at + 1)
    value = message[start : start + varint(message, at + 1)]
    ledger.seen(key, revision, values.stamp_of(key, value), floor)


def after_header(message: bytes) -> i64:
    if message[0] != 0x0A or message[1] > 0x7F:
        raise ValueError(f"a response begins with {message[:2]!r}, not with a short header")
    return 2 + message[1]


def varint(message: bytes, at: i64) -> int:
    """The varint at this offset."""
    byte: i64 = message[at]
    found: i64 = byte & 0x7F
    shift: i64 = 7
    while byte > 0x7F:
        at += 1
        byte = message[at]
        found |= (byte & 0x7F) << shift
        shift += 7
    return found


def after_varint(message: bytes, at: i64) -> i64:
    while message[at] > 0x7F:
        at += 1
    return at + 1
