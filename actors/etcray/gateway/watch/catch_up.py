# etcray: pure
"""Plans the reads of past events for lagging watchers, and delivers their results.

`hub` describes how a watcher falls behind and catches up. Watchers of one range with nearby positions share a
read. If many ranges lag at once, as after a member switch or a mass reconnection, all keys are read once for
all of them. Events that are still in the hub's memory are not read. A new watcher that starts below a known
compaction is the exception: a member's reply cancels it, and one read serves all such watchers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from etcray.gateway.watch.responses import Identity, Piece, Variants
from etcray.gateway.watch.stream import Bucket, Watcher
from etcray.protocol.member import HistoryReply, HistoryRequest, Outcome
from etcray_storage.protocol.limits import MIB

WATCH_CATCH_UPS_MAX: Final = 4
"""The most concurrent reads of past events in one gateway."""

WATCH_CATCH_UP_RANGES_MAX: Final = 16
"""Up to this many lagging key ranges are read separately. Above it, their watchers share reads of all
keys.
"""

WATCH_CATCH_UP_WINDOW_REVISIONS: Final = 10_000
"""Watchers share one read of all keys if their positions are no further apart."""

WATCH_CATCH_UP_REVISIONS: Final = 1_000
WATCH_CATCH_UP_BYTES: Final = 1 * MIB
"""Revisions, and bytes of events, in one read of the past."""

WATCH_RECENT_BYTES: Final = 8 * MIB
WATCH_RECENT_REVISIONS: Final = 5_000
"""The number of recent revisions that a gateway keeps, so that catching up ends in memory."""


class Hub(Protocol):
    """The part of `hub.WatchHub` that catching up uses. The methods are documented there."""

    identity: Identity
    position: int | None
    schedule: Callable[[], None]

    def hits_of(self, piece: Piece) -> dict[Bucket, list[int]]: ...

    def deliver(self, watcher: Watcher, piece: Piece, hits: list[int], variants: Variants) -> int | None: ...

    def move_on(self, watcher: Watcher, position: int) -> None: ...

    def park(self, watcher: Watcher, position: int) -> None: ...

    def cancel_compacted(self, watcher: Watcher, compact_revision: int) -> None: ...


class CatchUp:
    """One read of past events, and its watchers."""

    __slots__ = ("bucket", "passengers", "request", "unchecked", "watchers")

    def __init__(self, request: HistoryRequest, bucket: Bucket | None, watchers: dict[Watcher, None]) -> None:
        self.request = request
        self.bucket = bucket
        """The bucket is None if all keys are read, for watchers of several buckets."""
        self.watchers = watchers
        """A watcher that is dropped meanwhile is taken out."""
        self.passengers: set[Watcher] = set()
        """Those of the watchers whose events are in memory. They need only the reply's compact revision."""
        self.unchecked = any(watcher.unchecked for watcher in watchers)
        """Whether the read must go to the leader, because another member may not have applied a
        compaction."""


