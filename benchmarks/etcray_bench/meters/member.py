"""A member that fills a meter. It wraps methods of the member's parts, none of which is compiled."""

from __future__ import annotations

import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from etcray.member.actor import MemberActor
from etcray.protocol.envelope import Envelope, StreamChunk, decode_envelope, encode
from etcray.protocol.spec import ClusterSpec, MemberSpec
from etcray.protocol.tuning import Durability
from etcray.raft.messages import Message
from etcray.transport.large_replies import Beginning
from etcray_bench.meters.files import Arrival, Count, Meter, Position, Sent, Window
from etcray_bench.results.messages import Kind, traced
from etcray_storage.protocol.types import MemberId
from etcray_storage.support.histogram import Histogram

if TYPE_CHECKING:
    from etcray.member.opened import OpenMember

_KINDS: Final = {kind.value: number for number, kind in enumerate(Kind)}


class MeteredMemberActor(MemberActor):
    _meter: Meter | None = None

    def open(self) -> bytes:
        """A member has no peers before this returns, so the meter misses no message."""
        status = super().open()
        if self._meter is None:
            member = self._member
            self._meter = Metering(member.cluster, member.spec, member._require_open()).meter
        return status

    def _answer(self, pieces: tuple[bytes, ...]) -> bytes | Beginning:
        self._count_call()
        return super()._answer(pieces)

    def rest(self, number: int, offset: int) -> bytes:
        self._count_call()
        return super().rest(number, offset)

    def _count_call(self) -> None:
        if self._meter is not None:
            self._meter.count(Count.RAY_CALLS)


class Metering:
    """Connects an open member to its meter, for the rest of its life."""

    def __init__(self, cluster: ClusterSpec, spec: MemberSpec, opened: OpenMember) -> None:
        directory = Path(spec.data_directory).parent
        self.meter = Meter(directory, spec.id, spec.name)
        self._window = Window(directory)
        self._driver = opened.driver
        self._sampling = threading.Lock()
        """The thread that samples the lag holds it."""
        fence = opened.fence
        self._envelope, self._admits = fence.envelope, fence.admits
        fence.envelope, fence.admits = self._sent, self._received  # type: ignore[method-assign]
        if cluster.tuning.durability is Durability.SYNCED:
            opened.writer.writes = _CountedWrites(opened.writer.writes, self.meter)  # type: ignore[misc]

    def _sent(self, recipient: MemberId, messages: list[Message], *, removed: bool = False) -> bytes:
        envelope = self._envelope(recipient, messages, removed=removed)
        self.meter.count(Count.MESSAGES, len(messages))
        self.meter.count(Count.BYTES, len(envelope))
        if not self._window.lag_seconds:
            return envelope
        if self._sampling.acquire(blocking=False):
            threading.Thread(target=self._sample_lag, name="lag", daemon=True).start()
        if not self._window.is_traced(now := time.time()):
            return envelope
        for message in messages:
            row = traced(message, sender="", receiver="", sent=now, received=None)
            content = (row.term, row.index, row.entries, row.bytes, row.is_refusal)
            self.meter.sent.add(Sent(now, recipient, _KINDS[row.kind], *content))
        return encode(msgspec.structs.replace(decode_envelope(envelope), sent_at=now))

    def _received(self, message: Envelope | StreamChunk) -> bool:
        is_admitted = self._admits(message)
        if is_admitted and isinstance(message, Envelope) and message.sent_at:
            self.meter.arrivals.add(Arrival(time.time(), message.sender, message.sent_at))
        return is_admitted

    def _sample_lag(self) -> None:
        """It ends with the window, so that an idle member has no further thread that wakes."""
        while seconds := self._window.lag_seconds:
            time.sleep(seconds - time.time() % seconds)
            status, now = self._driver.status(), time.time()
            for peer in status.peers:
                position = Position(now, status.term, status.last_index, peer.member, peer.match_index)
                self.meter.positions.add(position)
        self._sampling.release()


class _CountedWrites(Histogram):
    """Stands in for the histogram of the log's writes, and counts each as a sync."""

    def __init__(self, original: Histogram, meter: Meter) -> None:
        super().__init__(original.first, len(original.counts) - 1)
        self.counts, self.seconds = original.counts, original.seconds
        self._meter = meter

    def note(self, seconds: float, times: int = 1) -> None:
        super().note(seconds, times)
        self._meter.count(Count.SYNCS, times)
