# etcray: pure
"""Which concurrent calls fit into one request. `client.aio.batching` gathers and sends them.

A `Commit` is the protocol of a batch. It returns one outcome for each part, or `ALONE` for a part whose
caller has to send its own request. If it raises a refusal, it has changed nothing, and all callers send their
own. So one caller's failure costs the others a request, and nothing else.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar

from etcray.client.core.steps import GROUPED_ITEMS_MAX, VALUE_BYTES_MAX, Steps
from etcray.client.errors import EtcrayError, NotAnsweredError, UnavailableError

T = TypeVar("T")

PARTS_MAX: Final = 64
BYTES_MAX: Final = VALUE_BYTES_MAX // 2
ALONE: Final[Any] = object()


@dataclass(slots=True)
class Part(Generic[T]):
    """What one call adds to a batch."""

    work: T
    size: int = 0
    operations: int = 1
    key: bytes | None = None
    """No other part of its batch has this key."""
    is_read: bool = False
    """Unanswered reads go alone: their shared response may be too large to arrive within the timeout."""
    has_left: bool = False
    """Whether its caller has stopped waiting."""


Commit = Callable[[Sequence[Part[Any]]], Steps[Sequence[Any]]]


class Batch:
    def __init__(self) -> None:
        self.parts: list[Part[Any]] = []
        self._keys: set[bytes | None] = set()
        self._bytes = self._operations = 0

    def has_room(self, part: Part[Any]) -> bool:
        return not self.parts or (
            len(self.parts) < PARTS_MAX
            and self._bytes + part.size <= BYTES_MAX
            and self._operations + part.operations <= GROUPED_ITEMS_MAX
        )

    def has_key_of(self, part: Part[Any]) -> bool:
        return part.key is not None and part.key in self._keys

    def add(self, part: Part[Any]) -> None:
        self.parts.append(part)
        self._keys.add(part.key)
        self._bytes += part.size
        self._operations += part.operations


@dataclass(frozen=True, slots=True)
class Awaited(Generic[T]):
    """The work of the parts whose callers still wait, each time it is iterated."""

    parts: Sequence[Part[T]]

    def __iter__(self) -> Iterator[T]:
        return (part.work for part in self.parts if not part.has_left)


def supervised(
    commit: Commit, parts: Sequence[Part[Any]], note_failure: Callable[[], None]
) -> Steps[Sequence[Any]]:
    """The batch's protocol. It reports each request that fails, and retries only while a caller waits."""
    protocol = commit(parts)
    try:
        step = next(protocol)
        while True:
            try:
                result = yield step
            except EtcrayError as error:
                note_failure()
                if all(part.has_left for part in parts):
                    raise
                if parts[0].is_read and isinstance(error, NotAnsweredError | UnavailableError):
                    return [ALONE] * len(parts)
                step = protocol.throw(error)
            else:
                step = protocol.send(result)
    except StopIteration as end:
        outcomes: Sequence[Any] = end.value
        return outcomes
    finally:
        protocol.close()
