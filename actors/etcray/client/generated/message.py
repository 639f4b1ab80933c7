# Made from aio/message.py by .build/blocking_client.py: edit that, and run this.
"""One delivery of a queue's item, for threads."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeVar

from msgspec.structs import replace

from etcray.client.compare import Condition
from etcray.client.core.leases import logger
from etcray.client.core.requests import Operation
from etcray.client.errors import EtcrayError
from etcray.client.objects import queue_items
from etcray.client.objects.handles import MISSING
from etcray.client.objects.queue_consumer import Holder
from etcray.client.objects.queue_items import (
    FAILED_ACK,
    Delivery,
    delay_ns,
    text_of,
)

if TYPE_CHECKING:
    from etcray.client.generated.queue import Queue

INTERRUPTIONS_MAX: Final = 20
"""Further interruptions of an item's `with` block count as failures: the cause may be a timeout."""

V = TypeVar("V")


class Message(Generic[V]):
    """One delivery of an item. `with` acknowledges it, or calls `nack` if the block raises or an
    `ack` inside it has failed. An interrupt or a cancellation of the block releases it.

    If a message is garbage-collected before `ack` or `nack`, its item returns to the queue. That does not
    happen once the message has been pickled, as for a Ray task. The copy can then call `ack` or `nack`, as
    long as the queue handle that received the message keeps its lease."""

    def __init__(self, queue: Queue[V], delivery: Delivery, holder: Holder | None = None) -> None:
        self._holder = holder
        self._queue = queue
        self._delivery = delivery
        self._is_settled = self._is_copied = self._was_tried = self._is_cancelled = False
        self._name = queue_items.name_in(delivery.key)
        self._decoded: list[V] = []

    @property
    def id(self) -> str:
        """The same for every delivery of the item."""
        return queue_items.id_of(self._name)

    @property
    def attempt(self) -> int:
        """1 for the first delivery, and one more after each failure."""
        return self._delivery.item.attempts

    @property
    def is_cancelled(self) -> bool:
        """A `Worker` sets this when the function should stop, because its result will be refused: the item
        was cancelled, has exceeded its time limit, or has returned to the queue."""
        return self._is_cancelled

    @property
    def value(self) -> V:
        """Raises CodecError, for example for a pickle if the queue's codec is JSON."""
        if not self._decoded:
            self._decoded.append(self._delivery.item.decoded(self._queue._codec, self._delivery.key))
        return self._decoded[0]

    def ack(self, *operations: Operation, compare: Sequence[Condition] = (), result: Any = MISSING) -> bool:
        """Delete the item, store its `result` and apply `operations` in one transaction, so they commit
        exactly once per item.

        Returns False, and changes nothing, if a condition in `compare` does not hold. Raises FencedError if
        the message is already settled, was cancelled or has returned to the queue."""
        queue, self._was_tried = self._queue, True
        encoded = None if result is MISSING else queue_items.new_item(result, queue._codec)
        record = queue._layout.after_success(self._name, self._delivery.item, encoded)
        return queue._settle([self], [*record, *operations], compare)

    def nack(self, error: str = "", delay: float | None = None) -> None:
        """Return the item to the queue after `delay` seconds (default: the queue's `retry_delay`), or make
        it a dead letter if this was its last attempt. Raises FencedError as `ack` does."""
        queue, self._was_tried = self._queue, True
        due = self._due(queue._retry_delay_ns if delay is None else delay_ns(delay))
        self._return(queue._layout.after_failure(self._name, self._delivery.item, str(error), due))

    def release(self, delay: float = 0) -> None:
        """Return the item to the queue after `delay` seconds, without using up an attempt. Raises FencedError
        as `ack` does."""
        self._was_tried = True
        due = self._due(delay_ns(delay))
        self._return(self._queue._layout.after_release(self._name, self._delivery.item, due))

    def _due(self, wait_ns: int) -> int | None:
        return self._queue._context.wall_ns() + wait_ns if wait_ns else None

    def _return(self, operations: Sequence[Operation]) -> None:
        self._queue._settle([self], operations, ())
        self._queue._consumer.rewind()

    def _forget(self) -> None:
        """The item is no longer this delivery's."""
        if self._holder is not None:
            self._holder.forget(self._delivery.key, is_settled=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if self._is_settled or self._is_cancelled:  # its worker knows why, and settles it
            return
        if error is None:
            (self.nack(FAILED_ACK) if self._was_tried else self.ack())
            return
        item = self._delivery.item
        try:
            if isinstance(error, Exception) or item.interruptions >= INTERRUPTIONS_MAX:
                self.nack(text_of(error))
            else:
                item = replace(item, interruptions=item.interruptions + 1)
                self._return(self._queue._layout.after_release(self._name, item))
        except EtcrayError as failure:
            logger.warning("message %s was not returned to its queue yet: %s", self.id, failure)

    def __del__(self) -> None:
        if self._holder is not None and self._delivery.key in self._holder.outstanding:
            self._holder.forget(self._delivery.key, is_settled=self._is_copied)

    def __reduce__(self) -> tuple[Any, ...]:
        self._is_copied = True
        if self._holder is not None:
            self._holder.has_copies = True
        return type(self), (self._queue, self._delivery)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.id!r}, attempt={self.attempt})"
