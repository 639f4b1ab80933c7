"""Durable work queues for asyncio."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from functools import partial
from typing import Any, Generic, Self, TypeVar

from etcray.client.aio import batching
from etcray.client.aio.background import run_to_end
from etcray.client.aio.caller import AsyncCaller
from etcray.client.aio.lease import leave_block
from etcray.client.aio.message import AsyncMessage
from etcray.client.aio.object_base import AsyncHandle
from etcray.client.compare import Condition
from etcray.client.core import steps
from etcray.client.core.leases import logger
from etcray.client.core.requests import Operation, Put
from etcray.client.core.steps import BATCH_ITEMS_MAX
from etcray.client.errors import EtcrayError
from etcray.client.many import listed
from etcray.client.objects import codecs, queue_batches, queue_calls, queue_items, queue_status
from etcray.client.objects.codecs import Codec
from etcray.client.objects.errors import FencedError
from etcray.client.objects.queue_batches import Write
from etcray.client.objects.queue_consumer import Consumer, Demand
from etcray.client.objects.queue_items import (
    RESULT_TTL,
    DeadLetter,
    Item,
    Layout,
    QueueStats,
    delay_ns,
)
from etcray.client.objects.queue_status import ItemStatus

V = TypeVar("V")


class AsyncQueue(AsyncHandle, Generic[V]):
    """A durable work queue. An item is delivered until it is acknowledged, or has used up its attempts.

    A handle holds its messages under a lease. If the lease expires, the messages return to the queue;
    `close`, or the end of `async with`, returns them at once. Concurrent calls of `put`, `get` and `ack`
    share requests."""

    def __init__(
        self,
        client: AsyncCaller,
        name: str,
        codec: Codec,
        ttl: int,
        max_attempts: int,
        retry_delay: float,
        keep_revisions: int | None,
        result_ttl: float | None = RESULT_TTL,
    ) -> None:
        super().__init__(client, name, codec, ttl, max_attempts, retry_delay, keep_revisions)
        if result_ttl != RESULT_TTL:  # the hashes of `map` items include the arguments
            self._arguments += (result_ttl,)
        self.name = name
        self._layout = Layout(steps.object_prefix("queues", name))
        self._policy = queue_items.policy_of(result_ttl, retry_delay)
        self._codec = codecs.checked(codec)
        self._retry_delay_ns = delay_ns(retry_delay)
        self._newest_ns = 0
        self._consumer = Consumer(
            self._layout,
            steps.positive("ttl", ttl),
            steps.positive("max_attempts", max_attempts),
            None if keep_revisions is None else steps.positive("keep_revisions", keep_revisions),
            self._policy,
        )

    # --- producers --------------------------------------------------------------------------------

    def _new_items(self, values: Iterable[V], delay: float) -> tuple[list[tuple[bytes, Item]], int | None]:
        """Ids and items, and when they are due. The ids of one handle grow even if its clock is set back."""
        wait_ns = delay_ns(delay)
        items = [queue_items.new_item(value, self._codec) for value in listed(values, "items")]
        first = max(self._context.wall_ns(), self._newest_ns + 1)
        self._newest_ns = first + len(items)
        suffix = b"-%012x" % self._context.random.getrandbits(48)
        named = [(queue_items.stamp(at) + suffix, item) for at, item in enumerate(items, first + wait_ns)]
        return named, first + wait_ns if wait_ns else None

    async def put(self, value: V, delay: float = 0, *, id: str | None = None, priority: int = 0) -> str:
        """Add an item, exactly once, and return its id. It is not delivered for `delay` seconds. Items with a
        higher `priority`, from 0 to 9, are delivered first. If the queue knows the `id`, nothing is added."""
        layout = self._layout
        ((plain, item),), due = self._new_items([value], delay)
        name = queue_items.named(plain, id, priority)
        puts = [Put(layout.waiting_key(name, due), queue_items.encode_item(item)), *layout.unfinished(name)]
        guard = None if id is None else layout.record_key(name)
        await batching.write(
            self._client,
            layout,
            queue_batches.put_all,
            Write(puts, guard),
            partial(queue_calls.put_one, self._context, layout, guard, puts),
        )
        return name.decode() if id is None else id

    async def put_many(self, values: Iterable[V], delay: float = 0) -> list[str]:
        """All values are encoded before the first is stored. Up to 100 items and 1 MiB are stored
        atomically; more may take several transactions."""
        items, due = self._new_items(values, delay)
        await self._run(queue_calls.put(self._context, self._layout, items, due))
        return [name.decode() for name, _ in items]

    def prepare_put(self, value: V, delay: float = 0) -> Put:
        """The put as an operation for `Message.ack`, `State.save` or a transaction. Use it once."""
        return self.prepare_put_many([value], delay)[0]

    def prepare_put_many(self, values: Iterable[V], delay: float = 0) -> list[Put]:
        """As `prepare_put`, and as cheap as `put_many`. Use all the operations in one transaction."""
        entries = queue_calls.puts_of(self._layout, *self._new_items(values, delay))
        return [put for entry in entries for put in entry]

    def _puts_if_new(
        self, values: Iterable[V], delay: float, key: Callable[[V], object] | None
    ) -> list[steps.IfAbsent]:
        items = listed(values, "items")
        identities = items if key is None else map(key, items)
        return queue_calls.puts_if_new(self._layout, identities, *self._new_items(items, delay))

    async def put_new(
        self, values: Iterable[V], delay: float = 0, *, key: Callable[[V], object] | None = None
    ) -> int:
        """Add the values that no `put_new` has added before, and return how many those were. Items are the
        same if their JSON is, or that of `key(value)`. The queue remembers them until `clear_seen`; it does
        not remember those of `put`. Up to 1,000 items and 1 MiB are stored atomically."""
        puts = self._puts_if_new(values, delay, key)
        return await self._run(queue_calls.put_new(self._context, self._layout, puts))

    def prepare_put_new(
        self, values: Iterable[V], delay: float = 0, *, key: Callable[[V], object] | None = None
    ) -> list[Operation]:
        """`put_new` as operations for `Message.ack` or `State.save`, which take about 2,000 small items, or
        for a transaction, which takes about 120."""
        return [*self._puts_if_new(values, delay, key)]

    # --- single items -----------------------------------------------------------------------------

    async def status(self, id: str) -> ItemStatus:
        """Whether the item is waiting, running, done, failed, cancelled or unknown. Raises CodecError for
        a result that this handle cannot decode."""
        return await self._run(queue_status.status(self._context, self._layout, self._codec, id))

    async def result(self, id: str, timeout: float | None = None) -> Any:
        """Wait until the item is done, and return its result. Raises ItemFailedError, ItemCancelledError,
        ItemNotFoundError, and ResultTimeoutError after `timeout` seconds."""
        return await self._run(queue_status.result(self._context, self._layout, self._codec, id, timeout))

    async def cancel(self, id: str) -> bool:
        """Remove a waiting or running item, so that it never commits. Returns whether it is now cancelled,
        which it is not if it was done, had failed, or is unknown."""
        return await self._run(queue_status.cancel(self._context, self._layout, id, self._policy))

    # --- consumers --------------------------------------------------------------------------------

    async def get(self, timeout: float | None = None) -> AsyncMessage[V] | None:
        """The next message, or None if there is none for `timeout` seconds."""
        self._context.deadline(timeout)
        return await batching.get(self._client, self._consumer, self._claim, self._give_back, timeout)

    async def get_many(
        self, limit: int = BATCH_ITEMS_MAX, timeout: float | None = None
    ) -> list[AsyncMessage[V]]:
        """From 1 to `limit` (at most 100) messages as soon as there are any; none after `timeout` seconds."""
        if steps.positive("limit", limit) > BATCH_ITEMS_MAX:
            raise ValueError(f"limit must be at most {BATCH_ITEMS_MAX}, the size of a transaction: {limit}")
        return await self._claim(Demand(lambda: limit), timeout)

    async def drain(self) -> AsyncGenerator[AsyncMessage[V], None]:
        """Yield messages until every item is acknowledged or dead. If other consumers hold the last items,
        this waits, because those items return if their consumers die. Call `ack` or `nack` on each message
        before you take the next."""
        while messages := await self._claim(Demand(lambda: 1), None, drains=True):
            # No variable may keep it: a message that is dropped unsettled has to return to the queue.
            yield messages.pop()

    async def _claim(
        self, demand: Demand, timeout: float | None, drains: bool = False
    ) -> list[AsyncMessage[V]]:
        async def claim() -> list[AsyncMessage[V]]:
            holder, deliveries = await self._run(
                self._consumer.get(self._context, demand, timeout, drains=drains)
            )
            return [AsyncMessage(self, delivery, holder) for delivery in deliveries]

        return await run_to_end(claim, demand.withdraw, self._give_back)

    async def _give_back(self, messages: Sequence[AsyncMessage[V]]) -> None:
        """Release messages whose callers are gone."""
        puts = [put for one in messages for put in self._layout.after_release(one._name, one._delivery.item)]
        try:
            if messages:
                await self._settle(messages, puts, ())
                self._consumer.rewind()
        except EtcrayError as error:
            if not isinstance(error, FencedError):  # `close` may have been faster
                logger.warning("items return to the queue %r only when a lease expires: %s", self.name, error)

    async def ack_many(
        self, messages: Sequence[AsyncMessage[V]], *operations: Operation, compare: Sequence[Condition] = ()
    ) -> bool:
        """As `Message.ack`, for up to 100 messages in one transaction: all of them, or none."""
        messages = listed(messages, "messages")
        for message in messages:
            message._was_tried = True
        if len(messages) > BATCH_ITEMS_MAX:
            raise ValueError(f"one transaction acknowledges at most {BATCH_ITEMS_MAX} messages")
        if any(message._queue.name != self.name for message in messages):
            raise ValueError(f"a message is from another queue than {self.name!r}")
        items = {message._name: message._delivery.item for message in messages}
        records = self._layout.after_successes(items.items())
        return await self._settle(messages, [*records, *operations], compare)

    async def _settle(
        self,
        messages: Sequence[AsyncMessage[V]],
        operations: Sequence[Operation],
        compare: Sequence[Condition],
    ) -> bool:
        """Delete the messages' keys, and apply the operations."""
        deliveries = [message._delivery for message in messages]
        alone = partial(queue_calls.settle, self._context, self._layout, deliveries, operations, compare)
        if len(messages) != 1 or compare or not queue_batches.can_share(operations):
            is_done = await self._run(alone())
        else:
            write = Write(operations, deliveries[0].key, deliveries[0])
            try:
                is_done = await batching.write(
                    self._client, self._layout, queue_batches.settle_all, write, alone
                )
            except FencedError:
                messages[0]._forget()
                raise
        if is_done:
            for message in messages:
                message._is_settled = True
                message._forget()
        return bool(is_done)

    async def close(self) -> None:
        """Return this handle's unacknowledged messages to the queue, without using up an attempt. The handle
        can be used again."""
        await self._run(self._consumer.close(self._context))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        closing = self._consumer.close(self._context, has_failed=isinstance(error, Exception))
        await leave_block(lambda: self._run(closing), None, error)

    # --- administration ---------------------------------------------------------------------------

    async def join(self, timeout: float | None = None) -> bool:
        """Wait until every item is acknowledged or dead. False if `timeout` seconds pass first."""
        return await self._run(queue_calls.join(self._context, self._layout, timeout))

    async def stats(self) -> QueueStats:
        return await self._run(queue_calls.stats(self._context, self._layout, self.name))

    async def dead_letters(self, limit: int = 100) -> list[DeadLetter]:
        """The oldest items that failed on their last attempt."""
        steps.positive("limit", limit)
        return await self._run(queue_calls.dead_letters(self._context, self._layout, self._codec, limit))

    async def retry_dead(self, ids: Sequence[str] | None = None) -> int:
        """Give these dead letters, or all, a new set of attempts. Returns how many there were."""
        moved = await self._run(queue_calls.retry_dead(self._context, self._layout, ids))
        self._consumer.rewind()
        return moved

    async def delete_dead(self, ids: Sequence[str] | None = None) -> None:
        """Delete these dead letters, or all. That frees their ids."""
        await self._run(queue_calls.delete_dead(self._context, self._layout, ids))

    async def clear_seen(self) -> None:
        """Forget which items `put_new` has added, including those that are still in the queue."""
        await self._run(queue_calls.clear_seen(self._context, self._layout))

    async def forget(self, value: V, *, key: Callable[[V], object] | None = None) -> bool:
        """Let `put_new` add this value again. Returns whether the queue had remembered it."""
        identity = value if key is None else key(value)
        return await self._run(queue_calls.forget(self._context, self._layout, identity))

    async def delete(self) -> None:
        """Delete the queue with all its items, including those that are being worked on."""
        await self._run(steps.delete_object(self._context, self._layout.prefix))
