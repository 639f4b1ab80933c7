# etcray: pure, compiled
"""Builds WatchResponses from parts that are already encoded.

An event is encoded once, by the member that sent it. A batch's events for one range are joined once for all
watchers with the same options (`Piece.encode`). For each watcher, only the head with its id is prepended.

How a batch is cut into responses: all events of one revision go into one response, and several revisions
go together up to a size. Only a watcher that asked for fragments gets a large revision in parts, of which
all but the last say so. `header.revision` promises that the watcher has everything up to it once it has
read this response, so only the batch's last response may name the whole batch's revision.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final, NamedTuple, final

from librt.strings import BytesWriter

from etcray.gateway.watch.stream import Watcher
from etcray.protocol.member import HistoryReply, WatchEvents
from etcray_storage.protocol import wire
from etcray_storage.protocol.limits import MIB
from etcray_storage.support.gil import yield_gil

WATCH_RESPONSE_BYTES_MAX: Final = 1 * MIB
"""Events of several revisions are put into one response up to this size. Only a single revision makes a
larger one."""

WATCH_FRAGMENT_BYTES: Final = 2 * MIB
"""A response that would reach this size is sent in parts to a watcher that asked for fragments."""


_YIELD_EVERY: Final = 64
_FRAGMENT: Final = b"\x38\x01"
_CREATED: Final = b"\x18\x01"
_CANCELED: Final = b"\x20\x01"
_ID_TAG: Final = 0x10
_EVENT_TAG: Final = b"\x5a"
_DELETION: Final = 0x08
"""An event's first byte if it has a type, which only deletions have."""

WHOLE_STREAM: Final = -1
"""The watch id of answers that are not about one watcher."""


@final
class Identity:
    """The constant fields of a response header."""

    __slots__ = ("_header", "_revision", "cluster", "member", "term")

    def __init__(self, cluster: int, member: int, term: int) -> None:
        self.cluster = cluster
        self.member = member
        self.term = term
        self._revision = -1
        self._header = b""

    def header(self, revision: int) -> bytes:
        """Field 1 of a response. Many in a row name the same revision."""
        if revision != self._revision:
            self._revision = revision
            self._header = wire.response_header(self.cluster, self.member, revision, self.term)
        return self._header


class Encoded(NamedTuple):
    """The parts of a response that several watchers share."""

    header: bytes
    tail: bytes
    """The encoded response after the watch id."""
    first_revision: int
    continued: bool
    """This response continues a revision that began in the previous one: both are sent, or neither."""


