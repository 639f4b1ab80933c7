# etcray: pure
"""The protocol of a queue's consumer: find ready items, claim them, and maintain the queue on the side.

A claim moves items to `active/LEASE/` and reads the next candidates in the same transaction, so a backlog
costs one round trip per `get`. Consumers that collide spread out over the head of the queue, and name
substitutes in case their first choice is gone. Once a second each consumer also moves due items to `ready/`
and takes back those of dead consumers: a queue has no process of its own.

A claim takes items of one priority, and fails if an item of a higher one is ready. Idle consumers do not race
for a new item; see `queue_turns`.

Threads may share a `Consumer` without a lock: its cursor and candidates are hints that the store checks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import compress, takewhile
from typing import Final

from msgspec.structs import replace

from etcray.client.compare import CreateRevision, Version
from etcray.client.core import calls, spares, steps
from etcray.client.core.leases import RENEWALS_PER_TTL
from etcray.client.core.requests import Put, Range, TxnParts
from etcray.client.core.steps import (
    BATCH_ITEMS_MAX,
    VALUE_BYTES_MAX,
    Context,
    Keep,
    SpareLease,
    Steps,
    Wait,
    as_range,
)
from etcray.client.core.watching import WatchEvent
from etcray.client.errors import CompactedError, NotFoundError
from etcray.client.objects import queue_calls
from etcray.client.objects.queue_items import (
    CONSUMER_GONE,
    SECOND_NS,
    ActivePack,
    Delivery,
    Item,
    Layout,
    Policy,
    count_in,
    delay_ns,
    encode_item,
    item_in,
    level_of,
    name_in,
    stamp,
    time_in,
    unpacked,
)
from etcray.client.objects.queue_states import (
    CLAIMING,
    Event,
    Holder,
    State,
)
from etcray.client.objects.queue_turns import VIEW_KEYS_MAX, View, Winner
from etcray.client.results import KeyValue, RangeResult
from etcray.client.values import prefix_end

MAINTENANCE_SECONDS: Final = 1.0
IDLE_SECONDS: Final = 5.0
"""A waiting consumer reads this seldom while no item is active or about to be due."""
SUBSTITUTES_MAX: Final = 3
SUBSTITUTE_BYTES_MAX: Final = 4_096
"""A claim carries the value of each substitute, so only small items are substitutes."""
SPREAD_MAX: Final = 32
PAGE_KEYS_MAX: Final = 400
"""Colliding consumers choose among at most SPREAD_MAX batches, and among at most this many keys."""
FRESH_SECONDS: Final = 0.25
"""A failed claim counts as contention only if its candidates were read less than this long ago."""
EMPTIED_SECONDS: Final = 0.05
"""For so long after a claim has emptied the queue, workers and shared `get`s watch from its revision without
a read."""
HOLDERS_MAX: Final = 16
WINDOW_KEYS: Final = 2_048
"""etcd visits every key of a range to count them, whatever the limit. So the range of a long queue is
narrowed to about this many."""


@dataclass(slots=True)
class Demand:
    """What the callers of one `get` want. It can change while that runs."""

    limit: Callable[[], int]
    """0 ends the `get`."""
    is_single: bool = False
    """Each item will be settled by itself, so a pack is of no use."""
    before_wait: Callable[[], None] = lambda: None
    is_waiting: bool = False
    """The queue is empty, and no request is on its way."""

    def withdraw(self) -> bool:
        """Want nothing more. Returns whether the `get` can be cut short without leaving a claim behind."""
        self.limit = lambda: 0
        return self.is_waiting


_Claim = tuple[KeyValue, Item]
"""A ready key, and the value that it will have once claimed."""


@dataclass(slots=True)
class _Head:
    page: RangeResult
    wake_at: float
    """When to read again, if the page is empty."""
    active_keys: int = 0
    view: View | None = None
    """That of a consumer that stands by."""

    def wakes_drainer(self, layout: Layout, event: WatchEvent) -> bool:
        """Note the event, and return whether an item may have come, or the last one may be finished."""
        if event.key.startswith(layout.active):
            self.active_keys += -1 if event.is_delete else 1
            return self.active_keys <= 0
        return event.key >= layout.ready


class Consumer:
    def __init__(
        self,
        layout: Layout,
        ttl: int,
        max_attempts: int,
        keep_revisions: int | None,
        policy: Policy = Policy(),  # noqa: B008
    ) -> None:
        self._policy = policy
        self._holders: list[Holder] = []
        """The last one claims. Earlier ones may still have items, for `close`."""
        self._spares: dict[int, SpareLease] = {}
        self._layout = layout
        self._ttl = ttl
        self.max_attempts = max_attempts
        self.expects_callers = False
        """Whether the last shared `get` has served many callers. If the first to come back went alone, its
        watch and its claim would compete with those of the others; see `aio.batching`."""
        self._keep_revisions = keep_revisions
        self._revision = self._compacted = 0
        self._spread = 1.0
        self._was_empty = False
        self._key_bytes = self._key_items = 1
        """The size of a typical key at the head, which decides how many keys to read."""
        self._read_at = self._maintain_at = 0.0
        self._candidates: Sequence[KeyValue] = ()
        self._low = layout.ready
        self._high_ns: int | None = None
        self._emptied: RangeResult | None = None
        """What a claim has read, if it has left nothing ready."""
        self._winner: Winner | None = None
        """None unless this consumer has lost its last claim."""

    def __del__(self) -> None:
        for holder in self._holders:
            lease = holder.lease
            lease.is_abandoned = True
            if holder.state is State.OPEN and not (holder.may_hold_items or lease.lost.is_set()):
                purpose = self._layout.prefix, self._ttl
                spares.add_spare(self._spares, SpareLease(purpose, lease.granted, lease.deadline))

    def share_process(self) -> None:
        """From now on, a crash counts for a claimed item only after `queue_calls.mark_alone`."""
        self._policy = replace(self._policy, is_shared=True)

    def rewind(self) -> None:
        """Make the next `get` read from the head of the queue."""
        self._maintain_at = 0.0

    def get(
        self, context: Context, wanted: int | Demand, timeout: float | None, *, drains: bool = False
    ) -> Steps[tuple[Holder | None, list[Delivery]]]:
        """Claim up to `wanted` items. The caller must later pass each delivery's key to `Holder.forget`.
        If it `drains`, this also returns when every item is finished."""
        demand = wanted if isinstance(wanted, Demand) else Demand(lambda: wanted)
        layout, deadline = self._layout, context.deadline(timeout)
        yield from self._compact(context)
        candidates, self._candidates = self._candidates, ()
        enough = 1 if demand.is_single else demand.limit()
        if sum(count_in(pair.key) for pair in candidates) < enough or context.clock() >= self._maintain_at:
            candidates = ()
        while limit := demand.limit():
            if not candidates:
                may_idle = context.clock() < deadline and not drains
                head = yield from self._find_head(context, demand, limit, may_idle)
                candidates = head.page.kvs
            if not candidates:
                if context.clock() >= deadline:
                    break
                if drains and not head.active_keys and (yield from queue_calls.join(context, layout, 0)):
                    break
                if demand.limit():  # an idle consumer counts too
                    yield from self._registered_holder(context, demand)
                candidates = yield from self._wait(context, demand, head, deadline, drains)
                if not candidates:
                    self.rewind()
                    continue
            # The caller may have given up meanwhile and closed the queue. `close` removes only the
            # registrations that exist when it runs, so this consumer must not register again.
            if not demand.limit():
                break
            holder = yield from self._registered_holder(context, demand)
            if not (limit := demand.limit()):
                break
            level = level_of(name_in(candidates[0].key))
            candidates = [*takewhile(lambda pair: level_of(name_in(pair.key)) == level, candidates)]  # noqa: B023
            claims = yield from self._claimable(context, candidates, limit, 1 if demand.is_single else limit)
            if claims and limit == 1:
                claims += self._substitutes(context, candidates, claims[0][0])
            if claims and (deliveries := (yield from self._claim(context, holder, claims, limit))):
                return holder, deliveries
            candidates, self._candidates = self._candidates, ()
        return None, []

    def _wait(
        self, context: Context, demand: Demand, head: _Head, deadline: float, drains: bool
    ) -> Steps[list[KeyValue]]:
        """Returns the items that have become ready, in their order."""
        layout = self._layout
        demand.is_waiting = True
        try:
            demand.before_wait()
            if not demand.limit():
                return []
            seconds = max(0.0, min(deadline, head.wake_at) - context.clock())
            if head.view is not None:
                return (yield from self._stand_by(context, head.view, head.page.revision, seconds))
            events = yield Wait(
                layout.active if drains else layout.ready,
                prefix_end(layout.scheduled),
                head.page.revision,
                seconds,
                partial(head.wakes_drainer, layout) if drains else lambda event: not event.is_delete,
            )
        finally:
            demand.is_waiting = False
        self._read_at = context.clock()
        if any(event.key.startswith(layout.scheduled) for event in events):
            self.rewind()
        arrived = {e.key: e.kv for e in events if e.key.startswith(layout.ready) and not e.is_delete}
        return [arrived[key] for key in sorted(arrived)]

    def _stand_by(self, context: Context, view: View, revision: int, seconds: float) -> Steps[list[KeyValue]]:
        holder, layout = self._current_holder(context), self._layout
        turn = partial(view.seconds_to_turn, holder.name if holder else b"")
        yield Wait(
            layout.active, prefix_end(layout.scheduled), revision, seconds, view.note, seconds_left=turn
        )
        self._read_at, self._winner = context.clock(), view.winner
        self.rewind()  # only the view knows of the delayed items that have come
        return view.ready

    def close(self, context: Context, *, has_failed: bool = False) -> Steps[None]:
        """Unless the consumer `has_failed`, the attempts of its items do not count."""
        layout, holders, self._holders = self._layout, self._holders, []
        holders = [one for one in holders if not one.lease.is_inherited and one.state is not State.REFUSED]
        for holder in holders:
            holder.note(Event.CLOSE)
        try:
            for holder in holders:
                if holder.may_hold_items and not has_failed:
                    own = layout.consumers + holder.name  # A second version of this key fences its claims.
                    fence = steps.when(Version(own) == 1).then(Put(own, b"", lease=holder.lease.id))
                    yield from steps.commit(context, fence)
                    yield from queue_calls.release_all(context, layout, holder.name)
        finally:
            for holder in holders:
                holder.lease.is_abandoned = True
        for holder in holders:
            yield from steps.revoke(context, holder.lease)
            yield from queue_calls.sign_off(context, self._layout, holder.name)
        self.rewind()

    # --- finding ----------------------------------------------------------------------------------

    def _head(self, limit: int) -> Range:
        room = min(PAGE_KEYS_MAX, VALUE_BYTES_MAX // self._key_bytes)
        ready, high = self._layout.ready, self._high_ns
        end = prefix_end(ready) if high is None else ready + stamp(high)
        return Range(
            self._low, end, limit=max(1, min(-(-limit // self._key_items) * int(self._spread), room))
        )

    def _note(self, context: Context, page: RangeResult) -> None:
        """Move the cursor. Starting at the first live key skips the tombstones that etcd would visit."""
        self._read_at, self._revision, self._was_empty = context.clock(), page.revision, not page.kvs
        if page.kvs:
            self._key_bytes = max(1, sum(len(pair.value) for pair in page) // len(page))
            self._key_items = max(1, sum(count_in(pair.key) for pair in page) // len(page))
        if not page.more:
            self._low, self._high_ns = self._layout.ready, None
            return
        self._low = page.kvs[0].key
        if page.count > 2 * WINDOW_KEYS:
            first = time_in(self._low, self._layout.ready)
            span = (self._high_ns or context.wall_ns()) - first
            self._high_ns = first + 1 + span * WINDOW_KEYS // page.count if first and span > 0 else None

    def _find_head(self, context: Context, demand: Demand, limit: int, may_idle: bool) -> Steps[_Head]:
        emptied, self._emptied = self._emptied, None
        holder, winner = self._current_holder(context), self._winner
        if may_idle and winner is not None and holder is not None and not holder.may_hold_items:
            return (yield from self._read_head(context, limit, winner))
        is_fresh = context.clock() < min(self._read_at + EMPTIED_SECONDS, self._maintain_at)
        if emptied is not None and is_fresh and (demand.is_single or (may_idle and self._policy.is_shared)):
            return _Head(emptied, self._maintain_at)
        return (yield from self._read_head(context, limit, None))

    def _read_head(self, context: Context, limit: int, winner: Winner | None) -> Steps[_Head]:
        """With a `winner`, the consumer stands by, and needs keys where others need only their number."""
        layout = self._layout
        survey = (
            partial(Range, keys_only=True, limit=VIEW_KEYS_MAX) if winner else partial(Range, count_only=True)
        )
        if context.clock() < self._maintain_at and not self._was_empty:
            (page,) = yield from steps.read(context, self._head(limit))
            self._note(context, page)
            if page.kvs:
                return _Head(page, self._maintain_at)
        self._low = layout.ready
        has_maintained = False
        while True:
            is_narrowed, now, asked_at = self._high_ns is not None, context.wall_ns(), context.clock()
            horizon = layout.scheduled + stamp(now + int(MAINTENANCE_SECONDS * SECOND_NS))
            page, soon, later, active, owners, consumers = yield from steps.read(
                context,
                self._head(limit),
                Range(layout.scheduled, horizon, limit=BATCH_ITEMS_MAX),
                survey(layout.scheduled, layout.scheduled + stamp(now + delay_ns(IDLE_SECONDS))),
                survey(layout.active, prefix=True),
                Range(layout.owners, prefix=True, count_only=True),
                survey(layout.consumers, prefix=True),
            )
            self._note(context, page)
            due = [pair for pair in soon if time_in(pair.key, layout.scheduled) <= now]
            has_work = bool(due) or owners.count > consumers.count
            if has_work and not has_maintained:
                has_maintained = True
                yield from queue_calls.move_all(
                    context, due, lambda pair: [Put(layout.ready + name_in(pair.key), pair.value)]
                )
                if owners.count > consumers.count:
                    yield from queue_calls.recover(context, layout)
                self._low = layout.ready
            elif page.kvs or not is_narrowed:
                next_due = time_in(soon.kvs[0].key, layout.scheduled) if soon.kvs else now + SECOND_NS
                self._maintain_at = context.clock() + min(MAINTENANCE_SECONDS, (next_due - now) / SECOND_NS)
                # A view follows the keys that it was given. Any others have to be read again soon.
                must_poll = has_work or any(found.count > len(found.kvs) for found in (active, later))
                wake_at = self._maintain_at if must_poll else context.clock() + IDLE_SECONDS
                view = winner and View(
                    context, layout, winner, (*consumers, *active, *later), asked_at, wake_at
                )
                return _Head(page, wake_at, active.count, view)

    # --- claiming ---------------------------------------------------------------------------------

    def _registered_holder(self, context: Context, demand: Demand) -> Steps[Holder]:
        holder = self._current_holder(context) or (yield from self._new_holder(context, demand))
        if holder.state is State.REGISTERING:
            yield from self._register(context, holder)
        return holder

    def _current_holder(self, context: Context) -> Holder | None:
        for holder in self._holders[-1:]:
            if holder.lease.is_abandoned or holder.lease.has_ended(context.clock()):
                holder.note(Event.RETIRE)
            if holder.state in (State.REGISTERING, *CLAIMING):
                return holder
        return None

    def _new_holder(self, context: Context, demand: Demand) -> Steps[Holder]:
        self._spares, purpose = context.receipts.spare_leases, (self._layout.prefix, self._ttl)
        if spare := (yield from spares.take_spare(context, purpose, 1 / RENEWALS_PER_TTL)):
            holder = Holder((yield Keep(spare.granted, spare.deadline, has_standby=True)))
            holder.note(Event.REGISTER)
        else:
            holder = Holder((yield from steps.kept_lease(context, self._ttl, has_standby=True)))
        # Another thread or task may have been faster, or the caller may have given up and closed the queue.
        if (faster := self._current_holder(context)) or not demand.limit():
            holder.note(Event.RETIRE)
            return faster or holder
        self._holders.append(holder)
        del self._holders[:-HOLDERS_MAX]
        return holder

    def _register(self, context: Context, holder: Holder) -> Steps[None]:
        """Each `get` that finds the holder unregistered sends this, and the first copy takes effect."""
        own, owner = self._layout.consumers + holder.name, self._layout.owners + holder.name
        keys = steps.when(Version(own) == 0).then(Put(own, b"", lease=holder.lease.id), Put(owner, b""))
        check = queue_calls.no_dead_letter_expires(self._layout)
        try:
            answer, _ = yield from steps.commit(context, keys.then(check).otherwise(check))
            holder.note(Event.REGISTER)
            if not steps.as_txn(answer.responses[-1]).succeeded:
                yield from queue_calls.keep_dead_letters(context, self._layout)
        except NotFoundError:
            if holder.state is State.REGISTERING:  # else `close` has revoked the lease
                raise
        finally:
            if holder.state is State.REGISTERING:
                holder.note(Event.RETIRE)

    def _choose(self, context: Context, candidates: Sequence[KeyValue], limit: int) -> list[KeyValue]:
        """Pick at random one of the first batches of at most `limit` items. The result is empty if the first
        key is a pack of more than `limit` items."""
        choices: list[list[KeyValue]] = [[]]
        room = limit
        for pair in candidates:
            count = count_in(pair.key)
            if count > limit or (count > room and len(choices) == int(self._spread)):
                break
            if count > room:
                choices.append([])
                room = limit
            choices[-1].append(pair)
            room -= count
        batch = context.random.choice(choices)
        return next(steps.batches(batch, lambda pair: 3 * len(pair.key) + len(pair.value)), [])

    def _claimable(
        self, context: Context, candidates: Sequence[KeyValue], limit: int, pack_max: int
    ) -> Steps[list[_Claim]]:
        layout = self._layout
        claims: list[_Claim] = []
        for pair in self._choose(context, candidates, limit) or candidates[:1]:
            item = item_in(pair)
            if item is None:
                dead_letter = layout.leave_ready(pair, Put(layout.dead + name_in(pair.key), pair.value))
                yield from steps.commit(context, TxnParts().then(dead_letter))
            elif len(item.items) > pack_max:
                yield from queue_calls.split_ready(context, layout, pair, item, pack_max)
                self._low = min(self._low, pair.key.rpartition(b"+")[0])  # its first item sorts before it
            else:
                claimed = self._claimed(context, item)
                # An item that kills its consumer must not use up the last attempt of its whole batch.
                is_alone = claimed.is_last and item.error == CONSUMER_GONE
                if not (is_alone and claims):
                    claims.append((pair, claimed))
                if is_alone:
                    break
        return claims

    def _claimed(self, context: Context, item: Item) -> Item:
        attempts, since = item.attempts + 1, context.wall_ns() // 1_000_000 / 1_000
        return replace(
            item, attempts=attempts, is_last=attempts >= self.max_attempts, since=since, policy=self._policy
        )

    def _substitutes(
        self, context: Context, candidates: Sequence[KeyValue], chosen: KeyValue
    ) -> list[_Claim]:
        """Single items from the part of the head over which the consumers have spread out."""
        head = takewhile(lambda pair: count_in(pair.key) == 1, candidates[: int(self._spread)])
        others = {p.key: p for p in head if p.key != chosen.key and len(p.value) <= SUBSTITUTE_BYTES_MAX}
        pairs = context.random.sample([*others.values()], min(len(others), SUBSTITUTES_MAX))
        return [(pair, self._claimed(context, item)) for pair in pairs if (item := item_in(pair))]

    def _claim(
        self, context: Context, holder: Holder, claims: Sequence[_Claim], limit: int
    ) -> Steps[list[Delivery]]:
        """With a `limit` of 1, only the first claim that is possible takes effect."""
        layout = self._layout
        mine = layout.active + b"%s/%d/" % (holder.name, next(context.numbers))
        keys = [mine + name_in(pair.key) for pair, _ in claims]
        is_fresh = context.clock() - self._read_at < FRESH_SECONDS
        is_known = False
        holder.track(mine)
        try:
            if holder.state not in CLAIMING:
                is_known = True
                return []
            moves = [
                layout.leave_ready(pair, Put(key, encode_item(item)))
                for key, (pair, item) in zip(keys, claims, strict=True)
            ]
            moves = [steps.first_of(moves)] if limit == 1 else moves
            own, level = layout.consumers + holder.name, level_of(name_in(claims[0][0].key))
            conditions = [Version(own) == 1, CreateRevision(layout.ready, layout.ready + level) == 0]
            reads_all = self._low == layout.ready and self._high_ns is None
            applied = yield from steps.once(context, layout.prefix, conditions, [*moves, self._head(limit)])
            if not applied.succeeded:  # `finally` retires a lease that has expired
                registration = yield from steps.get(context, own)
                is_known = registration is not None and registration.version == 1
                self._low, self._candidates = layout.ready, ()
                return []
            if applied.responses is None:
                found = yield from steps.read(context, *(Range(key, keys_only=True) for key in keys))
                won = [bool(one.kvs) for one in found]
            else:
                won = [
                    one for response in applied.responses[: len(moves)] for one in steps.outcomes(response)
                ]
                page = as_range(applied.responses[len(moves)])
                self._note(context, page)
                self._candidates, self._emptied = page.kvs, page if reads_all and not page.kvs else None
            deliveries: list[Delivery] = []
            for key, (_, item) in compress(zip(keys, claims, strict=True), won):
                pack = ActivePack(key) if item.items else None
                deliveries += (Delivery(mine + name, one, pack) for name, one in unpacked(key, item))
            holder.track(*(delivery.key for delivery in deliveries))
            is_known = True
        finally:
            holder.forget(mine, is_settled=is_known)
        self._winner = None if deliveries else Winner(b"", claims[0][0].mod_revision)
        has_collided = is_fresh and not all(won[:limit])
        self._spread = min(self._spread * 2, SPREAD_MAX) if has_collided else max(self._spread * 0.8, 1.0)
        return [] if holder.state in (State.CLOSED, State.RELEASING) else deliveries

    def _compact(self, context: Context) -> Steps[None]:
        """Compact old revisions. All consumers compute the same target revisions, so each is compacted
        once."""
        keep = self._keep_revisions
        if keep is not None and (target := (self._revision // keep - 1) * keep) > self._compacted:
            with suppress(CompactedError):
                yield from steps.send(context, steps.repeatable(calls.compact(target, False)))
            self._compacted = target