class CatchUps:
    """Tracks the watchers that are behind. Each is in exactly one place: `_waiting`, the `watchers` of one
    running read, or its stream's `parked`.
    """

    def __init__(self, hub: Hub) -> None:
        self._hub = hub
        self._waiting: dict[Watcher, None] = {}
        self._under_way: dict[CatchUp, None] = {}
        self._recent: deque[Piece] = deque()
        """The newest pieces that the hub was given; together everything above `_floor`."""
        self._recent_bytes = 0
        self._floor = 0

    # --- the hub's memory ---------------------------------------------------------------------

    def remember(self, piece: Piece) -> None:
        self._recent.append(piece)
        self._recent_bytes += piece.size_bytes
        while self._recent and (
            self._recent_bytes > WATCH_RECENT_BYTES or piece.through - self._floor > WATCH_RECENT_REVISIONS
        ):
            dropped = self._recent.popleft()
            self._recent_bytes -= dropped.size_bytes
            self._floor = dropped.through

    def restart(self, revision: int) -> None:
        """Clear the recent events after the hub's position has jumped."""
        self._recent.clear()
        self._recent_bytes = 0
        self._floor = revision

    def remembers(self, revision: int) -> bool:
        """Whether all events from this revision up to the hub's position are in memory."""
        return revision > self._floor

    def forget(self) -> None:
        assert not self._waiting, f"{len(self._waiting)} watchers wait for a hub that nobody uses"
        self.restart(0)

    # --- watchers -----------------------------------------------------------------------------

    def wait(self, watcher: Watcher) -> None:
        assert not watcher.synced, f"watcher {watcher.watch_id} is not behind"
        assert watcher.position <= (self._hub.position or 0), f"{watcher.position} is not in the past"
        self._waiting[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        self._waiting.pop(watcher, None)
        if not watcher.synced:
            for catch_up in self._under_way:
                catch_up.watchers.pop(watcher, None)

    # --- reads --------------------------------------------------------------------------------

    def next_reads(self) -> list[CatchUp]:
        """Return the reads to start now. The caller must pass each to `answered` or `failed`."""
        reads: list[CatchUp] = []
        if self._waiting and len(self._under_way) < WATCH_CATCH_UPS_MAX:
            self._catch_up_from_memory()
            ranges = len({watcher.bucket for watcher in self._waiting})
            while self._waiting and len(self._under_way) < WATCH_CATCH_UPS_MAX:
                catch_up = self._gather(alone=ranges <= WATCH_CATCH_UP_RANGES_MAX)
                self._under_way[catch_up] = None
                reads.append(catch_up)
        return reads

    def _gather(self, *, alone: bool) -> CatchUp:
        """Plan a read for the watcher that has waited longest, and for those that can share it."""
        oldest = next(iter(self._waiting))
        last = oldest.position + WATCH_CATCH_UP_WINDOW_REVISIONS
        candidates = oldest.bucket.watchers if alone else self._waiting
        watchers = {
            watcher: None
            for watcher in candidates
            if watcher in self._waiting and oldest.position <= watcher.position <= last
        }
        for watcher in watchers:
            del self._waiting[watcher]
        assert self._hub.position is not None
        request = HistoryRequest(
            key=oldest.bucket.key if alone else b"\0",
            range_end=oldest.bucket.range_end if alone else b"\0",
            from_revision=oldest.position,
            to_revision=self._hub.position,
            with_previous=any(watcher.with_previous for watcher in watchers),
            revisions_max=WATCH_CATCH_UP_REVISIONS,
            bytes_max=WATCH_CATCH_UP_BYTES,
            takes_pieces=True,
        )
        catch_up = CatchUp(request, oldest.bucket if alone else None, watchers)
        if catch_up.unchecked:
            for watcher in [one for one in self._waiting if one.unchecked and one.position > self._floor]:
                del self._waiting[watcher]
                catch_up.watchers[watcher] = None
                catch_up.passengers.add(watcher)
        return catch_up

    def failed(self, catch_up: CatchUp) -> None:
        """Queue the watchers of a read again, because no member has answered it."""
        del self._under_way[catch_up]
        for watcher in catch_up.watchers:
            self.wait(watcher)

    def answered(
        self, catch_up: CatchUp, reply: HistoryReply, encoded: dict[Bucket, Variants] | None = None
    ) -> None:
        """Deliver a reply. Watchers that were neither served nor compacted wait again. `encoded`: responses
        already built from this reply.
        """
        assert reply.outcome is Outcome.ANSWERED, f"{reply.outcome} is no answer"
        del self._under_way[catch_up]
        first = catch_up.request.from_revision
        hub = self._hub
        for watcher in [one for one in catch_up.watchers if one in catch_up.passengers]:
            del catch_up.watchers[watcher]
            watcher.unchecked = watcher.position < reply.compact_revision  # its own read will cancel it
            self.wait(watcher)
        if reply.compact_revision > first:
            for watcher in list(catch_up.watchers):
                if watcher.position < reply.compact_revision:
                    hub.cancel_compacted(watcher, reply.compact_revision)
                else:
                    self.wait(watcher)
            hub.schedule()
            return
        assert first <= reply.through_revision <= catch_up.request.to_revision, (
            f"history through {reply.through_revision} for {first} to {catch_up.request.to_revision}"
        )
        piece = Piece(first, reply.through_revision, reply, hub.identity)
        if catch_up.bucket is not None:
            hits = {catch_up.bucket: list(range(len(piece.keys)))}
        else:
            hits = hub.hits_of(piece)
        variants = encoded or {}
        for watcher in catch_up.watchers:
            watcher.unchecked = False
            self._serve(watcher, piece, hits.get(watcher.bucket, []), variants)
        hub.schedule()

    def _serve(
        self, watcher: Watcher, piece: Piece, hits: list[int], variants: dict[Bucket, Variants]
    ) -> bool:
        """Give a watcher a piece that begins at or below its position. False if it is parked now."""
        if watcher.position > piece.through:
            self._hub.move_on(watcher, watcher.position)
            return True
        of_bucket = variants.setdefault(watcher.bucket, {})
        stopped_at = self._hub.deliver(watcher, piece, hits, of_bucket)
        if stopped_at is not None:
            self._hub.park(watcher, stopped_at)
            return False
        self._hub.move_on(watcher, piece.through + 1)
        return True

    def _catch_up_from_memory(self) -> None:
        """Serve waiting watchers from the recent events, if their position is above `_floor`. Each ends up
        synced or parked.
        """
        served = [watcher for watcher in self._waiting if self._in_memory(watcher)]
        if not served:
            return
        for watcher in served:
            del self._waiting[watcher]
        buckets = {watcher.bucket for watcher in served}
        lowest = min(watcher.position for watcher in served)
        for piece in list(self._recent):
            if piece.through < lowest:
                continue
            hits = self._hits_in_memory(piece, buckets)
            variants: dict[Bucket, Variants] = {}
            served = [
                watcher
                for watcher in served
                if self._serve_from_memory(watcher, piece, hits.get(watcher.bucket, []), variants)
            ]

    def _in_memory(self, watcher: Watcher) -> bool:
        if watcher.unchecked or watcher.position <= self._floor:
            return False
        return not watcher.with_previous or all(
            piece.previous is not None for piece in self._recent if piece.through >= watcher.position
        )

    def _serve_from_memory(
        self, watcher: Watcher, piece: Piece, hits: list[int], variants: dict[Bucket, Variants]
    ) -> bool:
        if watcher.position > piece.through:
            return True
        going_on = self._serve(watcher, piece, hits, variants)
        self._waiting.pop(watcher, None)  # for as long as the next piece is in memory too
        return going_on

    def _hits_in_memory(self, piece: Piece, buckets: set[Bucket]) -> dict[Bucket, list[int]]:
        if len(buckets) > 4:
            return self._hub.hits_of(piece)
        return {
            bucket: [place for place, key in enumerate(piece.keys) if bucket.holds(key)] for bucket in buckets
        }
