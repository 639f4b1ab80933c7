# etcray: pure
"""The leader's view of one peer's log, and the flow control of appends to it.

PROBE      The end of the peer's log is unknown: one append, then only heartbeats until the peer
           responds. Repeating the entries would fill a link that is merely slow.
REPLICATE  The end is known: appends are pipelined, up to a window of messages and bytes.
SNAPSHOT   The entries that the peer needs are compacted: only heartbeats are sent until the snapshot
           has arrived, failed or timed out.
"""

from __future__ import annotations

from collections import deque
from enum import StrEnum
from math import inf
from typing import Final

from etcray_storage.protocol.types import Index

ROUND_TRIP_GAIN: Final = 0.25
"""The weight of one slower response in a peer's smoothed round-trip time."""


class ProgressState(StrEnum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    __slots__ = (
        "_in_flight",
        "_in_flight_bytes",
        "_timed_at",
        "_timed_index",
        "_timed_sequence",
        "asked_at",
        "commit_due_at",
        "heard_at",
        "heartbeat_due",
        "is_next",
        "known_commit",
        "lacks_since",
        "match_index",
        "next_index",
        "probe_sent",
        "read_sequence_echoed",
        "read_sequence_sent",
        "round_trip_s",
        "sent_at",
        "slow_until",
        "snapshot_deadline",
        "state",
        "wants_commit",
    )

    def __init__(self, last_index: Index, now: float) -> None:
        self.state = ProgressState.PROBE
        """How entries are sent to the peer. A new leader begins by probing every peer."""
        self.match_index = Index(0)
        """The peer's log is durable and equal to the leader's up to here. Never decreases, and only the
        peer's own acknowledgements raise it."""
        self.next_index = Index(last_index + 1)
        """The next entry to send; > match_index. In REPLICATE it advances with each append, before the
        acknowledgement. In PROBE it is a guess, which each rejection lowers."""
        self.known_commit = Index(0)
        """The highest commit index that the peer has reported. It tells whether a reader on the peer needs a
        heartbeat, whether an idle leader may send fewer, and when a removed leader may leave."""
        self.wants_commit = False
        """The peer's last response asked to be told of each commit, because it serves watchers. In REPLICATE,
        a commit then sets `commit_due_at`."""
        self.commit_due_at = inf
        """When the commit index has to be sent to the peer, unless an append carries it earlier. Infinite if
        none is due."""
        self.sent_at = now
        """When the last append was sent, with or without entries. The next heartbeat is timed from it."""
        self.heard_at = now
        """When the peer last responded. The leader steps down if too few voters have responded recently. A
        new leader gives every peer one election timeout to respond."""
        self.heartbeat_due = False
        """The next flush must send the peer an append, even if it is empty. Any append clears this."""
        self.is_next = True
        """Whether the current flush may send to the peer. `preferred.choose` sets it at the start of each
        flush."""
        self.asked_at = inf
        """When the first append since the peer's last response was sent; infinite if there is none. A peer
        that leaves it unanswered for `append_delay_s` is not preferred."""
        self.slow_until = 0.0
        """The peer responded late, and is not preferred until this time."""
        self.lacks_since = inf
        """Since when messages have been held back from the peer; infinite if none are. They are sent at the
        latest `append_delay_s` after this time."""
        self.round_trip_s = 0.0
        """The recent minimum round-trip time: a faster response sets it, and slower ones raise it gradually.
        The leader prefers the peers for which it is shortest."""
        self._timed_at = inf
        """When the append whose round trip is being measured was sent; infinite if there is none. Only
        appends in REPLICATE are timed, one at a time."""
        self._timed_index = 0
        """The last entry of the timed append, or 0 if it had none. The measurement waits for its
        acknowledgement."""
        self._timed_sequence = 0
        """The ReadIndex round of the timed append. The measurement also waits for its echo."""
        self.probe_sent = False
        """In PROBE: no entries are sent until the peer responds. It is also set after a failed call or a
        snapshot, so that the next heartbeat serves as the probe."""
        self.snapshot_deadline = 0.0
        """In SNAPSHOT: when the leader stops waiting for the transfer's result, and probes again."""
        self.read_sequence_sent = 0
        """The newest ReadIndex round sent to the peer. While reads wait, a newer round causes a heartbeat."""
        self.read_sequence_echoed = 0
        """The newest round that the peer has echoed. Reads are confirmed once a quorum has echoed theirs."""
        self._in_flight: deque[tuple[Index, int]] = deque()
        """In REPLICATE: the last index and the size of each unacknowledged append, oldest first."""
        self._in_flight_bytes = 0
        """The sum of those sizes. Sending pauses when the appends or their bytes reach the window's limit."""

    def asked(self, now: float) -> None:
        """Record that a request was sent to the peer."""
        self.sent_at = now
        self.asked_at = min(self.asked_at, now)

    def heard(self, now: float, delay_s: float, slow_s: float) -> None:
        """Record a response from the peer. If it took longer than `delay_s`, the peer counts as slow for
        `slow_s`."""
        if now > self.asked_at + delay_s:
            self.slow_until = now + slow_s
        self.heard_at = now
        self.asked_at = inf

    def start_timing(self, now: float, index: int, read_sequence: int) -> None:
        """Start measuring the round trip of a message with new entries or a new read round. Only the response
        to such a message can be distinguished from earlier responses."""
        if self._timed_at == inf and self.state is ProgressState.REPLICATE:
            self._timed_at, self._timed_index, self._timed_sequence = now, index, read_sequence

    def end_timing(self, now: float) -> None:
        """Update the round-trip time if the last acknowledgement covers the timed message."""
        is_answered = (
            self.match_index >= self._timed_index and self.read_sequence_echoed >= self._timed_sequence
        )
        if self._timed_at != inf and is_answered:
            seconds, self._timed_at = now - self._timed_at, inf
            self.round_trip_s = min(
                seconds, self.round_trip_s + ROUND_TRIP_GAIN * (seconds - self.round_trip_s)
            )

    def is_overdue(self, sent_before: float) -> bool:
        """Whether the timed message is older than this. A peer whose disk hangs still answers heartbeats."""
        return self._timed_at < sent_before

    def is_paused(self, messages_max: int, bytes_max: int) -> bool:
        """Whether flow control forbids sending entries now."""
        if self.state is ProgressState.REPLICATE:
            return len(self._in_flight) >= messages_max or self._in_flight_bytes >= bytes_max
        return self.state is ProgressState.SNAPSHOT or self.probe_sent

    def needs_snapshot(self, base_index: Index) -> bool:
        """Whether the peer's next entry is compacted. A full window does not delay the snapshot: the appends
        in flight may be lost, and even their acknowledgements would not close the gap."""
        if self.next_index > base_index:
            return False
        return self.state is ProgressState.REPLICATE or (
            self.state is ProgressState.PROBE and not self.probe_sent
        )

    def sent(self, last_index: Index, size: int) -> None:
        """Record that an append with entries up to `last_index` was sent."""
        assert self.next_index <= last_index, f"sent {last_index}, next was {self.next_index}"
        if self.state is ProgressState.REPLICATE:
            self.next_index = Index(last_index + 1)
            self._in_flight.append((last_index, size))
            self._in_flight_bytes += size
        else:
            assert self.state is ProgressState.PROBE, f"entries sent in state {self.state}"
            self.probe_sent = True

    def acknowledge(self, match: Index) -> bool:
        """The peer has all entries up to `match`. Returns whether the match index advanced."""
        has_advanced = match > self.match_index
        if has_advanced:
            self.match_index = match
            if self.next_index <= match:
                self.next_index = Index(match + 1)
        in_flight = self._in_flight
        while in_flight and in_flight[0][0] <= match:
            self._in_flight_bytes -= in_flight.popleft()[1]
        return has_advanced

    def is_rejection_current(self, rejected: Index) -> bool:
        """False for a stale or duplicate rejection. While probing, only a rejection of the probed index is
        current."""
        if self.state is ProgressState.REPLICATE:
            return rejected > self.match_index
        return self.state is ProgressState.PROBE and rejected == self.next_index - 1

    def become_probe(self, next_index: Index) -> None:
        assert next_index > self.match_index, f"next {next_index} <= match {self.match_index}"
        self._become(ProgressState.PROBE)
        self.next_index = next_index

    def become_replicate(self) -> None:
        self._become(ProgressState.REPLICATE)
        self.next_index = Index(self.match_index + 1)

    def become_snapshot(self, deadline: float) -> None:
        self._become(ProgressState.SNAPSHOT)
        self.snapshot_deadline = deadline

    def _become(self, state: ProgressState) -> None:
        self.state = state
        self._timed_at = inf
        self.probe_sent = False
        self._in_flight.clear()
        self._in_flight_bytes = 0
