"""Durable work queues for asyncio."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from functools import partial
from typing import Any, Generic, Self, TypeVar

from etcray.client.aio import batching, results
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
from etcray.client.objects import codecs, queue_batches, queue_calls, queue_items, queue_listing, queue_status
from etcray.client.objects.codecs import Codec
from etcray.client.objects.errors import FencedError, ItemExistsError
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
from etcray.client.objects.queue_listing import ItemPage, Place
from etcray.client.objects.queue_settlement import (
    RETRY_DELAY,
    Done,
    Ending,
    Released,
    settlement,
)
from etcray.client.objects.queue_states import (
    Event,
    Hold,
)
from etcray.client.objects.queue_status import ItemStatus, Look
from etcray.support.durations import Seconds, to_seconds
from etcray_storage.errors import Code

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
        self._policy = queue_items.policy_of(result_ttl, retry_delay or RETRY_DELAY)
        self._codec = codecs.checked(codec)
        self._newest_ns = 0
        self._consumer = Consumer(
            self._layout,
            steps.positive("ttl", ttl),
            steps.positive("max_attempts", max_attempts),
            None if keep_revisions is None else steps.positive("keep_revisions", keep_revisions),
            self._policy,
        )

    # --- producers --------------------------------------------------------------------------------

    def _new_items(
        self, values: Iterable[V], delay: Seconds, ids: Iterable[str] | None = None, priority: int = 0
    ) -> tuple[list[tuple[bytes, Item]], int | None]:
        """Names and items, and when they are due. A handle's names grow even if its clock is set back."""
        wait_ns = delay_ns(to_seconds(delay))
        items = [queue_items.new_item(value, self._codec) for value in listed(values, "items")]
        first = max(self._context.wall_ns(), self._newest_ns + 1)
        self._newest_ns = first + len(items)
        suffix = b"-%012x" % self._context.random.getrandbits(48)
        plain = [queue_items.stamp(first + wait_ns + number) + suffix for number in range(len(items))]
        names = queue_items.all_named(plain, None if ids is None else listed(ids, "ids"), priority)
        return list(zip(names, items, strict=True)), first + wait_ns if wait_ns else None

    async def put(
        self, value: V, delay: Seconds = 0, *, id: str | None = None, priority: int = 0, exist_ok: bool = True
    ) -> str:
        """Add an item, exactly once, and return its id. It is not delivered for `delay` seconds. Items with a
        higher `priority`, from 0 to 9, are delivered first. If the queue knows the `id`, and that item was
        not cancelled, nothing is added; `exist_ok=False` then raises ItemExistsError."""
        layout = self._layout
        items, due = self._new_items([value], delay, None if id is None else [id], priority)
        ((name, item),) = items
        known = await batching.write(
            self._client,
            layout,
            queue_batches.put_all,
            Write(layout.put_item(name, item, due), None if id is None else layout.record_key(name)),
            partial(queue_calls.put, self._context, layout, items, due),
        )
        if isinstance(known, list) and not exist_ok:
            self._refuse(known)
        return queue_items.id_of(name)

    async def put_many(
        self,
        values: Iterable[V],
        delay: Seconds = 0,
        *,
        ids: Iterable[str] | None = None,
        priority: int = 0,
        exist_ok: bool = True,
    ) -> list[str]:
        """As `put`, with one of `ids` for each value. All values are encoded before the first is stored. Up
        to 100 items and 1 MiB are stored atomically; more may take several transactions."""
        items, due = self._new_items(values, delay, ids, priority)
        known = await self._run(queue_calls.put(self._context, self._layout, items, due))
        if not exist_ok:
            self._refuse(known)
        return [queue_items.id_of(name) for name, _ in items]

    def _refuse(self, known: Sequence[str]) -> None:
        if known:
            others = f" and {len(known) - 1} more" if len(known) > 1 else ""
            message = (
                f"the queue {self.name!r} knows the id {known[0]!r}{others}, and has added nothing for it: "
                "`discard` frees the id of an item that is done, and `delete_dead` that of a failed one"
            )
            raise ItemExistsError(Code.ALREADY_EXISTS, message, tuple(known))

    def prepare_put(
        self, value: V, delay: Seconds = 0, *, id: str | None = None, priority: int = 0
    ) -> Operation:
        """The put as an operation for `Message.ack`, `State.save` or a transaction. Use it once, and name an
        id only once in a transaction."""
        return self.prepare_put_many([value], delay, ids=None if id is None else [id], priority=priority)[0]

    def prepare_put_many(
        self, values: Iterable[V], delay: Seconds = 0, *, ids: Iterable[str] | None = None, priority: int = 0
    ) -> list[Operation]:
        """As `prepare_put`, and as cheap as `put_many`. Use all the operations in one transaction."""
        entries = queue_calls.puts_of(self._layout, *self._new_items(values, delay, ids, priority))
        return [put for entry in entries for put in entry]

    def _puts_if_new(
        self, values: Iterable[V], delay: Seconds, key: Callable[[V], object] | None
    ) -> list[steps.IfAbsent]:
        items = listed(values, "items")
        identities = items if key is None else map(key, items)
        return queue_calls.puts_if_new(self._layout, identities, *self._new_items(items, delay))

    async def put_new(
        self, values: Iterable[V], delay: Seconds = 0, *, key: Callable[[V], object] | None = None
    ) -> int:
        """Add the values that no `put_new` has added before, and return how many those were. Items are the
        same if their JSON is, or that of `key(value)`. The queue remembers them until `clear_seen`; it does
        not remember those of `put`. Up to 1,000 items and 1 MiB are stored atomically."""
        puts = self._puts_if_new(values, delay, key)
        return await self._run(queue_calls.put_new(self._context, self._layout, puts))

    def prepare_put_new(
        self, values: Iterable[V], delay: Seconds = 0, *, key: Callable[[V], object] | None = None
    ) -> list[Operation]:
        """`put_new` as operations for `Message.ack` or `State.save`, which take about 2,000 small items, or
        for a transaction, which takes about 120."""
        return [*self._puts_if_new(values, delay, key)]

    # --- single items -----------------------------------------------------------------------------

    async def status(self, id: str) -> ItemStatus:
        """Whether the item is waiting, running, done, failed, cancelled or unknown. Raises CodecError for
        a result that this handle cannot decode."""
        found = await results.look(self._client, self._layout, Look(id))
        return queue_status.status_of(self._layout, self._codec, id, found)

    async def result(self, id: str, timeout: Seconds | None = None) -> Any:
        """Wait until the item is done, and return its result. Raises ItemFailedError, ItemCancelledError,
        ItemNotFoundError, and ResultTimeoutError after `timeout` seconds."""
        found = await results.wait(self._client, self._layout, id, to_seconds(timeout))
        return queue_status.result_of(queue_status.status_of(self._layout, self._codec, id, found))

    async def cancel(self, id: str) -> bool:
        """Remove a waiting or running item, so that it never commits. Returns whether it is now cancelled,
        which it is not if it was done, had failed, or is unknown."""
        return await self._run(queue_status.cancel(self._context, self._layout, id, self._policy))

    async def discard(self, id: str) -> bool:
        """Delete the record of an item that is done or cancelled. That drops its result, and frees its id.
        Returns whether the item is now unknown, which it is not if it is waiting, running or has failed."""
        return await self._run(queue_status.discard(self._context, self._layout, id))

    async def discard_all(self) -> None:
        """As `discard`, for every item that is done or cancelled. It also works in a full queue."""
        await self._run(queue_status.discard_all(self._context, self._layout))

    # --- consumers --------------------------------------------------------------------------------

    async def get(self, timeout: Seconds | None = None) -> AsyncMessage[V] | None:
        """The next message, or None if there is none for `timeout` seconds."""
        timeout = to_seconds(timeout)
        self._context.deadline(timeout)
        return await batching.get(self._client, self._consumer, self._claim, self._give_back, timeout)

    async def get_many(
        self, limit: int = BATCH_ITEMS_MAX, timeout: Seconds | None = None
    ) -> list[AsyncMessage[V]]:
        """From 1 to `limit` (at most 100) messages as soon as there are any; none after `timeout` seconds."""
        if steps.positive("limit", limit) > BATCH_ITEMS_MAX:
            raise ValueError(f"limit must be at most {BATCH_ITEMS_MAX}, the size of a transaction: {limit}")
        return await self._claim(Demand(lambda: limit), to_seconds(timeout))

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
        holds = [message.hold for message in messages]
        try:
            if holds:
                await self._settle(holds, [put for one in holds for put in self._writes(one, Released())], ())
                self._consumer.rewind()
        except EtcrayError as error:
            if not isinstance(error, FencedError):  # `close` may have been faster
                logger.warning("items return to the queue %r only when a lease expires: %s", self.name, error)

    async def ack_many(
        self, messages: Sequence[AsyncMessage[V]], *operations: Operation, compare: Sequence[Condition] = ()
    ) -> bool:
        """As `Message.ack`, for up to 100 messages in one transaction: all of them, or none."""
        holds = [message.hold for message in listed(messages, "messages")]
        for hold in holds:
            hold.note(Event.TRY)
        if len(holds) > BATCH_ITEMS_MAX:
            raise ValueError(f"one transaction acknowledges at most {BATCH_ITEMS_MAX} messages")
        if not all(hold.delivery.key.startswith(self._layout.prefix) for hold in holds):
            raise ValueError(f"a message is from another queue than {self.name!r}")
        items = {queue_items.name_in(hold.delivery.key): hold.delivery.item for hold in holds}
        records = self._layout.after_successes(items.items())
        return await self._settle(holds, [*records, *operations], compare)

    def _writes(self, hold: Hold, end: Ending) -> list[Put]:
        name, item, context = queue_items.name_in(hold.delivery.key), hold.delivery.item, self._context
        return settlement(self._layout, name, item, end, context.wall_ns(), context.random.random())

    async def _end(
        self, hold: Hold, end: Ending, operations: Sequence[Operation] = (), compare: Sequence[Condition] = ()
    ) -> bool:
        hold.note(Event.TRY)
        is_done = await self._settle([hold], [*self._writes(hold, end), *operations], compare)
        if not isinstance(end, Done):
            self._consumer.rewind()
        return is_done

    async def _settle(
        self, holds: Sequence[Hold], operations: Sequence[Operation], compare: Sequence[Condition]
    ) -> bool:
        """Delete the deliveries' keys, and apply the operations."""
        deliveries = [hold.delivery for hold in holds]
        alone = partial(queue_calls.settle, self._context, self._layout, deliveries, operations, compare)
        try:
            if len(holds) != 1 or compare or not queue_batches.can_share(operations):
                is_done = await self._run(alone())
            else:
                write = Write(operations, deliveries[0].key, deliveries[0])
                is_done = await batching.write(
                    self._client, self._layout, queue_batches.settle_all, write, alone
                )
        except FencedError:
            if len(holds) == 1:  # Of several, it is not known which is gone.
                holds[0].note(Event.LOSE)
            raise
        for hold in holds if is_done else ():
            hold.note(Event.COMMIT)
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

    async def join(self, timeout: Seconds | None = None) -> bool:
        """Wait until every item is acknowledged or dead. False if `timeout` seconds pass first."""
        return await self._run(queue_calls.join(self._context, self._layout, to_seconds(timeout)))

    async def stats(self) -> QueueStats:
        return await self._run(queue_calls.stats(self._context, self._layout, self.name))

    async def items(self, state: Place, limit: int = 100, *, after: str | None = None) -> ItemPage:
        """A page of the items that are `ready`, `delayed`, `active` or `dead`: at most `limit` (up to 1,000),
        and about 8 MiB. An item that moves between two pages may be missed, or come twice."""
        listing = queue_listing.page(self._context, self._layout, self._codec, state, limit, after)
        return await self._run(listing)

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
        self._context.receipts.fresh_puts.clear()
        await self._run(steps.delete_object(self._context, self._layout.prefix))