class Piece:
    """The events from revision `first` to revision `through`, for all keys or for one range."""

    __slots__ = ("events", "first", "identity", "keys", "previous", "revisions", "through")

    def __init__(
        self, first: int, through: int, reply: WatchEvents | HistoryReply, identity: Identity
    ) -> None:
        self.first = first
        self.through = through
        self.revisions = reply.revisions
        self.keys = reply.keys
        self.events = reply.events
        self.previous: Sequence[bytes] | None = (
            reply.previous if len(reply.previous) == len(reply.events) else None
        )
        """The events' previous key-value pairs. None if the member was not asked for them."""
        self.identity = identity
        assert len(reply.keys) == len(reply.events) == len(reply.revisions), "events of unequal columns"
        if self.revisions:
            assert first <= self.revisions[0] <= self.revisions[-1] <= through, (
                f"events {self.revisions[0]} to {self.revisions[-1]} in a piece {first} to {through}"
            )

    @property
    def size_bytes(self) -> int:
        return sum(map(len, self.events)) + sum(map(len, self.previous or ())) + 100 * len(self.events)

    def from_revision(self, hits: Sequence[int], revision: int) -> int:
        """Return the position in `hits` (indexes of events) of the first event at or above this revision."""
        if not hits or self.revisions[hits[0]] >= revision:
            return 0
        return bisect_left(hits, revision, key=self.revisions.__getitem__)

    def variant(self, hits: list[int], watcher: Watcher, variants: Variants) -> list[Encoded]:
        """Return the responses for a watcher from its position on. Watchers with the same options and the
        same first event share one encoding, which is cached in `variants`.
        """
        start = self.from_revision(hits, watcher.position)
        options = (watcher.with_previous, watcher.no_put, watcher.no_delete, watcher.fragment, start)
        encoded = variants.get(options)
        if encoded is None:
            encoded = variants[options] = self.encode(hits[start:] if start else hits, watcher)
        return encoded

    def encode(self, hits: Sequence[int], watcher: Watcher) -> list[Encoded]:
        """Encode these events as responses, which fit every watcher that has this watcher's options."""
        responses: list[Encoded] = []
        group: list[bytes] = []
        group_size, group_first, last = 0, 0, 0
        for revision, fields, size in self._by_revision(hits, watcher):
            if group and group_size + size > WATCH_RESPONSE_BYTES_MAX:
                responses += self._responses(group, group_size, group_first, last, watcher.fragment)
                group, group_size = [], 0
            if not group:
                group_first = revision
            group += fields
            group_size += size
            last = revision
        if group:
            responses += self._responses(group, group_size, group_first, self.through, watcher.fragment)
        return responses

    def _by_revision(self, hits: Sequence[int], watcher: Watcher) -> list[tuple[int, list[bytes], int]]:
        """The wanted events of each revision as fields of a response, and their size."""
        found: list[tuple[int, list[bytes], int]] = []
        fields: list[bytes] = []
        size, current = 0, 0
        for place in hits:
            event = self.events[place]
            if watcher.no_delete if event[0] == _DELETION else watcher.no_put:
                continue
            if watcher.with_previous:
                assert self.previous is not None, "previous pairs are wanted and not here"
                if self.previous[place]:
                    event += wire.bytes_field(3, self.previous[place])
            field = _EVENT_TAG + wire.varint(len(event)) + event
            if self.revisions[place] != current:
                if fields:
                    found.append((current, fields, size))
                    fields, size = [], 0
                current = self.revisions[place]
            fields.append(field)
            size += len(field)
            if len(fields) % _YIELD_EVERY == 0:
                yield_gil()  # a large revision is encoded on another thread
        if fields:
            found.append((current, fields, size))
        return found

    def _responses(
        self, fields: list[bytes], size: int, first: int, revision: int, fragment: bool
    ) -> list[Encoded]:
        header = self.identity.header(revision)
        if not fragment or size < WATCH_FRAGMENT_BYTES:
            return [Encoded(header, b"".join(fields), first, False)]
        parts: list[list[bytes]] = [[]]
        part_size = 0
        for field in fields:
            if parts[-1] and part_size + len(field) >= WATCH_FRAGMENT_BYTES:
                parts.append([])
                part_size = 0
            parts[-1].append(field)
            part_size += len(field)
        return [
            Encoded(
                header,
                (_FRAGMENT if number < len(parts) - 1 else b"") + b"".join(part),
                first,
                number > 0,
            )
            for number, part in enumerate(parts)
        ]


def id_field(watch_id: int) -> bytes:
    return wire.varint_field(2, watch_id)


def created(identity: Identity, revision: int, watch_id: int) -> bytes:
    writer = BytesWriter()
    writer.write(identity.header(revision))
    if watch_id:
        wire.write_number(writer, _ID_TAG, watch_id)
    writer.write(_CREATED)
    return writer.getvalue()


def refused(identity: Identity, revision: int, reason: str) -> bytes:
    """Encode the response to a refused creation, which is both created and canceled."""
    head = identity.header(revision) + id_field(WHOLE_STREAM)
    return head + _CREATED + _CANCELED + wire.bytes_field(6, reason.encode())


def canceled(
    identity: Identity, revision: int, watch_id: int, compact_revision: int = 0, reason: str = ""
) -> bytes:
    """Cancelled by the client, or because of a compaction: then the header has revision 0, as in etcd."""
    head = identity.header(0 if compact_revision else revision) + id_field(watch_id)
    return head + _CANCELED + wire.varint_field(5, compact_revision) + wire.bytes_field(6, reason.encode())


def progress(identity: Identity, revision: int, watch_id: int) -> bytes:
    return identity.header(revision) + id_field(watch_id)


Variants = dict[tuple[bool, bool, bool, bool, int], list[Encoded]]
"""The cached responses for one piece and one bucket, by `prev_kv`, filters, `fragment` and first event."""
