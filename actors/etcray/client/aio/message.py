"""One delivery of a queue's item, for asyncio."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Generic, Protocol, Self, TypeVar

from etcray.client.compare import Condition
from etcray.client.core.leases import logger
from etcray.client.core.requests import Operation
from etcray.client.errors import EtcrayError
from etcray.client.objects import queue_items
from etcray.client.objects.codecs import Codec
from etcray.client.objects.handles import MISSING
from etcray.client.objects.queue_items import (
    FAILED_ACK,
    Delivery,
)
from etcray.client.objects.queue_settlement import (
    INTERRUPTIONS_MAX,
    Done,
    Ending,
    Failed,
    Interrupted,
    Released,
    failure_of,
    unstorable,
)
from etcray.client.objects.queue_states import (
    ATTEMPTED,
    CANCELLED,
    FINISHED,
    Event,
    Hold,
    Holder,
)
from etcray.support.durations import Seconds, to_seconds

V = TypeVar("V")


class _Source(Protocol):
    """What a message needs of its queue."""

    _codec: Codec

    async def _end(
        self, hold: Hold, end: Ending, operations: Sequence[Operation] = (), compare: Sequence[Condition] = ()
    ) -> bool: ...


class AsyncMessage(Generic[V]):
    """One delivery of an item. `async with` acknowledges it, or calls `nack` if the block raises or an
    `ack` inside it has failed. An interrupt or a cancellation of the block releases it.

    If a message is garbage-collected before `ack` or `nack`, its item returns to the queue. That does not
    happen once the message has been pickled, as for a Ray task. The copy can then call `ack` or `nack`, as
    long as the queue handle that received the message keeps its lease."""

    def __init__(self, queue: _Source, delivery: Delivery, holder: Holder | None = None) -> None:
        self.hold = Hold(delivery, holder)
        self._queue, self._delivery = queue, delivery
        self._decoded: list[V] = []

    @property
    def id(self) -> str:
        """The same for every delivery of the item."""
        return queue_items.id_of(queue_items.name_in(self._delivery.key))

    @property
    def attempt(self) -> int:
        """1 for the first delivery, and one more after each failure."""
        return self._delivery.item.attempts

    @property
    def is_cancelled(self) -> bool:
        """A `Worker` sets this when the function should stop, because its result will be refused: the item
        was cancelled, has exceeded its time limit, or has returned to the queue."""
        return self.hold.state in CANCELLED

    @property
    def value(self) -> V:
        """Raises CodecError, for example for a pickle if the queue's codec is JSON."""
        if not self._decoded:
            self._decoded.append(self._delivery.item.decoded(self._queue._codec, self._delivery.key))
        return self._decoded[0]

    async def ack(
        self, *operations: Operation, compare: Sequence[Condition] = (), result: Any = MISSING
    ) -> bool:
        """Delete the item, store its `result` and apply `operations` in one transaction, so they commit
        exactly once per item.

        Returns False, and changes nothing, if a condition in `compare` does not hold. Raises FencedError if
        the message is already settled, was cancelled or has returned to the queue."""
        self.hold.note(Event.TRY)
        try:
            encoded = None if result is MISSING else queue_items.new_item(result, self._queue._codec)
        except Exception as error:
            if self.hold.errors is not None:
                self.hold.errors[:] = [unstorable(error)]
            raise
        return await self._queue._end(self.hold, Done(encoded), operations, compare)

    async def nack(self, error: str = "", delay: Seconds | None = None) -> None:
        """Return the item to the queue after `delay` seconds (default: the queue's `retry_delay`, doubled for
        each earlier failure), or make it a dead letter if this was its last attempt. Raises FencedError as
        `ack` does."""
        await self._queue._end(self.hold, Failed(str(error), delay=to_seconds(delay)))

    async def release(self, delay: Seconds = 0) -> None:
        """Return the item to the queue after `delay` seconds, without using up an attempt. Raises FencedError
        as `ack` does."""
        await self._queue._end(self.hold, Released(to_seconds(delay)))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if (state := self.hold.state) in (*FINISHED, *CANCELLED):
            return
        if error is None:
            await (self.nack(FAILED_ACK) if state in ATTEMPTED else self.ack())
            return
        if isinstance(error, Exception) and self.hold.errors is not None:
            self.hold.errors[:] = self.hold.errors or [error]
            return
        failure = failure_of(error)
        end = failure if isinstance(error, Exception) else Interrupted(failure, INTERRUPTIONS_MAX)
        try:
            await self._queue._end(self.hold, end)
        except EtcrayError as refusal:
            logger.warning("message %s was not returned to its queue yet: %s", self.id, refusal)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._queue, self.hold.lend())

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.id!r}, attempt={self.attempt})"
